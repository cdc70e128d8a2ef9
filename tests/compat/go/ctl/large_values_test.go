package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const largeRequests = "--max-request-bytes=100000000"

// putLarge writes a version of a key of any size to an etcd, and returns its revision. On a busy machine, etcd's request
// timeout may end before the write does.
func putLarge(t *testing.T, etcd *member.Member, key, value string, version int64) (revision int64) {
	t.Helper()
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{etcd.URL()}, MaxCallSendMsgSize: 1 << 30, Logger: zap.NewNop()}))
	defer client.Close()
	if _, err := client.Put(t.Context(), key, value); err != nil && !strings.Contains(err.Error(), "request timed out") {
		t.Fatal(err)
	}
	member.Await(t, func() error {
		found, err := client.Get(t.Context(), key, clientv3.WithKeysOnly())
		if err != nil || len(found.Kvs) != 1 || found.Kvs[0].Version != version {
			return fmt.Errorf("etcd lacks version %d of %q: %v, %v", version, key, found, err)
		}
		revision = found.Kvs[0].ModRevision
		return nil
	})
	return revision
}

// TestValuesAboveAnEntry: a value that no request to Kontiki could write survives an import, a snapshot, a restore, a
// restart and the transfer to a follower, and authentication stays on.
func TestValuesAboveAnEntry(t *testing.T) {
	own, ctx := subject(t), t.Context()
	etcd := member.Start(t, member.Newest(t), member.Options{Flags: []string{largeRequests}})
	// With its previous version, an event exceeds a frame between members.
	value := strings.Repeat("v", 17_000_000)
	revision := putLarge(t, etcd, "large", value, 1)
	putLarge(t, etcd, "large", value, 2)
	enableAuth(t, etcd)
	etcd.Stop(t)
	check := func(m *member.Member) {
		t.Helper()
		ctl(t, "user name is empty", "--endpoints", m.Address, "get", "k")
		found := member.Must(login(t, m).Get(ctx, "large", clientv3.WithRev(revision))).Kvs
		if len(found) != 1 || string(found[0].Value) != value {
			t.Fatal("the value is lost")
		}
	}
	imported := startOn(t, own, etcd.DataDir, importFlag)
	check(imported)
	file := filepath.Join(t.TempDir(), "snapshot.db")
	ctl(t, "", "--endpoints", imported.Address, asRoot, "snapshot", "save", file)
	imported.Stop(t)
	execute(t, "", own.Binary, "verify", "--data-dir", etcd.DataDir)

	first := member.ClusterOf(t, own, 1, restored(t, own, file))[0]
	url := "http://" + member.FreeAddress(t)
	member.Must(login(t, first).MemberAdd(ctx, []string{url}))
	follower := first.Join(t, url, member.Options{})
	check(follower)
	follower.Kill(t)
	follower.Restart(t)
	client := login(t, follower)
	if _, err := client.Put(ctx, "large", "", clientv3.WithIgnoreValue()); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("a put that repeats the value: %v", err)
	}
	if deleted := member.Must(client.Delete(ctx, "large", clientv3.WithPrevKV())); string(deleted.PrevKvs[0].Value) != value {
		t.Error("the deletion returns another value")
	}
	events := client.Watch(ctx, "large", clientv3.WithRev(revision+1), clientv3.WithPrevKV())
	for count := 0; count < 2; {
		response := <-events
		if len(response.Events) == 0 {
			t.Fatalf("the watch has ended: %v", response.Err())
		}
		for _, event := range response.Events {
			if count++; string(event.PrevKv.Value) != value {
				t.Error("an event has another previous value")
			}
		}
	}
}

// TestValueAboveTheLimit: restore and import name a key whose value no checkpoint can hold, and make no member.
func TestValueAboveTheLimit(t *testing.T) {
	own := subject(t)
	etcd := member.Start(t, member.Newest(t), member.Options{Flags: []string{largeRequests}})
	putLarge(t, etcd, "huge", strings.Repeat("v", 64<<20+1), 1)
	const text = `the key "huge" has`
	execute(t, text, own.Binary, "backup", "--endpoints", etcd.Address, "--command-timeout=60s", filepath.Join(t.TempDir(), "backup"))
	etcd.Stop(t)
	refused(t, text, etcd.DataDir, importFlag)
	target := filepath.Join(t.TempDir(), "new")
	execute(t, text, own.Binary, "restore", etcd.DataDir+database, "--skip-hash-check", "--data-dir", target)
	if _, err := os.Stat(target); err == nil {
		t.Error("the restore has left a directory")
	}
}
