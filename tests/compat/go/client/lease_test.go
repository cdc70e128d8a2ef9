package client

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/leasing"

	"kontiki/tests/member"
)

// leaseScenarios are those of TestScenarios about leases, and what the client library builds on them.
var leaseScenarios = []scenario{
	{name: "leases", run: leases},
	{name: "mutex", run: mutex},
	{name: "election", run: election},
	{name: "software transactional memory", run: memoryTransactions},
	{name: "leasing cache", run: leasingCache},
}

// leases: a lease keeps its keys until it is revoked, and the client learns of that.
func leases(t *testing.T, s *session) {
	granted := answer(s.client.Grant(s.ctx, 3)).or(t)
	check(t, "time to live", granted.TTL, int64(3))
	renewals := answer(s.client.KeepAlive(s.ctx, granted.ID)).or(t)
	check(t, "renewed for", (<-renewals).TTL, int64(3))
	answer(s.client.Put(s.ctx, "k/1", "", clientv3.WithLease(granted.ID))).or(t)
	answer(s.client.Put(s.ctx, "k/2", "")).or(t)
	left := answer(s.client.TimeToLive(s.ctx, granted.ID, clientv3.WithAttachedKeys())).or(t)
	check(t, "granted", left.GrantedTTL, int64(3))
	check(t, "keys", fmt.Sprintf("%s", left.Keys), "[k/1]")
	check(t, "listed", answer(s.client.Leases(s.ctx)).or(t).Leases, []clientv3.LeaseStatus{{ID: granted.ID}})
	answer(s.client.Revoke(s.ctx, granted.ID)).or(t)
	check(t, "left", keys(answer(s.client.Get(s.ctx, "k/", clientv3.WithPrefix())).or(t).Kvs), "k/2")
	for range renewals {
		// The client closes the channel when a renewal finds no lease.
	}
	_, err := s.client.KeepAliveOnce(s.ctx, granted.ID)
	checkError(t, "renewed once", err, rpctypes.ErrLeaseNotFound)
	_, err = s.client.Revoke(s.ctx, granted.ID)
	checkError(t, "revoked again", err, rpctypes.ErrLeaseNotFound)
	_, err = s.client.Put(s.ctx, "k/3", "", clientv3.WithLease(granted.ID))
	checkError(t, "put", err, rpctypes.ErrLeaseNotFound)
	_, err = s.client.Grant(s.ctx, 9_000_000_001)
	checkError(t, "granted for too long", err, rpctypes.ErrLeaseTTLTooLarge)
	check(t, "time to live without lease", answer(s.client.TimeToLive(s.ctx, granted.ID)).or(t).TTL, int64(-1))
}

// openSession is a session that ends with the test.
func openSession(t *testing.T, ctx context.Context, client *clientv3.Client, options ...concurrency.SessionOption) *concurrency.Session {
	t.Helper()
	return answer(concurrency.NewSession(client, append(options, concurrency.WithContext(ctx))...)).or(t)
}

// mutex: one session at a time has the lock, and its end releases it.
func mutex(t *testing.T, s *session) {
	first, second := openSession(t, s.ctx, s.client), openSession(t, s.ctx, s.client)
	holder, waiter := concurrency.NewMutex(first, "l"), concurrency.NewMutex(second, "l")
	checkError(t, "lock", holder.Lock(s.ctx), nil)
	checkError(t, "lock again", holder.Lock(s.ctx), nil)
	checkError(t, "try", waiter.TryLock(s.ctx), concurrency.ErrLocked)
	check(t, "owner", answer(s.client.Txn(s.ctx).If(holder.IsOwner()).Commit()).or(t).Succeeded, true)
	locked := make(chan error, 1)
	go func() { locked <- waiter.Lock(s.ctx) }()
	eventually(t, s.ctx, "the second session waits", func() bool {
		return answer(s.client.Get(s.ctx, "l/", clientv3.WithPrefix())).or(t).Count == 2
	})
	select {
	case err := <-locked:
		t.Errorf("two sessions have the lock: %v", err)
	default:
	}
	checkError(t, "close the first session", first.Close(), nil)
	checkError(t, "lock after the first session", <-locked, nil)
	check(t, "owner after the end", answer(s.client.Txn(s.ctx).If(holder.IsOwner()).Commit()).or(t).Succeeded, false)
	checkError(t, "unlock", waiter.Unlock(s.ctx), nil)
	checkError(t, "unlock again", waiter.Unlock(s.ctx), concurrency.ErrLockReleased)
	checkError(t, "try a free lock", waiter.TryLock(s.ctx), nil)
}

