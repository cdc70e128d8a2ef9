package operate

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// point is a state of the source of a backup.
type point struct {
	keys  *clientv3.GetResponse
	roles []string
}

// checkPoint restores an archive, and compares the result. Returns false if the program has named an object that it cannot
// read.
func checkPoint(t *testing.T, program, reader release, want point, arguments ...string) bool {
	t.Helper()
	saved := t.TempDir() + "/saved"
	text, err := output(t, program.Binary, append([]string{"restore", "--save", saved}, arguments...)...)
	if err != nil && strings.Contains(text, "written by a newer Kontiki") {
		return false
	}
	if err != nil {
		t.Fatalf("%s restore %v: %v\n%s", program.Binary, arguments, err, text)
	}
	restored := restoredFrom(t, reader.Kind, reader.Binary, "restore", saved)
	defer restored.Stop(t)
	client, ctx := connect(t, restored)
	sameState(t, allKeys(t, client), want.keys)
	if roles := member.Must(client.RoleList(ctx)).Roles; !slices.Equal(roles, want.roles) {
		t.Fatalf("%s restore %v has the roles %v, want %v\n%s", program.Binary, arguments, roles, want.roles, text)
	}
	return true
}

// TestUpgradeOfBackupProcess: the backup process is upgraded, rolled back and upgraded again, while keys, users, both or
// nothing change. After each step, a restore by either program is current. Only the older one may fail instead, and only
// while the newer one was the last to write.
func TestUpgradeOfBackupProcess(t *testing.T) {
	t.Parallel()
	old, current := releases(t)
	for _, changes := range []string{"nothing", "keys", "users", "keys and users"} {
		t.Run(changes, func(t *testing.T) {
			t.Parallel()
			source, archive := member.Start(t, current.Kind, member.Options{}), t.TempDir()+"/archive"
			client, ctx := connect(t, source)
			member.Must(client.Put(ctx, "first", "value"))
			for step, program := range []release{old, current, old, current} {
				process := inBackground(t, program.Binary, "backup", "--follow", archive, "--endpoints", source.Address,
					"--segment-interval=20ms", "--snapshot-interval=500ms", "--command-timeout=60s", "--dial-timeout=60s")
				process.await(t, "saved a snapshot")
				// The older program may have begun that snapshot in a timeline that it cannot read.
				member.Await(t, func() error { return errorOf(output(t, program.Binary, "restore", archive, "--save", t.TempDir())) })
				if strings.Contains(changes, "keys") {
					member.Must(client.Put(ctx, fmt.Sprint("key-", step), strings.Repeat("value", 100)))
				}
				if strings.Contains(changes, "users") {
					member.Must(client.RoleAdd(ctx, fmt.Sprint("role-", step)))
				}
				process.stop()
				want := point{allKeys(t, client), member.Must(client.RoleList(ctx)).Roles}
				if !checkPoint(t, current, current, want, archive) {
					t.Fatalf("step %d: the newer program cannot read the archive", step)
				}
				if !checkPoint(t, old, current, want, archive) && program == old {
					t.Fatalf("step %d: the older program cannot restore its own backup", step)
				}
			}
			printsAlone(t, "", current.Binary, "restore", archive, "--verify")
		})
	}
}
