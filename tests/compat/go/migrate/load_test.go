package migrate

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/protobuf/proto"

	"kontiki/tests/member"
)

const (
	// pace separates the rounds of a worker, so that the load leaves CPU time for six members.
	pace = 10 * time.Millisecond
	// leaseTTL outlasts a test, in seconds.
	leaseTTL = 600
	// lastKey is written after all workers have stopped.
	lastKey = "last"
)

// operation is a get, a put or a compare-and-swap. Each value is used once.
type operation struct {
	key, value string
	// expected is the modification revision that a swap requires, or -1.
	expected int64
	// floor is the highest revision that any client had received when the call began.
	floor int64
	// revision is that of the response, or zero after an error.
	revision int64
	wrote    bool
	found    *mvccpb.KeyValue
}

// load is the work of clients, and what they have observed.
type load struct {
	*migration
	clients           [3]atomic.Pointer[clientv3.Client]
	workers, watchers sync.WaitGroup
	stopping          atomic.Bool
	rounds            []*atomic.Int64
	// holders counts the clients that hold the lock.
	holders atomic.Int64
	// watched has the events of each watcher.
	watched [2][]*clientv3.Event

	mutex      sync.Mutex
	errs       []error
	violations []error
	operations []operation
	floor      int64
	// leases tells for each lease with a known fate whether it must exist.
	leases       map[clientv3.LeaseID]bool
	lastWrite    time.Time
	longestPause time.Duration
}

// startLoad starts clients of the source: two with a password, and one with a certificate.
func startLoad(m *migration) *load {
	l := &load{migration: m, leases: map[clientv3.LeaseID]bool{}, lastWrite: time.Now()}
	// The test's context is cancelled before this runs.
	m.t.Cleanup(func() { l.workers.Wait(); l.watchers.Wait() })
	for i := range l.clients {
		l.clients[i].Store(l.newClient(i, m.source))
		l.repeat(i, "writer", l.write)
		if i > 0 {
			l.repeat(i, "locker", l.lock)
			l.watchers.Go(func() { l.watched[i-1] = l.watch(i) })
		}
	}
	l.repeat(0, "lessee", l.lease)
	return l
}

func (l *load) newClient(number int, members []*member.Member) *clientv3.Client {
	if number < 2 {
		return l.connect(members, "root")
	}
	return l.dial(clientv3.Config{Endpoints: urls(members), TLS: l.certified("root")})
}

// move replaces the clients one at a time by clients of the new members. SetEndpoints would leave open streams at the source.
func (l *load) move() {
	for i := range l.clients {
		old := l.clients[i].Swap(l.newClient(i, l.target))
		l.awaitProgress()
		_ = old.Close()
	}
}

func (l *load) locked(change func()) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	change()
}

func (l *load) violation(format string, arguments ...any) {
	l.locked(func() { l.violations = append(l.violations, fmt.Errorf(format, arguments...)) })
}

// repeat runs a worker. Each round gets a unique name.
func (l *load) repeat(client int, name string, round func(*clientv3.Client, string) error) {
	rounds := new(atomic.Int64)
	l.rounds = append(l.rounds, rounds)
	l.workers.Go(func() {
		for i := 0; !l.stopping.Load() && l.ctx.Err() == nil; i++ {
			if err := round(l.clients[client].Load(), fmt.Sprint(name, client, "/", i)); err != nil {
				l.locked(func() { l.errs = append(l.errs, fmt.Errorf("%s%d: %w", name, client, err)) })
			} else {
				rounds.Add(1)
			}
			time.Sleep(pace)
		}
	})
}

// awaitProgress waits until each worker has completed some more rounds.
func (l *load) awaitProgress() {
	l.t.Helper()
	var goals []int64
	for _, rounds := range l.rounds {
		goals = append(goals, rounds.Load()+3)
	}
	member.Await(l.t, func() (err error) {
		for i, rounds := range l.rounds {
			if rounds.Load() < goals[i] {
				l.locked(func() {
					err = fmt.Errorf("worker %d makes no progress; last errors: %v", i, l.errs[max(0, len(l.errs)-10):])
				})
			}
		}
		return err
	})
}

