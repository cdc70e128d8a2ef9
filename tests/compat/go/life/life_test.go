// Package life draws the life of a cluster from a seed, and runs it on real processes.
//
// A life is a sequence of steps, such as a restore or a migration. A step may meet one fault. After each step the cluster
// must equal a model. A command or a start may fail only after a fault, and must then name a cause and keep the earlier
// data. A command that exits with 0 must have told the truth.
//
//	life -> plan -> steps_* -> faults, perform -> cluster -> process, package model
package life

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// defaultSeeds must be chosen again if drawPlan changes.
var defaultSeeds = []uint64{1, 2, 4}

// TestLife: no sequence of steps and faults loses or changes data without an error.
func TestLife(t *testing.T) {
	for _, seed := range model.Seeds(t, defaultSeeds...) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			newLife(t, seed).run()
		})
	}
}

// TestDefaultSeedsDrawEverything: the default seeds have each kind of step, and each fault.
func TestDefaultSeedsDrawEverything(t *testing.T) {
	drawn := map[string]bool{}
	for _, seed := range defaultSeeds {
		for _, step := range drawPlan(seed) {
			drawn[step.kind.name], drawn[string(step.fault)] = true, true
		}
	}
	for _, kind := range stepKinds {
		if !drawn[kind.name] {
			t.Errorf("no default seed has the step %q", kind.name)
		}
		for _, fault := range kind.faults {
			if !drawn[string(fault)] {
				t.Errorf("no default seed has the fault %q", fault)
			}
		}
	}
}

// life is the run of one seed. Only the goroutine of its test uses it.
type life struct {
	model.Generator
	t             *testing.T
	seed          uint64
	kontiki, etcd member.Kind
	// directory has all files, and host is the loopback address of all listeners.
	directory, host string

	// cluster serves the clients, and must have State.
	cluster cluster
	// retired is the stopped cluster that served before. Its files are swapped in as those of another member.
	retired   cluster
	snapshots []snapshot
	archive   archive
	// stranger is an unrelated cluster for commands to name by mistake. It starts at its first use.
	stranger      cluster
	strangerState *model.State

	// fault belongs to the running step.
	fault     fault
	processes []*process
	// journal has the steps so far, each with its actions.
	journal []string
}

func newLife(t *testing.T, seed uint64) *life {
	l := &life{t: t, seed: seed, kontiki: member.Subject(t), etcd: member.Newest(t), directory: t.TempDir()}
	// An address of its own, so that no other test takes the port of a member that is down.
	l.host = fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	l.archive.directory = l.newPath("archive")
	t.Cleanup(l.end)
	return l
}

func (l *life) run() {
	l.begin(0, "start a new cluster", noFault)
	l.cluster, l.State = cluster{l.newNode(l.kontiki)}, model.NewState()
	l.start(l.cluster...)
	l.write()
	if l.OneIn(3) {
		l.changeAuth()
	}
	for i, step := range drawPlan(l.seed) {
		l.begin(i+1, step.String(), step.fault)
		step.kind.run(l)
		l.check(l.cluster, l.State)
		if l.OneIn(2) {
			l.perform(l.DrawPut())
		}
	}
}

// begin gives each step its own random numbers, so that the timing of a kill does not change the later steps.
func (l *life) begin(number int, title string, fault fault) {
	l.Random, l.fault = rand.New(rand.NewPCG(l.seed, uint64(number))), fault
	l.journal = append(l.journal, fmt.Sprintf("step %d: %s", number, title))
}

// note adds an action of the running step to the journal.
func (l *life) note(format string, arguments ...any) {
	l.journal = append(l.journal, "    "+fmt.Sprintf(format, arguments...))
}

// fail ends the life.
func (l *life) fail(format string, arguments ...any) {
	l.t.Helper()
	l.t.Fatal(l.shortened(fmt.Sprintf(format, arguments...)))
}

// end kills all processes. After a failure it prints the last logs and the journal.
func (l *life) end() {
	const logCount = 4
	var cpuTime time.Duration
	for _, p := range l.processes {
		p.kill()
		cpuTime += p.cmd.ProcessState.UserTime() + p.cmd.ProcessState.SystemTime()
	}
	l.t.Logf("%d processes used %.1f s of CPU", len(l.processes), cpuTime.Seconds())
	if !l.t.Failed() {
		return
	}
	for _, p := range l.processes[max(0, len(l.processes)-logCount):] {
		l.t.Log(l.shortened(p.String()))
	}
	l.t.Logf("seed %d:\n%s\nRepeat it with: %s=%d go -C tests/compat/go test -count=1 ./life",
		l.seed, l.shortened(strings.Join(l.journal, "\n")), model.SeedsVariable, l.seed)
}

// shortened removes what is equal in all paths and URLs.
func (l *life) shortened(text string) string {
	return strings.NewReplacer(l.directory+"/", "", "http://"+l.host, "").Replace(text)
}

// newPath returns a path that was not used before.
func (l *life) newPath(name string) string {
	return filepath.Join(l.directory, fmt.Sprintf("%s-%d", name, l.NextSerial()))
}

func oneOf[T any](l *life, choices ...T) T { return model.OneOf(l.Random, choices...) }
