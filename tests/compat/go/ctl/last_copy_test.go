package ctl

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

const (
	lacksWrites = "the snapshot may lack acknowledged writes"
	lacksShards = "the snapshot lacks the keys of the other shards"
)

func lacks(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			t.Errorf("%q is in\n%s", part, text)
		}
	}
}

// TestIncompleteSnapshots: a restore rejects a snapshot without the other shards, and the tools warn about one of a member
// without a leader. They are silent about a complete backup.
func TestIncompleteSnapshots(t *testing.T) {
	own, directory := subject(t), t.TempDir()
	path := func(name string) string { return filepath.Join(directory, name) }
	members := member.ClusterOf(t, own, 2, member.Options{Flags: []string{"--shard-prefixes=a/"}})
	m := members[0]
	ctl(t, "", "--endpoints", m.Address, "put", "a/k", "v")

	lacks(t, ctl(t, "", "--endpoints", m.Address, "backup", path("whole")), "Warning")
	lacks(t, execute(t, "", own.Binary, "restore", path("whole"), "--data-dir", path("1")), "Warning")
	m.AwaitLog(t, "successfully sent database snapshot", func() {})
	lacks(t, m.Log(), lacksShards, lacksWrites)

	file := path("root.db")
	ctl(t, "", "--endpoints", m.Address, "snapshot", "save", file, "--shard=0")
	contains(t, ctl(t, "", "snapshot", "status", file), lacksShards)
	execute(t, `shard 0 of a cluster with 2 shards. Missing: shard 1 ("a/").`, own.Binary, "restore", file, "--data-dir", path("2"))
	ctl(t, "Missing: shard 0 (all keys", "snapshot", "restore", path("whole/shard-1.db"), "--data-dir", path("3"))
	execute(t, "", member.Etcdutl(t), "snapshot", "restore", file, "--data-dir", path("4"))
	refused(t, lacksShards, path("4"), importFlag)
	etcd := member.Start(t, member.Newest(t), restored(t, member.Newest(t), file))
	lacks(t, ctl(t, "", "snapshot", "status", save(t, etcd)), "Warning")

	members[1].Kill(t)
	awaitOutput(t, "no leader", "--endpoints", m.Address, "endpoint", "status")
	contains(t, ctl(t, "", "--endpoints", m.Address, "snapshot", "save", path("alone.db"), "--shard=0"), lacksWrites, "Snapshot saved")
	m.AwaitLog(t, lacksWrites, func() {})
	ctl(t, "an unconfirmed backup is saved", "--endpoints", m.Address, "backup", path("alone"))
}

// TestBackupOfStoppedMember: with the majority lost, the log on another disk and authentication on, the directories of the
// last member give a backup with all shards, history, leases and users.
func TestBackupOfStoppedMember(t *testing.T) {
	own, directory := subject(t), t.TempDir()
	logOf := func(number int) string { return filepath.Join(directory, "log"+strconv.Itoa(number)) }
	members := member.ClusterOf(t, own, 2, member.Options{
		Flags:   []string{"--shard-prefixes=a/"},
		FlagsOf: func(number int) []string { return []string{"--wal-dir", logOf(number)} },
	})
	m, backup := members[0], filepath.Join(directory, "backup")
	client, ctx := connect(t, m)
	lease := member.Must(client.Grant(ctx, 3600)).ID
	member.Must(client.Put(ctx, "k", "first"))
	// The rest is in the log only.
	m.Checkpoint(t)
	member.Must(client.Put(ctx, "k", "second"))
	member.Must(client.Put(ctx, "a/k", "leased", clientv3.WithLease(lease)))
	ctl(t, "", "--endpoints", m.Address, "user", "add", "root:secret")
	ctl(t, "", "--endpoints", m.Address, "auth", "enable")
	ctl(t, "", "--endpoints", m.Address, "--user=root:secret", "put", "last", "acknowledged")

	members[1].Kill(t)
	arguments := []string{"backup", backup, "--data-dir", m.DataDir}
	execute(t, "locked by another process", own.Binary, append(arguments, "--wal-dir", logOf(0))...)
	m.Kill(t)
	execute(t, "--wal-dir", own.Binary, arguments...)
	contains(t, execute(t, "", own.Binary, append(arguments, "--wal-dir", logOf(0))...), "Backup saved")
	if files := member.Must(os.ReadDir(backup)); len(files) != 4 || files[0].Name() != "history-id" {
		t.Errorf("the backup has %v", files)
	}
	execute(t, "", member.Etcdutl(t), "snapshot", "status", filepath.Join(backup, "shard-0.db"))

	next := member.Start(t, own, restored(t, own, backup))
	ctl(t, "user name is empty", "--endpoints", next.Address, "get", "k")
	for line, want := range map[string]string{
		"get k": "second", "get k --rev 2": "first", "get last": "acknowledged", "get a/k": "leased",
		"lease timetolive --keys " + strconv.FormatInt(int64(lease), 16): "a/k",
	} {
		contains(t, ctl(t, "", append(strings.Fields(line), "--endpoints", next.Address, "--user=root:secret")...), want)
	}
}
