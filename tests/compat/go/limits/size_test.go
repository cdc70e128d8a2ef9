//go:build limits

package limits

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kontiki/tests/member"
)

var roomy = []string{"--quota-backend-bytes=17179869184"}

// bothKinds runs a test for kontiki and for etcd.
func bothKinds(t *testing.T, test func(*testing.T, *member.Member, load)) {
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			m := member.ClusterOf(t, kind, 1, member.Options{Flags: roomy})[0]
			test(t, m, connect(t, m))
		})
	}
}

// spread calls a function with each number below a count, from several callers.
func spread(callers, count int, call func(int)) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range callers {
		group.Go(func() {
			for number := int(next.Add(1)); number <= count; number = int(next.Add(1)) {
				call(number - 1)
			}
		})
	}
	group.Wait()
}

func (l load) putKeys(count, valueBytes int) {
	spread(4, count/100, func(number int) { member.Must(0, l.batch(100*number, valueBytes)) })
}

// probe starts a put every 2 ms while some work lasts, whether the earlier ones are answered or not, and returns their latency.
// It also returns the errors of failed puts, whose latency is the time until the error.
func (l load) probe(work func()) (times []time.Duration, failures []error) {
	var mutex sync.Mutex
	var group sync.WaitGroup
	var isDone atomic.Bool
	group.Go(func() {
		for pace := time.Tick(2 * time.Millisecond); !isDone.Load(); <-pace {
			group.Go(func() {
				begun := time.Now()
				_, err := l.Put(l.ctx, fmt.Sprint("probe/", rand.IntN(1000)), member.RandomValue(256))
				mutex.Lock()
				defer mutex.Unlock()
				if err != nil {
					failures = append(failures, err)
				}
				times = append(times, time.Since(begun).Round(10*time.Microsecond))
			})
		}
	})
	work()
	isDone.Store(true)
	group.Wait()
	return times, failures
}

func percentiles(times []time.Duration) string {
	slices.Sort(times)
	return fmt.Sprintf("puts p50 %v, p99 %v, longest %v", times[len(times)/2], times[len(times)*99/100], times[len(times)-1])
}

// until polls a condition for as long as the client lives.
func (l load) until(holds func() bool) {
	for pace := time.Tick(50 * time.Millisecond); !holds(); <-pace {
		member.Must(0, l.ctx.Err())
	}
}

// TestWrittenBytes: bytes that reach the disk for puts of 1 KiB to 100,000 keys, from 64 callers, with compactions and checkpoints.
func TestWrittenBytes(t *testing.T) {
	const rounds, puts = 6, 100_000
	bothKinds(t, func(t *testing.T, m *member.Member, l load) {
		before := 0.0
		// A new member fills each new segment with zeros first. Later it uses its segments again.
		for _, phase := range []string{"new member", "later"} {
			for range rounds {
				spread(64, puts, func(int) { member.Must(l.Put(l.ctx, fmt.Sprint("k/", rand.IntN(100_000)), member.RandomValue(1024))) })
				l.compact()
			}
			found := regexp.MustCompile(`\nwrite_bytes: (\d+)`).FindSubmatch(member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/io", m.Pid()))))[1]
			written := member.Must(strconv.ParseFloat(string(found), 64))
			t.Logf("%s: %.2f bytes written per byte put", phase, (written-before)/(rounds*puts*1024))
			before = written
		}
	})
}
