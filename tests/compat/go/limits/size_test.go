//go:build limits

package limits

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

var largeMiB = flag.Int("large", 5<<10, "live data of TestLargeState, in MiB")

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

// during prints the latency of small puts beside some work.
func (l load) during(name string, work func()) {
	l.t.Helper()
	var took time.Duration
	times := l.probe(func() {
		begun := time.Now()
		work()
		took = time.Since(begun)
	})
	l.t.Logf("%s, %.1f s: %s", name, took.Seconds(), percentiles(times))
}

// probe starts a put every 2 ms while some work lasts, whether the earlier ones are answered or not, and returns their latency.
func (l load) probe(work func()) []time.Duration {
	var times []time.Duration
	var mutex sync.Mutex
	var group sync.WaitGroup
	var isDone atomic.Bool
	group.Go(func() {
		for pace := time.Tick(2 * time.Millisecond); !isDone.Load(); <-pace {
			group.Go(func() {
				begun := time.Now()
				member.Must(l.Put(l.ctx, fmt.Sprint("probe/", rand.IntN(1000)), strings.Repeat("v", 256)))
				mutex.Lock()
				defer mutex.Unlock()
				times = append(times, time.Since(begun).Round(10*time.Microsecond))
			})
		}
	})
	work()
	isDone.Store(true)
	group.Wait()
	return times
}

func percentiles(times []time.Duration) string {
	slices.Sort(times)
	return fmt.Sprintf("puts p50 %v, p99 %v, longest %v", times[len(times)/2], times[len(times)*99/100], times[len(times)-1])
}

func (l load) calm() { l.t.Helper(); l.during("calm", func() { time.Sleep(10 * time.Second) }) }

// until polls a condition for as long as the client lives.
func (l load) until(holds func() bool) {
	for pace := time.Tick(50 * time.Millisecond); !holds(); <-pace {
		member.Must(0, l.ctx.Err())
	}
}

// copyToLearner adds a learner, waits until it has the present revision, and removes it.
func (l load) copyToLearner(m *member.Member) {
	l.t.Helper()
	peerURL := "http://" + member.FreeAddress(l.t)
	revision := member.Must(l.Get(l.ctx, "none")).Header.Revision
	added := member.Must(l.MemberAddAsLearner(l.ctx, []string{peerURL}))
	var learner *member.Member
	l.during("copy to a new member", func() {
		learner = m.Join(l.t, peerURL, member.Options{Flags: roomy, MayFail: true})
		l.until(func() bool { return strings.Contains(learner.Log(), "ready to serve client requests") })
		own := connect(l.t, learner)
		l.until(func() bool {
			found, err := own.Get(l.ctx, "none", clientv3.WithSerializable())
			return err == nil && found.Header.Revision >= revision
		})
	})
	learner.Kill(l.t)
	l.check(l.MemberRemove(l.ctx, added.Member.ID))
}

// restart prints the time from a start until the member is healthy, with its files on the disk and not in the page cache.
// The time in which the disk delivers these files stands beside it.
func restart(t *testing.T, m *member.Member) {
	t.Helper()
	m.Kill(t)
	dd := []string{m.DataDir, "-type", "f", "!", "-name", "*.tmp", "-exec", "dd", "if={}"}
	run(t, "find", slices.Concat(dd, []string{"iflag=nocache", "count=0", ";"})...)
	begun := time.Now()
	run(t, "find", slices.Concat(dd, []string{"iflag=direct", "bs=4M", "of=/dev/null", ";"})...)
	read := time.Since(begun)
	// A volume with a limit on its throughput gets its allowance back.
	time.Sleep(10 * time.Second)
	begun = time.Now()
	m.Restart(t)
	t.Logf("restart: %.2f s; dd reads its files in %.2f s", time.Since(begun).Seconds(), read.Seconds())
	if found := regexp.MustCompile(`"log recovered",(.*),"revision"`).FindAllStringSubmatch(m.Log(), -1); found != nil {
		t.Log("recovered:", found[len(found)-1][1])
	}
}

