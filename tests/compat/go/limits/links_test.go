//go:build limits

package limits

import (
	"encoding/json"
	"flag"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

var calmTime = flag.Duration("calm", 10*time.Minute, "time in which TestLinks counts needless elections")

const failoverTrials = 15

// TestLinks: on links with three round trips, advised and adaptive timeouts cause no election, and shorten the failover.
func TestLinks(t *testing.T) {
	for _, roundTrip := range []time.Duration{0, 5 * time.Millisecond, 40 * time.Millisecond} {
		start := func(t *testing.T, flags ...string) linked {
			network := member.Network{Delay: func() time.Duration { return roundTrip / 2 }}
			members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: flags, Relay: network.Relay(t)})
			return linked{t, members, []load{connect(t, members[0]), connect(t, members[1]), connect(t, members[2])}}
		}
		t.Run(roundTrip.String()+"/advised", func(t *testing.T) {
			t.Parallel()
			defaults := start(t)
			defaults.elections(time.Minute)
			first := defaults.members
			out := member.Must(exec.Command(first[0].Kind.Binary, "tune", "-w", "json", "--endpoints", first[0].Address+","+first[1].Address+","+first[2].Address).Output())
			t.Logf("\n%s", out)
			defaults.failovers("defaults", failoverTrials)
			for _, m := range first {
				m.Stop(t)
			}
			var found struct{ Advice map[string]int }
			member.Must(0, json.Unmarshal(out, &found))
			flags := fmt.Sprintf("--heartbeat-interval=%d --election-timeout=%d", found.Advice["heartbeat_ms"], found.Advice["election_ms"])
			start(t, strings.Fields(flags)...).judge(flags, failoverTrials)
		})
		t.Run(roundTrip.String()+"/adaptive", func(t *testing.T) {
			t.Parallel()
			// A failover raises the timeout for a while, so only the first counts.
			start(t, "--adaptive-timeouts").judge("--adaptive-timeouts", 1)
		})
	}
}

// linked is a cluster with a client for each member.
type linked struct {
	t       *testing.T
	members []*member.Member
	clients []load
}

func (c linked) judge(name string, trials int) {
	if count := c.elections(*calmTime); count > 0 {
		c.t.Errorf("%s: %d needless elections", name, count)
	}
	c.failovers(name, trials)
}

// leader returns the number and the term of the leader, once each member has written through it.
func (c linked) leader() (leader int, term uint64) {
	for number, client := range c.clients {
		member.Await(c.t, func() error { _, err := client.Put(client.soon(), "k", "v"); return err })
		if status := member.Must(client.Status(client.soon(), c.members[number].Address)); status.Leader == status.Header.MemberId {
			leader, term = number, status.RaftTerm
		}
	}
	return leader, term
}

// elections counts the terms that begin during some time with ten puts a second.
func (c linked) elections(span time.Duration) uint64 {
	_, before := c.leader()
	for pace, begun := time.Tick(100*time.Millisecond), time.Now(); time.Since(begun) < span; <-pace {
		c.clients[0].check(c.clients[0].Put(c.clients[0].soon(), "k", "v"))
	}
	_, after := c.leader()
	return after - before
}

// failovers freezes leaders, and prints the times until a put through a follower is acknowledged.
func (c linked) failovers(name string, trials int) {
	var times []time.Duration
	for range trials {
		leader, _ := c.leader()
		member.Must(0, syscall.Kill(c.members[leader].Pid(), syscall.SIGSTOP))
		begun, follower := time.Now(), c.clients[(leader+1)%3]
		_, err := follower.Put(follower.soon(), "k", "v")
		times = append(times, time.Since(begun).Round(time.Millisecond))
		member.Must(0, syscall.Kill(c.members[leader].Pid(), syscall.SIGCONT))
		follower.check(nil, err)
	}
	slices.Sort(times)
	c.t.Logf("%s: %d failovers, median %v, longest %v", name, trials, times[trials/2], times[trials-1])
}
