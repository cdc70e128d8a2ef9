// Package clients runs programs in Python and Java against clusters of a real etcd and of kontiki.
//
// Each program gets endpoints as arguments. It fails if a call fails or a response is wrong. `tools/test clients` installs
// what the programs need below target/clients.
package clients

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// programTimeout bounds one program. Java compiles its source first.
const programTimeout = 120 * time.Second

const (
	pythonPath = "../../../target/clients/python/bin/python"
	// classPathFile holds the class path of jetcd.
	classPathFile = "../../../target/clients/classpath"
)

// TestPrograms: all programs work with three members, and after the first of their endpoints has stopped.
func TestPrograms(t *testing.T) {
	classPath, err := os.ReadFile(classPathFile)
	if err != nil {
		t.Fatalf("%v: run `tools/test clients` once", err)
	}
	programs := map[string][]string{
		"python": {pythonPath, "python/kv.py"},
		"java":   {"java", "-cp", strings.TrimSpace(string(classPath)), "java/Kv.java"},
	}
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			members := member.Cluster(t, kind, 3)
			var endpoints []string
			for _, m := range members {
				endpoints = append(endpoints, m.Address)
			}
			runAll(t, "three members", programs, endpoints)
			members[0].Stop(t)
			runAll(t, "first member stopped", programs, endpoints)
		})
	}
}

// TestPythonLibrary: python-etcd3 logs in over TLS, and watches, leases and locks.
func TestPythonLibrary(t *testing.T) {
	ca := member.NewAuthority(t)
	own := ca.Issue("host", "127.0.0.1")
	for _, m := range member.Group(t, member.Options{Secure: true, Flags: ca.Flags("", own)}, member.Newest(t), member.Subject(t)) {
		program := map[string][]string{"python": {pythonPath, "python/library.py"}}
		runAll(t, m.Kind.Name, program, []string{m.SecureAddress, ca.CertFile, own.CertFile, own.KeyFile})
	}
}

// TestGatewayLibrary: etcd3gw receives an event of 1 MB, and its watch goes on.
func TestGatewayLibrary(t *testing.T) {
	for _, m := range member.Group(t, member.Options{}, member.Newest(t), member.Subject(t)) {
		runAll(t, m.Kind.Name, map[string][]string{"python": {pythonPath, "python/large_event.py"}}, []string{m.Address})
	}
}

// TestV2Library: python-etcd takes locks through the v2 API, with all members and without each of them.
func TestV2Library(t *testing.T) {
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{AdvertiseOwnURL: true, Flags: []string{"--enable-v2"}})
	program := map[string][]string{"python": {pythonPath, "python/v2_locks.py"}}
	endpoints := []string{members[0].Address, members[1].Address, members[2].Address}
	runAll(t, "three members", program, endpoints)
	for _, m := range members {
		m.Kill(t)
		runAll(t, "one member killed", program, endpoints)
		m.Restart(t)
	}
}

func runAll(t *testing.T, name string, programs map[string][]string, endpoints []string) {
	t.Run(name, func(t *testing.T) {
		for language, command := range programs {
			t.Run(language, func(t *testing.T) {
				t.Parallel()
				ctx, cancel := context.WithTimeout(context.Background(), programTimeout)
				defer cancel()
				cmd := exec.CommandContext(ctx, command[0], append(command[1:len(command):len(command)], endpoints...)...)
				if output, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%v\n%s", err, output)
				}
			})
		}
	})
}
