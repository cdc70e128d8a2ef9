//go:build root

package backlog

import (
	"context"
	"testing"
	"time"

	"kontiki/tests/member"
)

// Goal: if the links towards a leader stall again and again, it resumes its term at most once in ten timeouts, and is replaced.
func TestRepeatedStallsOfLeader(t *testing.T) {
	const stallsMax = 20
	t.Parallel()
	var network member.Network
	c := start(t, member.Subject(t), member.Options{Relay: network.Relay(t)})
	// An election may replace a leader by chance, so each member takes a turn.
	for victim, m := range c.members {
		c.moveLeader(victim)
		observer := (victim + 1) % memberCount
		c.check(c.clients[observer].Put(c.ctx, "k", "v"))
		isReplaced := func() bool {
			id := c.status(observer).Leader
			return id != 0 && id != c.ids[victim]
		}
		before, begun, stalls := c.countInLog(victim, "became leader again"), time.Now(), 0
		for ; stalls < stallsMax && !isReplaced(); stalls++ {
			stall, cancel := context.WithTimeout(c.ctx, electionTimeout*14/10)
			network.HoldInbound(stall, m)
			<-stall.Done()
			cancel()
			time.Sleep(electionTimeout * 4 / 10)
		}
		resumptions := c.countInLog(victim, "became leader again") - before
		t.Logf("m%d: %d resumptions in %d stalls", victim, resumptions, stalls)
		if allowed := 1 + int(time.Since(begun)/(10*electionTimeout)); resumptions > allowed {
			t.Fatalf("m%d has resumed more than %d times", victim, allowed)
		}
		if !isReplaced() {
			t.Fatalf("m%d is not replaced", victim)
		}
		c.check(c.clients[observer].Put(c.ctx, "k", "v"))
	}
}
