//go:build limits

package limits

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

var (
	churnTime = flag.Duration("churn", 20*time.Minute, "duration of TestChurn")
	churnSeed = flag.Uint64("churn-seed", rand.Uint64(), "seed of TestChurn")
	churnRest = flag.Float64("churn-rest", 1, "pause after each round of TestChurn, relative to the round's duration")
)

// buckets is the number of key ranges. Puts scatter over them, so the deletion of some leaves survivors all over the heap.
const buckets = 60

// TestChurn: members with the default budget of a container stay within 95 % of it, while they are filled and thinned out
// again and again with values of drifting sizes. Each deletion with its compaction makes room for puts.
func TestChurn(t *testing.T) {
	t.Logf("-churn-seed %d", *churnSeed)
	for containerMiB, count := range map[int]int{256: 3, 1024: 1} {
		t.Run(fmt.Sprint(containerMiB, "MiB"), func(t *testing.T) {
			t.Parallel()
			c := startChurn(t, containerMiB, count)
			// Position of the value size between its ends, on a logarithmic scale. It turns round at each end.
			position := 2 * c.Float64()
			for end := time.Now().Add(*churnTime); time.Now().Before(end) && !t.Failed(); {
				begun := time.Now()
				position = math.Mod(position+0.05+0.3*c.Float64(), 2)
				exponent := min(max(1.2*math.Abs(position-1)-0.1, 0), 1)
				valueBytes := int(16 * math.Pow(100_000.0/16, exponent))
				c.fillUp(valueBytes)
				c.judge(valueBytes)
				// The next fill follows the compaction at once, so that it races the defragmentation.
				time.Sleep(min(time.Duration(*churnRest*float64(time.Since(begun))), time.Until(end)))
				c.thinOut(buckets/3 + c.IntN(buckets*2/3))
			}
			for _, m := range c.members {
				c.notePeak(m)
			}
			c.members[0].Kill(t)
			c.members[0].Relaunch(t)
			c.members[0].AwaitReadyLine(t)
			c.notePeak(c.members[0])
			t.Logf("peak of %d MiB, %.2f of the container; when full, resident memory was at most %.2f times the counted",
				c.peakMiB, float64(c.peakMiB)/float64(containerMiB), c.ratioMax)
		})
	}
}

// TestPutsDuringDefragmentation prints the latency of small puts during defragmentations, and for as long after each.
func TestPutsDuringDefragmentation(t *testing.T) {
	// No checkpoint may disturb either side.
	c := startChurn(t, 1024, 1, "--checkpoint-payload-bytes=8000000000", "--checkpoint-log-bytes=9000000000")
	is := func(value float64) bool { return metric(c.members[0], "kontiki_heap_defragmenting") == value }
	probeUntil := func(holds func() bool) []time.Duration {
		times, failures := c.probe(func() { c.until(holds) })
		return member.Must(times, errors.Join(failures...))
	}
	var during, calm []time.Duration
	for _, valueBytes := range []int{1700, 400} {
		c.fillUp(valueBytes)
		for range 3 {
			c.thinOut(buckets / 4)
			begun := time.Now()
			during = append(during, probeUntil(func() bool { return is(0) })...)
			end := time.Now().Add(time.Since(begun))
			calm = append(calm, probeUntil(func() bool { return is(0) && time.Now().After(end) })...)
		}
	}
	if metric(c.members[0], "kontiki_heap_defragmentations_total") == 0 {
		t.Fatal("no defragmentation has run")
	}
	t.Logf("calm: %d %s", len(calm), percentiles(calm))
	t.Logf("defragmenting: %d %s", len(during), percentiles(during))
}

type churn struct {
	phases
	*rand.Rand
	members  []*member.Member
	peakMiB  int
	ratioMax float64
}

func startChurn(t *testing.T, containerMiB, count int, flags ...string) *churn {
	members := member.ClusterOf(t, member.Subject(t), count, member.Options{Flags: slices.Concat(flags, containerFlags(containerMiB))})
	l := connect(t, members[0])
	l.ctx = t.Context()
	random := rand.New(rand.NewPCG(*churnSeed, uint64(containerMiB)))
	return &churn{phases: phases{load: l, containerMiB: containerMiB}, Rand: random, members: members}
}

// fillUp waits until puts have room, and then puts new keys until they have none.
func (c *churn) fillUp(valueBytes int) {
	value, seed := member.RandomValue(valueBytes), c.Uint64()
	put := func(random *rand.Rand) error {
		puts := make([]clientv3.Op, min(128, mib/2/valueBytes))
		for i := range puts {
			puts[i] = clientv3.OpPut(fmt.Sprintf("%02d/%012x", random.IntN(buckets), random.Int64N(1<<48)), value)
		}
		_, err := c.Txn(c.ctx).Then(puts...).Commit()
		return err
	}
	member.Await(c.t, func() error { return put(rand.New(rand.NewPCG(seed, 0))) })
	spread(4, 4, func(caller int) {
		var err error
		for random := rand.New(rand.NewPCG(seed, uint64(1+caller))); err == nil; {
			err = put(random)
		}
		if !errors.Is(err, rpctypes.ErrNoSpace) {
			c.t.Error(err)
		}
	})
}

// thinOut deletes a number of random buckets, and compacts.
func (c *churn) thinOut(count int) {
	for _, bucket := range c.Perm(buckets)[:count] {
		c.check(c.Delete(c.ctx, fmt.Sprintf("%02d/", bucket), clientv3.WithPrefix()))
	}
	c.makeRoom()
}

// judge checks and prints the memory of the full members.
func (c *churn) judge(valueBytes int) {
	line := fmt.Sprintf("%d MiB, %6d B", c.containerMiB, valueBytes)
	for _, m := range c.members {
		counted, resident := metric(m, "kontiki_memory_used_bytes")/mib, residentMiB(m)
		c.ratioMax = max(c.ratioMax, float64(resident)/counted)
		line += fmt.Sprintf(" | counted %.0f, holes %.0f, resident %d, peak %d, passes %.0f, delays %.0f",
			counted, metric(m, "kontiki_heap_fragmented_bytes")/mib, resident, c.notePeak(m),
			metric(m, "kontiki_heap_defragmentations_total"), metric(m, "kontiki_heap_write_delays_total"))
	}
	c.t.Log(line)
}

// notePeak checks and returns the peak of a member since the last call.
func (c *churn) notePeak(m *member.Member) int {
	peak := peakMiB(m)
	resetPeak(m.Pid())
	c.peakMiB = max(c.peakMiB, peak)
	if 100*peak > 95*c.containerMiB {
		c.t.Errorf("peak of %d MiB in a container of %d MiB", peak, c.containerMiB)
	}
	return peak
}

func metric(m *member.Member, name string) float64 {
	response := member.Must(http.Get(m.URL() + "/metrics"))
	defer response.Body.Close()
	return member.SumSamples(string(member.Must(io.ReadAll(response.Body))), name)
}
