//go:build trials

package trials

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const (
	// callDeadline is that of etcdctl. patientDeadline exceeds the servers' own limit of 7 s.
	callDeadline, patientDeadline = 5 * second, 10 * second
	// slowCall is the latency above which a read or write counts as time without service.
	slowCall = 500 * millisecond
	// retryInterval is between two attempts to open a session or a watch.
	retryInterval = 500 * millisecond
	// streamsOpenTime is enough to open the first watches and sessions, and ends before the first fault.
	streamsOpenTime = 800 * millisecond
	// settleTimeout bounds each wait after the faults; generous, for loaded machines.
	settleTimeout = time.Minute
	// largeValueSize needs full packets.
	largeValueSize = 3000
	// dataPrefix has the keys that writers change and watches follow.
	dataPrefix = "data/"
)

// application starts its work at an endpoint, and must not block. If it returns a function, that is called after all faults
// and calls have ended.
type application func(*side, endpoint) (finish func())

// Each member has the same applications, so it does not matter which member has a role.
var (
	// callers make paced calls.
	callers = []application{writer, reader, jsonClient}
	// streamers keep a stream open.
	streamers = []application{
		watcher,
		session{ttlSeconds: 5}.start,
		session{ttlSeconds: 10, locks: true}.start,
		session{ttlSeconds: 10, requiresLeader: true}.start,
	}
)

// endpoint is one member, or all members.
type endpoint struct {
	name   string
	client *clientv3.Client
	// member returns the target of a call, for clients that choose it themselves. It is nil if the endpoint has only streams.
	member func(call int) *member.Member
}

func (e endpoint) applications() []application {
	if e.member == nil {
		return streamers
	}
	return slices.Concat(callers, streamers)
}

// endpoints returns two clients for each member. The first knows only that member. The second learns of all members when its
// streams are open: otherwise chance would decide, separately for each side, whether a fault meets them.
func (s *side) endpoints() (all []endpoint) {
	var addresses []string
	for _, m := range s.members {
		addresses = append(addresses, m.Address)
	}
	for number, m := range s.members {
		pinned := endpoint{fmt.Sprint("m", number), s.connect(m), func(int) *member.Member { return m }}
		roaming := endpoint{name: fmt.Sprint("all-from-m", number), client: s.connect(m)}
		if number == 0 {
			// In the order of roles, so that the same calls meet a faulty member on both sides.
			roaming.member = func(call int) *member.Member { return s.members[(*s.roles.Load())[call%len(s.members)]] }
		}
		s.tasks.Go(func() {
			s.sleepUntil(streamsOpenTime)
			roaming.client.SetEndpoints(addresses...)
		})
		all = append(all, pinned, roaming)
	}
	return all
}

func (s *side) connect(members ...*member.Member) *clientv3.Client {
	config := clientv3.Config{Logger: zap.NewNop(), Token: s.token}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.Address)
	}
	client := member.Must(clientv3.New(config))
	// The first call would start the resolver, which races with SetEndpoints.
	client.ActiveConnection().Connect()
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

// pace is an open loop: calls begin at fixed times, whether or not earlier calls have ended. So both sides get the same calls.
type pace struct {
	name                      string
	first, interval, deadline time.Duration
	// isProbe makes the calls measure the time without service.
	isProbe bool
}

func (s *side) repeat(p pace, call func(ctx context.Context, number int) error) {
	end, _ := s.running.Deadline()
	s.tasks.Go(func() {
		for number, due := 0, p.first; s.begun.Add(due).Before(end); number, due = number+1, due+p.interval {
			s.sleepUntil(due)
			s.startCall(p, func(ctx context.Context) error { return call(ctx, number) })
		}
	})
}

func (s *side) startCall(p pace, call func(context.Context) error) {
	s.tasks.Go(func() {
		begun := time.Now()
		ctx, cancel := context.WithTimeout(s.t.Context(), p.deadline)
		defer cancel()
		s.endCall(p.name, begun, p.isProbe, call(ctx))
	})
}

// writer puts unique values. Every fourth is large.
func writer(s *side, e endpoint) func() {
	s.repeat(pace{"put at " + e.name, 0, 410 * millisecond, callDeadline, true}, func(ctx context.Context, number int) error {
		name, padding := fmt.Sprintf("put-%s-%d", e.name, number), ""
		if number%4 == 3 {
			padding = strings.Repeat(" ", largeValueSize)
		}
		floor := s.history.floor()
		response, err := e.client.Put(ctx, dataPrefix+e.name, name+padding)
		if err == nil {
			s.history.addWrite(name, floor, response.Header.Revision)
		}
		return err
	})
	return nil
}

func reader(s *side, e endpoint) func() {
	name := "get at " + e.name
	s.repeat(pace{name, 130 * millisecond, 370 * millisecond, callDeadline, true}, func(ctx context.Context, _ int) error {
		floor := s.history.floor()
		response, err := e.client.Get(ctx, dataPrefix+e.name, clientv3.WithKeysOnly())
		if err == nil {
			s.history.addRead(name, floor, response.Header.Revision)
		}
		return err
	})
	return nil
}

