package operate

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

var sharded = member.Options{Flags: []string{"--shard-prefixes=b/,a/"}}

// shardKeys has a key of each shard.
var shardKeys = []string{"k", "a/k", "b/k"}

func putEverywhere(t *testing.T, m *member.Member, value string, options ...clientv3.OpOption) {
	client, ctx := connect(t, m)
	for _, key := range shardKeys {
		member.Await(t, func() error { return errorOf(client.Put(ctx, key, value, options...)) })
	}
}

// hasEverywhere checks the values of shardKeys. A missing key has the empty value.
func hasEverywhere(t *testing.T, m *member.Member, want string) {
	t.Helper()
	client, ctx := connect(t, m)
	for _, key := range shardKeys {
		if found := member.Must(client.Get(ctx, key)).Kvs; (len(found) == 0) != (want == "") || want != "" && string(found[0].Value) != want {
			t.Fatalf("%s is %v, want %q", key, found, want)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func failsWith(t *testing.T, want string, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}

// TestShardsOfRequests: each shard has its own revisions, and what spans shards is refused. Compactions and alarms reach all.
func TestShardsOfRequests(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), sharded)
	client, ctx := connect(t, m)
	for _, key := range shardKeys {
		if revision := member.Must(client.Put(ctx, key, "v")).Header.Revision; revision != 2 {
			t.Errorf("%s has the revision %d", key, revision)
		}
	}
	failsWith(t, "FailedPrecondition", errorOf(client.Delete(ctx, "", clientv3.WithPrefix())))
	failsWith(t, "shard 1 (a/) and shard 2 (b/)", errorOf(client.Txn(ctx).Then(clientv3.OpPut("a/k", "")).Else(clientv3.OpGet("b/k")).Commit()))
	hasEverywhere(t, m, "v")

	putEverywhere(t, m, "w")
	member.Await(t, func() error {
		member.Must(client.Compact(ctx, member.Must(client.Put(ctx, "k", "w")).Header.Revision))
		for _, key := range shardKeys {
			if _, err := client.Get(ctx, key, clientv3.WithRev(2)); err == nil {
				return fmt.Errorf("%s is not compacted", key)
			}
		}
		return nil
	})
	awaitSeries(t, m, `etcd_debugging_mvcc_compact_revision{shard="2"}`, 3, 3)
	member.Must(client.Put(ctx, "b/k", "x"))
	prints(t, "compacted revision 4", m.Kind.Binary, "ctl", "compaction", "4", "--shard=2", "--endpoints", m.Address)
	failsWith(t, "compacted", errorOf(client.Get(ctx, "b/k", clientv3.WithRev(3))))

	member.Must(pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}))
	failsWith(t, "space exceeded", errorOf(client.Put(ctx, "b/k", "")))
	member.Must(client.AlarmDisarm(ctx, &clientv3.AlarmMember{}))
	member.Must(0, concurrency.NewMutex(member.Must(concurrency.NewSession(client)), "b/lock").Lock(ctx))

	m.Stop(t)
	prints(t, "shard       2 b/", m.Kind.Binary, "verify", "--data-dir", m.DataDir)
	if out, _ := output(t, m.Kind.Binary, "--data-dir", m.DataDir, "--shard-prefixes=c/"); !strings.Contains(out, `created with --shard-prefixes="a/,b/"`) {
		t.Error(out)
	}
}

// TestShardsOnAWatchStream: watches are created in the order of their requests, and each has the revisions of its shard.
func TestShardsOnAWatchStream(t *testing.T) {
	t.Parallel()
	client, ctx := connect(t, member.Start(t, member.Subject(t), sharded))
	stream := member.Must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	expect := func(id, revision, events int) *pb.WatchResponse {
		t.Helper()
		got := member.Must(stream.Recv())
		if got.WatchId != int64(id) || got.Header.Revision != int64(revision) || len(got.Events) != events {
			t.Fatalf("got %v, want watch %d at %d with %d events", got, id, revision, events)
		}
		return got
	}
	create := func(key, end string) {
		member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(end)}}}))
	}
	const count = 30
	for id := range count {
		create(fmt.Sprint(shardKeys[id%3], id), "")
	}
	create("a/", "c")
	for id := range count {
		expect(id, 1, 0)
	}
	if reason := expect(-1, 1, 0).CancelReason; !strings.Contains(reason, "shards 1 and 0") {
		t.Error(reason)
	}
	for shard, key := range slices.Backward(shardKeys) {
		for put := range shard + 1 {
			member.Must(client.Put(ctx, fmt.Sprint(key, shard), ""))
			expect(shard, put+2, 1)
		}
	}
	member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}))
	for id := range count {
		expect(id, id%3+2, 0)
	}
}

