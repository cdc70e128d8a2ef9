//go:build trials

package trials

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

const (
	second, millisecond = time.Second, time.Millisecond
	// drawnLength is the length of a schedule that is drawn from a seed.
	drawnLength = 40 * second
	// recoveryTime follows the last fault, so that the applications notice what they have lost.
	recoveryTime = 6 * second
)

// schedule is what both clusters go through.
type schedule struct {
	name    string
	members int
	// firstLeader is the number of the member that leads at the start.
	firstLeader int
	// prefersFirstLeader gives that member a higher leader priority. etcd has no such flag.
	prefersFirstLeader bool
	// adapted makes the schedule wait until Kontiki has lowered its election timeout.
	adapted bool
	// hasGreedyClients adds their data, and hasUsers turns authentication on.
	hasGreedyClients, hasUsers bool
	episodes                   []episode
}

// episode is a group of faults that begin together. Roles are assigned to members just before it.
type episode struct {
	start  time.Duration
	faults []fault
}

func (e episode) end() time.Duration {
	end := e.start
	for _, f := range e.faults {
		end = max(end, e.start+f.length)
	}
	return end
}

// then appends an episode that begins some time after the last one has ended.
func (s schedule) then(rest time.Duration, faults ...fault) schedule {
	s.episodes = append(slices.Clip(s.episodes), episode{s.faultsEnd() + rest, faults})
	return s
}

func (s schedule) repeat(count int, rest time.Duration, faults ...fault) schedule {
	for range count {
		s = s.then(rest, faults...)
	}
	return s
}

func (s schedule) faultsEnd() time.Duration {
	if len(s.episodes) == 0 {
		return 0
	}
	return s.episodes[len(s.episodes)-1].end()
}

// length is the time during which the applications start calls.
func (s schedule) length() time.Duration { return s.faultsEnd() + recoveryTime }

// faultsAtOnce returns the highest number of faults in force at the same time.
func (s schedule) faultsAtOnce() (most int) {
	for _, e := range s.episodes {
		for _, latest := range e.faults {
			count := 0
			for _, f := range e.faults {
				if !f.isLoad && f.start <= latest.start && latest.start <= f.length {
					if count++; f.isPair {
						count++
					}
				}
			}
			most = max(most, count)
		}
	}
	return most
}

func (s schedule) needsDisks() bool {
	return slices.ContainsFunc(s.episodes, func(e episode) bool {
		return slices.ContainsFunc(e.faults, func(f fault) bool { return f.needsDisk })
	})
}

func (s schedule) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "%s: %d members, m%d leads, preferred %t, adapted %t, %v\n",
		s.name, s.members, s.firstLeader, s.prefersFirstLeader, s.adapted, s.length())
	for _, e := range s.episodes {
		for _, f := range e.faults {
			fmt.Fprintf(&text, "%8.3f  %v\n", e.start.Seconds(), f)
		}
	}
	return text.String()
}

// named are the fixed schedules. Each but the last isolates one way in which a server can lose more than etcd.
var named = []schedule{
	schedule{name: "follower-gaps", members: 3, adapted: true}.repeat(9, 2*second, gap(linksOf(1), 2200*millisecond)),
	schedule{name: "total-gaps", members: 3, adapted: true}.repeat(4, 4*second, gap(allLinks, 1500*millisecond)),
	schedule{name: "cut-followers", members: 4}.
		then(2*second, gap(between(2, 3), 21*second), restart(leader, kill, 20*second).delayed(second)),
	schedule{name: "delay-jump", members: 3, adapted: true}.then(2*second, delay(allLinks, 400*millisecond, 20*second)),
	schedule{name: "large-packets", members: 3, adapted: true}.then(2*second, largePackets(linksOf(leader), 15*second)),
	schedule{name: "slow-preferred", members: 3, adapted: true, prefersFirstLeader: true}.
		then(2*second, slowDisk(leader, 800*millisecond, 140*second)),
	schedule{name: "every-fault", members: 3}.
		then(second, gap(allLinks, 500*millisecond), reset(1, 2).delayed(second)).
		then(second, loss(allLinks, 0.1, 2*second), delay(linksOf(leader), 50*millisecond, 2*second)).
		then(second, gap(from(leader), 2*second), largePackets(to(1), second)).
		then(second, flap(between(leader, 1), 200*millisecond, 200*millisecond, 2*second), silence(linksOf(2), 2*second)).
		then(second, narrow(linksOf(leader), 2, 1, 3*second)).
		then(second, slowDisk(leader, 300*millisecond, second)).
		then(second, pause(leader, 2*second)).
		then(second, restart(leader, kill, second)).
		then(3*second, hungSyncs(2, 3*second).beside(restart(1, terminate, 2*second))).
		then(3*second, rollingRestart(3, 1, second)),
}

