package client

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// watchScenarios are those of TestScenarios about watches.
var watchScenarios = []scenario{
	{name: "watch", run: watchEvents},
	{name: "watch compacted", run: watchCompacted},
	{name: "watch progress on request", run: watchRequestedProgress},
	{name: "watch progress by interval", newest: true, flags: []string{"--watch-progress-notify-interval", "100ms"}, run: watchProgress},
	{name: "watch fragments", run: watchFragments},
}

// next returns the next response of a watch.
func next(t *testing.T, watch clientv3.WatchChan) *clientv3.WatchResponse {
	t.Helper()
	response, open := <-watch
	if !open {
		t.Fatal("the watch has ended")
	}
	return &response
}

// watchEvents: a watch shows creations, changes and deletions, with the values before.
func watchEvents(t *testing.T, s *session) {
	seed(t, s, "k/old", "1")
	ctx, cancel := context.WithCancel(s.ctx)
	watch := s.client.Watch(ctx, "k/", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	check(t, "created", next(t, watch).Created, true)
	seed(t, s, "k/new", "1", "other", "1", "k/old", "2")
	answer(s.client.Delete(s.ctx, "k/", clientv3.WithPrefix())).or(t)
	var seen []string
	for len(seen) < 4 {
		response := next(t, watch)
		for _, event := range response.Events {
			before := "nothing"
			if event.PrevKv != nil {
				before = string(event.PrevKv.Value)
			}
			seen = append(seen, fmt.Sprintf("%s %s=%s after %s, created %v", event.Type, event.Kv.Key, event.Kv.Value, before, event.IsCreate()))
		}
	}
	check(t, "events", strings.Join(seen, "; "), "PUT k/new=1 after nothing, created true; PUT k/old=2 after 1, created false; "+
		"DELETE k/new= after 1, created false; DELETE k/old= after 2, created false")
	cancel()
	for range watch {
		t.Error("a response after the cancellation")
	}
}

// watchCompacted: a watch from a compacted revision ends with the first revision that is left.
func watchCompacted(t *testing.T, s *session) {
	seed(t, s, "k", "1", "k", "2", "k", "3")
	answer(s.client.Compact(s.ctx, 3)).or(t)
	response := next(t, s.client.Watch(s.ctx, "k", clientv3.WithRev(2)))
	checkError(t, "compacted", response.Err(), rpctypes.ErrCompacted)
	check(t, "revision", response.CompactRevision, int64(3))
	check(t, "events", len(next(t, s.client.Watch(s.ctx, "k", clientv3.WithRev(response.CompactRevision))).Events), 2)
}

// watchRequestedProgress: progress covers writes to other keys.
func watchRequestedProgress(t *testing.T, s *session) {
	watch := s.client.Watch(s.ctx, "k", clientv3.WithCreatedNotify())
	next(t, watch)
	written := answer(s.client.Put(s.ctx, "other", "1")).or(t).Header.Revision
	eventually(t, s.ctx, "progress up to the last write", func() bool {
		if err := s.client.RequestProgress(s.ctx); err != nil {
			t.Fatal(err)
		}
		select {
		case response := <-watch:
			check(t, "progress", response.IsProgressNotify(), true)
			return response.Header.Revision >= written
		case <-time.After(pollInterval):
			return false
		}
	})
}

// watchProgress: a quiet watch reports its progress by itself, and one without the option does not.
func watchProgress(t *testing.T, s *session) {
	plain := s.client.Watch(s.ctx, "k")
	watch := s.client.Watch(s.ctx, "k", clientv3.WithProgressNotify())
	written := answer(s.client.Put(s.ctx, "other", "1")).or(t).Header.Revision
	for revision := int64(0); revision < written; {
		response := next(t, watch)
		check(t, "progress", response.IsProgressNotify(), true)
		revision = response.Header.Revision
	}
	seed(t, s, "k", "1")
	check(t, "first response without the option", len(next(t, plain).Events), 1)
}

// watchFragments: the client joins the parts of a large response.
func watchFragments(t *testing.T, s *session) {
	value := strings.Repeat("x", 1_000_000)
	seed(t, s, "k1", value, "k2", value, "k3", value)
	watch := s.client.Watch(s.ctx, "k", clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithFragment(), clientv3.WithCreatedNotify())
	next(t, watch)
	answer(s.client.Delete(s.ctx, "k", clientv3.WithPrefix())).or(t)
	response := next(t, watch)
	check(t, "events", len(response.Events), 3)
	for _, event := range response.Events {
		check(t, "size before", len(event.PrevKv.Value), len(value))
	}
}

// TestWatchersOfCluster: while each member is killed and restarted, and writes go on, watchers on every member see each
// event once and in order.
func TestWatchersOfCluster(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
			defer cancel()
			members := member.Cluster(t, kind, 3)
			all := []string{members[0].Address, members[1].Address, members[2].Address}
			var watchers []*follower
			for _, endpoints := range [][]string{all[:1], all[1:2], all[2:], all} {
				watchers = append(watchers, follow(ctx, dial(t, endpoints...)))
			}
			client := dial(t, all...)
			writes := write(ctx, client)
			for _, m := range members {
				before := writes.count.Load()
				eventually(t, ctx, "writes go on", func() bool { return writes.count.Load() > before+20 })
				m.Kill(t)
				before = writes.count.Load()
				eventually(t, ctx, "writes go on without a member", func() bool { return writes.count.Load() > before+20 })
				m.Restart(t)
			}
			writes.stop()
			last := answer(client.Get(ctx, "pair/a")).or(t).Kvs[0].Version
			for i, watcher := range watchers {
				eventually(t, ctx, fmt.Sprintf("watcher %d has all %d events", i, last), func() bool {
					if err := watcher.err.Load(); err != nil {
						t.Fatalf("watcher %d: %v", i, *err)
					}
					return watcher.seen.Load() >= last
				})
			}
		})
	}
}