// TestTwoMillionKeys: memory, the copy to a new member and a restart, with values of 256 bytes.
func TestTwoMillionKeys(t *testing.T) {
	bothKinds(t, func(t *testing.T, m *member.Member, l load) {
		memory := func(name string) {
			l.calm()
			t.Logf("%s: %d MiB resident, %d MiB in use", name, residentMiB(m), member.Must(l.Status(l.ctx, m.Address)).DbSizeInUse/mib)
		}
		t.Logf("empty: %d MiB resident", residentMiB(m))
		l.putKeys(2_000_000, 256)
		memory("2 million keys")
		l.copyToLearner(m)
		restart(t, m)
		l = connect(t, m)
		for part := range 100 {
			l.check(l.Delete(l.ctx, fmt.Sprintf("k/%05d", 2*part), clientv3.WithPrefix()))
		}
		l.check(l.Compact(l.ctx, member.Must(l.Put(l.ctx, "last", "")).Header.Revision, clientv3.WithCompactPhysical()))
		memory("half of them deleted")
		if count := member.Must(l.Get(l.ctx, "k/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count; count != 1_000_000 {
			t.Errorf("%d keys", count)
		}
	})
}

// TestSnapshotTime: snapshots and hashes of compacted keys, whose revisions are not in the order of the keys.
func TestSnapshotTime(t *testing.T) {
	const keys, valueBytes = 2_000_000, 256
	bothKinds(t, func(t *testing.T, m *member.Member, l load) {
		order := rand.New(rand.NewPCG(1, 1)).Perm(keys / 100)
		spread(4, len(order), func(number int) { member.Must(0, l.batch(100*order[number], valueBytes)) })
		l.check(l.Compact(l.ctx, member.Must(l.Put(l.ctx, "last", "")).Header.Revision, clientv3.WithCompactPhysical()))
		l.calm()
		for range 3 {
			l.during("snapshot", func() {
				snapshot := member.Must(l.SnapshotWithVersion(l.ctx)).Snapshot
				defer snapshot.Close()
				if size := member.Must(io.Copy(io.Discard, snapshot)); size < keys*valueBytes {
					t.Errorf("the snapshot has only %d bytes", size)
				}
			})
			l.during("hash", func() { l.check(l.HashKV(l.ctx, m.Address, 0)) })
		}
	})
}

// TestWrittenBytes: bytes that reach the disk for puts of 1 KiB to 100,000 keys, from 64 callers, with compactions and checkpoints.
func TestWrittenBytes(t *testing.T) {
	const rounds, puts = 6, 100_000
	bothKinds(t, func(t *testing.T, m *member.Member, l load) {
		value := strings.Repeat("v", 1024)
		before := 0.0
		// A new member fills each new segment with zeros first. Later it uses its segments again.
		for _, phase := range []string{"new member", "later"} {
			for range rounds {
				spread(64, puts, func(int) { member.Must(l.Put(l.ctx, fmt.Sprint("k/", rand.IntN(100_000)), value)) })
				l.compact()
			}
			found := regexp.MustCompile(`\nwrite_bytes: (\d+)`).FindSubmatch(member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/io", m.Pid()))))[1]
			written := member.Must(strconv.ParseFloat(string(found), 64))
			t.Logf("%s: %.2f bytes written per byte put", phase, (written-before)/(rounds*puts*1024))
			before = written
		}
	})
}

// TestLargeState: latency of puts beside the work that grows with the data.
func TestLargeState(t *testing.T) {
	const valueBytes = 4000
	m := member.ClusterOf(t, member.Subject(t), 1, member.Options{Flags: append([]string{"--memory-budget-bytes=10000000000"}, roomy...)})[0]
	l, keys := connect(t, m), *largeMiB*mib/valueBytes
	l.putKeys(keys, valueBytes)
	l.putKeys(keys/4, valueBytes)
	checkpoint := func() {
		lines := func() []string { return regexp.MustCompile(`.*checkpoint durable.*`).FindAllString(m.Log(), -1) }
		before := lines()
		l.check(l.Put(l.ctx, "change", ""))
		// A snapshot needs a new checkpoint. Its client leaves before that is converted.
		ctx, cancel := context.WithTimeout(l.ctx, time.Second)
		defer cancel()
		_, _ = l.SnapshotWithVersion(ctx)
		l.until(func() bool {
			found := lines()
			return len(found) > 0 && !slices.Contains(before, found[len(found)-1])
		})
	}
	// The first may be one that began during the puts.
	checkpoint()
	checkpoint()
	l.calm()
	l.during("compaction", l.compact)
	l.during("checkpoint", checkpoint)
	l.calm()
	l.copyToLearner(m)
	restart(t, m)
}