// election: an observer sees each leader and each of its values.
func election(t *testing.T, s *session) {
	first := concurrency.NewElection(openSession(t, s.ctx, s.client), "e")
	second := concurrency.NewElection(openSession(t, s.ctx, s.client), "e")
	_, err := first.Leader(s.ctx)
	checkError(t, "nobody", err, concurrency.ErrElectionNoLeader)
	observed := second.Observe(s.ctx)
	see := func(want string) {
		t.Helper()
		check(t, "observed", string((<-observed).Kvs[0].Value), want)
	}
	checkError(t, "campaign", first.Campaign(s.ctx, "1"), nil)
	see("1")
	checkError(t, "proclaim", first.Proclaim(s.ctx, "2"), nil)
	see("2")
	checkError(t, "proclaim without campaign", second.Proclaim(s.ctx, "3"), concurrency.ErrElectionNotLeader)
	elected := make(chan error, 1)
	go func() { elected <- second.Campaign(s.ctx, "4") }()
	eventually(t, s.ctx, "the second candidate waits", func() bool {
		return answer(s.client.Get(s.ctx, "e/", clientv3.WithPrefix())).or(t).Count == 2
	})
	check(t, "leader", string(answer(second.Leader(s.ctx)).or(t).Kvs[0].Value), "2")
	checkError(t, "resign", first.Resign(s.ctx), nil)
	checkError(t, "second campaign", <-elected, nil)
	see("4")
	checkError(t, "proclaim after resigning", first.Proclaim(s.ctx, "5"), concurrency.ErrElectionNotLeader)
}

