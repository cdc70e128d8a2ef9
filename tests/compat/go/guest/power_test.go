//go:build guest

package guest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// cutDelay is the time for which the disks stall before a cut. An acknowledgement that does not wait for them arrives meanwhile.
const cutDelay = 30 * time.Millisecond

// aim selects the moments of cuts.
type aim struct {
	name          string
	valueBytesMax int
	// trigger recognises a write. Without it, cuts follow acknowledgements.
	trigger func(*bench, write) bool
	// flushCount is the number of flushes from that write on that a cut may interrupt.
	flushCount int
}

var (
	atResponse   = aim{"response", 6 << 10, nil, 0}
	atCommit     = aim{"commit", 6 << 10, func(_ *bench, w write) bool { return w.isCommit() }, 1}
	atCheckpoint = aim{"checkpoint", 64 << 10, func(_ *bench, w write) bool { return w.isCheckpoint() }, 6}
	atRecycling  = aim{"recycling", 256 << 10, func(b *bench, w write) bool { return w.isSegmentHeader() || b.renamesSegment(w) }, 3}
)

// cut is what remains if all members lose power at one moment.
type cut struct {
	images   []image
	receipts receipts
	damage
}

// bench has a cluster on disks that can lose power.
type bench struct {
	*cluster
	rack       *rack
	fileSystem string
	ledger     ledger
	random     *rand.Rand
	// names has the names of segments that the disks have seen.
	names map[string]bool
	// counts has the numbers of cuts by aim and by effect.
	counts map[string]int
}

// newBench starts members on new file systems, with a mode of --wal-write.
func newBench(t *testing.T, g *guest, r *rack, fileSystem, mode string, size int) *bench {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("KONTIKI_CRASH_SEED"), fmt.Sprint(rand.Uint32())), 10, 64)
	if err != nil {
		t.Fatal("KONTIKI_CRASH_SEED must be a number: ", err)
	}
	b := &bench{rack: r, fileSystem: fileSystem, random: rand.New(rand.NewPCG(seed, 0)), names: map[string]bool{}, counts: map[string]int{}}
	t.Cleanup(func() {
		t.Logf("seed %d, cuts: %v", seed, b.counts)
		b.powerOff(t)
	})
	b.cluster = g.newCluster(t, size, "--checkpoint-payload-bytes 4000000 --wal-write "+mode)
	r.wipe()
	for number := range size {
		g.run(t, mkfs[fileSystem]+" "+device(number))
	}
	b.powerOn(t)
	g.run(t, fmt.Sprintf(`grep -q '"wal_write":%q' /tmp/0.log; ! grep 'refuses direct' /tmp/0.log`, strings.Replace(mode, "auto", "mapped", 1)))
	return b
}

func device(number int) string { return fmt.Sprintf("/dev/vd%c", 'a'+number) }

func (b *bench) powerOn(t *testing.T) {
	for number := range b.size {
		b.run(t, fmt.Sprintf("mkdir -p /data/%d; mount -t %s %s /data/%[1]d", number, b.fileSystem, device(number)))
	}
	b.start(t)
}

// powerOff makes the guest forget the content of the disks, which is cheaper than a reboot.
func (b *bench) powerOff(t *testing.T) {
	b.kill(t)
	for number := range b.size {
		b.run(t, fmt.Sprintf("umount /data/%d; blockdev --flushbufs %s", number, device(number)))
	}
}

var segmentName = regexp.MustCompile(`[0-9a-f]{16}\.(wal|free)`)

// renamesSegment reports whether a write has a new name of a segment, which reaches the file system's journal first.
func (b *bench) renamesSegment(w write) bool {
	known := len(b.names)
	if bytes.Contains(w.data, []byte("00000000")) {
		for _, name := range segmentName.FindAll(w.data, -1) {
			b.names[string(name)] = true
		}
	}
	return known > 0 && len(b.names) > known
}

