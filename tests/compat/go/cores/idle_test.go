package cores

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"

	"kontiki/tests/member"
)

// session is a client with a lease, a watch of the key "seen", and a watch with progress notifications.
type session struct {
	*clientv3.Client
	server      server
	lease       clientv3.LeaseID
	seen, quiet clientv3.WatchChan
}

// Each kind of call, with the number of calls in a measurement.
var calls = []struct {
	name  string
	count int
	run   func(ctx context.Context, s session)
}{
	// First, while no notification is queued.
	{"idleness", 4, func(_ context.Context, s session) { <-s.quiet }},
	{"put", 100, func(ctx context.Context, s session) { member.Must(s.Put(ctx, "key", "value")) }},
	{"put with an event", 50, func(ctx context.Context, s session) {
		member.Must(s.Put(ctx, "seen", "value"))
		<-s.seen
	}},
	{"get", 100, func(ctx context.Context, s session) { member.Must(s.Get(ctx, "key")) }},
	{"list", 10, func(ctx context.Context, s session) { member.Must(s.Get(ctx, "list/", clientv3.WithPrefix())) }},
	{"transaction and compaction", 30, func(ctx context.Context, s session) {
		done := member.Must(s.Txn(ctx).Then(clientv3.OpPut("other", ""), clientv3.OpDelete("key")).Commit())
		member.Must(s.Compact(ctx, done.Header.Revision))
	}},
	{"grant and revocation", 30, func(ctx context.Context, s session) {
		member.Must(s.Revoke(ctx, member.Must(s.Grant(ctx, 600)).ID))
	}},
	{"renewal", 50, func(ctx context.Context, s session) { member.Must(s.KeepAliveOnce(ctx, s.lease)) }},
	{"new watch", 50, func(ctx context.Context, s session) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		<-s.Watch(ctx, "new", clientv3.WithCreatedNotify())
	}},
	{"lock", 30, func(ctx context.Context, s session) {
		locks := v3lockpb.NewLockClient(s.ActiveConnection())
		locked := member.Must(locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(s.lease)}))
		member.Must(locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: locked.Key}))
	}},
	{"member list", 50, func(ctx context.Context, s session) { member.Must(s.MemberList(ctx)) }},
	{"new connection and status", 10, func(ctx context.Context, s session) { member.Must(s.Status(ctx, s.server.SecureAddress)) }},
	{"put as JSON", 30, func(_ context.Context, s session) {
		response := member.Must(http.Post(s.server.URL()+"/v3/kv/put", "", bytes.NewBufferString(`{"key":"YQ=="}`)))
		defer response.Body.Close()
		member.Must(io.ReadAll(response.Body))
	}},
	{"probe", 30, func(_ context.Context, s session) { s.server.page("/health") }},
	{"scrape", 10, func(_ context.Context, s session) { s.server.page("/metrics") }},
}

func openSession(t *testing.T, cores int) session {
	server, ctx := start(t, cores, "--watch-progress-notify-interval=500ms"), t.Context()
	s := session{Client: server.connect(), server: server}
	for number := range 8 {
		member.Must(s.Put(ctx, fmt.Sprint("list/", number), strings.Repeat("v", 50_000)))
	}
	s.lease = member.Must(s.Grant(ctx, 3600)).ID
	s.seen = s.Watch(ctx, "seen")
	return s
}

// Goal: beside an open watch of other keys, no kind of call costs more wakes or messages with 16 or 64 cores than with 2.
// An idle core takes little memory.
func TestIdleCoresCostNothing(t *testing.T) {
	cores := []int{2, 16, 64}
	var sessions []session
	for _, count := range cores {
		sessions = append(sessions, openSession(t, count))
	}
	for i, s := range sessions {
		sessions[i].quiet = s.Watch(t.Context(), "quiet/", clientv3.WithPrefix(), clientv3.WithProgressNotify())
	}
	for _, call := range calls {
		// Timers and preemptions add wakes at random, so a measurement may be repeated. A wake for each core is in all of them.
		member.Await(t, func() error {
			var wakes, messages [3]float64
			countWakes := func(sign float64) {
				for i, s := range sessions {
					wakes[i] += sign * s.server.fromProc("task/*/status", "voluntary_ctxt_switches") / float64(call.count)
				}
			}
			countMessages := func(sign float64) {
				for i, s := range sessions {
					messages[i] += sign * sum(s.server.byCore("kontiki_core_mail_total")) / float64(call.count)
				}
			}
			countMessages(-1)
			countWakes(-1)
			for range call.count {
				for _, s := range sessions {
					call.run(t.Context(), s)
				}
			}
			countWakes(1)
			countMessages(1)
			result := fmt.Errorf("%s with %v cores: %.1f wakes, %.1f messages", call.name, cores, wakes, messages)
			t.Log(result)
			if max(wakes[1], wakes[2]) > 1.3*wakes[0] || max(messages[1], messages[2]) > messages[0]+0.1 {
				return result
			}
			return nil
		})
	}
	kib := func(i int) float64 { return sessions[i].server.fromProc("status", "RssAnon") }
	perCore := (kib(2) - kib(0)) / float64(cores[2]-cores[0])
	t.Logf("memory: %.0f, %.0f and %.0f KiB, %.0f KiB for each idle core", kib(0), kib(1), kib(2), perCore)
	if perCore > 1024 {
		t.Error("an idle core takes more than 1 MiB")
	}
}