// writer changes two keys together, again and again.
type writer struct {
	count atomic.Int64
	// stop returns after a last successful write.
	stop func()
}

func write(ctx context.Context, client *clientv3.Client) *writer {
	w := &writer{}
	var stopping atomic.Bool
	var group sync.WaitGroup
	w.stop = func() {
		stopping.Store(true)
		group.Wait()
	}
	group.Go(func() {
		for ctx.Err() == nil {
			isLast := stopping.Load()
			// The versions tell what was written: a failed call may have been, too.
			attempt, done := context.WithTimeout(ctx, 5*time.Second)
			_, err := client.Txn(attempt).Then(clientv3.OpPut("pair/a", ""), clientv3.OpPut("pair/b", "")).Commit()
			done()
			if err == nil {
				w.count.Add(1)
			}
			if err == nil && isLast {
				return
			}
		}
	})
	return w
}

// follower checks the events of writer's keys: their versions have no gap and no repetition.
type follower struct {
	seen atomic.Int64
	err  atomic.Pointer[error]
}

func follow(ctx context.Context, client *clientv3.Client) *follower {
	f := &follower{}
	watch := client.Watch(ctx, "pair/", clientv3.WithPrefix(), clientv3.WithRev(1))
	go func() {
		for response := range watch {
			if err := f.take(response); err != nil {
				f.err.Store(&err)
				return
			}
		}
	}()
	return f
}

func (f *follower) take(response clientv3.WatchResponse) error {
	if err := response.Err(); err != nil {
		return err
	}
	if len(response.Events)%2 != 0 {
		return fmt.Errorf("a transaction in two responses: %v", response.Events)
	}
	for i, event := range response.Events {
		if version := f.seen.Load() + 1; event.Kv.Version != version {
			return fmt.Errorf("version %d of %s came instead of version %d", event.Kv.Version, event.Kv.Key, version)
		}
		if i%2 == 1 {
			f.seen.Add(1)
		}
	}
	return nil
}

// TestWatchWithoutLeader: a watch that requires a leader ends without one. Another one waits, and goes on.
func TestWatchWithoutLeader(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), 3*scenarioTimeout)
			defer cancel()
			members := member.Cluster(t, kind, 3)
			client := dial(t, members[0].Address)
			requiring := client.Watch(clientv3.WithRequireLeader(ctx), "k", clientv3.WithCreatedNotify())
			check(t, "created", next(t, requiring).Created, true)
			waiting := client.Watch(ctx, "k", clientv3.WithCreatedNotify())
			check(t, "created", next(t, waiting).Created, true)
			connection, wanting := client.ActiveConnection(), clientv3.WithRequireLeader(ctx)
			unused := answer(pb.NewWatchClient(connection).Watch(wanting)).or(t)
			renewals := answer(pb.NewLeaseClient(connection).LeaseKeepAlive(wanting)).or(t)
			member.Must(0, renewals.Send(&pb.LeaseKeepAliveRequest{ID: 7}))
			answer(renewals.Recv()).or(t)
			members[1].Kill(t)
			members[2].Kill(t)
			checkError(t, "without a leader", next(t, requiring).Err(), rpctypes.ErrNoLeader)
			for what, err := range map[string]error{"unused": answer(unused.Recv()).err, "renewals": answer(renewals.Recv()).err} {
				checkError(t, what, rpctypes.Error(err), rpctypes.ErrNoLeader)
			}
			late := answer(pb.NewWatchClient(connection).Watch(wanting)).or(t)
			// The stream may have ended already.
			_ = late.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
			checkError(t, "first response", rpctypes.Error(answer(late.Recv()).err), rpctypes.ErrNoLeader)
			checkError(t, "begun without a leader", next(t, client.Watch(clientv3.WithRequireLeader(ctx), "k")).Err(), rpctypes.ErrNoLeader)
			members[1].Restart(t)
			eventually(t, ctx, "a leader", func() bool {
				attempt, done := context.WithTimeout(ctx, 5*time.Second)
				defer done()
				_, err := client.Put(attempt, "k", "1")
				return err == nil
			})
			check(t, "event", string(next(t, waiting).Events[0].Kv.Value), "1")
		})
	}
}

// TestFirstWatchWithoutLeader: a member that has served no linearizable read has its history for a watch when the quorum is lost.
func TestFirstWatchWithoutLeader(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			// The usual wait for /health would be such a read.
			members := member.ClusterOf(t, kind, 2, member.Options{MayFail: true})
			members[0].AwaitLog(t, "ready to serve client requests", func() {})
			client, ctx := dial(t, members[0].Address), deadline(t)
			for range 10 {
				member.Await(t, func() error { return answer(client.Put(ctx, "k", "v")).err })
			}
			members[1].Kill(t)
			response := next(t, client.Watch(ctx, "k", clientv3.WithRev(1)))
			check(t, "first event", response.Events[0].Kv.ModRevision, 2)
		})
	}
}