// record takes cuts while clients write. The members keep running, so that one filled segment serves several cuts.
func (b *bench) record(t *testing.T, at aim, count int) (cuts []cut) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	late := time.AfterFunc(patience, stop)
	defer late.Stop()
	consider := func() {
		if ctx.Err() != nil || b.random.IntN(3) == 0 {
			return
		}
		time.Sleep(cutDelay)
		taken := cut{receipts: b.ledger.acknowledged()}
		for number := range b.size {
			taken.images = append(taken.images, b.rack.disks[number].afterCut(b.random, &taken.damage))
		}
		late.Reset(patience)
		if cuts = append(cuts, taken); len(cuts) == count {
			stop()
		}
	}
	remaining := map[*disk]int{}
	b.rack.Lock()
	b.rack.beforeFlush = func(d *disk) {
		if at.trigger != nil && slices.ContainsFunc(d.unflushed, func(w write) bool { return at.trigger(b, w) }) {
			remaining[d] = at.flushCount
		}
		if remaining[d] > 0 {
			remaining[d]--
			consider()
		}
	}
	b.rack.Unlock()
	b.ledger.write(ctx, t, b.clients, at.valueBytesMax, func() {
		// Responses that arrive together would give equal cuts.
		if at.trigger == nil && b.rack.TryLock() {
			defer b.rack.Unlock()
			consider()
		}
	})
	b.rack.Lock()
	defer b.rack.Unlock()
	b.rack.beforeFlush = nil
	if len(cuts) < count {
		t.Fatalf("found only %d of %d moments for a cut at a %s", len(cuts), count, at.name)
	}
	return cuts
}

// resume starts the members on the remains of a cut, and checks their keys.
func (b *bench) resume(t *testing.T, from cut) error {
	b.powerOff(t)
	b.rack.load(from.images)
	b.ledger.receipts = from.receipts
	b.powerOn(t)
	return b.ledger.check(t, b.clients)
}

// survives checks a number of cuts. The members then run on the remains of the last.
func (b *bench) survives(t *testing.T, at aim, count int) {
	for _, taken := range b.record(t, at, count) {
		if err := b.resume(t, taken); err != nil {
			t.Fatalf("cut at a %s, %+v: %v", at.name, taken.damage, err)
		}
		await(t, func(ctx context.Context) error { return b.ledger.put(ctx, b.clients[0], 0, 100) })
		// A rebuild from the peers would hide a loss.
		if lines := b.run(t, "grep -e corrupt -e damage -e rebuil /tmp/*.log || [ $? = 1 ]"); lines != "" {
			t.Fatalf("cut at a %s, %+v: a member reports damage:\n%s", at.name, taken.damage, lines)
		}
		for what, applies := range map[string]bool{
			"all": true, "at " + at.name: true, "dropped a write": taken.dropped, "tore a write": taken.torn, "tore a commit": taken.tornCommit,
			"torn tail logged": strings.Contains(b.run(t, "grep torn_at /tmp/*.log"), "Some"),
		} {
			if applies {
				b.counts[what]++
			}
		}
	}
}

// TestPowerCuts: after each of 1,000 cuts, every member starts and has every acknowledged write. Most cuts hit a lone member,
// because peers could hide a loss.
func TestPowerCuts(t *testing.T) {
	for _, kernel := range kernels {
		for _, fileSystem := range fileSystems {
			for _, mode := range []string{"auto", "direct"} {
				t.Run(kernel+"-"+fileSystem+"-"+mode, func(t *testing.T) {
					t.Parallel()
					cutPower(t, kernel, fileSystem, mode)
				})
			}
		}
	}
}

func cutPower(t *testing.T, kernel, fileSystem, mode string) {
	r := newRack(t)
	g := machine{kernel: kernel, drives: r.drives}.boot(t)
	t.Run("alone", func(t *testing.T) {
		b := newBench(t, g, r, fileSystem, mode, 1)
		// The second pass writes into a recycled segment.
		for pass := range 2 {
			for range 8 {
				b.survives(t, atCommit, 3)
			}
			b.survives(t, atResponse, 4)
			b.survives(t, atCheckpoint, 12)
			if pass == 0 {
				b.survives(t, atRecycling, 25)
			}
		}
	})
	t.Run("three", func(t *testing.T) {
		b := newBench(t, g, r, fileSystem, mode, 3)
		b.survives(t, atCommit, 8)
		b.survives(t, atResponse, 3)
		b.survives(t, atCheckpoint, 4)
		b.survives(t, atRecycling, 5)
	})
}

// buildNoSync returns a library in which fdatasync does nothing.
func buildNoSync(t *testing.T) string {
	path := t.TempDir() + "/no-sync.so"
	host(t, "sh", "-c", `echo 'int fdatasync(int file) { return 0; }' | gcc -shared -fPIC -x c -o "$0" -`, path)
	return path
}

// losesWithoutSync checks the test itself.
func (b *bench) losesWithoutSync(t *testing.T) {
	b.kill(t)
	b.environment = "LD_PRELOAD=/no-sync.so"
	b.start(t)
	// The kernel's own writeback may precede a cut.
	for _, taken := range b.record(t, atResponse, 10) {
		if err := b.resume(t, taken); errors.Is(err, errLost) {
			t.Log("without syncs, as expected: ", err)
			return
		}
	}
	t.Fatal("the cuts lose nothing although the member does not sync")
}