// TestShardsOfThreeMembers: leaders spread out, a lease ends in all shards, a lost shard is rebuilt, and the last member goes on alone.
func TestShardsOfThreeMembers(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, sharded)
	member.Await(t, func() error {
		for _, m := range members {
			values, name := scrape(m.URL()).values, "etcd_server_is_leader"
			if led := values[name] + values[name+`{shard="1"}`] + values[name+`{shard="2"}`]; led != 1 {
				return fmt.Errorf("%s leads %v shards", m.Address, led)
			}
		}
		return nil
	})
	client, ctx := connect(t, members[0])
	lease := member.Must(client.Grant(ctx, 600)).ID
	putEverywhere(t, members[1], "v", clientv3.WithLease(lease))
	if keys := fmt.Sprintf("%s", member.Must(client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())).Keys); keys != "[a/k b/k k]" {
		t.Error(keys)
	}
	member.Must(client.Revoke(ctx, lease))
	hasEverywhere(t, members[2], "")

	session := member.Must(concurrency.NewSession(client, concurrency.WithTTL(5)))
	putEverywhere(t, members[1], "v", clientv3.WithLease(session.Lease()))
	session.Orphan()
	members[2].Kill(t)
	for _, key := range shardKeys {
		if got := <-client.Watch(ctx, key, clientv3.WithRev(4), clientv3.WithFilterPut()); len(got.Events) != 1 {
			t.Fatalf("%s: %v", key, got)
		}
	}
	putEverywhere(t, members[0], "w")
	member.Must(0, os.RemoveAll(members[2].DataDir+"/shard-1"))
	members[2].Restart(t)
	members[2].AwaitLog(t, rebuilt+`","shard":1`, func() {})
	hasEverywhere(t, members[2], "w")

	hasEverywhere(t, members[0], "w")
	for _, m := range members {
		m.Stop(t)
	}
	hasEverywhere(t, member.Start(t, members[0].Kind, member.Options{Flags: []string{"--force-new-cluster", "--data-dir", members[0].DataDir}}), "w")
}

// TestShardsMoveToAnotherMember: a member joins without knowing the prefixes, and has all data when the only other member has left.
func TestShardsMoveToAnotherMember(t *testing.T) {
	t.Parallel()
	first := member.ClusterOf(t, member.Subject(t), 1, sharded)[0]
	putEverywhere(t, first, "v")
	client, ctx := connect(t, first)
	peerURL := "http://" + member.FreeAddress(t)
	firstID := member.Must(client.MemberAdd(ctx, []string{peerURL})).Header.MemberId
	second := first.Join(t, peerURL, member.Options{})
	client, ctx = connect(t, second)
	member.Await(t, func() error {
		if _, err := client.MemberRemove(ctx, firstID); !first.HasEnded() {
			return fmt.Errorf("the member still runs: %v", err)
		}
		return nil
	})
	hasEverywhere(t, second, "v")
	putEverywhere(t, second, "w")
}

// TestShardsKeepAMajority: with one of five voters dead, the last of three concurrent removals is rejected, and has no later effect.
func TestShardsKeepAMajority(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 5, sharded)
	leader := awaitLeader(t, members)
	followers := slices.DeleteFunc(members, func(m *member.Member) bool { return m == leader })
	client, ctx := connect(t, leader)
	var ids []uint64
	for _, m := range followers[1:] {
		ids = append(ids, member.Must(client.Status(ctx, m.Address)).Header.MemberId)
	}
	// Shows that all shards serve, and lets several election timeouts pass.
	outlastLease := func() {
		putEverywhere(t, leader, "v")
		session := member.Must(concurrency.NewSession(client, concurrency.WithTTL(5)))
		putEverywhere(t, leader, "v", clientv3.WithLease(session.Lease()))
		session.Orphan()
		for _, key := range shardKeys {
			member.Await(t, func() error {
				if got, err := client.Get(ctx, key); err != nil || got.Count > 0 {
					return fmt.Errorf("%s does not expire: %v", key, err)
				}
				return nil
			})
		}
	}
	followers[0].Kill(t)
	outlastLease()

	results := make([]error, len(ids))
	var removals sync.WaitGroup
	for number, id := range ids {
		removals.Go(func() { _, results[number] = client.MemberRemove(ctx, id) })
	}
	removals.Wait()
	kept := slices.IndexFunc(results, func(err error) bool { return errors.Is(err, rpctypes.ErrUnhealthy) })
	if kept < 0 || errors.Join(results[:kept]...) != nil || errors.Join(results[kept+1:]...) != nil {
		t.Fatalf("got %v, want two removals and %q", results, rpctypes.ErrUnhealthy)
	}
	outlastLease()
	left := member.Must(client.MemberList(ctx)).Members
	if len(left) != 3 || !slices.ContainsFunc(left, func(m *pb.Member) bool { return m.ID == ids[kept] }) {
		t.Fatalf("the members are %v, want three with %d", left, ids[kept])
	}
	putEverywhere(t, followers[1+kept], "w")
}

