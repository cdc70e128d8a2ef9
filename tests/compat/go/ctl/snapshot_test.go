package ctl

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// contents are what a restored member must have as the original.
type contents struct {
	Revision, Compacted int64
	// Keys are the keys with everything that etcd tells of them.
	Keys []string
	// Leases are the granted times and the keys.
	Leases []string
	// Hashes are those of the history, by revision.
	Hashes map[int64]uint32
}

func connect(t *testing.T, m *member.Member) (*clientv3.Client, context.Context) {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.URL()}, DialTimeout: 30 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(func() {
		cancel()
		_ = client.Close()
	})
	return client, ctx
}

// fill writes keys with all that a snapshot must keep: old and deleted versions, transactions, leases, a compaction, values
// of many pages, and more keys than fit into two levels of pages.
func fill(t *testing.T, m *member.Member) {
	t.Helper()
	client, ctx := connect(t, m)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	lease, err := client.Grant(ctx, 3600)
	must(err)
	_, err = client.Grant(ctx, 7200)
	must(err)
	for i := range 60 {
		operations := make([]clientv3.Op, 100)
		for j := range operations {
			operations[j] = clientv3.OpPut(fmt.Sprintf("many/%d/%d", j, i), strings.Repeat("v", i+j))
		}
		_, err = client.Txn(ctx).Then(operations...).Commit()
		must(err)
	}
	for i := range 20 {
		_, err = client.Put(ctx, "often", fmt.Sprint(i), clientv3.WithLease(lease.ID))
		must(err)
		_, err = client.Put(ctx, fmt.Sprintf("large/%d", i%3), strings.Repeat("x", 100_000*i%1_000_000))
		must(err)
		if i%5 == 0 {
			_, err = client.Delete(ctx, "often")
			must(err)
		}
		if i == 10 {
			last, err := client.Delete(ctx, "many/7/", clientv3.WithPrefix())
			must(err)
			// A deletion at the compacted revision is a case of its own.
			_, err = client.Compact(ctx, last.Header.Revision, clientv3.WithCompactPhysical())
			must(err)
		}
	}
}

func read(t *testing.T, m *member.Member) contents {
	t.Helper()
	client, ctx := connect(t, m)
	everything, err := client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	found := contents{Revision: everything.Header.Revision, Hashes: map[int64]uint32{}}
	for _, kv := range everything.Kvs {
		value := sha256.Sum256(kv.Value)
		found.Keys = append(found.Keys, fmt.Sprintf("%s created %d modified %d version %d lease %x value %x",
			kv.Key, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease, value[:4]))
	}
	leases, err := client.Leases(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, lease := range leases.Leases {
		left, err := client.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
		if err != nil {
			t.Fatal(err)
		}
		slices.SortFunc(left.Keys, bytes.Compare)
		found.Leases = append(found.Leases, fmt.Sprintf("%x %d %s", lease.ID, left.GrantedTTL, left.Keys))
	}
	slices.Sort(found.Leases)
	newest, err := client.HashKV(ctx, m.URL(), 0)
	if err != nil {
		t.Fatal(err)
	}
	found.Compacted = newest.CompactRevision
	// At the compacted revision itself, a member may repeat a hash from before the compaction until it is restarted.
	for revision := max(newest.CompactRevision, 0) + 1; revision <= found.Revision; revision += 4 {
		hash, err := client.HashKV(ctx, m.URL(), revision)
		if err != nil {
			t.Fatalf("hash of revision %d: %v", revision, err)
		}
		found.Hashes[revision] = hash.Hash
	}
	// An older etcd does not tell the revision.
	found.Hashes[found.Revision] = newest.Hash
	return found
}

// execute runs a program that must end well, or with an error that has a text in it.
func execute(t testing.TB, failure, program string, arguments ...string) string {
	t.Helper()
	cmd := exec.Command(program, arguments...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if (err != nil) != (failure != "") || !strings.Contains(string(out), failure) {
		t.Fatalf("%s %s: %v\n%s", filepath.Base(program), strings.Join(arguments, " "), err, out)
	}
	return string(out)
}

func save(t *testing.T, m *member.Member) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "snapshot.db")
	execute(t, "", member.Etcdctls(t)[0], "--endpoints", m.Address, "snapshot", "save", file)
	return file
}

