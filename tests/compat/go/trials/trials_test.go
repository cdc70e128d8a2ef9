//go:build trials

// Package trials plays schedules of faults against a cluster of Kontiki and a cluster of etcd at once, and compares what
// their clients lose. It needs root. docs/internals/trials.md describes the variables and the results.
package trials

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	// lateWakeUp is the delay of a timer that counts as a stall of the machine.
	lateWakeUp = 100 * millisecond
	// A round is void if the machine stalls for more than its length divided by stalledShareMax.
	stalledShareMax = 40
	// voidRoundsMax bounds the void rounds of one schedule in one run.
	voidRoundsMax = 3
)

func TestMain(m *testing.M) { member.RunIsolated(m) }

// Goal: no guarantee is broken. Under one or two faults at a time, Kontiki's clients lose no more than etcd's.
//
// Without KONTIKI_TRIALS, one round of each kind of fault is played. Its losses are not judged: they depend on timing.
func TestTrials(t *testing.T) {
	selection := os.Getenv("KONTIKI_TRIALS")
	isJudged := selection != ""
	plans, err := selectSchedules(cmp.Or(selection, "every-fault"))
	if err != nil {
		t.Fatalf("KONTIKI_TRIALS=%s: %v", selection, err)
	}
	directory := cmp.Or(os.Getenv("KONTIKI_TRIALS_DIR"), t.TempDir())
	member.Must(0, os.MkdirAll(directory, 0o755))
	kontiki, kontikiHash := pin(t, member.Subject(t))
	etcd, etcdHash := pin(t, member.Newest(t))
	ownHash := hash(member.Must(os.ReadFile(member.Must(os.Executable()))))
	results := make([]result, len(plans))
	t.Cleanup(func() {
		fmt.Printf("\n%sresults: %s\n", table(results), directory)
	})
	for i, plan := range plans {
		t.Run(plan.name, func(t *testing.T) {
			t.Parallel()
			r, path := &results[i], filepath.Join(directory, plan.name)
			*r = result{Name: plan.name, Members: plan.members, Faults: plan.faultsAtOnce(),
				Inputs: hash(fmt.Append(nil, plan, kontikiHash, etcdHash, ownHash))}
			play := func(name string) (played *round) {
				t.Run(name, func(t *testing.T) { played = new(playRound(t, plan, kontiki, etcd, filepath.Join(path, name))) })
				if played == nil {
					t.FailNow()
				}
				return played
			}
			if isJudged {
				r.resume(path + ".json")
			}
			if len(r.Rounds)+len(r.Void) == 0 {
				member.Must(0, os.RemoveAll(path))
			}
			for earlier := len(r.Void); !r.isDecided() && (isJudged || len(r.Rounds) == 0); r.save(path + ".json") {
				if len(r.Void) == earlier+voidRoundsMax {
					t.Errorf("the machine is too busy: lower KONTIKI_TRIALS_PARALLEL, and run the same command again")
					break
				}
				name := fmt.Sprint("round-", len(r.Rounds)+1)
				if played := play(name); isJudged && played.Stalled > plan.length()/stalledShareMax {
					r.Void = append(r.Void, *played)
					member.Must(0, os.Rename(filepath.Join(path, name), filepath.Join(path, fmt.Sprint("void-", len(r.Void)))))
					fmt.Printf("%s %s: void, the machine has stalled for %v\n", plan.name, name, played.Stalled)
				} else {
					r.Rounds = append(r.Rounds, *played)
					fmt.Printf("%s %s: worse is %t\n", plan.name, name, played.isWorse())
				}
			}
			for _, played := range slices.Concat(r.Rounds, r.Void) {
				for _, violation := range played.Kontiki.Violations {
					t.Errorf("Kontiki: %s", violation)
				}
				for _, violation := range played.Etcd.Violations {
					fmt.Printf("%s: etcd: %s\n", plan.name, violation)
				}
			}
			if r.countsAgainst() {
				t.Errorf("Kontiki's clients lose more than etcd's: see %s", path)
			}
		})
	}
}