// TestShardsObeyUsers: logins, grants and revocations hold at once in each shard of each member.
func TestShardsObeyUsers(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 2, sharded)
	anonymous, ctx := connect(t, members[0])
	for _, name := range []string{"root", "u"} {
		member.Must(anonymous.UserAdd(ctx, name, name))
		member.Must(anonymous.RoleAdd(ctx, name))
		member.Must(anonymous.UserGrantRole(ctx, name, name))
	}
	member.Must(anonymous.AuthEnable(ctx))
	failsWith(t, "user name is empty", errorOf(anonymous.Get(ctx, "a/k")))
	logIn := func(m *member.Member, name string) *clientv3.Client {
		client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Username: name, Password: name, Logger: zap.NewNop()}))
		t.Cleanup(func() { _ = client.Close() })
		return client
	}
	for number, m := range members {
		root, user := logIn(members[1-number], "root"), logIn(m, "u")
		member.Must(root.RoleGrantPermission(ctx, "u", "a/k", "", clientv3.PermissionType(clientv3.PermReadWrite)))
		member.Must(user.Put(ctx, "a/k", "v"))
		member.Must(root.RoleRevokePermission(ctx, "u", "a/k", ""))
		failsWith(t, "permission denied", errorOf(user.Get(ctx, "a/k")))
		failsWith(t, "permission denied", errorOf(user.Put(ctx, "a/k", "")))
		lease := member.Must(root.Grant(ctx, 600)).ID
		member.Must(root.Put(ctx, "b/k", "", clientv3.WithLease(lease)))
		failsWith(t, "permission denied", errorOf(user.Revoke(ctx, lease)))
		failsWith(t, "permission denied", errorOf(user.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())))
		member.Must(root.Revoke(ctx, lease))
	}
}

// TestShardsAreBackedUp: a backup brings back the keys of all shards with their lease, and files in the wrong place are refused.
func TestShardsAreBackedUp(t *testing.T) {
	t.Parallel()
	source := member.Start(t, member.Subject(t), sharded)
	program, backup := source.Kind.Binary, t.TempDir()+"/backup"
	client, ctx := connect(t, source)
	lease := member.Must(client.Grant(ctx, 600)).ID
	putEverywhere(t, source, "v", clientv3.WithLease(lease))
	prints(t, "b/", program, "ctl", "shards", "--endpoints", source.Address)
	failsWith(t, "`kontiki backup` saves all", errorOf(client.HashKV(ctx, source.Address, 0)))
	if out, err := output(t, member.Etcdctls(t)[0], "--endpoints", source.Address, "snapshot", "save", backup+".db"); err == nil || !strings.Contains(out, "`kontiki backup` saves all") {
		t.Errorf("a snapshot without a shard: %v: %s", err, out)
	}
	prints(t, "Backup saved", program, "backup", backup, "--endpoints", source.Address)
	restored := member.Start(t, source.Kind, member.Options{Prepare: func(directory string, cluster []string) {
		member.Must(exec.Command(program, append([]string{"restore", backup, "--data-dir", directory}, cluster...)...).Output())
	}})
	client, ctx = connect(t, restored)
	member.Must(client.Put(ctx, "a/more", "", clientv3.WithLease(lease)))
	hasEverywhere(t, restored, "v")
	member.Must(client.Revoke(ctx, lease))
	hasEverywhere(t, restored, "")

	member.Must(0, os.Rename(backup+"/shard-2.db", backup+"/shard-1.db"))
	if out, _ := output(t, program, "restore", backup, "--data-dir", t.TempDir()); !strings.Contains(out, "shard-1.db: this is not the snapshot") {
		t.Error(out)
	}
}

// TestShardsExceedTheBudget: the start warns if the memory holds one quota, but not those of all shards.
func TestShardsExceedTheBudget(t *testing.T) {
	t.Parallel()
	for quota, want := range map[string]bool{"500000000": true, "300000000": false} {
		flags := append([]string{"--memory-budget-bytes=1000000000", "--quota-backend-bytes=" + quota}, sharded.Flags...)
		log := member.Start(t, member.Subject(t), member.Options{Flags: flags}).Log()
		if strings.Contains(log, "the quotas of all shards exceed") != want {
			t.Errorf("quota %s: want a warning: %v\n%s", quota, want, log)
		}
	}
}

