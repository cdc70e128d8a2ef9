//go:build root

package backlog

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"kontiki/tests/member"
)

// electionTimeout is the default of --election-timeout.
const electionTimeout = time.Second

// Goal: while a majority needs a follower that exceeds its budget, no change of the leader lets a put pass. Deletions pass.
func TestFullFollowerAcrossElections(t *testing.T) {
	t.Parallel()
	var stalledUntil atomic.Int64
	network := member.Network{Delay: func() time.Duration { return time.Until(time.Unix(0, stalledUntil.Load())) }}
	c := startAboveBudget(t, network.Relay(t))
	c.members[follower].Kill(t)
	member.Await(t, func() error {
		if _, err := c.clients[leader].Put(c.ctx, "probe", largeValue()); !errors.Is(err, rpctypes.ErrNoSpace) {
			return fmt.Errorf("a put returns %v", err)
		}
		return nil
	})
	for number, fault := range []struct {
		name   string
		inject func()
	}{
		{"stall", func() {
			stalledUntil.Store(time.Now().Add(electionTimeout * 3 / 2).UnixNano())
			time.Sleep(electionTimeout * 3 / 2)
		}},
		{"transfer", func() { c.moveLeader(third) }},
		{"restart", func() {
			c.members[leader].Kill(t)
			c.members[leader].Restart(t)
			// Waits for the client's new connection.
			member.Await(t, func() error { _, err := c.clients[leader].Get(c.ctx, "k"); return err })
		}},
	} {
		_, rejected, stop := c.keepGrowing(fault.name)
		fault.inject()
		c.moveLeader(leader)
		c.awaitMore(rejected, "rejections")
		stop()
		// A put may take effect although its client got an error.
		if count := c.countKeys(fault.name); count > 0 {
			t.Errorf("%s: %d puts have passed", fault.name, count)
		}
		if got, err := c.clients[leader].Delete(c.ctx, fmt.Sprint("data/", number)); err != nil || got.Deleted != 1 {
			t.Errorf("%s: a deletion returns %v, %v", fault.name, got, err)
		}
	}
}

// Goal: while a majority has room, a follower that exceeds its budget causes no NOSPACE at a new leader.
func TestFullMinorityAcrossElections(t *testing.T) {
	t.Parallel()
	c := startAboveBudget(t, nil)
	stored, rejected, stop := c.keepGrowing("k")
	for _, target := range []int{follower, leader, follower, leader} {
		c.moveLeader(target)
		c.awaitMore(stored, "stored puts")
	}
	if stop(); rejected.Load() > 0 {
		t.Errorf("%d puts have failed with NOSPACE", rejected.Load())
	}
}

// startAboveBudget starts two large members and a small third, and stores half as much again as the third's budget.
func startAboveBudget(t *testing.T, relay func(string) string) cluster {
	budgetsMiB := []int{leader: 512, follower: 512, third: 48}
	c := start(t, member.Subject(t), member.Options{Relay: relay, FlagsOf: func(number int) []string {
		return []string{fmt.Sprint("--memory-budget-bytes=", budgetsMiB[number]<<20)}
	}})
	value := member.RandomValue(1 << 20)
	for number := range budgetsMiB[third] * 3 / 2 {
		member.Await(t, func() error { _, err := c.clients[leader].Put(c.ctx, fmt.Sprint("data/", number), value); return err })
	}
	c.check(c.clients[third].Get(c.ctx, "k"))
	c.moveLeader(leader)
	return c
}

// keepGrowing puts new keys at the first leader and at the small member. It counts successes and NOSPACE, and no other errors.
func (c cluster) keepGrowing(prefix string) (stored, rejected *atomic.Int64, stop func()) {
	stored, rejected = new(atomic.Int64), new(atomic.Int64)
	clients, value := []int{leader, third}, member.RandomValue(10_000)
	var serial atomic.Int64
	return stored, rejected, c.repeat(len(clients), func(ctx context.Context, number int) {
		_, err := c.clients[clients[number]].Put(ctx, fmt.Sprint(prefix, serial.Add(1)), value)
		if err == nil {
			stored.Add(1)
		} else if errors.Is(err, rpctypes.ErrNoSpace) {
			rejected.Add(1)
		}
		time.Sleep(electionTimeout / 50)
	})
}

// awaitMore waits until a counter of keepGrowing has risen by the puts of at least two election timeouts.
func (c cluster) awaitMore(counter *atomic.Int64, name string) {
	c.t.Helper()
	wanted := counter.Load() + 200
	member.Await(c.t, func() error {
		if count := counter.Load(); count < wanted {
			return fmt.Errorf("%d %s, want %d", count, name, wanted)
		}
		return nil
	})
}
