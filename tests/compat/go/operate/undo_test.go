package operate

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// undoer runs `kontiki history` and `kontiki undo` at one member, from a directory of its own.
type undoer struct {
	*clientv3.Client
	t                           *testing.T
	address, directory, metrics string
}

func newUndoer(t *testing.T, kind member.Kind, flags ...string) *undoer {
	m := member.Start(t, kind, member.Options{Flags: flags})
	client, _ := connect(t, m)
	return &undoer{Client: client, t: t, address: m.Address, directory: t.TempDir()}
}

// onBothServers runs a test with Kontiki and with etcd.
func onBothServers(t *testing.T, flags []string, test func(t *testing.T, u *undoer)) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			test(t, newUndoer(t, kind, flags...))
		})
	}
}

// shell returns a command line as an operator types it.
func (u *undoer) shell(line string) *exec.Cmd {
	cmd := exec.Command("bash", "-c", `kontiki() { "$program" "$@"; }; `+line)
	cmd.Dir, cmd.Env = u.directory, []string{"program=" + member.Subject(u.t).Binary, "TMPDIR=" + u.directory,
		"ETCDCTL_ENDPOINTS=" + u.address, "ETCDCTL_COMMAND_TIMEOUT=60s"}
	return cmd
}

// run checks the exit code of a command line and parts of its output, and returns that.
func (u *undoer) run(code int, line string, parts ...string) string {
	u.t.Helper()
	cmd := u.shell(line)
	out, _ := cmd.CombinedOutput()
	lacks := func(part string) bool { return !bytes.Contains(out, []byte(part)) }
	if cmd.ProcessState.ExitCode() != code || slices.ContainsFunc(parts, lacks) {
		u.t.Fatalf("%s: %v, want code %d and %q:\n%.6000s", line, cmd.ProcessState, code, parts, out)
	}
	return string(out)
}

// plan returns the command that a plan prints, and checks that the plan has written nothing.
func (u *undoer) plan(flags string, parts ...string) string {
	u.t.Helper()
	before := u.revision("/p/")
	_, command, _ := strings.Cut(u.run(0, "kontiki undo "+flags, append(parts, "To apply")...), "run:\n")
	if after := u.revision("/p/"); after != before {
		u.t.Fatalf("the plan has written revision %d", after)
	}
	return strings.TrimSpace(command)
}

func (u *undoer) revision(key string) int64 {
	return member.Must(u.Get(u.t.Context(), key)).Header.Revision
}

func (u *undoer) put(key, value string, options ...clientv3.OpOption) int64 {
	return member.Must(u.Put(u.t.Context(), key, value, options...)).Header.Revision
}

func (u *undoer) remove(prefix string) int64 {
	return member.Must(u.Delete(u.t.Context(), prefix, clientv3.WithPrefix())).Header.Revision
}

// fill puts the keys /p/000 and so on.
func (u *undoer) fill(count int, suffix, value string) {
	for first := 0; first < count; first += 10 {
		var puts []clientv3.Op
		for number := first; number < min(first+10, count); number++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("/p/%03d%s", number, suffix), value))
		}
		member.Must(u.Txn(u.t.Context()).Then(puts...).Commit())
	}
}

// held is what an undo compares of a key. That of a missing key is zero.
type held struct {
	exists bool
	value  string
	lease  int64
}

func (u *undoer) state(prefix string, revision int64) map[string]held {
	state := map[string]held{}
	for _, kv := range member.Must(u.Get(u.t.Context(), prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))).Kvs {
		state[string(kv.Key)] = held{true, string(kv.Value), kv.Lease}
	}
	return state
}

func (u *undoer) expect(prefix string, want map[string]held) {
	u.t.Helper()
	if got := u.state(prefix, 0); !maps.Equal(got, want) {
		u.t.Fatalf("the keys are\n%.3000s, want\n%.3000s", fmt.Sprint(got), fmt.Sprint(want))
	}
}

// follow starts a backup process, whose archive is called archive.
func (u *undoer) follow(flags ...string) *background {
	u.metrics = member.FreeAddress(u.t)
	follower := inBackground(u.t, member.Subject(u.t).Binary, append([]string{"backup", "--follow", filepath.Join(u.directory, "archive"),
		"--segment-interval=20ms", "--command-timeout=60s", "--endpoints", u.address, "--listen-metrics", u.metrics}, flags...)...)
	follower.await(u.t, "saved a snapshot")
	return follower
}

func (u *undoer) savedFiles() []string {
	return member.Must(filepath.Glob(filepath.Join(u.directory, "kontiki-undo-*")))
}

