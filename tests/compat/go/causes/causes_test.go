//go:build limits

// Package causes is the blind test of the causes that kontiki-load names. It injects faults into a cluster under load,
// and judges only the result file. It needs root, an optimised server and a quiet machine.
package causes

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	// rounds is the number of times that each fault is injected.
	rounds = 5
	// Bounds for the 60 stalls. A blame for a harmless fault also counts as wrong.
	namedMin, wrongMax = 54, 1
	// Lengths of a fault.
	lengthMin, lengthMax = 55 * time.Millisecond, 200 * time.Millisecond
	// gap keeps the spikes of two faults apart.
	gap = 400 * time.Millisecond
)

var (
	seed = flag.Uint64("seed", 1, "seed of the order, the victims and the lengths of the faults")
	out  = flag.String("out", "", "directory that keeps the report")
)

func TestMain(m *testing.M) { member.RunIsolated(m) }

// blame is a cause and a member, as a result file has them. The generator has no name.
type blame struct{ Cause, Member string }

type spike struct {
	blame
	Text      string
	AtSeconds float64       `json:"at_seconds"`
	Latency   time.Duration `json:"latency_ns"`
}

type result struct {
	Started time.Time
	Tail    struct{ Spikes []spike }
}

// episode is an injected fault.
type episode struct {
	fault
	begin, end time.Time
	// blames describe the fault correctly.
	blames []blame
}

// Goal: the report names member and cause of nine in ten stalls, and hardly ever a wrong one.
func TestBlind(t *testing.T) {
	c := start(t, rand.New(rand.NewPCG(*seed, 0)))
	c.fill()
	plan := slices.Repeat(faults, rounds)
	c.random.Shuffle(len(plan), func(a, b int) { plan[a], plan[b] = plan[b], plan[a] })
	finish := c.startLoad()
	var episodes []episode
	for _, f := range plan {
		c.seat()
		time.Sleep(gap)
		begin := time.Now()
		blames := f.inject(c, lengthMin+time.Duration(c.random.Int64N(int64(lengthMax-lengthMin))))
		episodes = append(episodes, episode{f, begin, time.Now(), blames})
		time.Sleep(gap)
	}
	found, counts := finish(), map[string]int{}
	for _, e := range episodes {
		verdict, s := found.judge(e)
		counts[verdict]++
		t.Logf("%5.1f s  %-7s  %-26s %v: %v for %s", e.begin.Sub(found.Started).Seconds(), verdict, e.name, e.blames, s.Latency.Round(time.Millisecond), s.Text)
	}
	t.Logf("seed %d: %v", *seed, counts)
	if counts["named"] < namedMin || counts["wrong"] > wrongMax {
		t.Errorf("expected at least %d named and at most %d wrong", namedMin, wrongMax)
	}
}

// judge looks at the highest spike during a stall, and at all spikes during a harmless fault.
func (r result) judge(e episode) (verdict string, decisive spike) {
	for _, s := range r.Tail.Spikes {
		due := r.Started.Add(time.Duration(s.AtSeconds * float64(time.Second)))
		matches := slices.Contains(e.blames, s.blame)
		switch {
		case due.After(e.end) || due.Add(s.Latency).Before(e.begin) || e.isHarmless && !matches:
			continue
		case s.Cause == "unknown":
			return "unknown", s
		case matches && !e.isHarmless:
			return "named", s
		default:
			return "wrong", s
		}
	}
	if e.isHarmless {
		return "ignored", spike{Text: "nothing"}
	}
	return "missed", spike{Text: "nothing"}
}

// startLoad returns once the load runs. Its two connections leave the spare follower without requests.
func (c *cluster) startLoad() (finish func() result) {
	directory := *out
	if directory == "" {
		directory = c.t.TempDir()
	}
	endpoints := fmt.Sprintf("--endpoints=%s,%s,%s", c.proxy(0), c.proxy(1), c.members[spare].Address)
	flags := strings.Fields("put --rate 500 --connections 2 --warm-up 0s --duration 10m")
	c.generator = exec.CommandContext(c.t.Context(), os.Getenv("KONTIKI_LOAD_BIN"), append(flags, endpoints, "--out", directory)...)
	// The pipe has room for the progress of the whole run.
	progress := bufio.NewScanner(member.Must(c.generator.StderrPipe()))
	member.Must(0, c.generator.Start())
	for progress.Scan() && !strings.HasPrefix(progress.Text(), "[") {
		c.t.Log(progress.Text())
	}
	return func() result {
		member.Must(0, c.generator.Process.Signal(os.Interrupt))
		// An interrupted run has the exit code 1.
		_ = c.generator.Wait()
		var file struct{ Runs []result }
		member.Must(0, json.Unmarshal(member.Must(os.ReadFile(filepath.Join(directory, "result.json"))), &file))
		return file.Runs[0]
	}
}