// dice draws the parts of one schedule.
type dice struct {
	*rand.Rand
	members int
}

// draw returns the schedule of a seed.
func draw(seed uint64) schedule {
	d := dice{Rand: rand.New(rand.NewPCG(seed, 0))}
	d.members = pick(d, 3, 3, 4, 5)
	s := schedule{name: fmt.Sprint("seed-", seed), members: d.members, firstLeader: d.IntN(d.members), adapted: d.IntN(4) > 0}
	for s.length() < drawnLength-3*second {
		faults := []fault{pick(d, d.linkFault, d.linkFault, d.linkFault, d.memberFault, d.memberFault)()}
		if d.IntN(3) == 0 {
			faults = append(faults, d.linkFault().delayed(d.duration(10*millisecond, 2*second)))
		}
		if longer := s.then(d.duration(1500*millisecond, 5*second), faults...); longer.length() <= drawnLength+2*second {
			s = longer
		}
	}
	return s
}

func pick[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

// duration is uniform on a logarithmic scale.
func (d dice) duration(low, high time.Duration) time.Duration {
	return time.Duration(float64(low) * math.Pow(float64(high)/float64(low), d.Float64())).Round(millisecond)
}

// outage is between 50 ms and 5 s. Most outages are near the timeouts of the two servers.
func (d dice) outage() time.Duration { return d.duration(pick(d, 50*millisecond, second), 5*second) }

// role is the leader in half of the draws.
func (d dice) role() role { return pick(d, leader, role(1+d.IntN(d.members-1))) }

func (d dice) pair() (role, role) {
	first := d.role()
	return first, (first + role(1+d.IntN(d.members-1))) % role(d.members)
}

// links returns links in both directions.
func (d dice) links() links {
	return pick(d, allLinks, linksOf(d.role()), linksOf(d.role()), between(d.pair()))
}

func (d dice) linkFault() fault {
	lasting := d.duration(3*second, 12*second)
	return pick(d,
		gap(allLinks, d.outage()),
		gap(linksOf(d.role()), d.outage()),
		gap(d.links(), d.outage()),
		gap(pick(d, between(d.pair()), allBut(d.pair()), split(d.pair())), lasting),
		gap(pick(d, from(d.role()), to(d.role()), oneWay(d.pair())), pick(d, lasting, d.outage())),
		pick(d, reset(d.pair()), resetAll(d.role()), silence(d.links(), lasting)),
		loss(d.links(), pick(d, 0.01, 0.05, 0.1, 0.2, 0.3), lasting),
		delay(d.links(), d.duration(20*millisecond, 500*millisecond), lasting),
		flap(d.links(), d.duration(50*millisecond, 1500*millisecond), d.duration(100*millisecond, 1500*millisecond), lasting),
		largePackets(d.links(), lasting),
		narrow(pick(d, allLinks, linksOf(d.role())), pick(d, 1, 2, 5, 10), d.role(), lasting),
	)
}

func (d dice) memberFault() fault {
	hung, down := d.pair()
	hang := d.duration(pick(d, 2*second, 6*second), 10*second)
	return pick(d,
		pause(d.role(), d.outage()),
		restart(d.role(), pick(d, kill, terminate), d.duration(200*millisecond, 5*second)),
		slowDisk(d.role(), d.duration(100*millisecond, 2*second), d.duration(3*second, 10*second)),
		hungSyncs(hung, hang),
		hungSyncs(hung, hang).beside(restart(down, pick(d, kill, terminate), hang)),
		rollingRestart(d.members, d.role(), d.duration(second, 3*second)),
	)
}
