package operate

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const (
	documentCount = 8
	documentBytes = 3000
	// editsPerStep is the least number of acknowledged edits between two steps of an upgrade.
	editsPerStep = 40
	newerData    = "the data directory was written by a newer version"

	levelSeries = "kontiki_feature_level"
	// oldestLevel is the lowest feature level at which a downgrade holds a cluster.
	oldestLevel = 12
	// differencesLevel is the feature level from which members log differences.
	differencesLevel = 13
)

// release is a program, with the highest feature level that it knows and the format of an identity at that level.
type release struct {
	member.Kind
	level  float64
	format int
}

// releases returns the last release, and the program under test.
func releases(t *testing.T) (old, current release) {
	released := member.Subject(t)
	if released.Binary = os.Getenv("KONTIKI_RELEASED_BIN"); released.Binary == "" {
		t.Skip("KONTIKI_RELEASED_BIN is not set")
	}
	return probeRelease(t, released), probeRelease(t, member.Subject(t))
}

// probeRelease starts a lone member, which logs its highest level before its first put.
func probeRelease(t *testing.T, kind member.Kind) release {
	m := member.Start(t, kind, member.Options{})
	defer m.Stop(t)
	client, ctx := connect(t, m)
	member.Must(client.Put(ctx, "key", "value"))
	level := scrape(m.URL()).values[levelSeries]
	if level < oldestLevel {
		t.Fatalf("%s has feature level %v", kind.Binary, level)
	}
	return release{kind, level, identityFormat(m)}
}

func identityFormat(m *member.Member) int {
	var identity struct{ Format int }
	// A checksum follows the JSON.
	text := member.Must(os.ReadFile(filepath.Join(m.DataDir, "identity")))
	member.Must(0, json.NewDecoder(bytes.NewReader(text)).Decode(&identity))
	return identity.Format
}

func replaceProgram(t *testing.T, m *member.Member, program release) {
	t.Helper()
	m.Stop(t)
	m.Kind = program.Kind
	m.Restart(t)
}

// replaceAll gives the members another program, one at a time, with edits after each.
func replaceAll(t *testing.T, e *editor, members []*member.Member, program release) {
	t.Helper()
	for _, m := range members {
		replaceProgram(t, m, program)
		e.awaitEdits(t)
	}
}

func downgrade(t *testing.T, m *member.Member, action pb.DowngradeRequest_DowngradeAction) {
	request := &pb.DowngradeRequest{Action: action}
	if action == pb.DowngradeRequest_ENABLE {
		request.Version = "3.6"
	}
	client, ctx := connect(t, m)
	member.Must(pb.NewMaintenanceClient(client.ActiveConnection()).Downgrade(ctx, request))
}

// editor changes a few bytes of a document with each put, in the background.
type editor struct {
	mutex        sync.Mutex
	acknowledged map[int64][2]string
	stop         func()
}

func startEditor(t *testing.T, members []*member.Member) *editor {
	e := &editor{acknowledged: map[int64][2]string{}}
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.Address)
	}
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()}))
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	e.stop = sync.OnceFunc(func() { cancel(); running.Wait(); _ = client.Close() })
	t.Cleanup(e.stop)
	var documents [documentCount][]byte
	for i := range documents {
		documents[i] = []byte(member.RandomValue(documentBytes))
	}
	running.Go(func() {
		for number := 0; ctx.Err() == nil; number++ {
			key, document := fmt.Sprint("document-", number%documentCount), documents[number%documentCount]
			copy(document[number%documentBytes:], member.RandomValue(8))
			// A put fails if its member stops.
			if response, err := client.Put(ctx, key, string(document)); err == nil {
				e.mutex.Lock()
				e.acknowledged[response.Header.Revision] = [2]string{key, string(document)}
				e.mutex.Unlock()
			}
		}
	})
	return e
}

func (e *editor) count() int {
	e.mutex.Lock()
	defer e.mutex.Unlock()
	return len(e.acknowledged)
}

func (e *editor) awaitEdits(t *testing.T) {
	t.Helper()
	wanted := e.count() + editsPerStep
	member.Await(t, func() error {
		if count := e.count(); count < wanted {
			return fmt.Errorf("%d edits are acknowledged, want %d", count, wanted)
		}
		return nil
	})
}