// jsonClient writes and reads in turn, and never retries.
func jsonClient(s *side, e endpoint) func() {
	const interval = 1060 * millisecond
	key, get := []byte(dataPrefix+"json-"+e.name), "JSON get at "+e.name
	s.repeat(pace{"JSON put at " + e.name, 70 * millisecond, interval, patientDeadline, true}, func(ctx context.Context, number int) error {
		var response struct{ Header header }
		name, floor := fmt.Sprintf("json-%s-%d", e.name, number), s.history.floor()
		err := s.post(ctx, e.member(number), "kv/put", map[string][]byte{"key": key, "value": []byte(name)}, &response)
		if err == nil {
			s.history.addWrite(name, floor, response.Header.Revision)
		}
		return err
	})
	s.repeat(pace{get, 70*millisecond + interval/2, interval, patientDeadline, true}, func(ctx context.Context, number int) error {
		var response struct{ Header header }
		floor := s.history.floor()
		err := s.post(ctx, e.member(number), "kv/range", map[string][]byte{"key": key}, &response)
		if err == nil {
			s.history.addRead(get, floor, response.Header.Revision)
		}
		return err
	})
	return nil
}

// watcher watches as Kubernetes does. Kubernetes would list everything again after an error; this resumes, so that its events
// can be compared with the history. An attempt that is refused does not count as another ended watch.
func watcher(s *side, e endpoint) func() {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(s.t.Context()))
	name, complete := "watch at "+e.name, make(chan struct{})
	var events []event
	go func() {
		defer close(complete)
		for next := int64(1); ctx.Err() == nil; time.Sleep(retryInterval) {
			created, err := false, errors.New("closed without an error")
			for response := range e.client.Watch(ctx, dataPrefix, clientv3.WithPrefix(), clientv3.WithRev(next),
				clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify()) {
				err = cmp.Or(response.Err(), err)
				created = created || response.Created && response.Err() == nil
				for _, received := range response.Events {
					events, next = append(events, eventOf(received)), received.Kv.ModRevision+1
					if string(received.Kv.Key) == lastKey {
						return
					}
				}
			}
			if created && ctx.Err() == nil {
				s.endWatch(name, err)
			}
		}
	}()
	return func() {
		defer time.AfterFunc(settleTimeout, cancel).Stop()
		<-complete
		cancel()
		s.history.addWatch(name, events)
	}
}

// session keeps a lease alive, and gets a new one when it is lost.
type session struct {
	ttlSeconds     int
	requiresLeader bool
	// locks makes the session compete for locks with those at the other endpoints.
	locks bool
}

func (o session) start(s *side, e endpoint) func() {
	name, ctx := fmt.Sprintf("session of %d s at %s", o.ttlSeconds, e.name), s.t.Context()
	if o.requiresLeader {
		name, ctx = name+" that requires a leader", clientv3.WithRequireLeader(ctx)
	}
	var current atomic.Pointer[concurrency.Session]
	s.tasks.Go(func() {
		for ; s.running.Err() == nil; time.Sleep(retryInterval) {
			opened, err := o.open(ctx, e.client)
			if err != nil {
				continue
			}
			current.Store(opened)
			select {
			case <-opened.Done():
				current.Store(nil)
				s.loseLease(name, fmt.Sprintf("the client has given up lease %x", opened.Lease()))
			case <-s.running.Done():
			}
		}
	})
	if o.locks && e.member != nil {
		s.repeat(pace{"lock at " + e.name, 1250 * millisecond, 2930 * millisecond, patientDeadline, false}, func(ctx context.Context, number int) error {
			return s.lockOnce(ctx, current.Load(), fmt.Sprint("lock/", number))
		})
	}
	// The lease may have expired since its last renewal.
	return func() {
		if last := current.Load(); last != nil {
			err := s.settle(func(ctx context.Context) error {
				response, err := e.client.TimeToLive(ctx, last.Lease())
				if err == nil && response.TTL < 0 {
					s.loseLease(name, fmt.Sprintf("lease %x has expired", last.Lease()))
				}
				return err
			})
			if err != nil {
				s.violate("%s has no service after the faults: %v", name, err)
			}
		}
	}
}

func (o session) open(ctx context.Context, client *clientv3.Client) (*concurrency.Session, error) {
	granting, cancel := context.WithTimeout(ctx, 2*second)
	defer cancel()
	lease, err := client.Grant(granting, int64(o.ttlSeconds))
	if err != nil {
		return nil, err
	}
	return concurrency.NewSession(client, concurrency.WithContext(ctx), concurrency.WithLease(lease.ID))
}

// lockOnce takes a lock and releases it. Each round of calls has its own lock, so a key that stays behind delays no later round.
func (s *side) lockOnce(ctx context.Context, holder *concurrency.Session, lock string) error {
	if holder == nil {
		return errors.New("no session")
	}
	mutex, locked := concurrency.NewMutex(holder, lock), make(chan error, 1)
	// After a failure, Lock deletes its key without a deadline.
	go func() { locked <- mutex.Lock(ctx) }()
	select {
	case err := <-locked:
		if err != nil {
			return err
		}
	case <-ctx.Done():
		return ctx.Err()
	}
	released, err := holder.Client().Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpDelete(mutex.Key())).Commit()
	if err != nil {
		return fmt.Errorf("unlock: %w", err)
	}
	if !released.Succeeded {
		return errors.New("the lock was lost while it was held")
	}
	s.history.addTenure(lock, tenure{mutex.Header().Revision, released.Header.Revision})
	return nil
}

// settle repeats a call after the faults until it succeeds.
func (s *side) settle(call func(context.Context) error) error {
	for begun := time.Now(); ; time.Sleep(retryInterval) {
		ctx, cancel := context.WithTimeout(s.t.Context(), patientDeadline)
		err := call(ctx)
		if cancel(); err == nil || time.Since(begun) > settleTimeout {
			return err
		}
	}
}
