package ctl

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestBackToEtcd: a snapshot of ours with history, leases and users starts in each etcd, restored by the etcdutl beside it.
// ETCD_OTHER_BIN adds a further version.
func TestBackToEtcd(t *testing.T) {
	original := member.Start(t, subject(t), member.Options{})
	fill(t, original)
	before := read(t, original)
	ctl(t, "", "--endpoints", original.Address, "user", "add", "root:secret")
	ctl(t, "", "--endpoints", original.Address, "auth", "enable")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	ctl(t, "", "--endpoints", original.Address, "--user=root:secret", "snapshot", "save", file)

	kinds := []member.Kind{member.Older(t), member.Newest(t)}
	if other := os.Getenv("ETCD_OTHER_BIN"); other != "" {
		kinds = append(kinds, member.Kind{Name: "other etcd", Binary: other})
	}
	for _, kind := range kinds {
		t.Run(kind.Name, func(t *testing.T) {
			etcd := member.Start(t, kind, member.Options{Prepare: func(directory string, cluster []string) {
				arguments := append([]string{"snapshot", "restore", file, "--data-dir", directory}, cluster...)
				execute(t, "", filepath.Join(filepath.Dir(kind.Binary), "etcdutl"), arguments...)
			}})
			ctl(t, "user name is empty", "--endpoints", etcd.Address, "put", "k", "v")
			ctl(t, "", "--endpoints", etcd.Address, "--user=root:secret", "auth", "disable")
			compareContents(t, before, read(t, etcd))
			ctl(t, "", "--endpoints", etcd.Address, "put", "k", "v")
			etcd.Kill(t)
			etcd.Restart(t)
			contains(t, ctl(t, "", "--endpoints", etcd.Address, "get", "k"), "k\nv")
		})
	}
}

// TestHashAfterCompaction: the hash of a revision stays after a compaction at that revision, and the newest hash changes.
func TestHashAfterCompaction(t *testing.T) {
	var transcripts [][]int64
	for _, m := range member.Group(t, member.Options{}, subject(t), member.Newest(t)) {
		client, ctx := connect(t, m)
		var transcript []int64
		hash := func(revision int64) {
			response := member.Must(client.HashKV(ctx, m.URL(), revision))
			transcript = append(transcript, int64(response.Hash), response.CompactRevision, response.HashRevision)
		}
		for _, revision := range []int64{3, 5} {
			member.Must(client.Put(ctx, "k", "old"))
			member.Must(client.Put(ctx, "k", "new"))
			hash(revision)
			member.Must(client.Compact(ctx, revision, clientv3.WithCompactPhysical()))
			hash(revision)
			hash(0)
			hash(revision)
		}
		transcripts = append(transcripts, transcript)
	}
	if !slices.Equal(transcripts[0], transcripts[1]) {
		t.Errorf("kontiki: %v\netcd:    %v", transcripts[0], transcripts[1])
	}
}
