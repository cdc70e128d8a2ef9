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

// lateWakeUp is the delay of a timer that the timeline reports as a stall of the machine.
const lateWakeUp = 100 * millisecond

func TestMain(m *testing.M) { member.RunIsolated(m) }

// Goal: no guarantee is broken, and in no schedule do Kontiki's clients lose more than etcd's in two of three rounds.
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
	t.Cleanup(func() { fmt.Printf("\n%sresults: %s\n", table(results), directory) })
	for i, plan := range plans {
		t.Run(plan.name, func(t *testing.T) {
			t.Parallel()
			r, path := &results[i], filepath.Join(directory, plan.name)
			*r = result{Name: plan.name, Members: plan.members, Inputs: hash(fmt.Append(nil, plan, kontikiHash, etcdHash, ownHash))}
			if isJudged {
				r.resume(path + ".json")
			}
			for !r.isDecided() && (isJudged || len(r.Rounds) == 0) {
				count := len(r.Rounds)
				if count == 0 {
					member.Must(0, os.RemoveAll(path))
				}
				name := fmt.Sprint("round-", count+1)
				t.Run(name, func(t *testing.T) {
					r.Rounds = append(r.Rounds, playRound(t, plan, kontiki, etcd, filepath.Join(path, name)))
				})
				if len(r.Rounds) == count {
					return
				}
				r.save(path + ".json")
				fmt.Printf("%s %s: worse is %t\n", plan.name, name, r.Rounds[count].isWorse())
			}
			for _, played := range r.Rounds {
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
	go noteStalls(ctx, sides)
	playing.Wait()
	cancel()
	played := round{sides[0].total(plan.length()), sides[1].total(plan.length()), timeout}

	member.Must(0, os.MkdirAll(directory, 0o755))
	write := func(name string, content []byte) {
		member.Must(0, os.WriteFile(filepath.Join(directory, name), content, 0o644))
	}
	for _, s := range sides {
		write(s.kind.Name+".txt", fmt.Appendf(nil, "%vmember ids: %x\n\n%s", plan, s.ids, s.timeline()))
		if s.kind == kontiki || played.isWorse() || len(played.Kontiki.Violations)+len(played.Etcd.Violations) > 0 {
			for number, m := range s.members {
				write(fmt.Sprintf("%s-m%d.log", s.kind.Name, number), member.Must(os.ReadFile(m.LogPath())))
			}
		}
	}
	return played
}

// noteStalls notes when this process did not run. It forwards the members' packets, so that is an unplanned fault.
func noteStalls(ctx context.Context, sides []*side) {
	for ctx.Err() == nil {
		due := time.Now().Add(lateWakeUp)
		time.Sleep(lateWakeUp)
		if late := time.Since(due); late > lateWakeUp {
			for _, s := range sides {
				s.note("the machine has stalled for %v", late.Round(millisecond))
			}
		}
	}
}

// selectSchedules parses a list such as "1..100,7,total-gaps". The word "named" stands for all fixed schedules.
func selectSchedules(list string) (plans []schedule, err error) {
	for word := range strings.SplitSeq(list, ",") {
		low, high, isRange := strings.Cut(word, "..")
		if !isRange {
			high = low
		}
		first, firstErr := strconv.ParseUint(low, 10, 32)
		last, lastErr := strconv.ParseUint(high, 10, 32)
		switch index := slices.IndexFunc(named, func(s schedule) bool { return s.name == word }); {
		case word == "named":
			plans = append(plans, named...)
		case index >= 0:
			plans = append(plans, named[index])
		case firstErr == nil && lastErr == nil && first <= last:
			for seed := first; seed <= last; seed++ {
				plans = append(plans, draw(seed))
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
