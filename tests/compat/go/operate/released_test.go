package operate

import (
	"fmt"
	"path/filepath"
	"testing"

	"kontiki/tests/member"
)

// TestReleasedBackupsOfEtcd: the backups and timelines that b8375633 has saved of an etcd are restored, continued and pruned.
// They have no history id, so only their lineage lets them expire.
func TestReleasedBackupsOfEtcd(t *testing.T) {
	t.Parallel()
	kind, home := member.Subject(t), t.TempDir()
	prints(t, "", "tar", "--extract", "--file", member.Must(filepath.Abs("testdata/b8375633-etcd.tar.gz")), "--directory", home)
	series, archive := home+"/etcd-series", home+"/etcd-archive"

	// The peer URL determines the cluster id. Nothing listens there.
	const peerURL = "http://127.0.0.1:30941"
	source := member.Start(t, member.Newest(t), member.Options{
		Flags: []string{"--name=e", "--initial-cluster=e=" + peerURL, "--initial-advertise-peer-urls=" + peerURL}})
	client, ctx := connect(t, source)
	for value := 1; value <= 5; value++ {
		member.Must(client.Put(ctx, "k", fmt.Sprint(value)))
	}
	// Raises only the Raft index. With a lower index than the archive has, the source would count as restored.
	for range 10 {
		member.Must(client.Delete(ctx, "missing"))
	}
	restored, _ := connect(t, restoredFrom(t, kind, kind.Binary, "restore", archive))
	sameState(t, allKeys(t, restored), allKeys(t, client))

	command := []string{"backup", "--endpoints", source.Address, "--command-timeout=60s", "--dial-timeout=60s"}
	printsAlone(t, "Backup saved", kind.Binary, append(command, "--keep=2", series)...)
	if left := member.Must(filepath.Glob(series + "/*")); len(left) != 2 || left[0] != series+"/backup-20270102T001319.273Z" {
		t.Errorf("want the second backup and a new backup: %v", left)
	}

	follower := inBackground(t, kind.Binary,
		append(command, "--follow", archive, "--segment-interval=20ms", "--snapshot-interval=1ms", "--retention=2s")...)
	follower.await(t, "expired objects")
	follower.await(t, fmt.Sprint("saved a snapshot at revision ", member.Must(client.Put(ctx, "k", "6")).Header.Revision))
	follower.stop()
	if left := member.Must(filepath.Glob(archive + "/*.head")); len(left) != 1 || left[0] != archive+"/1798848803986-shard-0.head" {
		t.Errorf("want only the second timeline: %v", left)
	}
	printsAlone(t, "", kind.Binary, "restore", archive, "--verify")
}
