//go:build trials

package trials

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// losses is what the applications of one side have lost in one round.
type losses struct {
	Calls, FailedCalls, LostLeases, EndedWatches int
	// Unserved is the time without service: the schedule's length times the share of reads and writes that failed or were slow.
	Unserved time.Duration
	// Violations are broken guarantees.
	Violations []string `json:",omitempty"`
}

func (l losses) exceeds(other losses) bool {
	return l.FailedCalls > other.FailedCalls || l.LostLeases > other.LostLeases || l.EndedWatches > other.EndedWatches
}

func (l losses) plus(other losses) losses {
	return losses{
		Calls: l.Calls + other.Calls, FailedCalls: l.FailedCalls + other.FailedCalls, LostLeases: l.LostLeases + other.LostLeases,
		EndedWatches: l.EndedWatches + other.EndedWatches, Unserved: l.Unserved + other.Unserved,
	}
}

// journal counts the losses of one side, and keeps their timeline.
type journal struct {
	// begun is the start of the schedule, the same for both sides.
	begun  time.Time
	mutex  sync.Mutex
	losses losses
	// probes counts the calls that measure the time without service, and missedProbes those that failed or were slow.
	probes, missedProbes int
	lines                []line
}

type line struct {
	at   time.Duration
	text string
}

// record adds a line for an event at some time, and lets count change the counters.
func (j *journal) record(at time.Time, text string, count func()) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	if text != "" {
		j.lines = append(j.lines, line{at.Sub(j.begun), text})
	}
	count()
}

func (j *journal) note(format string, arguments ...any) {
	j.record(time.Now(), fmt.Sprintf(format, arguments...), func() {})
}

func (j *journal) violate(format string, arguments ...any) {
	text := fmt.Sprintf(format, arguments...)
	j.record(time.Now(), "VIOLATION "+text, func() { j.losses.Violations = append(j.losses.Violations, text) })
}

func (j *journal) loseLease(name, reason string) {
	j.record(time.Now(), fmt.Sprintf("LOST LEASE %s: %s", name, reason), func() { j.losses.LostLeases++ })
}

func (j *journal) endWatch(name string, err error) {
	j.record(time.Now(), fmt.Sprintf("ENDED WATCH %s: %v", name, err), func() { j.losses.EndedWatches++ })
}

// endCall counts a call. If it has failed, its line is placed at its start.
func (j *journal) endCall(name string, begun time.Time, isProbe bool, err error) {
	took, text := time.Since(begun), ""
	if err != nil {
		text = fmt.Sprintf("FAILED CALL %s, after %.3f s: %v", name, took.Seconds(), err)
	} else if isProbe && took > slowCall {
		text = fmt.Sprintf("slow call %s: %.3f s", name, took.Seconds())
	}
	j.record(begun, text, func() {
		if j.losses.Calls++; err != nil {
			j.losses.FailedCalls++
		}
		if isProbe {
			if j.probes++; text != "" {
				j.missedProbes++
			}
		}
	})
}

func (j *journal) total(length time.Duration) losses {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	total := j.losses
	total.Unserved = length * time.Duration(j.missedProbes) / time.Duration(max(1, j.probes))
	return total
}

// timeline has the seconds since the start and the time in UTC, which finds the place in a member's log.
func (j *journal) timeline() string {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	slices.SortStableFunc(j.lines, func(a, b line) int { return cmp.Compare(a.at, b.at) })
	var text strings.Builder
	for _, l := range j.lines {
		fmt.Fprintf(&text, "%8.3f  %s  %s\n", l.at.Seconds(), j.begun.Add(l.at).UTC().Format("15:04:05.000"), l.text)
	}
	return text.String()
}