var stayLine = regexp.MustCompile(`(?m)^stay +(\S+)`)

func staying(output string) (keys []string) {
	for _, line := range stayLine.FindAllStringSubmatch(output, -1) {
		keys = append(keys, line[1])
	}
	return keys
}

// writeRandomly makes revisions inside and beside /p/, and returns the keys that they have changed.
func (u *undoer) writeRandomly(random *rand.Rand, count int) map[string]bool {
	ctx, changed := u.t.Context(), map[string]bool{}
	lease := member.Must(u.Grant(ctx, 3600)).ID
	for range count {
		var writes []clientv3.Op
		for _, number := range random.Perm(300)[:1+random.IntN(20)] {
			key, value := fmt.Sprintf("/%c/%03d", "pppq"[random.IntN(4)], number), strings.Repeat("v", random.IntN(3))
			switch kind := random.IntN(20); {
			case kind < 6:
				writes = append(writes, clientv3.OpDelete(key, clientv3.WithPrevKV()))
			case kind == 6:
				writes, changed[key] = append(writes, clientv3.OpPut(key, value, clientv3.WithLease(lease))), true
			default:
				writes, changed[key] = append(writes, clientv3.OpPut(key, value)), true
			}
		}
		if random.IntN(10) == 0 {
			writes = []clientv3.Op{clientv3.OpDelete(fmt.Sprint("/p/", random.IntN(3)), clientv3.WithPrefix(), clientv3.WithPrevKV())}
		}
		for _, response := range member.Must(u.Txn(ctx).Then(writes...).Commit()).Responses {
			for _, kv := range response.GetResponseDeleteRange().GetPrevKvs() {
				changed[string(kv.Key)] = true
			}
		}
	}
	return changed
}

// TestUndoModel: after random writes, an undo gives exactly the keys of its point, from the cluster and from its archive.
// Exactly the keys with leases or later changes stay, and are listed. Both histories equal a watch.
func TestUndoModel(t *testing.T) {
	onBothServers(t, nil, func(t *testing.T, u *undoer) {
		random := rand.New(rand.NewPCG(1, 2))
		u.writeRandomly(random, 30)
		begin := u.revision("/p/")
		u.follow("--snapshot-interval=2s")
		for round := range 12 {
			u.writeRandomly(random, 25)
			seen := u.put("/p/round", fmt.Sprint(round))
			point := begin + random.Int64N(seen-begin)
			flags, old, made := fmt.Sprint("--prefix /p/ --to-revision ", point), u.state("/p/", point), map[string]held(nil)
			if round%3 == 2 {
				last := point + 1 + random.Int64N(seen-point)
				flags, made = fmt.Sprintf("--prefix /p/ --revision %d-%d", point+1, last), u.state("/p/", last)
			}
			if round%2 == 1 {
				awaitRestorable(t, u.metrics, seen)
				flags += " --from archive"
			}
			changed, want, stays := u.writeRandomly(random, round%4), u.state("/", 0), []string(nil)
			keys := maps.Clone(old)
			maps.Insert(keys, maps.All(made))
			maps.Insert(keys, maps.All(u.state("/p/", 0)))
			for _, key := range slices.Sorted(maps.Keys(keys)) {
				switch now := want[key]; {
				case now == old[key] || made != nil && made[key] == old[key]:
				case now.lease != 0 || old[key].lease != 0 || changed[key] || made != nil && made[key] != now:
					stays = append(stays, key)
				case old[key].exists:
					want[key] = old[key]
				default:
					delete(want, key)
				}
			}
			out := u.run(min(len(stays), 1), fmt.Sprintf("kontiki undo %s --seen %d --apply", flags, seen))
			if !slices.Equal(staying(out), stays) {
				t.Fatalf("%s: want %v to stay:\n%s", flags, stays, out)
			}
			u.expect("/", want)
		}
		end := u.put("/p/round", "last")
		awaitRestorable(t, u.metrics, end)
		var events []*mvccpb.Event
		counts := map[int64]int{}
		for response := range u.Watch(t.Context(), "/p/", clientv3.WithPrefix(), clientv3.WithRev(begin+1), clientv3.WithPrevKV()) {
			for _, event := range response.Events {
				events, counts[event.Kv.ModRevision] = append(events, (*mvccpb.Event)(event)), counts[event.Kv.ModRevision]+1
			}
			if counts[end] > 0 {
				break
			}
		}
		for _, source := range []string{fmt.Sprint("--since ", begin+1), "--from archive"} {
			lines := slices.Collect(strings.Lines(u.run(0, "kontiki history /p/ --prefix --diff -w json 2>title "+source)))
			if len(lines) != len(events) {
				t.Fatalf("%s: %d changes, want %d", source, len(lines), len(events))
			}
			for i, event := range events {
				var got struct {
					Revision, Lease int64
					Keys            int
					Kind            string
					Key, Value      []byte
					Previous        []byte `json:"previous_value"`
				}
				member.Must(0, json.Unmarshal([]byte(lines[i]), &got))
				if kv := event.Kv; got.Revision != kv.ModRevision || got.Lease != kv.Lease || got.Keys != counts[got.Revision] ||
					got.Kind != []string{"delete", "create", "update"}[min(kv.Version, 2)] || !bytes.Equal(got.Key, kv.Key) ||
					!bytes.Equal(got.Value, kv.Value) || !bytes.Equal(got.Previous, event.PrevKv.GetValue()) ||
					(got.Previous == nil) != (event.PrevKv == nil) {
					t.Fatalf("%s: %s, want %v", source, lines[i], event)
				}
			}
		}
	})
}

