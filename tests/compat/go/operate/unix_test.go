package operate

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// output runs a program, and returns what it prints and whether it fails.
func output(t *testing.T, program string, arguments ...string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, arguments...).CombinedOutput()
	return string(out), err
}

// prints runs a program that must succeed and print a text.
func prints(t *testing.T, want, program string, arguments ...string) {
	t.Helper()
	if out, err := output(t, program, arguments...); err != nil || !strings.Contains(out, want) {
		t.Fatalf("%s %v: %v, want %q:\n%s", program, arguments, err, want, out)
	}
}

// TestUnixSockets: etcdctl and curl reach a member through files, also after it was killed. No second member takes them away.
func TestUnixSockets(t *testing.T) {
	t.Parallel()
	directory, ca := t.TempDir(), member.NewAuthority(t)
	plain, secure, own := filepath.Join(directory, "plain"), filepath.Join(directory, "secure"), ca.Issue("both", "localhost")
	m := member.Start(t, member.Subject(t), member.Options{Flags: append(ca.Flags("", own),
		"--listen-client-urls="+member.OwnURL+",unix://"+plain+",unixs://"+secure, "--advertise-client-urls=unix://"+plain)})
	etcdctl := member.Etcdctls(t)[0]
	prints(t, "OK", etcdctl, "--endpoints=unix://"+plain, "put", "k", "kept")
	m.Kill(t)
	m.Restart(t)

	for file, want := range map[string]string{plain: "already in use", own.KeyFile: "is not a socket"} {
		out, err := output(t, m.Kind.Binary, "--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0",
			"--listen-client-urls=unix://"+file, "--advertise-client-urls=unix://"+file)
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("a second member at %s: %v\n%s", file, err, out)
		}
		member.Must(os.Stat(file))
	}
	prints(t, "kept", etcdctl, "--endpoints=unix://"+plain, "get", "k")
	prints(t, "unix://"+plain, etcdctl, "--endpoints=unix://"+plain, "member", "list")
	prints(t, `"health":"true"`, "curl", "--noproxy", "*", "--unix-socket", secure, "--cacert", ca.CertFile, "--cert", own.CertFile, "--key", own.KeyFile, "https://localhost/health")
}
