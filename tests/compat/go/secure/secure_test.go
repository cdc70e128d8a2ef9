// Package secure tests TLS, tokens and discovery with real clients and real members.
package secure

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const loopback = "127.0.0.1"

// patient is a context for calls that are answered long before its end.
func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func connect(t *testing.T, config clientv3.Config, endpoints ...string) *clientv3.Client {
	t.Helper()
	config.Endpoints, config.DialTimeout, config.Logger = endpoints, time.Minute, zap.NewNop()
	client, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func as(user string) clientv3.Config {
	return clientv3.Config{Username: user, Password: "password of " + user}
}

// enableAuth makes root, and ann who may use the keys that begin with "a".
func enableAuth(t *testing.T, m *member.Member) {
	client, ctx := connect(t, clientv3.Config{}, m.Address), patient(t)
	for _, name := range []string{"root", "ann"} {
		member.Must(client.UserAdd(ctx, name, as(name).Password))
		member.Must(client.RoleAdd(ctx, name))
		member.Must(client.UserGrantRole(ctx, name, name))
	}
	member.Must(client.RoleGrantPermission(ctx, "ann", "a", "b", clientv3.PermissionType(clientv3.PermReadWrite)))
	member.Must(client.AuthEnable(ctx))
}

// checkPut compares the error of a put; nil for none.
func checkPut(t *testing.T, client *clientv3.Client, key string, want error) {
	t.Helper()
	if _, err := client.Put(patient(t), key, "v"); !errors.Is(err, want) {
		t.Fatalf("put of %s: %v, want %v", key, err, want)
	}
}

// checkOutput runs a program that must print a text, whether or not it fails.
func checkOutput(t *testing.T, want, program string, arguments ...string) {
	t.Helper()
	out, err := exec.CommandContext(patient(t), program, arguments...).CombinedOutput()
	if !strings.Contains(string(out), want) {
		t.Fatalf("%s %v: %v, and no %q in\n%s", program, arguments, err, want, out)
	}
}

// checkNoStart runs a new member that must end with a text.
func checkNoStart(t *testing.T, want string, flags ...string) {
	t.Helper()
	const anyPort = "http://127.0.0.1:0"
	own := []string{"--data-dir", t.TempDir(), "--listen-client-urls", anyPort, "--advertise-client-urls", anyPort, "--listen-peer-urls", anyPort}
	checkOutput(t, want, member.Subject(t).Binary, append(own, flags...)...)
}

// checkOneCluster writes through the first member and reads through all.
func checkOneCluster(t *testing.T, members []*member.Member) {
	t.Helper()
	checkPut(t, connect(t, clientv3.Config{}, members[0].Address), "k", nil)
	for _, m := range members {
		client := connect(t, clientv3.Config{}, m.Address)
		listed := member.Must(client.MemberList(patient(t))).Members
		if member.Must(client.Get(patient(t), "k")).Count != 1 || len(listed) != len(members) {
			t.Fatalf("%s lacks the key, or a member: %v", m.Address, listed)
		}
	}
}
