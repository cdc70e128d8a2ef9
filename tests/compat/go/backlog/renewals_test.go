//go:build root

package backlog

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kontiki/tests/member"
)

// unknownLease is never granted.
const unknownLease clientv3.LeaseID = 1

// Goal: no renewed lease expires while nothing commits for twice its TTL.
func TestRenewalsWithoutCommits(t *testing.T) {
	t.Parallel()
	c, disks := startOnDisks(t, member.Subject(t))
	c.members[third].Kill(t)
	groups := map[string][]clientv3.LeaseID{
		"at the leader":   c.keepLeases(leader),
		"at the follower": c.keepLeases(follower),
		// The response about an unknown lease waits for a commit.
		"at the leader, behind an unknown lease":   c.keepLeases(leader, unknownLease),
		"at the follower, behind an unknown lease": c.keepLeases(follower, unknownLease),
	}
	c.keepWriting(leader, 4, 100)
	c.keepWriting(follower, 4, 100)
	time.Sleep(time.Second)
	disks[follower].Stall(10 * time.Second)
	for name, leases := range groups {
		c.checkAlive(name, leases)
	}
}

// Goal: no lease expires that is renewed at a follower, while large puts fill its link to the leader.
func TestRenewalsBesideLargeForwards(t *testing.T) {
	t.Parallel()
	links := member.NewLinks(t, memberCount)
	c := start(t, member.Subject(t), member.Options{Links: links})
	leases := c.keepLeases(follower)
	// The follower forwards more at a time with each put that has waited. A wider link reaches its limit sooner.
	links.Impair(follower, leader, member.Impairment{BitsPerSecond: 50_000_000})
	stop := c.keepWriting(follower, 32, 1_000_000)
	member.Await(t, func() error {
		if revision := c.status(leader).Header.Revision; revision < 50 {
			return fmt.Errorf("the puts have reached only revision %d", revision)
		}
		return nil
	})
	heal := links.Impair(follower, leader, member.Impairment{BitsPerSecond: 10_000_000})
	time.Sleep(14 * time.Second)
	stop()
	heal()
	c.checkAlive("at the follower", leases)
}

// Goal: no session ends if a commit takes longer than its TTL, just after several short terms.
func TestRenewalsAfterHandOvers(t *testing.T) {
	const ttlSeconds, sessionCount = 10, 18
	t.Parallel()
	links := member.NewLinks(t, memberCount)
	c := start(t, member.Subject(t), member.Options{Links: links})
	var sessions []*concurrency.Session
	var leases []clientv3.LeaseID
	for number := range sessionCount {
		session, err := concurrency.NewSession(c.connect(number%memberCount), concurrency.WithTTL(ttlSeconds))
		c.check(session, err)
		sessions, leases = append(sessions, session), append(leases, session.Lease())
		// Spreads the renewals over their interval.
		time.Sleep(ttlSeconds * time.Second / 3 / sessionCount)
	}
	for _, target := range []int{follower, third, leader} {
		c.moveLeader(target)
	}
	// A leader may record the remaining time of leases one second after its election.
	time.Sleep(1200 * time.Millisecond)
	narrow := member.Impairment{BitsPerSecond: 1_000_000}
	healFollower, healThird := links.Impair(leader, follower, narrow), links.Impair(leader, third, narrow)
	stop := c.keepWriting(leader, 1, 1_400_000)
	time.Sleep((ttlSeconds + 2) * time.Second)
	stop()
	healFollower()
	healThird()
	c.checkAlive("of sessions", leases)
	if ended := slices.DeleteFunc(sessions, func(s *concurrency.Session) bool { return s.Ctx().Err() == nil }); len(ended) > 0 {
		t.Errorf("%d of %d sessions have ended", len(ended), sessionCount)
	}
}

// keepWriting keeps puts in flight at a member. They may fail.
func (c cluster) keepWriting(at, count, size int) (stop func()) {
	client := c.connect(at)
	return c.repeat(count, func(ctx context.Context, number int) {
		_, _ = client.Put(ctx, fmt.Sprint("load/", number), member.RandomValue(size))
		time.Sleep(10 * time.Millisecond)
	})
}

// keepLeases grants ten leases of 5 s, and renews them each second on one stream, behind those in `ahead`. Unlike a
// session, it continues without responses. The responses must have the order of the requests.
func (c cluster) keepLeases(at int, ahead ...clientv3.LeaseID) (leases []clientv3.LeaseID) {
	client := c.connect(at)
	for range 10 {
		lease, err := client.Grant(c.ctx, 5)
		c.check(lease, err)
		leases = append(leases, lease.ID)
	}
	renewed := slices.Concat(ahead, leases)
	c.repeat(1, func(ctx context.Context, _ int) {
		defer time.Sleep(100 * time.Millisecond)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := pb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx)
		if err != nil {
			return
		}
		go func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				for _, id := range renewed {
					// Recv returns the error.
					_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)})
				}
			}
		}()
		for number := 0; ; number++ {
			response, err := stream.Recv()
			if err != nil {
				return
			}
			if want := int64(renewed[number%len(renewed)]); response.ID != want {
				c.t.Errorf("response %d of a stream is for lease %x, want %x", number, response.ID, want)
				return
			}
		}
	})
	return leases
}

func (c cluster) checkAlive(name string, leases []clientv3.LeaseID) {
	c.t.Helper()
	// Each expiry during the fault is committed before this put.
	member.Await(c.t, func() error { _, err := c.clients[leader].Put(c.ctx, "last", ""); return err })
	expired := 0
	for _, id := range leases {
		response, err := c.clients[leader].TimeToLive(c.ctx, id)
		if c.check(response, err); response.TTL < 0 {
			expired++
		}
	}
	if expired > 0 {
		c.t.Errorf("%d of %d leases %s have expired", expired, len(leases), name)
	}
}
