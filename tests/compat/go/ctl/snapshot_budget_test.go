package ctl

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestSnapshotOfFullMember: at 90 % of the budget, a snapshot completes beside writes and two compactions, and etcd
// restores the state of its begin. If its client stalls while writes need the memory, no put fails. The snapshot then
// completes, unless the data is on a memory file system.
func TestSnapshotOfFullMember(t *testing.T) {
	const budgetBytes, valueBytes, keys = 256 << 20, 256 << 10, 300
	newest, subject := member.Newest(t), member.Subject(t)
	if member.Same(t, newest, subject) {
		t.Skip("etcd has no budget")
	}
	m := member.Start(t, subject, member.Options{Flags: []string{fmt.Sprint("--memory-budget-bytes=", budgetBytes)}})
	// The puts have 600 MB, so a busy machine may need longer than the usual deadline.
	client, _ := connect(t, m)
	ctx := t.Context()
	var revision int64
	value := make([]byte, valueBytes)
	put := func(count int) {
		for range count {
			member.Must(rand.Read(value))
			revision = member.Must(client.Put(ctx, fmt.Sprint(revision%keys), string(value))).Header.Revision
		}
	}
	compact := func() { member.Must(client.Compact(ctx, revision, clientv3.WithCompactPhysical())) }
	begin := func() io.Reader {
		stream, first := member.Must(client.Snapshot(ctx)), make([]byte, 1)
		member.Must(io.ReadFull(stream, first))
		return io.MultiReader(bytes.NewReader(first), stream)
	}

	for gauge(m, "kontiki_memory_used_bytes") < budgetBytes/10*9 {
		put(10)
	}
	hash, stream := member.Must(client.HashKV(ctx, m.Address, 0)), begin()
	for range 2 {
		put(10)
		compact()
	}
	file := filepath.Join(t.TempDir(), "snapshot.db")
	member.Must(0, os.WriteFile(file, member.Must(io.ReadAll(stream)), 0o600))
	contains(t, execute(t, "", member.Etcdutl(t), "hashkv", file), fmt.Sprint(hash.Hash, ", ", hash.HashRevision))

	put(keys)
	begun := time.Now()
	stream = begin()
	for range 4 {
		compact()
		put(keys / 2)
	}
	compact()
	put(keys)
	_, err := io.Copy(io.Discard, stream)
	var disk syscall.Statfs_t
	member.Must(0, syscall.Statfs(t.TempDir(), &disk))
	const tmpfs = 0x01021994
	isRight := err == nil
	if disk.Type == tmpfs {
		isRight = strings.Contains(fmt.Sprint(err), "writes need the memory")
	}
	// A member resets any stream that stalls for a minute, and its reason is then lost.
	isReset := strings.Contains(fmt.Sprint(err), "RST_STREAM") && time.Since(begun) > time.Minute
	if !isReset && !isRight {
		t.Errorf("the stalled snapshot: %v", err)
	}
}