// TestShardsReportOneTerm: responses and events of all shards have the term of the root shard, after the terms have drifted apart.
func TestShardsReportOneTerm(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 2, sharded)
	member.SeparateTerms(t, members)
	for _, m := range members {
		client, ctx := connect(t, m)
		session := member.Must(concurrency.NewSession(client))
		// Leaders may still move, and the term with them.
		term := member.Must(client.Status(ctx, m.Address)).RaftTerm
		check := func(what string, header *pb.ResponseHeader) {
			t.Helper()
			now := member.Must(client.Status(ctx, m.Address)).RaftTerm
			if header.RaftTerm < term || header.RaftTerm > now {
				t.Errorf("%s has the term %d, and the root shard %d to %d", what, header.RaftTerm, term, now)
			}
			term = header.RaftTerm
		}
		for _, key := range shardKeys {
			watch := client.Watch(ctx, key, clientv3.WithCreatedNotify())
			check("the new watch of "+key, (<-watch).Header)
			check("the put of "+key, member.Must(client.Put(ctx, key, "v")).Header)
			check("the event of "+key, (<-watch).Header)
			check("the get of "+key, member.Must(client.Get(ctx, key, clientv3.WithSerializable())).Header)
			lock := &v3lockpb.LockRequest{Name: []byte(key + m.Address), Lease: int64(session.Lease())}
			check("the lock of "+key, member.Must(v3lockpb.NewLockClient(client.ActiveConnection()).Lock(ctx, lock)).Header)
		}
	}
}

// TestShardsWarnOfPartialCalls: the log and explain report the calls that overlook shards, and no others.
func TestShardsWarnOfPartialCalls(t *testing.T) {
	t.Parallel()
	m, plain, home := member.Start(t, member.Subject(t), sharded), member.Start(t, member.Subject(t), member.Options{}), t.TempDir()
	run := func(m *member.Member, line string) string {
		return member.Must(output(t, m.Kind.Binary, append(strings.Fields(line), "--endpoints", m.Address)...))
	}
	for _, line := range []string{"backup " + home + "/all", "ctl snapshot save --shard=0 " + home + "/root",
		"ctl endpoint hashkv --shard=1", "ctl compaction 1 --shard=0"} {
		run(m, line)
	}
	for _, m := range []*member.Member{plain, m} {
		client, ctx := connect(t, m)
		putEverywhere(t, m, "v")
		next := member.Must(client.Get(ctx, "a/k")).Header.Revision + 1
		<-client.Watch(ctx, "a/k", clientv3.WithRev(next), clientv3.WithCreatedNotify())
		failsWith(t, "future revision", errorOf(client.Compact(ctx, 100)))

		member.Must(client.Compact(ctx, next-1))
		<-client.Watch(ctx, "a/k", clientv3.WithRev(next+1), clientv3.WithCreatedNotify())
	}
	for _, warning := range []string{"a compaction has named", "a watch has started"} {
		m.AwaitLog(t, warning, func() {})
		if out := run(m, "ctl explain"); !regexp.MustCompile("warning: " + warning + `.*\(1 since`).MatchString(out) {
			t.Errorf("want %q once:\n%s", warning, out)
		}
		if out := run(plain, "ctl explain") + plain.Log(); strings.Contains(out, warning) {
			t.Errorf("a member without shards warns:\n%s", out)
		}
	}
}

// TestShardsDoNotWarnOfLag: a revision that only the called member has not reached is no future revision.
func TestShardsDoNotWarnOfLag(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: append([]string{"--cores=1"}, sharded.Flags...)})
	lagging := members[0]
	putEverywhere(t, lagging, "v")
	client, ctx := connect(t, lagging)
	stream := member.Must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	watch := func(key string, start int64) {
		member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key), StartRevision: start}}}))
	}
	lagging.Signal(syscall.SIGSTOP)
	defer lagging.Signal(syscall.SIGCONT)
	// More than the sockets of the paused member hold.
	other, _ := connect(t, members[1])
	for range 10 {
		member.Await(t, func() error { return errorOf(other.Put(ctx, "a/large", member.RandomValue(1e6))) })
	}
	watch("a/k", member.Must(other.Get(ctx, "a/k")).Header.Revision+1)
	lagging.Signal(syscall.SIGCONT)
	member.Must(stream.Recv())
	// The core checks watches in their order, and logs only the first warning.
	watch("b/k", 100)
	lagging.AwaitLog(t, "a watch has started", func() {})
	if line := regexp.MustCompile(".*a watch has started.*").FindString(lagging.Log()); !strings.Contains(line, `"served_shard":2`) {
		t.Error(line)
	}
}