// playRound plays a schedule on new clusters, and writes the timelines and Kontiki's logs to a directory. It adds etcd's logs
// if Kontiki was worse or a guarantee was broken.
func playRound(t *testing.T, plan schedule, kontiki, etcd member.Kind, directory string) round {
	sides := []*side{newSide(t, kontiki, plan), newSide(t, etcd, plan)}
	for _, s := range sides {
		s.startGateway(kontiki, plan)
	}
	if plan.adapted {
		sides[0].awaitAdapted(plan.firstLeader)
	}
	timeout := sides[0].electionTimeout(t.Context(), sides[0].members[plan.firstLeader])
	begun := time.Now().Add(100 * millisecond)
	var playing sync.WaitGroup
	for _, s := range sides {
		s.begun = begun
		playing.Go(func() { s.play(plan) })
	}
	ctx, cancel := context.WithCancel(t.Context())
	stalled := make(chan time.Duration)
	go func() { stalled <- noteStalls(ctx, sides) }()
	playing.Wait()
	cancel()
	played := round{sides[0].total(plan.length()), sides[1].total(plan.length()), timeout, <-stalled,
		[2]losses{sides[0].proxied.total(plan.length()), sides[1].proxied.total(plan.length())}}

	member.Must(0, os.MkdirAll(directory, 0o755))
	write := func(name string, content []byte) {
		member.Must(0, os.WriteFile(filepath.Join(directory, name), content, 0o644))
	}
	for _, s := range sides {
		write(s.kind.Name+".txt", fmt.Appendf(nil, "%vmember ids: %x\n\n%s", plan, s.ids, s.timeline()))
		write(s.kind.Name+"-gateway.txt", []byte(s.proxied.timeline()+"\n"+s.gateway.Log()))
		if s.kind == kontiki || played.isWorse() || len(played.Kontiki.Violations)+len(played.Etcd.Violations) > 0 {
			for number, m := range s.members {
				write(fmt.Sprintf("%s-m%d.log", s.kind.Name, number), member.Must(os.ReadFile(m.LogPath())))
			}
		}
	}
	return played
}

// noteStalls notes when this process did not run. It forwards the members' packets, so that is an unplanned fault.
// It returns the total time.
func noteStalls(ctx context.Context, sides []*side) (total time.Duration) {
	for ctx.Err() == nil {
		due := time.Now().Add(lateWakeUp)
		time.Sleep(lateWakeUp)
		if late := time.Since(due); late > lateWakeUp {
			total += late.Round(millisecond)
			for _, s := range sides {
				s.note("the machine has stalled for %v", late.Round(millisecond))
			}
		}
	}
	return total
}

// selectSchedules parses a list such as "1..100,7,total-gaps,greedy-1..5". The word "named" stands for all fixed schedules of
// faults, and "greedy" for those of greedy clients.
func selectSchedules(list string) (plans []schedule, err error) {
	fixed := slices.Concat(named, greedySchedules())
	for word := range strings.SplitSeq(list, ",") {
		seeds, isGreedy := strings.CutPrefix(word, "greedy-")
		low, high, isRange := strings.Cut(seeds, "..")
		if !isRange {
			high = low
		}
		first, firstErr := strconv.ParseUint(low, 10, 32)
		last, lastErr := strconv.ParseUint(high, 10, 32)
		switch index := slices.IndexFunc(fixed, func(s schedule) bool { return s.name == word }); {
		case word == "named":
			plans = append(plans, named...)
		case word == "greedy":
			plans = append(plans, greedySchedules()...)
		case index >= 0:
			plans = append(plans, fixed[index])
		case firstErr == nil && lastErr == nil && first <= last:
			for seed := first; seed <= last; seed++ {
				if isGreedy {
					plans = append(plans, drawGreedy(seed))
				} else {
					plans = append(plans, draw(seed))
				}
			}
		default:
			return nil, fmt.Errorf("%q is no seed, range of seeds or name of a schedule", word)
		}
	}
	seen := map[string]bool{}
	return slices.DeleteFunc(plans, func(s schedule) bool {
		defer func() { seen[s.name] = true }()
		return seen[s.name]
	}), nil
}

// pin copies a server's program, so that a build during a long run does not change it. It also returns the program's hash.
func pin(t *testing.T, kind member.Kind) (member.Kind, string) {
	program := member.Must(os.ReadFile(kind.Binary))
	kind.Binary = filepath.Join(t.TempDir(), kind.Name)
	member.Must(0, os.WriteFile(kind.Binary, program, 0o755))
	return kind, hash(program)
}

func hash(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }
