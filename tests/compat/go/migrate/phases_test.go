package migrate

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"

	"kontiki/tests/member"
)

// withoutRetries returns a client of the first new member that reports each error at once.
func (m *migration) withoutRetries(options ...grpc.DialOption) pb.KVClient {
	connection := member.Must(grpc.NewClient(m.target[0].Address, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))...))
	m.t.Cleanup(func() { _ = connection.Close() })
	return pb.NewKVClient(connection)
}

// checkSourceServes checks that a write through a new member reaches the source, and that the new cluster itself rejects calls.
func (m *migration) checkSourceServes(key string) int64 {
	m.t.Helper()
	written, err := m.connect(m.target, "").Put(m.ctx, key, "")
	m.expect("put through a new member", err, nil)
	if member.Must(m.connect(m.source, "").Get(m.ctx, key)).Count != 1 {
		m.t.Fatalf("%s has not reached the source", key)
	}
	own := m.withoutRetries(local)
	if errorOf(own.Put(m.ctx, &pb.PutRequest{Key: []byte(key)})) == nil || errorOf(own.Range(m.ctx, &pb.RangeRequest{Key: []byte(key)})) == nil {
		m.t.Fatal("the new cluster serves a write or a linearizable read before the promotion")
	}
	return written.Header.Revision
}

// relay returns the URL of a proxy of the source, which calls a function before each response.
func (m *migration) relay(before func(*http.Response) error) string {
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	relay := httputil.NewSingleHostReverseProxy(member.Must(url.Parse(m.source[0].URL())))
	relay.Transport = &http.Transport{Protocols: protocols}
	relay.ErrorHandler = func(http.ResponseWriter, *http.Request, error) {}
	relay.ErrorLog, relay.ModifyResponse = log.New(io.Discard, "", 0), before
	server := httptest.NewUnstartedServer(relay)
	server.Config.Protocols = protocols
	server.Start()
	m.t.Cleanup(server.Close)
	return server.URL
}

// relayUntilAlarm relays calls to the source. Once the source has an alarm, it withholds responses and closes the channel.
func (m *migration) relayUntilAlarm() (string, <-chan struct{}) {
	source, raised := m.connect(m.source, ""), make(chan struct{})
	signal := sync.OnceFunc(func() { close(raised) })
	return m.relay(func(response *http.Response) error {
		alarms, err := source.AlarmList(m.ctx)
		if err == nil && len(alarms.Alarms) > 0 {
			signal()
			<-response.Request.Context().Done()
			return context.Canceled
		}
		return err
	}), raised
}

// TestSimultaneousCutOver: `finish` does not promote if another cut-over raises its alarm just after this one. The alarm of a
// corrupt member is no cut-over.
func TestSimultaneousCutOver(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.start().kill()
	source := m.connect(m.source, "")
	raise := func(id uint64) error {
		request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT, MemberID: id}
		return errorOf(pb.NewMaintenanceClient(source.ActiveConnection()).Alarm(m.ctx, request))
	}
	relay := m.relay(func(*http.Response) error {
		if alarms, err := source.AlarmList(m.ctx); err != nil || len(alarms.Alarms) != 1 {
			return err
		}
		return raise(7)
	})
	m.fails("another cut-over", "finish", "--yes", "--from", relay)
	m.awaitStatus("holding", nil)

	member.Must(source.AlarmDisarm(m.ctx, &clientv3.AlarmMember{MemberID: 7, Alarm: pb.AlarmType_CORRUPT}))
	member.Must(0, raise(member.Must(source.MemberList(m.ctx)).Members[0].ID))
	m.succeeds(m.spawn("finish", "--yes"))
}

// TestSlowSource: `finish` holds no call if the source is too slow for a short cut-over.
func TestSlowSource(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.start().kill()
	// Each round of catching up makes one such call.
	slow := m.relay(func(response *http.Response) error {
		if strings.HasSuffix(response.Request.URL.Path, "/LeaseLeases") {
			time.Sleep(1100 * time.Millisecond)
		}
		return nil
	})
	m.finishFlags = nil
	m.fails("would hold calls for more than 2s", "finish", "--yes", "--from", slow)
	m.awaitStatus("following", nil)
	m.checkSourceServes("key")
	m.succeeds(m.spawn("finish", "--yes", "--from", slow, "--max-hold=5m"))
}

