package operate

import (
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"kontiki/tests/member"
)

// TestBackupIsReadBack: a member sends an invalid snapshot with a valid digest. No backup is saved.
func TestBackupIsReadBack(t *testing.T) {
	t.Parallel()
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); strings.HasSuffix(method, "/Snapshot") {
			pages := make([]byte, 4*4096)
			digest := sha256.Sum256(pages)
			if err := stream.SendMsg(&pb.SnapshotResponse{Blob: pages}); err != nil {
				return err
			}
			return stream.SendMsg(&pb.SnapshotResponse{Blob: digest[:]})
		}
		// A ShardsResponse with one shard, whose leader is 1.
		shards := &emptypb.Empty{}
		shards.ProtoReflect().SetUnknown([]byte("\x12\x02\x18\x01"))
		return stream.SendMsg(shards)
	}))
	listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	parent := t.TempDir()
	out, err := output(t, member.Subject(t).Binary, "backup", parent+"/backup", "--endpoints", listener.Addr().String())
	if left := member.Must(os.ReadDir(parent)); err == nil || len(left) > 0 || !strings.Contains(out, "cannot be restored") {
		t.Errorf("%v, %v: %s", err, left, out)
	}
}

// TestRetentionWithoutHistoryID: old backups and timelines of an etcd expire. Those from before the loss of its data stay, also
// after the new cluster has passed their revision.
func TestRetentionWithoutHistoryID(t *testing.T) {
	t.Parallel()
	kontiki, source := member.Subject(t).Binary, member.Start(t, member.Newest(t), member.Options{})
	series, archive := t.TempDir(), t.TempDir()
	backUp := func(want int) {
		t.Helper()
		client, ctx := connect(t, source)
		put := func() int64 { return member.Must(client.Put(ctx, "k", "v")).Header.Revision }
		put()
		put()
		// The compaction ends the last timeline.
		member.Must(client.Compact(ctx, put()))
		command := []string{"backup", "--endpoints", source.Address, "--command-timeout=60s", "--dial-timeout=60s"}
		printsAlone(t, "Backup saved", kontiki, append(command, "--keep=1", series)...)
		follower := inBackground(t, kontiki,
			append(command, "--follow", archive, "--segment-interval=20ms", "--snapshot-interval=1ms", "--retention=1ms")...)
		follower.await(t, "saved a snapshot")
		// Retention runs between two snapshots.
		for range 2 {
			follower.await(t, fmt.Sprint("saved a snapshot at revision ", put()))
		}
		follower.stop()
		for _, pattern := range []string{series + "/*/shard-0.db", series + "/*/cluster-id", archive + "/*.head"} {
			if found := member.Must(filepath.Glob(pattern)); len(found) != want {
				t.Errorf("want %d of %s: %v", want, pattern, found)
			}
		}
	}
	backUp(1)
	backUp(1)
	source.Kill(t)
	member.Must(0, os.RemoveAll(source.DataDir))
	source.Restart(t)
	for range 3 {
		backUp(2)
	}
}

// TestSimultaneousBackups: runs with --keep take turns, and wait only for a limited time.
func TestSimultaneousBackups(t *testing.T) {
	t.Parallel()
	source, series := member.Start(t, member.Subject(t), member.Options{}), t.TempDir()
	held := member.Must(os.Open(series))
	member.Must(0, syscall.Flock(int(held.Fd()), syscall.LOCK_EX))
	command := []string{"backup", series, "--keep=1", "--endpoints", source.Address, "--dial-timeout=60s"}
	out, err := output(t, source.Kind.Binary, append(command, "--command-timeout=200ms")...)
	if err == nil || !strings.Contains(out, "another backup still uses") {
		t.Fatalf("%v: %s", err, out)
	}
	var runs [3]*background
	for i := range runs {
		runs[i] = inBackground(t, source.Kind.Binary, append(command, "--command-timeout=120s")...)
		runs[i].await(t, "Waiting for another backup")
	}
	member.Must(0, held.Close())
	for _, run := range runs {
		if err := run.cmd.Wait(); err != nil {
			t.Error(err)
		}
	}
	if left := member.Must(os.ReadDir(series)); len(left) != 1 {
		t.Errorf("want one backup: %v", left)
	}
}

// TestRestoreOfASeries: for the directory of --keep, the error names the newest complete backup.
func TestRestoreOfASeries(t *testing.T) {
	t.Parallel()
	series := t.TempDir()
	for _, name := range []string{"/backup-1", "/backup-2", "/backup-3.part"} {
		member.Must(0, os.Mkdir(series+name, 0o700))
		member.Must(0, os.WriteFile(series+name+"/manifest.json", nil, 0o600))
	}
	out, err := output(t, member.Subject(t).Binary, "restore", series, "--data-dir", t.TempDir()+"/data")
	if err == nil || !strings.Contains(out, "such as "+series+"/backup-2") {
		t.Errorf("%v: %s", err, out)
	}
}
