//go:build trials

package trials

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"syscall"
	"time"

	"kontiki/tests/member"
)

const (
	kill, terminate = syscall.SIGKILL, syscall.SIGTERM
	// smallPacketSize passes heartbeats and small writes, and is below largeValueSize.
	smallPacketSize = 1200
	// stopTimeout is the time from SIGTERM to SIGKILL. With open streams, etcd would vote and serve them for another 7 s.
	stopTimeout = 200 * millisecond
)

// role is the leader, or a follower counted from 1 in the order of member ids. The two clusters may have different
// leaders, so faults name roles.
type role int

const leader role = 0

func (r role) String() string {
	if r == leader {
		return "leader"
	}
	return fmt.Sprint("follower ", int(r))
}

// roles has the number of the member in each role.
type roles []int

// fault is one disturbance of a cluster.
type fault struct {
	text string
	// length is the time from the start of the episode until the fault has ended.
	length time.Duration
	// start is the time from the start of the episode until the fault begins.
	start     time.Duration
	needsDisk bool
	// isPair is set if this consists of two faults. isLoad is set if it only sends calls, and so counts as none.
	isPair, isLoad bool
	// play returns when the fault has ended.
	play func(*side, roles)
}

func (f fault) String() string { return f.text }

// delayed returns the same fault, beginning later in its episode.
func (f fault) delayed(wait time.Duration) fault {
	play := f.play
	f.text, f.length = fmt.Sprintf("after %v: %s", wait, f.text), wait+f.length
	f.start += wait
	f.play = func(s *side, r roles) {
		time.Sleep(wait)
		play(s, r)
	}
	return f
}

// beside returns a fault that plays two faults at the same time.
func (f fault) beside(other fault) fault {
	return fault{
		text:      f.text + ", and " + other.text,
		length:    max(f.length, other.length),
		needsDisk: f.needsDisk || other.needsDisk,
		isPair:    !f.isLoad && !other.isLoad,
		play: func(s *side, r roles) {
			var playing sync.WaitGroup
			playing.Go(func() { other.play(s, r) })
			f.play(s, r)
			playing.Wait()
		},
	}
}

// links is a set of directions between members.
type links struct {
	text     string
	includes func(sender, receiver role) bool
}

var allLinks = links{"all links", func(_, _ role) bool { return true }}

func linksOf(a role) links {
	return links{fmt.Sprint("links of ", a), func(s, r role) bool { return s == a || r == a }}
}

func from(a role) links {
	return links{fmt.Sprint("packets from ", a), func(s, _ role) bool { return s == a }}
}

func to(a role) links {
	return links{fmt.Sprint("packets to ", a), func(_, r role) bool { return r == a }}
}

func oneWay(a, b role) links {
	return links{fmt.Sprintf("packets from %v to %v", a, b), func(s, r role) bool { return s == a && r == b }}
}

func between(a, b role) links {
	return links{fmt.Sprintf("link of %v and %v", a, b), func(s, r role) bool { return s == a && r == b || s == b && r == a }}
}

func allBut(a, kept role) links {
	return links{fmt.Sprintf("links of %v except to %v", a, kept), func(s, r role) bool { return s == a && r != kept || r == a && s != kept }}
}

func split(a, b role) links {
	return links{fmt.Sprintf("links of %v and %v to the rest", a, b), func(s, r role) bool { return (s == a || s == b) != (r == a || r == b) }}
}

// impair applies an impairment to the links, and returns when it has ended.
func (l links) impair(s *side, r roles, impairment member.Impairment, length time.Duration) {
	for sender := range r {
		for receiver := range r {
			if sender != receiver && l.includes(role(sender), role(receiver)) {
				defer s.links.Impair(r[sender], r[receiver], impairment)()
			}
		}
	}
	time.Sleep(length)
}

func impaired(name string, l links, impairment member.Impairment, length time.Duration) fault {
	return fault{
		text:   fmt.Sprintf("%s for %v: %s", name, length, l.text),
		length: length,
		play:   func(s *side, r roles) { l.impair(s, r, impairment, length) },
	}
}

func gap(l links, length time.Duration) fault {
	return impaired("gap", l, member.Impairment{Loss: 1}, length)
}

func loss(l links, share float64, length time.Duration) fault {
	return impaired(fmt.Sprintf("loss of %.0f %%", 100*share), l, member.Impairment{Loss: share}, length)
}

func delay(l links, oneWay, length time.Duration) fault {
	return impaired(fmt.Sprintf("delay of %v each way", oneWay), l, member.Impairment{Delay: oneWay}, length)
}

func largePackets(l links, length time.Duration) fault {
	return impaired("loss of large packets", l, member.Impairment{SizeMax: smallPacketSize}, length)
}

// narrow limits the rate of links. The applications alone would not fill them, so large puts run beside it.
func narrow(l links, megabits int, writer role, length time.Duration) fault {
	limit := member.Impairment{BitsPerSecond: megabits * 1_000_000}
	return impaired(fmt.Sprintf("%d Mbit/s", megabits), l, limit, length).beside(largePuts(writer, limit.BitsPerSecond/8, length))
}

