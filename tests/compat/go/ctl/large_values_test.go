package ctl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const largeRequests = "--max-request-bytes=100000000"

// largeWriter returns a client that may send values of any size.
func largeWriter(t *testing.T, m *member.Member) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.URL()}, MaxCallSendMsgSize: 1 << 30, Logger: zap.NewNop()}))
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// TestValuesAboveAnEntry: a value that no request to Kontiki could write survives an import, a snapshot, a restore, a
// restart and the transfer to a follower, and authentication stays on.
func TestValuesAboveAnEntry(t *testing.T) {
	own, ctx := subject(t), t.Context()
	etcd := member.Start(t, member.Newest(t), member.Options{Flags: []string{largeRequests}})
	// With its previous version, an event exceeds a frame between members.
	value := strings.Repeat("v", 17_000_000)
	writer := largeWriter(t, etcd)
	revision := member.Must(writer.Put(ctx, "large", value)).Header.Revision
	member.Must(writer.Put(ctx, "large", value))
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
	member.Must(largeWriter(t, etcd).Put(t.Context(), "huge", strings.Repeat("v", 64<<20+1)))
	const text = `the key "huge" has`
	execute(t, text, own.Binary, "backup", "--endpoints", etcd.Address, filepath.Join(t.TempDir(), "backup"))
	etcd.Stop(t)
	refused(t, text, etcd.DataDir, importFlag)
	target := filepath.Join(t.TempDir(), "new")
	execute(t, text, own.Binary, "restore", etcd.DataDir+database, "--skip-hash-check", "--data-dir", target)
	if _, err := os.Stat(target); err == nil {
		t.Error("the restore has left a directory")
	}
}