// memoryTransactions: concurrent increments are all kept, at every level of isolation that promises it.
func memoryTransactions(t *testing.T, s *session) {
	const workers, increments = 4, 10
	for _, level := range []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads} {
		key := fmt.Sprint("counter/", level)
		var group sync.WaitGroup
		for range workers {
			group.Go(func() {
				for range increments {
					increment := func(memory concurrency.STM) error {
						count, _ := strconv.Atoi(memory.Get(key))
						memory.Put(key, fmt.Sprint(count+1))
						return nil
					}
					if _, err := concurrency.NewSTM(s.client, increment, concurrency.WithIsolation(level), concurrency.WithAbortContext(s.ctx)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		group.Wait()
		check(t, key, string(answer(s.client.Get(s.ctx, key)).or(t).Kvs[0].Value), fmt.Sprint(workers*increments))
	}
}

// leasingCache: two caches with exclusive leases of keys agree.
func leasingCache(t *testing.T, s *session) {
	one, closeOne, err := leasing.NewKV(s.client, "owner/")
	checkError(t, "first cache", err, nil)
	defer closeOne()
	other, closeOther, err := leasing.NewKV(s.client, "owner/")
	checkError(t, "second cache", err, nil)
	defer closeOther()
	for i := range 3 {
		for _, cache := range []clientv3.KV{one, other} {
			value := fmt.Sprint(i, cache == other)
			answer(cache.Put(s.ctx, "k", value)).or(t)
			check(t, "first cache", string(answer(one.Get(s.ctx, "k")).or(t).Kvs[0].Value), value)
			check(t, "second cache", string(answer(other.Get(s.ctx, "k")).or(t).Kvs[0].Value), value)
		}
	}
}

const (
	// sessionSeconds is the time to live of the sessions on a cluster. Their clients must find a new leader within it.
	sessionSeconds = 8
	// attemptTimeout bounds a piece of work on a cluster. An etcd that has forwarded a request to a killed leader
	// responds after seven seconds.
	attemptTimeout = 3 * time.Second
)

// claim is a lock or a leadership. It lasts while its key exists since the same revision.
type claim struct {
	key      string
	revision int64
	release  func(context.Context) error
}

// ways to be the only one with a name.
var ways = map[string]func(context.Context, *concurrency.Session, string) (claim, error){
	"lock": func(ctx context.Context, own *concurrency.Session, name string) (claim, error) {
		m := concurrency.NewMutex(own, name)
		err := m.Lock(ctx)
		return claimOf(m), err
	},
	"try": func(ctx context.Context, own *concurrency.Session, name string) (claim, error) {
		m := concurrency.NewMutex(own, name)
		err := m.TryLock(ctx)
		return claimOf(m), err
	},
	"lead": func(ctx context.Context, own *concurrency.Session, name string) (claim, error) {
		e := concurrency.NewElection(own, name)
		err := e.Campaign(ctx, "")
		return claim{key: e.Key(), revision: e.Rev(), release: e.Resign}, err
	},
}

func claimOf(m *concurrency.Mutex) claim {
	owner := m.IsOwner()
	return claim{key: m.Key(), revision: owner.GetCompare().GetCreateRevision(), release: m.Unlock}
}

// repeat does a piece of work again and again, with pauses that leave the machine to others.
func repeat(ctx context.Context, work func(context.Context)) {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		attempt, done := context.WithTimeout(ctx, attemptTimeout)
		work(attempt)
		done()
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// contend claims a name again and again. While it has it, it writes the revision of its claim, on the condition that
// the claim still lasts.
func contend(ctx context.Context, client *clientv3.Client, way string, turns *atomic.Int64) {
	var own *concurrency.Session
	repeat(ctx, func(attempt context.Context) {
		if own == nil || own.Ctx().Err() != nil {
			fresh, err := concurrency.NewSession(client, concurrency.WithTTL(sessionSeconds), concurrency.WithContext(ctx))
			if err != nil {
				return
			}
			own = fresh
		}
		mine, err := ways[way](attempt, own, way)
		if err != nil {
			return
		}
		lasts := clientv3.Compare(clientv3.CreateRevision(mine.key), "=", mine.revision)
		for range 2 {
			written, err := client.Txn(attempt).If(lasts).Then(clientv3.OpPut("guarded/"+way, fmt.Sprint(mine.revision))).Commit()
			if err == nil && written.Succeeded {
				turns.Add(1)
			}
		}
		// A key that stays after an error belongs to the session, which claims it again.
		_ = mine.release(attempt)
	})
}

// transfer moves money between two accounts, again and again.
func transfer(ctx context.Context, client *clientv3.Client, turns *atomic.Int64) {
	repeat(ctx, func(attempt context.Context) {
		_, err := concurrency.NewSTM(client, func(memory concurrency.STM) error {
			from, _ := strconv.Atoi(memory.Get("account/from"))
			to, _ := strconv.Atoi(memory.Get("account/to"))
			memory.Put("account/from", fmt.Sprint(from-1))
			memory.Put("account/to", fmt.Sprint(to+1))
			return nil
		}, concurrency.WithAbortContext(attempt))
		if err == nil {
			turns.Add(1)
		}
	})
}

// TestLeasesOfCluster: while each leader is killed, locks and leaderships have one owner at a time, no transfer is
// lost, and a session lasts as long as its client renews it. Without renewals it ends, but not early.
func TestLeasesOfCluster(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), 2*scenarioTimeout)
			defer cancel()
			c := &cluster{ctx: ctx, members: member.Cluster(t, kind, 3)}
			var all []string
			for _, m := range c.members {
				c.clients = append(c.clients, dial(t, m.Address))
				all = append(all, m.Address)
			}
			c.everyMemberKnowsLeases(t)
			client := dial(t, all...)
			kept := openSession(t, ctx, client, concurrency.WithTTL(sessionSeconds))

			working, stop := context.WithCancel(ctx)
			defer stop()
			transfers := &atomic.Int64{}
			turns := map[string]*atomic.Int64{"transfer": transfers}
			var group sync.WaitGroup
			for range 2 {
				group.Go(func() { transfer(working, client, transfers) })
			}
			for way := range ways {
				count := &atomic.Int64{}
				turns[way] = count
				for range 2 {
					group.Go(func() { contend(working, client, way, count) })
				}
			}
			workGoesOn := func() {
				t.Helper()
				for name, count := range turns {
					before := count.Load()
					eventually(t, ctx, name+" goes on", func() bool { return count.Load() > before+4 })
				}
			}
			workGoesOn()
			for range 2 {
				leader := c.leader(t)
				c.members[leader].Kill(t)
				workGoesOn()
				c.members[leader].Restart(t)
			}
			c.sessionsEnd(t, client, kept)
			stop()
			group.Wait()

			for way := range ways {
				checkOwners(t, ctx, client, way)
			}
			moved := answer(client.Get(ctx, "account/", clientv3.WithPrefix())).or(t).Kvs
			from, _ := strconv.ParseInt(string(moved[0].Value), 10, 64)
			to, _ := strconv.ParseInt(string(moved[1].Value), 10, 64)
			check(t, "sum of the accounts", from+to, 0)
			if successes := transfers.Load(); to < successes {
				t.Errorf("%d of %d transfers are left", to, successes)
			}
		})
	}
}