// TestUndoRangeDeletion: of 100 deleted keys, one is written again, and a service holds a lease among them. The other 99
// return in one revision, and nothing else changes. That undo can be undone.
func TestUndoRangeDeletion(t *testing.T) {
	onBothServers(t, nil, func(t *testing.T, u *undoer) {
		u.fill(100, "", "old")
		want, deletion := u.state("/", 0), u.remove("/p/")
		lease := member.Must(u.Grant(t.Context(), 60)).ID
		renewals := member.Must(u.KeepAlive(t.Context(), lease))
		u.put("/p/050-service", "up", clientv3.WithLease(lease))
		before := u.put("/p/007", "new")
		maps.Insert(want, maps.All(u.state("/", 0)))
		command := u.plan(fmt.Sprint("--revision ", deletion), "99 keys to put, 0 to delete, 1 to stay", "one transaction", fmt.Sprint("--seen ", before))
		for _, part := range []string{fmt.Sprint("undone: 99 keys, in revision ", before+1), "99 already right"} {
			if out := u.run(1, command, part); !slices.Equal(staying(out), []string{"/p/007"}) {
				t.Fatal(out)
			}
			u.expect("/", want)
		}
		older := member.Must(u.Get(t.Context(), "/", clientv3.WithPrefix(), clientv3.WithMaxModRev(before)))
		if older.Header.Revision != before+1 || len(older.Kvs) != 2 || <-renewals == nil || u.savedFiles() != nil {
			t.Fatalf("%v, files %v", older, u.savedFiles())
		}
		u.run(0, fmt.Sprint("kontiki undo --apply --revision ", before+1), "undone: 99 keys")
		u.expect("/", u.state("/", before))
	})
}

// TestUndoGuards: keys that change between the reads and the writes of one undo stay. Steps are halved until they fit. A
// value that never fits keeps its file, and a repeat notices the deletions since the first attempt.
func TestUndoGuards(t *testing.T) {
	onBothServers(t, []string{"--max-txn-ops=40", "--max-request-bytes=50000"}, func(t *testing.T, u *undoer) {
		long := strings.Repeat("k", 1000)
		u.fill(300, long, "old")
		u.put("/p/large", strings.Repeat("v", 49_965))
		want := u.state("/", 0)
		line := fmt.Sprint("kontiki undo --apply --revision ", u.remove("/p/"))
		cmd := u.shell(line)
		pipe := member.Must(cmd.StdoutPipe())
		member.Must(0, cmd.Start())
		// The plan does not fit into the pipe, so the first write waits for this reader.
		member.Must(pipe.Read(make([]byte, 1)))
		u.put("/p/001"+long, "old")
		u.put("/p/002"+long, "new")
		want["/p/002"+long] = held{true, "new", 0}
		delete(want, "/p/large")
		out := string(member.Must(io.ReadAll(pipe)))
		if cmd.Wait() == nil || !slices.Equal(staying(out), []string{"/p/002" + long, "/p/large"}) || !strings.Contains(out, "3 steps") {
			t.Fatal(strings.ReplaceAll(out, long, ""))
		}
		u.expect("/", want)
		if len(u.savedFiles()) != 1 {
			t.Fatal("the file with the large value is gone")
		}
		// The key is missing at both attempts, and the command has no --seen.
		u.put("/p/large", "new")
		u.remove("/p/large")
		u.run(1, line, "continuing", "stay    /p/large  (it has changed since the plan)")
		u.expect("/", want)
	})
}