// record runs a call that fills in the outcome of its operation.
func (l *load) record(op *operation, call func() error) error {
	l.locked(func() { op.floor = l.floor })
	err := call()
	l.locked(func() {
		l.operations, l.floor = append(l.operations, *op), max(l.floor, op.revision)
		if op.wrote {
			l.longestPause, l.lastWrite = max(l.longestPause, time.Since(l.lastWrite)), time.Now()
		}
	})
	return err
}

func (l *load) put(client *clientv3.Client, key, value string, options ...clientv3.OpOption) error {
	op := operation{key: key, value: value, expected: -1}
	return l.record(&op, func() error {
		response, err := client.Put(l.ctx, key, value, options...)
		if err == nil {
			op.revision, op.wrote = response.Header.Revision, true
		}
		return err
	})
}

// write reads, swaps and puts keys that the writers share.
func (l *load) write(client *clientv3.Client, name string) error {
	key := fmt.Sprint("shared/", rand.IntN(3))
	get := operation{key: key, expected: -1}
	if err := l.record(&get, func() error {
		response, err := client.Get(l.ctx, key)
		if err == nil {
			get.revision, get.found = response.Header.Revision, append(response.Kvs, nil)[0]
		}
		return err
	}); err != nil {
		return err
	}
	swap := operation{key: key, value: name + "/swap", expected: get.found.GetModRevision()}
	return errors.Join(l.record(&swap, func() error {
		response, err := client.Txn(l.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", swap.expected)).Then(clientv3.OpPut(key, swap.value)).Commit()
		if err == nil {
			swap.revision, swap.wrote = response.Header.Revision, response.Succeeded
		}
		return err
	}), l.put(client, key, name))
}

// lease grants and renews a lease. Then it attaches a key, revokes the lease, or leaves it without keys.
func (l *load) lease(client *clientv3.Client, name string) error {
	granted, err := client.Grant(l.ctx, leaseTTL)
	if err != nil {
		return err
	}
	choice := rand.IntN(3)
	if choice == 0 {
		return l.revoke(client, granted.ID)
	}
	l.locked(func() { l.leases[granted.ID] = true })
	if choice == 1 {
		err = l.put(client, name, name, clientv3.WithLease(granted.ID))
	}
	_, renewal := client.KeepAliveOnce(l.ctx, granted.ID)
	return errors.Join(err, renewal)
}

// revoke retries until the lease is gone, and returns the errors of the attempts.
func (l *load) revoke(client *clientv3.Client, id clientv3.LeaseID) (errs error) {
	for ; l.ctx.Err() == nil; time.Sleep(pace) {
		_, err := client.Revoke(l.ctx, id)
		if errs = errors.Join(errs, err); err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound) {
			l.locked(func() { l.leases[id] = false })
			break
		}
	}
	return errs
}

// lock writes while it holds the lock. Each round has its own lease, so that a late request cannot release a later lock.
func (l *load) lock(client *clientv3.Client, name string) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(leaseTTL), concurrency.WithContext(l.ctx))
	if err != nil {
		return err
	}
	// Lock cleans up with the client's context, which outlives the test's.
	defer context.AfterFunc(l.ctx, func() { _ = client.Close() })()
	if err = concurrency.NewMutex(session, "lock").Lock(l.ctx); err == nil {
		if l.holders.Add(1) != 1 {
			l.violation("%s holds the lock together with another client", name)
		}
		err = l.put(client, "guarded", name)
		l.holders.Add(-1)
	}
	session.Orphan()
	return errors.Join(err, l.revoke(client, session.Lease()))
}