// everyMemberKnowsLeases: a lease that was granted through one member is renewed and revoked through all.
func (c *cluster) everyMemberKnowsLeases(t *testing.T) {
	t.Helper()
	for i, granting := range c.clients {
		lease := answer(granting.Grant(c.ctx, 3600)).or(t).ID
		answer(granting.Put(c.ctx, "leased", "", clientv3.WithLease(lease))).or(t)
		for _, other := range c.clients {
			check(t, "renewed for", answer(other.KeepAliveOnce(c.ctx, lease)).or(t).TTL, int64(3600))
			left := answer(other.TimeToLive(c.ctx, lease, clientv3.WithAttachedKeys())).or(t)
			check(t, "keys", fmt.Sprintf("%s of %d", left.Keys, left.GrantedTTL), "[leased] of 3600")
			// Each member lists the leases that it has applied.
			eventually(t, c.ctx, "the lease is listed", func() bool {
				return slices.Contains(answer(other.Leases(c.ctx)).or(t).Leases, clientv3.LeaseStatus{ID: lease})
			})
		}
		answer(c.clients[(i+1)%len(c.clients)].Revoke(c.ctx, lease)).or(t)
		check(t, "keys after the revocation", answer(granting.Get(c.ctx, "leased")).or(t).Count, int64(0))
		_, err := granting.KeepAliveOnce(c.ctx, lease)
		checkError(t, "renewed after the revocation", err, rpctypes.ErrLeaseNotFound)
	}
}

// sessionsEnd kills a last leader. A lock whose session is not renewed is free after the session's time, counted anew
// by the next leader. A session of the same length that is renewed stays.
func (c *cluster) sessionsEnd(t *testing.T, client *clientv3.Client, kept *concurrency.Session) {
	t.Helper()
	leader := c.leader(t)
	begun := time.Now()
	left := openSession(t, c.ctx, client, concurrency.WithTTL(sessionSeconds))
	checkError(t, "lock of a session that is left", concurrency.NewMutex(left, "left").Lock(c.ctx), nil)
	left.Orphan()
	killed := time.Now()
	c.members[leader].Kill(t)
	next := concurrency.NewMutex(kept, "left")
	eventually(t, c.ctx, "the lock is free", func() bool { return next.Lock(c.ctx) == nil })
	const whole = sessionSeconds * time.Second
	// On a machine this slow, the session may have ended before the leader.
	if lasted := time.Since(killed); killed.Sub(begun) < whole && lasted < whole {
		t.Errorf("a session of %v ended %v after its leader", whole, lasted)
	}
	check(t, "error of the renewed session", kept.Ctx().Err(), nil)
	check(t, "owner", answer(client.Txn(c.ctx).If(next.IsOwner()).Commit()).or(t).Succeeded, true)
	c.members[leader].Restart(t)
}

// checkOwners reads all guarded writes of one way. A claim that was followed by a later one never writes again.
func checkOwners(t *testing.T, ctx context.Context, client *clientv3.Client, way string) {
	t.Helper()
	key := "guarded/" + way
	last := answer(client.Get(ctx, key)).or(t).Kvs[0].ModRevision
	owners, latest, seen := 0, int64(0), int64(0)
	for response := range client.Watch(ctx, key, clientv3.WithRev(1)) {
		for _, event := range response.Events {
			seen = event.Kv.ModRevision
			revision, _ := strconv.ParseInt(string(event.Kv.Value), 10, 64)
			if revision < latest {
				t.Errorf("%s: the claim of revision %d wrote at revision %d, after that of revision %d", way, revision, seen, latest)
			}
			if revision > latest {
				owners++
			}
			latest = revision
		}
		if err := response.Err(); err != nil || seen >= last {
			checkError(t, way, err, nil)
			break
		}
	}
	if owners < 2 {
		t.Errorf("%s: only %d claims", way, owners)
	}
}