// restored are the options of a member that begins with a snapshot, restored by its own tool.
func restored(t *testing.T, kind member.Kind, file string, flags ...string) member.Options {
	t.Helper()
	command := []string{member.Etcdutl(t), "snapshot", "restore"}
	if kind.Name == "kontiki" && !member.Same(t, kind, member.Newest(t)) {
		command = []string{kind.Binary, "restore"}
	}
	return member.Options{Prepare: func(directory string, cluster []string) {
		arguments := slices.Concat(command[1:], []string{file, "--data-dir", directory}, cluster, flags)
		execute(t, "", command[0], arguments...)
	}}
}

func compareContents(t *testing.T, before, after contents) {
	t.Helper()
	if reflect.DeepEqual(before, after) {
		return
	}
	if len(before.Keys) != len(after.Keys) {
		t.Errorf("%d keys, then %d", len(before.Keys), len(after.Keys))
	}
	for i, key := range before.Keys[:min(len(before.Keys), len(after.Keys))] {
		if key != after.Keys[i] {
			t.Errorf("first difference:\n%s\n%s", key, after.Keys[i])
			break
		}
	}
	before.Keys, after.Keys = nil, nil
	t.Errorf("before: %+v\nafter:  %+v", before, after)
}

// TestSnapshot: a snapshot of kontiki restores into etcd, and those of two etcds into kontiki, with the same keys, revisions,
// leases and hashes. etcdutl finds no fault in it.
func TestSnapshot(t *testing.T) {
	newest, subject := member.Newest(t), member.Subject(t)
	// An older etcd removes the deletions at the compacted revision.
	for _, way := range [][2]member.Kind{{subject, newest}, {newest, subject}, {member.Older(t), subject}} {
		t.Run(way[0].Name+" to "+way[1].Name, func(t *testing.T) {
			original := member.Start(t, way[0], member.Options{})
			fill(t, original)
			before := read(t, original)
			file := save(t, original)
			var status struct {
				Revision int64 `json:"revision"`
				TotalKey int   `json:"totalKey"`
			}
			out := execute(t, "", member.Etcdutl(t), "snapshot", "status", file, "-w", "json")
			if err := json.Unmarshal([]byte(out), &status); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			if status.Revision != before.Revision || status.TotalKey != len(before.Keys) {
				t.Errorf("status %s, with revision %d and %d keys", out, before.Revision, len(before.Keys))
			}
			compareContents(t, before, read(t, member.Start(t, way[1], restored(t, way[1], file))))
		})
	}
}

// TestRestoreRaised: a copy of an etcd's database is restored with a higher revision, below which all is compacted, and the
// member goes on from there, also after a restart.
func TestRestoreRaised(t *testing.T) {
	newest, subject := member.Newest(t), member.Subject(t)
	original := member.Start(t, newest, member.Options{})
	fill(t, original)
	before := read(t, original)
	original.Stop(t)
	file := filepath.Join(original.DataDir, "member", "snap", "db")
	options := restored(t, subject, file, "--skip-hash-check", "--bump-revision", "1000", "--mark-compacted")
	raised := member.Start(t, subject, options)
	check := func(revision int64) {
		t.Helper()
		after := read(t, raised)
		if after.Revision != revision || after.Compacted != before.Revision+1000 {
			t.Errorf("revision %d, compacted %d, after %d", after.Revision, after.Compacted, before.Revision)
		}
		if !reflect.DeepEqual(after.Leases, before.Leases) || !reflect.DeepEqual(after.Keys[:len(before.Keys)], before.Keys) {
			t.Errorf("other keys or leases: %d keys, then %d", len(before.Keys), len(after.Keys))
		}
	}
	check(before.Revision + 1000)
	client, ctx := connect(t, raised)
	if _, err := client.Put(ctx, "zz", "after"); err != nil {
		t.Fatal(err)
	}
	check(before.Revision + 1001)
	raised.Kill(t)
	raised.Restart(t)
	check(before.Revision + 1001)
}

// TestRestoreCluster: three new members begin with one snapshot, agree, and go on when their leader is killed.
func TestRestoreCluster(t *testing.T) {
	subject := member.Subject(t)
	original := member.Start(t, subject, member.Options{})
	fill(t, original)
	before := read(t, original)
	options := restored(t, subject, save(t, original))
	options.AdvertiseOwnURL = true
	members := member.ClusterOf(t, subject, 3, options)
	for _, m := range members {
		compareContents(t, before, read(t, m))
	}
	members[0].Kill(t)
	client, ctx := connect(t, members[1])
	if _, err := client.Put(ctx, "zz", "after"); err != nil {
		t.Fatal(err)
	}
	members[0].Restart(t)
	compareContents(t, read(t, members[2]), read(t, members[0]))
}

