//go:build root

// Package start compares the settings with which etcd and Kontiki start. The tests run in network and mount namespaces of
// their own, and resolve names with their own hosts file and name server.
package start

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

func TestMain(m *testing.M) { member.RunIsolated(m) }

// replace mounts a file with a text over a path until the test ends, and returns that file.
func replace(t *testing.T, path, text string) string {
	file := filepath.Join(t.TempDir(), "file")
	member.Must(0, errors.Join(os.WriteFile(file, []byte(text), 0o644), syscall.Mount(file, path, "", syscall.MS_BIND, "")))
	t.Cleanup(func() { member.Must(0, syscall.Unmount(path, syscall.MNT_DETACH)) })
	return file
}

// useHosts makes a hosts file the only source of names, and returns it.
func useHosts(t *testing.T, lines string) string {
	replace(t, "/etc/nsswitch.conf", "hosts: files\n")
	// No name server listens on the loopback address.
	replace(t, "/etc/resolv.conf", "")
	return replace(t, "/etc/hosts", "127.0.0.1 localhost\n"+lines)
}

// withBoth runs a test with etcd and with Kontiki.
func withBoth(t *testing.T, test func(*testing.T, member.Kind)) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) { test(t, kind) })
	}
}