// checkHistory fails unless the member has every acknowledged version. The editor must be stopped.
func (e *editor) checkHistory(t *testing.T, m *member.Member) {
	t.Helper()
	client, ctx := connect(t, m)
	missing := maps.Clone(e.acknowledged)
	for response := range client.Watch(ctx, "document-", clientv3.WithPrefix(), clientv3.WithRev(1)) {
		for _, event := range response.Events {
			revision := event.Kv.ModRevision
			if want, exists := missing[revision]; exists && want != [2]string{string(event.Kv.Key), string(event.Kv.Value)} {
				t.Fatalf("%s has another value at revision %d", m.Address, revision)
			}
			delete(missing, revision)
		}
		if len(missing) == 0 {
			return
		}
	}
	t.Fatalf("%s lacks %d versions", m.Address, len(missing))
}

// savedBytes returns how much smaller the logged values of a member are than the values that were put.
func savedBytes(t *testing.T, m *member.Member) float64 {
	t.Helper()
	awaitSeries(t, m, "kontiki_value_put_bytes_total", documentBytes, many)
	values := scrape(m.URL()).values
	return values["kontiki_value_put_bytes_total"] - values["kontiki_value_logged_bytes_total"]
}

// checkLevel fails unless the members have a feature level after further edits, and log values as that level allows.
func checkLevel(t *testing.T, e *editor, level float64, members ...*member.Member) {
	t.Helper()
	e.awaitEdits(t)
	for _, m := range members {
		awaitSeries(t, m, levelSeries, level, level)
		if level >= differencesLevel {
			awaitDifferences(t, m)
		} else if saved := savedBytes(t, m); saved != 0 {
			t.Fatalf("%s has logged differences that save %v bytes", m.Address, saved)
		}
	}
}

func awaitDifferences(t *testing.T, m *member.Member) {
	t.Helper()
	member.Await(t, func() error {
		if saved := savedBytes(t, m); saved < editsPerStep*documentBytes {
			return fmt.Errorf("differences save only %v bytes at %s", saved, m.Address)
		}
		return nil
	})
}

func fileHashes(directory string) map[string][sha256.Size]byte {
	hashes := map[string][sha256.Size]byte{}
	member.Must(0, filepath.WalkDir(directory, func(path string, entry fs.DirEntry, err error) error {
		if hashes[path] = [sha256.Size]byte{}; err == nil && entry.Type().IsRegular() {
			hashes[path] = sha256.Sum256(member.Must(os.ReadFile(path)))
		}
		return err
	}))
	return hashes
}