// TestAbort: `abort` leaves only the source writable, also after an interrupted `finish`. It fails after the promotion.
func TestAbort(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.awaitStatus("unstarted", nil)
	if _, err := m.withoutRetries().Put(m.ctx, &pb.PutRequest{Key: []byte("early")}); grpcstatus.Code(err) != codes.Unavailable {
		t.Fatalf("put before the start: %v", err)
	}
	abort := func(start *command, key string) {
		t.Helper()
		m.succeeds(m.spawn("abort"))
		m.succeeds(start)
		m.succeeds(m.spawn("abort"))
		m.awaitStatus("aborted", nil)
		m.checkSourceServes(key)
	}
	start := m.start()
	m.fails("--yes", "finish")
	m.awaitRevision(m.checkSourceServes("following"))
	abort(start, "aborted")

	start = m.start()
	relay, raised := m.relayUntilAlarm()
	finish := m.spawn("finish", "--yes", "--from", relay)
	select {
	case <-raised:
	case <-finish.exited:
		t.Fatal("finish has exited before the alarm")
	}
	finish.kill()
	m.awaitStatus("holding", nil)
	source := m.connect(m.source, "")
	m.expect("put at the source", errorOf(source.Put(m.ctx, "held", "")), rpctypes.ErrCorrupt)
	abort(start, "aborted while holding")

	// finish catches up without start.
	m.start().kill()
	revision := m.checkSourceServes("late")
	for range 2 {
		m.succeeds(m.spawn("finish", "--yes"))
		m.fails("finished", "abort")
	}
	m.awaitStatus("promoted", nil)
	m.expect("put at the source", errorOf(source.Put(m.ctx, "promoted", "")), rpctypes.ErrCorrupt)
	target := m.connect(m.target, "")
	member.Must(target.Put(m.ctx, "promoted", ""))
	if got := member.Must(target.Get(m.ctx, "", clientv3.WithPrefix())); got.Count != 5 || got.Header.Revision != revision+1 {
		t.Errorf("the new cluster has %v at revision %d", got.Kvs, got.Header.Revision)
	}
}

// TestLostSource: leases do not expire on a following cluster. `finish --force` promotes it, and then they do.
func TestLostSource(t *testing.T) {
	t.Parallel()
	const ttl = 10
	m := newMigration(t, member.Newest(t), 1, false)
	// Each command waits for the dead source until its timeout.
	m.flags = nil
	start, source := m.start(), m.connect(m.source, "")
	m.fails("still serves", "finish", "--force", "--yes")
	for range 100 {
		member.Must(source.Put(m.ctx, "key", ""))
	}
	lease := member.Must(source.Grant(m.ctx, ttl)).ID
	member.Must(source.KeepAlive(m.ctx, lease))
	revision := member.Must(source.Put(m.ctx, "leased", "", clientv3.WithLease(lease))).Header.Revision
	m.awaitRevision(revision)
	// Only time shows that the lease does not expire. A slow machine waits longer, which is harmless.
	overdue := time.After((ttl + 2) * time.Second)
	m.source[0].Kill(t)
	<-overdue
	m.awaitStatus("following", func(s status) bool { return s.Revision == revision && s.SourceRevision == nil })

	if output := m.succeeds(m.spawn("finish", "--force", "--yes")); !strings.Contains(output, fmt.Sprint("revision ", revision)) {
		t.Errorf("finish does not report revision %d:\n%s", revision, output)
	}
	m.succeeds(start)
	target := m.connect(m.target, "")
	if response := <-target.Watch(m.ctx, "leased", clientv3.WithRev(revision+1)); len(response.Events) != 1 || response.Events[0].Type != clientv3.EventTypeDelete {
		t.Errorf("the lease does not expire after the promotion: %+v", response)
	}
	m.expect("put after the promotion", errorOf(target.Put(m.ctx, "key", "")), nil)
}

// TestLateV2Keys: an etcd without v2 keys needs no flag. `finish` notices a hidden key that was written after `start`.
func TestLateV2Keys(t *testing.T) {
	t.Parallel()
	for _, hasKey := range []bool{false, true} {
		m := newMigration(t, member.Older(t), 1, false, "--enable-v2")
		start, finish := m.start(), []string{"finish", "--yes"}
		if hasKey {
			member.Must(http.PostForm(m.source[0].URL()+"/v2/keys/_queue", url.Values{"value": {"v"}})).Body.Close()
			m.fails("--without-v2", finish...)
			finish = append(finish, "--without-v2")
		}
		m.succeeds(m.spawn(finish...))
		m.succeeds(start)
	}
}

// TestStartRejects: `start` rejects v2 keys, another source, a new cluster with data, and shards.
func TestStartRejects(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Older(t), 1, false, "--enable-v2")
	member.Must(http.PostForm(m.source[0].URL()+"/v2/keys/queue", url.Values{"value": {"v"}})).Body.Close()
	m.fails("--without-v2", "start")
	m.awaitStatus("unstarted", nil)
	m.start("--without-v2").kill()

	single := func(flags ...string) []*member.Member {
		return member.ClusterOf(t, member.Subject(t), 1, member.Options{AdvertiseOwnURL: true, Flags: flags})
	}
	other := single()
	member.Must(m.connect(other, "").Put(m.ctx, "own", ""))
	m.fails("cluster", "start", "--without-v2", "--from", list(other))

	other[0].Stop(t)
	// This member never reports good health.
	m.target = member.ClusterOf(t, member.Subject(t), 1, member.Options{AdvertiseOwnURL: true, MayFail: true,
		Flags: []string{"--data-dir", other[0].DataDir, "--migrate-from", list(m.source)}})
	m.target[0].AwaitReadyLine(t)
	m.fails("has data of its own", "start", "--without-v2")

	m.source = single("--shard-prefixes", "a/")
	m.target = single("--migrate-from", list(m.source))
	m.fails("shard", "start")
}