// largePuts sends bursts of puts to a member. They count as calls of an application.
func largePuts(target role, size int, length time.Duration) fault {
	const count, interval = 3, 4 * second
	return fault{text: fmt.Sprintf("puts of %d kB at %v", size/1000, target), length: length, isLoad: true, play: func(s *side, r roles) {
		client := s.connect(s.members[r[target]])
		puts := pace{name: fmt.Sprint("large put at m", r[target]), deadline: patientDeadline}
		for left := length; left > 0; left -= interval {
			for range count {
				s.startCall(puts, func(ctx context.Context) error {
					_, err := client.Put(ctx, "large", member.RandomValue(size))
					return err
				})
			}
			time.Sleep(min(left, interval))
		}
	}}
}

// silence drops the packets of open connections. New connections work.
func silence(l links, length time.Duration) fault {
	return impaired("silence of open connections", l, member.Impairment{OpenConnections: true}, length)
}

func flap(l links, down, up, length time.Duration) fault {
	count := max(2, length/(down+up))
	return fault{
		text:   fmt.Sprintf("%d gaps of %v, %v apart: %s", count, down, up, l.text),
		length: count * (down + up),
		play: func(s *side, r roles) {
			for range count {
				l.impair(s, r, member.Impairment{Loss: 1}, down)
				time.Sleep(up)
			}
		},
	}
}

func reset(a, b role) fault {
	return fault{text: "reset: " + between(a, b).text, play: func(s *side, r roles) {
		s.note("%d connections were reset", s.links.Reset(r[a], r[b]))
	}}
}

func resetAll(a role) fault {
	return fault{text: "reset: " + linksOf(a).text, play: func(s *side, r roles) {
		s.note("%d connections were reset", s.links.Reset(r[a], append(r[:a:a], r[a+1:]...)...))
	}}
}

// onMember returns a fault of one member. If an earlier fault of that member has not ended, it waits.
func onMember(text string, target role, length time.Duration, play func(s *side, number int)) fault {
	return fault{text: fmt.Sprintf("%s for %v: %v", text, length, target), length: length, play: func(s *side, r roles) {
		s.busy[r[target]].Lock()
		defer s.busy[r[target]].Unlock()
		play(s, r[target])
	}}
}

func pause(target role, length time.Duration) fault {
	return onMember("pause", target, length, func(s *side, number int) {
		s.members[number].Signal(syscall.SIGSTOP)
		time.Sleep(length)
		s.members[number].Signal(syscall.SIGCONT)
	})
}

// restart signals the member, waits for its exit, and only then counts the downtime.
func restart(target role, signal syscall.Signal, length time.Duration) fault {
	return onMember(signal.String(), target, length, func(s *side, number int) {
		m := s.members[number]
		s.checkRunning(number)
		m.Signal(signal)
		for begun := time.Now(); !m.HasEnded() && time.Since(begun) < stopTimeout; {
			time.Sleep(5 * millisecond)
		}
		if !m.HasEnded() {
			s.note("m%d still runs, and is killed", number)
		}
		m.Kill(s.t)
		time.Sleep(length)
		m.Relaunch(s.t)
	})
}

// rollingRestart terminates each member in turn, once the previous member is ready. A step has a minimum length, so that both
// sides usually restart at the same times.
func rollingRestart(members int, first role, down time.Duration) fault {
	step := down + 1500*millisecond
	return fault{
		text:   fmt.Sprintf("rolling restart from %v on, each down for %v", first, down),
		length: time.Duration(members) * step,
		play: func(s *side, r roles) {
			for turn := range role(members) {
				target, next := (first+turn)%role(members), time.After(step)
				s.note("m%d gets SIGTERM", r[target])
				restart(target, terminate, down).play(s, r)
				err := s.settle(func(ctx context.Context) error {
					_, err := s.fetch(member.Must(http.NewRequestWithContext(ctx, http.MethodGet, s.members[r[target]].URL()+"/readyz", nil)))
					return err
				})
				if err != nil {
					s.violate("m%d is not ready after its restart: %v", r[target], err)
					return
				}
				s.note("m%d is ready", r[target])
				<-next
			}
		},
	}
}

func hungSyncs(target role, length time.Duration) fault {
	f := onMember("hung syncs", target, length, func(s *side, number int) { s.disks[number].Stall(length) })
	f.needsDisk = true
	return f
}

// slowDisk stalls a disk again and again. A sync completes between two stalls.
func slowDisk(target role, stall, length time.Duration) fault {
	const syncTime = 10 * millisecond
	count := max(1, length/(stall+syncTime))
	f := onMember(fmt.Sprintf("syncs of %v", stall), target, count*(stall+syncTime), func(s *side, number int) {
		for range count {
			s.disks[number].Stall(stall)
			time.Sleep(syncTime)
		}
	})
	f.needsDisk = true
	return f
}