// checkRefusal fails unless each command of the old release that opens the directory rejects it, and changes no file.
func checkRefusal(t *testing.T, old release, directory, message string) {
	t.Helper()
	before := fileHashes(directory)
	client, peer := "http://"+member.FreeAddress(t), "http://"+member.FreeAddress(t)
	start := []string{"--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer}
	for _, command := range [][]string{
		start,
		append([]string{"--force-new-cluster"}, start...),
		{"verify"},
		{"inspect"},
		{"recover", "--salvage", filepath.Join(t.TempDir(), "salvaged")},
		{"recover", "--accept-cut"},
	} {
		out, err := output(t, old.Binary, append(command, "--data-dir", directory)...)
		if err == nil || !strings.Contains(out, message) {
			t.Errorf("%v: want %q, got %v: %s", command, message, err, out)
		}
		if !maps.Equal(before, fileHashes(directory)) {
			t.Fatalf("%v has changed %s", command, directory)
		}
	}
}

// TestUpgradeUnderEdits: a rolling upgrade and its rollback lose no edit. The feature level rises only after the last member
// is upgraded, and from then on the last release refuses every directory. Without a new level, all members can go back.
func TestUpgradeUnderEdits(t *testing.T) {
	t.Parallel()
	old, current := releases(t)
	members := member.Cluster(t, old.Kind, 3)
	e := startEditor(t, members)
	for _, m := range members {
		awaitSeries(t, m, levelSeries, old.level, old.level)
	}
	for _, program := range []release{current, old, current} {
		for i, m := range members[:2] {
			replaceProgram(t, m, program)
			if e.awaitEdits(t); program == current {
				checkLevel(t, e, old.level, members[:i+1]...)
			}
		}
	}
	// Only a leader of this version could raise the level.
	member.Await(t, func() error { return moveLeader(t, members, members[0]) })
	checkLevel(t, e, old.level, members[:2]...)
	replaceProgram(t, members[2], current)
	checkLevel(t, e, current.level, members...)
	if current.level == old.level {
		checkRollback(t, e, old, members)
	} else {
		checkNoRollback(t, e, old, members)
	}
}

// checkRollback fails unless the old release takes over all members, with and without a checkpoint of this version.
func checkRollback(t *testing.T, e *editor, old release, members []*member.Member) {
	t.Helper()
	members[0].Checkpoint(t)
	replaceAll(t, e, members, old)
	checkLevel(t, e, old.level, members...)
	e.stop()
	for _, m := range members {
		e.checkHistory(t, m)
	}
}

// checkNoRollback fails unless the old release refuses the directory of each member, which then still has all edits.
func checkNoRollback(t *testing.T, e *editor, old release, members []*member.Member) {
	t.Helper()
	e.stop()
	for _, m := range members {
		m.Kill(t)
		checkRefusal(t, old, m.DataDir, newerData)
		m.Restart(t)
		e.checkHistory(t, m)
	}

	// The copy does not let the old release repair a lost identity.
	members[0].Stop(t)
	member.Must(0, os.WriteFile(filepath.Join(members[0].DataDir, "identity"), []byte("damage"), 0o600))
	checkRefusal(t, old, members[0].DataDir, "the identity file is damaged")
	members[0].Restart(t)
	e.checkHistory(t, members[0])
}

func moveLeader(t *testing.T, members []*member.Member, to *member.Member) error {
	target, ctx := connect(t, to)
	leader, _ := connect(t, awaitLeader(t, members))
	_, err := leader.MoveLeader(ctx, member.Must(target.Status(ctx, to.Address)).Header.MemberId)
	return err
}

// TestUpgradeAtOldestLevel: a cluster that a downgrade holds at the oldest feature level is upgraded and rolled back at that
// level. The end of the downgrade raises it to the highest.
func TestUpgradeAtOldestLevel(t *testing.T) {
	t.Parallel()
	old, current := releases(t)
	// A member that has not started keeps the level from rising.
	hold := func(others []*member.Member) { downgrade(t, others[0], pb.DowngradeRequest_ENABLE) }
	options := member.Options{AdvertiseOwnURL: true, Flags: []string{"--bootstrap-with-majority"}, BeforeLast: hold}
	members := member.ClusterOf(t, old.Kind, 3, options)
	e := startEditor(t, members)
	for _, program := range []release{current, old, current} {
		replaceAll(t, e, members, program)
		if program == current {
			checkLevel(t, e, oldestLevel, members...)
			members[0].Checkpoint(t)
		}
	}
	downgrade(t, members[0], pb.DowngradeRequest_CANCEL)
	checkLevel(t, e, current.level, members...)
	e.stop()
	for _, m := range members {
		e.checkHistory(t, m)
	}
}

// TestUpgradeWithDowngradeEnabled: a downgrade keeps the way back open for all members, also for one that this version has
// added. After its end, a new level closes that way, also in the directory of a forced new cluster.
func TestUpgradeWithDowngradeEnabled(t *testing.T) {
	t.Parallel()
	old, current := releases(t)
	first := member.Cluster(t, old.Kind, 1)[0]
	downgrade(t, first, pb.DowngradeRequest_ENABLE)
	replaceProgram(t, first, current)
	client, ctx := connect(t, first)
	peerURL := "http://" + member.FreeAddress(t)
	member.Must(client.MemberAddAsLearner(ctx, []string{peerURL}))
	members := []*member.Member{first, first.Join(t, peerURL, member.Options{AdvertiseOwnURL: true})}
	e := startEditor(t, members[:1])
	checkLevel(t, e, old.level, members...)
	replaceAll(t, e, members, old)
	replaceAll(t, e, members, current)
	checkLevel(t, e, old.level, members...)
	downgrade(t, first, pb.DowngradeRequest_CANCEL)
	checkLevel(t, e, current.level, members...)
	e.stop()
	e.checkHistory(t, first)

	downgrade(t, first, pb.DowngradeRequest_ENABLE)
	members[1].Stop(t)
	if current.level == old.level {
		prints(t, "nothing is lost", old.Binary, "verify", "--data-dir", members[1].DataDir)
	} else {
		checkRefusal(t, old, members[1].DataDir, newerData)
	}
	first.Stop(t)
	// This start makes the new cluster, whose first checkpoint keeps the level, and then fails at a port that is taken.
	taken := httptest.NewServer(nil)
	defer taken.Close()
	out, _ := output(t, current.Binary, "--force-new-cluster", "--data-dir", first.DataDir, "--listen-client-urls", taken.URL,
		"--advertise-client-urls", taken.URL, "--listen-peer-urls", first.PeerURL)
	if !strings.Contains(out, "the only member of a new cluster") {
		t.Fatal(out)
	}
	if format := identityFormat(first); format != current.format {
		t.Fatalf("the identity has format %d, want %d", format, current.format)
	}
}