// TestUndoRepeat: a user with one prefix can undo in it. An undo that fails halfway continues from its file after a
// compaction, and leaves a key alone that a client has deleted again. No plan prints a password.
func TestUndoRepeat(t *testing.T) {
	onBothServers(t, []string{"--bcrypt-cost=4"}, func(t *testing.T, u *undoer) {
		ctx := t.Context()
		u.fill(200, "", "old")
		want, point := u.state("/", 0), u.revision("/p/")
		u.remove("/p/")
		for _, name := range []string{"root", "team"} {
			member.Must(u.RoleAdd(ctx, name))
			member.Must(u.UserAdd(ctx, name, "secret"))
			member.Must(u.UserGrantRole(ctx, name, name))
		}
		member.Must(u.RoleGrantPermission(ctx, "team", "/p/", "/p0", clientv3.PermissionType(clientv3.PermRead)))
		member.Must(u.RoleGrantPermission(ctx, "team", "/p/", "/p/150", clientv3.PermissionType(clientv3.PermWrite)))
		member.Must(u.AuthEnable(ctx))
		u.Client = member.Must(clientv3.New(clientv3.Config{Endpoints: []string{u.address}, Username: "root", Password: "secret", Logger: zap.NewNop()}))
		defer u.Close()
		u.run(1, "kontiki history / --prefix --user team:secret", "permission denied")
		u.run(1, fmt.Sprint("kontiki undo --user team:secret --revision ", point+1), "permission denied", "--prefix")
		u.run(0, "kontiki history /p/ --prefix --user team:secret", "delete        -      200  /p/199")
		var command string
		for _, login := range []string{"--user team:secret", "--user=team --password secret", "--password=secret --user team"} {
			if command = u.plan(fmt.Sprint(login, " --prefix /p/ --to-revision ", point), "2 steps"); strings.Contains(command, "secret") {
				t.Fatal(command)
			}
		}
		command = "echo secret | " + command
		u.run(1, command, "permission denied", "not finished")
		if files := u.savedFiles(); len(files) != 1 || member.Must(os.Stat(files[0])).Mode() != 0o600 {
			t.Fatal(files)
		}
		u.remove("/p/005")
		delete(want, "/p/005")
		u.put("later", "")
		member.Must(u.Compact(ctx, u.put("later", "")))
		member.Must(u.RoleGrantPermission(ctx, "team", "/p/150", "/p0", clientv3.PermissionType(clientv3.PermWrite)))
		u.run(1, command, "continuing", "72 keys to put, 0 to delete, 1 to stay, 127 already right", "stay    /p/005")
		u.expect("/", want)
		u.run(1, command, "compacted", "--from")
	})
}

// TestUndoRoom: an undo that does not fit writes nothing, and finishes after the compaction that makes room.
func TestUndoRoom(t *testing.T) {
	onBothServers(t, []string{"--quota-backend-bytes=6000000"}, func(t *testing.T, u *undoer) {
		u.fill(70, "", member.RandomValue(48_000))
		want, deletion := u.state("/", 0), u.remove("/p/")
		u.run(0, "kontiki ctl defrag")
		command := u.plan(fmt.Sprint("--revision ", deletion), "warning: the old values need 3.4 MB")
		u.run(1, command, "the cluster has room for")
		u.expect("/", nil)
		u.run(0, fmt.Sprintf("kontiki ctl compaction --physical %d && kontiki ctl defrag", deletion))
		u.run(0, command, "undone: 70 keys")
		u.expect("/", want)
	})
}

// TestUndoShards: a revision belongs to one shard, in the cluster and in its archive.
func TestUndoShards(t *testing.T) {
	t.Parallel()
	u := newUndoer(t, member.Subject(t), "--shard-prefixes=/p/")
	u.follow()
	for _, key := range []string{"/a", "/z", "/p", "/p/1"} {
		u.put(key, "old")
	}
	for _, source := range []string{"", " --from archive"} {
		member.Must(u.Txn(t.Context()).Then(clientv3.OpPut("/a", "new"), clientv3.OpDelete("/z")).Commit())
		root, own := u.revision("/a"), u.put("/p/1", "new")
		member.Await(t, func() error {
			return u.shell(fmt.Sprintf("kontiki undo --from archive --shard 0 --revision %d && kontiki undo --from archive --shard 1 --revision %d", root, own)).Run()
		})
		u.run(128, "kontiki undo --revision 4"+source, "several shards", "--shard")
		u.run(128, "kontiki history / --prefix"+source, "several shards")
		u.run(0, "kontiki history / --prefix --shard 1"+source, "2  ", "  /p\n", "  /p/1\n")
		u.run(0, "kontiki undo --shard 0 --prefix / --to-revision 3"+source, "2 keys to put, 0 to delete")
		u.run(0, fmt.Sprint("kontiki undo --apply --shard 0 --revision ", root, source), "undone: 2 keys")
		u.run(0, u.plan("--prefix /p/ --to-revision 3"+source), "undone: 1 key,")
		for _, key := range []string{"/a", "/z", "/p/1"} {
			u.expect(key, map[string]held{key: {true, "old", 0}})
		}
	}
}

