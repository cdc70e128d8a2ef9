package failover

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"kontiki/tests/member"
)

// Goal: a leader that is replaced during a pause fails no call and applies none twice. Locks stay exclusive.
func TestPausedLeader(t *testing.T) {
	t.Parallel()
	const interval, holdTime = 100 * time.Millisecond, 20 * time.Millisecond
	pauses := member.Must(strconv.Atoi(cmp.Or(os.Getenv("KONTIKI_PAUSES"), "4")))
	c := start(t, member.Options{Flags: shortTimeouts})
	l := newLoad(t)
	var holders, locks atomic.Int64
	for _, client := range c.clients {
		for range 4 {
			l.startPuts(client, interval)
			l.startSwaps(client, interval)
		}
		l.startGets(client, interval/4)
		session, err := concurrency.NewSession(client)
		check(t, err)
		l.repeat("lock", holdTime, func(ctx context.Context) error {
			mutex := concurrency.NewMutex(session, "lock")
			if err := mutex.Lock(ctx); err != nil {
				return err
			}
			if locks.Add(1); holders.Add(1) > 1 {
				t.Error("two sessions hold the lock")
			}
			time.Sleep(holdTime)
			holders.Add(-1)
			return mutex.Unlock(ctx)
		})
	}
	l.awaitProgress()
	_, first := c.awaitLeader(noMember)
	for range pauses {
		c.pauseLeader(2 * electionTimeout)
		l.awaitProgress()
	}
	_, last := c.awaitLeader(noMember)
	t.Logf("%d pauses, %d terms, %d locks", pauses, last-first, locks.Load())
	l.verify(c)
}

// Goal: with an election every 2 s, an unrenewed lease expires, but not before its TTL. A renewed lease does not expire.
func TestLeasesDuringElections(t *testing.T) {
	t.Parallel()
	const ttlSeconds, elections, termLength = 6, 16, 2*time.Second - electionTimeout
	c := start(t, member.Options{Flags: shortTimeouts})
	client := connect(t, clientv3.Config{}, c.members...)
	grant := func(key string) clientv3.LeaseID {
		lease, err := client.Grant(c.callContext(), ttlSeconds)
		check(t, err)
		_, err = client.Put(c.callContext(), key, "", clientv3.WithLease(lease.ID))
		check(t, err)
		return lease.ID
	}
	_, err := client.KeepAlive(t.Context(), grant("renewed"))
	check(t, err)
	// The time is taken before the grant and after the deletion, so a slow machine cannot make the expiry look early.
	begun, lifetime := time.Now(), make(chan time.Duration, 1)
	grant("unrenewed")
	go func() {
		<-client.Watch(t.Context(), "unrenewed", clientv3.WithRev(1), clientv3.WithFilterPut())
		lifetime <- time.Since(begun)
	}()
	// On a loaded machine, an unplanned election can end a term before the leader logs the remaining TTL. Such a term does not count.
	for counted, attempts := 0, 0; counted < elections && attempts < 5*elections; attempts++ {
		term := c.pauseLeader(electionTimeout)
		time.Sleep(termLength)
		if _, current := c.awaitLeader(noMember); current == term {
			counted++
		}
	}
	for key, want := range map[string]int64{"renewed": 1, "unrenewed": 0} {
		response, err := client.Get(c.callContext(), key)
		if check(t, err); response.Count != want {
			t.Fatalf("after %d elections, the %s lease has %d keys, want %d", elections, key, response.Count, want)
		}
	}
	select {
	case lived := <-lifetime:
		if t.Logf("the unrenewed lease expired after %v", lived.Round(time.Millisecond)); lived < ttlSeconds*time.Second {
			t.Errorf("the lease expired before its TTL of %d s", ttlSeconds)
		}
	case <-c.callContext().Done():
		t.Error("the watcher did not see the deletion")
	}
}

// Goal: an isolated member holds linearizable reads until their time limit, as etcd does, and serves again afterwards.
func TestIsolatedMember(t *testing.T) {
	t.Parallel()
	for offset, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			var network member.Network
			c := start(t, member.Options{Flags: shortTimeouts, Relay: network.Relay(t)})
			l := newLoad(t)
			l.startGets(connect(t, clientv3.Config{}, c.members...), 20*time.Millisecond)
			l.awaitProgress()
			leader, _ := c.awaitLeader(noMember)
			isolated := c.members[(leader+offset)%len(c.members)]
			// The connections of the Go client retry, which would hide the error.
			raw := member.Must(grpc.NewClient(isolated.Address, grpc.WithTransportCredentials(insecure.NewCredentials())))
			defer raw.Close()
			read := func() error {
				_, err := pb.NewKVClient(raw).Range(c.callContext(), &pb.RangeRequest{Key: []byte("key")})
				return err
			}
			partition, heal := context.WithCancel(t.Context())
			defer heal()
			network.Isolate(partition, isolated)
			if err := read(); !errors.Is(err, rpctypes.ErrGRPCTimeout) {
				t.Errorf("got %v, want %v", err, rpctypes.ErrGRPCTimeout)
			}
			// The client uses its endpoints in turn, so these reads reach each member.
			for range c.members {
				l.awaitProgress()
			}
			heal()
			member.Await(t, read)
			l.verify(c)
		})
	}
}