// watch returns all events up to that of lastKey. A watch that ends is resumed. That is an error unless its client has moved.
func (l *load) watch(number int) (events []*clientv3.Event) {
	for next := int64(2); l.ctx.Err() == nil; time.Sleep(pace) {
		var err error
		client := l.clients[number].Load()
		for response := range client.Watch(l.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(next)) {
			err = response.Err()
			for _, event := range response.Events {
				if events, next = append(events, event), event.Kv.ModRevision+1; string(event.Kv.Key) == lastKey {
					return events
				}
			}
		}
		if client == l.clients[number].Load() {
			l.locked(func() { l.errs = append(l.errs, fmt.Errorf("watch ended before revision %d: %v", next, err)) })
		}
	}
	return events
}

// check stops the load, and compares all observations with each other and with the state of the new cluster.
func (l *load) check() {
	t := l.t
	l.stopping.Store(true)
	l.workers.Wait()
	client := l.connect(l.target, "root")
	member.Await(t, func() error { return errorOf(client.Put(l.ctx, lastKey, "")) })
	l.watchers.Wait()
	l.expect("the load", errors.Join(append(l.violations, l.ctx.Err())...), nil)
	history := l.watched[0]
	if len(history) != len(l.watched[1]) {
		t.Fatalf("the watchers have %d and %d events", len(history), len(l.watched[1]))
	}
	// Each write of the load changes one key, so each revision has one event.
	versions, written := map[string][]*mvccpb.KeyValue{}, map[string]int64{}
	for i, event := range history {
		kv := event.Kv
		if kv.ModRevision != int64(i+2) || !proto.Equal(kv, l.watched[1][i].Kv) {
			t.Fatalf("for revision %d, the watchers have %v and %v", i+2, kv, l.watched[1][i].Kv)
		}
		if len(kv.Value) > 0 && written[string(kv.Value)] != 0 {
			t.Fatalf("a write was applied twice: %v", kv)
		}
		versions[string(kv.Key)], written[string(kv.Value)] = append(versions[string(kv.Key)], kv), kv.ModRevision
	}
	at := func(key string, revision int64) (found *mvccpb.KeyValue) {
		for _, kv := range versions[key] {
			if kv.ModRevision <= revision {
				found = kv
			}
		}
		return found
	}
	// Revisions order all operations. The history is linearizable if this order explains each response, and respects real time.
	for _, op := range l.operations {
		applied, valid := written[op.value], op.revision == 0 || op.revision >= op.floor
		switch {
		case op.value == "":
			valid = valid && (op.revision == 0 || proto.Equal(op.found, at(op.key, op.revision)))
		case applied != 0:
			valid = applied > op.floor && (op.revision == 0 || op.wrote && op.revision == applied) &&
				(op.expected < 0 || op.expected == at(op.key, applied-1).GetModRevision())
		case op.revision != 0:
			valid = valid && !op.wrote && op.expected != at(op.key, op.revision).GetModRevision()
		}
		if !valid {
			t.Fatalf("not linearizable: %+v; the key at that revision is %v", op, at(op.key, op.revision))
		}
	}
	stored := member.Must(client.Get(l.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(int64(len(history)+1))))
	for _, kv := range stored.Kvs {
		if want := at(string(kv.Key), int64(len(history)+1)); !proto.Equal(kv, want) {
			t.Fatalf("the new cluster has %v, the watchers %v", kv, want)
		}
		delete(versions, string(kv.Key))
	}
	for _, all := range versions {
		if kv := all[len(all)-1]; kv.Version != 0 {
			t.Fatalf("the new cluster lacks %v", kv)
		}
	}
	for id, exists := range l.leases {
		if found := member.Must(client.TimeToLive(l.ctx, id)); (found.GrantedTTL == leaseTTL) != exists {
			t.Fatalf("lease %x: exists must be %t, got %+v", id, exists, found)
		}
	}
	t.Logf("%d revisions, %d leases, %d errors; longest pause of writes %v", len(history), len(l.leases), len(l.errs), l.longestPause)
}
