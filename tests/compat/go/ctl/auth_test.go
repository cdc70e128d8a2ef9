package ctl

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// userCommands make users and roles, and turn authentication on.
var userCommands = []command{
	ok("user-add-root", "user", "add", "root:r"),
	ok("user-add", "user", "add", "ann:a"),
	ok("user-add-host", "user", "add", "host", "--no-password"),
	ok("role-add", "role", "add", "app"),
	ok("role-grant-prefix", "role", "grant-permission", "app", "readwrite", "app/", "--prefix"),
	ok("role-grant-from-key", "role", "grant-permission", "app", "read", "x", "--from-key"),
	ok("user-grant", "user", "grant-role", "ann", "app"),
	ok("auth-enable", "auth", "enable"),
}

// permissionCommands show everything that userCommands have made.
var permissionCommands = []command{
	ok("auth-status", "--user=root:r", "auth", "status"),
	ok("user-list", "--user=root:r", "user", "list"),
	ok("role-list", "--user=root:r", "role", "list"),
	ok("user-get", "--user=ann:a", "user", "get", "ann", "--detail"),
	ok("put-permitted", "--user=ann:a", "put", "app/k", "v"),
	fails("put-denied", "--user=ann:a", "put", "x", "v"),
	fails("get-without-user", "get", "app/k"),
	fails("wrong-password", "--user=ann:b", "get", "app/k"),
	fails("no-password", "--user=host:b", "get", "app/k"),
}

var authCommands = slices.Concat(userCommands, permissionCommands, []command{
	ok("role-revoke", "--user=root:r", "role", "revoke-permission", "app", "app/", "--prefix"),
	ok("role-get", "--user=root:r", "role", "get", "app"),
	{id: "user-passwd", arguments: []string{"--user=root:r", "user", "passwd", "ann", "--interactive=false"}, stdin: "b\n"},
	ok("new-password", "--user=ann:b", "get", "xyz"),
	ok("user-revoke", "--user=root:r", "user", "revoke-role", "ann", "app"),
	ok("role-delete", "--user=root:r", "role", "delete", "app"),
	ok("user-delete", "--user=root:r", "user", "delete", "ann"),
	ok("auth-disable", "--user=root:r", "auth", "disable"),
})

// TestSnapshotWithUsers: users, passwords and permissions go from kontiki into etcd, and from there back.
func TestSnapshotWithUsers(t *testing.T) {
	etcdctl := member.Etcdctls(t)[0]
	play := func(m *member.Member, commands []command) string {
		var all strings.Builder
		for _, one := range commands {
			output := run(t, etcdctl, &server{Member: m}, one)
			if output.failed != one.fails {
				t.Fatalf("%s: %s: %s%s", m.Kind.Name, one.id, output.stdout, output.message)
			}
			all.WriteString(output.stdout + output.message)
		}
		return all.String()
	}
	m := member.Start(t, member.Subject(t), member.Options{})
	play(m, userCommands)
	before := play(m, permissionCommands)
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		file := filepath.Join(t.TempDir(), "snapshot.db")
		execute(t, "", etcdctl, "--endpoints", m.Address, "--user=root:r", "snapshot", "save", file)
		m = member.Start(t, kind, restored(t, kind, file))
		if after := play(m, permissionCommands); after != before {
			t.Errorf("before:\n%s\nin %s:\n%s", before, kind.Name, after)
		}
	}
}