// TestSnapshotSlowClients: clients that do not read their snapshots hold up neither writes nor, once they have gone, other
// snapshots. Further ones are refused meanwhile.
func TestSnapshotSlowClients(t *testing.T) {
	newest, subject := member.Newest(t), member.Subject(t)
	if member.Same(t, newest, subject) {
		t.Skip("etcd has no limit")
	}
	m := member.Start(t, subject, member.Options{})
	fill(t, m)
	client, ctx := connect(t, m)
	begin := func(ctx context.Context) error {
		snapshot, err := client.Snapshot(ctx)
		if err == nil {
			_, err = io.ReadFull(snapshot, make([]byte, 1))
		}
		return err
	}
	slow, leave := context.WithCancel(ctx)
	defer leave()
	for range 4 {
		if err := begin(slow); err != nil {
			t.Fatal(err)
		}
	}
	if err := begin(ctx); err == nil || !strings.Contains(err.Error(), "too many requests") {
		t.Errorf("a fifth snapshot: %v", err)
	}
	if _, err := client.Put(ctx, "zz", "meanwhile"); err != nil {
		t.Error(err)
	}
	leave()
	for {
		err := begin(ctx)
		if err == nil {
			return
		}
		if !strings.Contains(err.Error(), "too many requests") {
			t.Fatal(err)
		}
	}
}

// gauge returns the value of a series in the member's metrics.
func gauge(m *member.Member, series string) int {
	response := member.Must(http.Get(m.URL() + "/metrics"))
	defer response.Body.Close()
	line := regexp.MustCompile(`\n` + regexp.QuoteMeta(series) + ` (\d+)`)
	return member.Must(strconv.Atoi(string(line.FindSubmatch(member.Must(io.ReadAll(response.Body)))[1])))
}

// TestSnapshotMemory: the versions that a snapshot sorts count as memory of its client. Sent messages do not count.
func TestSnapshotMemory(t *testing.T) {
	const keys, sortedBytes, buffersBytes = 1 << 16, 40 << 16, 5 * 768 << 10
	subject := member.Subject(t)
	if member.Same(t, member.Newest(t), subject) {
		t.Skip("etcd has no budget")
	}
	m := member.Start(t, subject, member.Options{})
	client, ctx := connect(t, m)
	// The snapshot must be larger than the client's receive window.
	value := strings.Repeat("v", 512)
	puts := make([]clientv3.Op, 128)
	for first := 0; first < keys; first += len(puts) {
		for index := range puts {
			puts[index] = clientv3.OpPut(fmt.Sprint(first+index), value)
		}
		member.Must(client.Txn(ctx).Then(puts...).Commit())
	}
	booked := func(least, most int) error {
		count := gauge(m, `kontiki_client_memory_bytes{use="backups"}`)
		if count < least || count > most {
			return fmt.Errorf("%d bytes are booked, want %d to %d", count, least, most)
		}
		return nil
	}

	reading, leave := context.WithCancel(ctx)
	defer leave()
	member.Must(io.CopyN(io.Discard, member.Must(client.Snapshot(reading)), 2*buffersBytes))
	if err := booked(sortedBytes, sortedBytes+buffersBytes); err != nil {
		t.Error(err)
	}
	leave()
	member.Await(t, func() error { return booked(0, 0) })
}

// TestRestoreRefused: what kontiki cannot restore is refused by name, and nothing is left that would start.
func TestRestoreRefused(t *testing.T) {
	newest, subject := member.Newest(t), member.Subject(t)
	if member.Same(t, newest, subject) {
		t.Skip("the server under test is etcd")
	}
	original := member.Start(t, newest, member.Options{})
	file := save(t, original)
	directory := filepath.Join(t.TempDir(), "data")
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	content[len(content)/2] ^= 1
	damaged := filepath.Join(t.TempDir(), "damaged.db")
	if err := os.WriteFile(damaged, content, 0o600); err != nil {
		t.Fatal(err)
	}
	execute(t, "damaged", subject.Binary, "restore", damaged, "--data-dir", directory)
	if err := os.WriteFile(damaged, content[:len(content)-32], 0o600); err != nil {
		t.Fatal(err)
	}
	execute(t, "--skip-hash-check", subject.Binary, "restore", damaged, "--data-dir", directory)
	if _, err := os.Stat(directory); err == nil {
		t.Errorf("%s was made", directory)
	}
}
