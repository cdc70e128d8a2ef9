//go:build trials

package trials

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"kontiki/tests/member"
)

// faultsAtOnceMax is the most simultaneous faults under which Kontiki's clients must not lose more than etcd's.
const faultsAtOnceMax = 2

// result has the rounds of one schedule. It is saved after each round.
type result struct {
	Name    string
	Members int
	// Faults is the highest number of faults at a time.
	Faults int
	// Inputs is a hash of the schedule, both servers and this test. A saved result with other inputs is discarded.
	Inputs string
	Rounds []round
	// Void are the rounds on an overloaded machine. Their violations count, but not their losses.
	Void []round `json:",omitempty"`
}

// round is one play of a schedule.
type round struct {
	Kontiki, Etcd losses
	// Timeout is Kontiki's election timeout at the start.
	Timeout time.Duration
	// Stalled is the time for which the test process did not run.
	Stalled time.Duration
	// Proxied has the losses behind the TCP gateway, with Kontiki and with etcd. They are not judged: after a reset, chance
	// decides which member has the connection.
	Proxied [2]losses
}

func (r round) isWorse() bool { return r.Kontiki.exceeds(r.Etcd) }

func (r result) worseCount() (count int) {
	for _, played := range r.Rounds {
		if played.isWorse() {
			count++
		}
	}
	return count
}

// countsOnlyInSum reports whether the schedule has too many faults at a time to be judged alone.
func (r result) countsOnlyInSum() bool { return r.Faults > faultsAtOnceMax }

// countsAgainst reports whether Kontiki was worse in two of three rounds.
func (r result) countsAgainst() bool { return !r.countsOnlyInSum() && r.worseCount() >= 2 }

// isDecided reports whether no more round is needed. Only a schedule whose first round was worse is repeated.
func (r result) isDecided() bool {
	return len(r.Rounds) > 0 && (r.worseCount() == 0 || r.countsOnlyInSum()) || r.countsAgainst() || len(r.Rounds) == 3
}

// resume takes the rounds from a file, if it has the same inputs.
func (r *result) resume(path string) {
	var saved result
	if text, err := os.ReadFile(path); err == nil && json.Unmarshal(text, &saved) == nil && saved.Inputs == r.Inputs {
		r.Rounds, r.Void = saved.Rounds, saved.Void
	}
}

func (r result) save(path string) {
	member.Must(0, os.WriteFile(path+".new", member.Must(json.MarshalIndent(r, "", "  ")), 0o644))
	member.Must(0, os.Rename(path+".new", path))
}

// sum adds the first round of each schedule. Repeats would bias it, since only worse schedules have them.
func sum(results []result) (total round) {
	for _, r := range results {
		if len(r.Rounds) > 0 {
			first := r.Rounds[0]
			total = round{Kontiki: total.Kontiki.plus(first.Kontiki), Etcd: total.Etcd.plus(first.Etcd),
				Proxied: [2]losses{total.Proxied[0].plus(first.Proxied[0]), total.Proxied[1].plus(first.Proxied[1])}}
		}
	}
	return total
}

// table shows the first round of each schedule, and their sum.
func table(results []result) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "\t\t\t\t\tfailed calls\t\tlost leases\t\tended watches\t\tseconds unserved\t\trounds\t")
	fmt.Fprintln(w, "schedule\tmembers\tfaults\ttimeout\tcalls\t"+strings.Repeat("Kontiki\tetcd\t", 4)+"worse\t")
	row := func(name string, members, faults, timeout any, r round, verdict string) {
		k, e := r.Kontiki, r.Etcd
		fmt.Fprintf(w, "%s\t%v\t%v\t%v\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%.1f\t%.1f\t%s\n", name, members, faults, timeout, k.Calls, k.FailedCalls, e.FailedCalls,
			k.LostLeases, e.LostLeases, k.EndedWatches, e.EndedWatches, k.Unserved.Seconds(), e.Unserved.Seconds(), verdict)
	}
	against, undecided, void := 0, 0, 0
	for _, r := range results {
		if void += len(r.Void); !r.isDecided() {
			undecided++
		}
	}
	results = slices.DeleteFunc(slices.Clone(results), func(r result) bool { return len(r.Rounds) == 0 })
	for _, r := range results {
		verdict := fmt.Sprintf("%d of %d\t", r.worseCount(), len(r.Rounds))
		if r.countsAgainst() {
			verdict, against = verdict+"  WORSE", against+1
		}
		row(r.Name, r.Members, r.Faults, r.Rounds[0].Timeout, r.Rounds[0], verdict)
	}
	total := sum(results)
	row("sum", "", "", "", total, "\t")
	row("TCP gateway", "", "", "", round{Kontiki: total.Proxied[0], Etcd: total.Proxied[1]}, "\t")
	_ = w.Flush()
	return fmt.Sprintf("%s%d of %d schedules count against Kontiki; %d undecided; %d void rounds\n",
		&text, against, len(results), undecided, void)
}

// Goal: a schedule counts against Kontiki if any kind of loss is higher in two of three rounds, unless it has three
// faults at a time.
func TestVerdict(t *testing.T) {
	equal := round{Kontiki: losses{FailedCalls: 2, Unserved: second}, Etcd: losses{FailedCalls: 2}}
	worse := round{Kontiki: losses{LostLeases: 1}, Etcd: losses{FailedCalls: 9}}
	faults := 2
	check := func(decided, against bool, rounds ...round) {
		t.Helper()
		if r := (result{Faults: faults, Rounds: rounds}); r.isDecided() != decided || r.countsAgainst() != against {
			t.Errorf("%+v: decided is %t, against is %t", rounds, r.isDecided(), r.countsAgainst())
		}
	}
	check(false, false)
	check(true, false, equal)
	check(false, false, worse)
	check(true, true, worse, worse)
	check(false, false, worse, equal)
	check(true, false, worse, equal, equal)
	check(true, true, worse, equal, worse)
	faults = 3
	check(false, false)
	check(true, false, worse)
	check(true, false, worse, worse)
}

// Goal: only faults that overlap in time count together, and load is no fault.
func TestFaultsAtOnce(t *testing.T) {
	cut, pair := gap(allLinks, 2*second), hungSyncs(1, 2*second).beside(restart(2, kill, 2*second))
	check := func(expected int, faults ...fault) {
		t.Helper()
		if plan := (schedule{}).then(second, cut).then(second, faults...); plan.faultsAtOnce() != expected {
			t.Errorf("%d faults at once in %v", plan.faultsAtOnce(), plan)
		}
	}
	check(1, narrow(allLinks, 1, leader, second))
	check(1, cut, cut.delayed(3*second))
	check(2, cut, reset(1, 2).delayed(second))
	check(2, pair, cut.delayed(3*second))
	check(3, pair, cut.delayed(second))
}