// TestHistory: the lines of a history, its limits, and the errors of both commands. An archive has what a compaction has
// removed, with times, and needs no server.
func TestHistory(t *testing.T) {
	onBothServers(t, nil, func(t *testing.T, u *undoer) {
		u.run(0, "kontiki history /p/k", "no changes")
		u.put("/p/k", `{"a":1,"b":2}`)
		follower := u.follow()
		u.put("/p/k", `{"a":1,"b":3}`)
		awaitRestorable(t, u.metrics, 3)
		u.put("/p/\x1b[2J\xff", "\x1b]0;x\a")
		awaitRestorable(t, u.metrics, u.remove("/p/"))
		follower.stop()
		const want = `revisions 3 to 4
  revision  kind       size     keys  key
         3  update     13 B        1  /p/k
    @@ -1,4 +1,4 @@
     {
       "a": 1,
    -  "b": 2
    +  "b": 3
     }
         4  create      6 B        1  /p/\x1b[2J\xff
    @@ -0,0 +1 @@
    +\x1b]0;x\x07
`
		if out := u.run(0, "kontiki history /p/ --prefix --diff --since 3 --until 4"); out != want {
			t.Fatal(out)
		}
		member.Must(u.Compact(t.Context(), 4))
		u.run(0, "kontiki history /p/k", "revisions 4 to 5; the cluster has compacted", "5  delete        -        1  /p/k")
		for _, line := range []string{"history /p/k --since 3", "history /p/k --until 3", "undo --revision 4", "undo --prefix /p/ --to-revision 3"} {
			u.run(1, "kontiki "+line, "has compacted revision 3", "--from")
		}
		u.run(1, "kontiki undo --revision 6", "in the future")
		u.run(1, "kontiki undo --revision 5 --seen 6", "in the future")
		u.run(1, "kontiki undo --revision 5-4", "such as 120-125")
		u.run(1, "kontiki undo --revision 5 --apply --work-dir missing", "cannot save the old values")
		u.run(1, "kontiki undo --revision 2 --from archive", "it has revisions 2 to 5")
		u.run(1, "kontiki undo --revision 6 --from archive", "it has revisions 2 to 5")
		u.run(1, "kontiki undo --revision 5 --from archive --seen 3", "make a new plan")
		u.run(1, "kontiki undo --revision 5 --from archive --timeline 1", "does not have this point")
		u.run(1, "kontiki undo --prefix /p/ --from archive --to-time 2999-01-01T00:00:00Z", "lacks the state")
		u.run(128, "kontiki undo --prefix /p/ --to-revision 4 --apply", "needs --seen")
		u.run(128, "kontiki history /p/k --since 2027-01-01T00:00:00Z", "--from")
		u.expect("/", nil)

		const offline = "ETCDCTL_ENDPOINTS=unix://missing kontiki history /p/k --from archive"
		out := u.run(0, offline+" --diff", "begins after revision 2", `-  "b": 2`, `-  "b": 3`)
		updated := regexp.MustCompile(`3  (\S+Z)  update`).FindStringSubmatch(out)[1]
		if out := u.run(0, offline+" --since "+updated+" --until "+updated, "update"); strings.Contains(out, "delete") {
			t.Fatal(out)
		}
		u.run(0, u.plan("--prefix /p/ --from archive --to-time "+updated, "returning to revision 3", "timeline", "of cluster"))
		u.expect("/", map[string]held{"/p/k": {true, `{"a":1,"b":3}`, 0}})
		member.Must(0, os.Remove(member.Must(filepath.Glob(filepath.Join(u.directory, "archive", "*.changes")))[0]))
		u.run(1, offline, "revisions 3 to 3 of shard 0 are missing")
		u.run(0, offline+" --since 4", "delete")
	})
}
