//go:build guest

package guest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// TestKernels is the short form: one boot of each kernel, with one of the file systems and one version of IP.
func TestKernels(t *testing.T) {
	for number, kernel := range kernels {
		t.Run(kernel, func(t *testing.T) {
			r, fileSystem, hasSysctl := newRack(t), fileSystems[number], kernel != "6.1"
			g := machine{kernel: kernel, fileSystem: fileSystem, drives: r.drives, files: []string{buildNoSync(t)}}.boot(t)
			g.peerAddress = []string{"127.0.0.1", "::1"}[number]
			g.run(t, "mkdir /data; mount -t "+fileSystem+" /dev/nvme0n1 /data")
			t.Run("preflight", func(t *testing.T) { advisesRetransmission(t, g, hasSysctl) })
			t.Run("btrfs", func(t *testing.T) { timesRealFlushes(t, g, r) })

			// The second cluster starts on the data of the first, after kill -9.
			var written ledger
			t.Run("io_uring", func(t *testing.T) {
				c := g.newCluster(t, 3, "")
				g.setRoute(t, 20)
				c.serves(t, "io_uring", &written)
				t.Run("route", func(t *testing.T) { c.retransmitsAfter(t, 20) })
			})
			t.Run("epoll", func(t *testing.T) {
				c := g.newCluster(t, 3, "--io-backend epoll")
				// A route overrides the sysctl, even with a longer timeout.
				g.setRoute(t, 300)
				if hasSysctl {
					g.run(t, "sysctl -w net.ipv4.tcp_rto_min_us=20000")
				}
				c.serves(t, "epoll", &written)
				t.Run("route", func(t *testing.T) { c.retransmitsAfter(t, 300) })
			})
			t.Run("alone", func(t *testing.T) {
				b := newBench(t, g, r, fileSystem, "auto", 1)
				t.Run("iowait", b.idlesWithoutIowait)
				t.Run("sysctl", func(t *testing.T) { b.retransmitsAfter(t, map[bool]int{false: 200, true: 20}[hasSysctl]) })
				b.survives(t, atCommit, 2)
				b.survives(t, atResponse, 1)
				t.Run("batches", b.servesInBatches)
				b.livesBesideFrozenDisk(t)
				b.exitsAfterFailedSync(t)
				b.losesWithoutSync(t)
			})
			t.Run("direct", func(t *testing.T) {
				b := newBench(t, g, r, fileSystem, "direct", 1)
				b.survives(t, atCommit, 2)
				b.livesBesideFrozenDisk(t)
				b.exitsAfterFailedSync(t)
			})
		})
	}
}

// serves starts the members, and checks writes, reads and a watch.
func (c *cluster) serves(t *testing.T, backend string, written *ledger) {
	const writeCount = 20
	c.start(t)
	c.awaitMetric(t, fmt.Sprintf(`kontiki_io_backend{backend=%q}`, backend), 1)
	waiting, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	writing, stop := context.WithCancel(waiting)
	defer stop()
	var count atomic.Int32
	written.write(writing, t, c.clients, 8<<10, func() {
		if count.Add(1) == writeCount {
			stop()
		}
	})
	if err := written.check(t, c.clients); err != nil || count.Load() < writeCount {
		t.Fatalf("after %d writes: %v", count.Load(), err)
	}
	events := c.clients[1].Watch(waiting, "", clientv3.WithPrefix())
	for range 2 {
		// The first put may only find a write that was cancelled above.
		await(t, func(ctx context.Context) error { return written.put(ctx, c.clients[0], 0, 100) })
	}
	if response := <-events; len(response.Events) == 0 {
		t.Fatal("the watch has ended without an event: ", response.Err())
	}
}

// servesInBatches: many clients get their own responses, until the ring has carried some.
func (c *cluster) servesInBatches(t *testing.T) {
	const clientCount, callCount = 40, 5
	var clients []*clientv3.Client
	for range clientCount {
		clients = append(clients, member.Must(clientv3.New(clientv3.Config{Endpoints: c.endpoints[:1], Logger: zap.NewNop()})))
		defer clients[len(clients)-1].Close()
	}
	await(t, func(ctx context.Context) error {
		var callers sync.WaitGroup
		for number, client := range clients {
			callers.Go(func() {
				for range callCount {
					// The response names the lease that it does not know.
					id := clientv3.LeaseID(number + 1)
					if response, err := client.TimeToLive(t.Context(), id); err != nil || response.ID != id {
						t.Error(id, response, err)
					}
				}
			})
		}
		callers.Wait()
		_, err := c.try(t, fmt.Sprintf(`wget -qO- http://127.0.0.1:%d/metrics | grep '^kontiki_core_ring_calls_total.* [1-9]'`, clientPort))
		return err
	})
}

// livesBesideFrozenDisk: /livez responds while a commit waits for the thaw of its file system.
func (b *bench) livesBesideFrozenDisk(t *testing.T) {
	b.run(t, "fsfreeze --freeze /data/0")
	written := make(chan error, 1)
	go func() { written <- b.ledger.put(t.Context(), b.clients[0], 0, 100) }()
	b.await(t, `grep -q ' (log) D ' /proc/$(cat /tmp/0.pid)/task/*/stat`)
	b.run(t, fmt.Sprintf("wget -qO- http://127.0.0.1:%d/livez; fsfreeze --unfreeze /data/0", clientPort))
	// The put may have timed out.
	if err := <-written; errors.Is(err, errLost) {
		t.Fatal(err)
	}
	await(t, func(ctx context.Context) error { return b.ledger.put(ctx, b.clients[0], 0, 100) })
}

// exitsAfterFailedSync: the member does not acknowledge the write, and exits. It has all earlier writes after a restart.
func (b *bench) exitsAfterFailedSync(t *testing.T) {
	b.rack.failsFlushes.Store(true)
	ctx, cancel := context.WithCancel(t.Context())
	written := make(chan error, 1)
	go func() { written <- b.ledger.put(ctx, b.clients[0], 0, 100) }()
	b.await(t, `grep -q 'fatal: .*cannot sync the log' /tmp/0.log && ! [ -e /proc/$(cat /tmp/0.pid) ]`)
	cancel()
	if <-written == nil {
		t.Fatal("a write was acknowledged although its sync has failed")
	}
	b.rack.failsFlushes.Store(false)
	b.run(t, "rm /tmp/0.pid")
	b.powerOff(t)
	b.powerOn(t)
	member.Must(0, b.ledger.check(t, b.clients))
}

// idlesWithoutIowait: once nothing is written, the kernel counts idle time as such.
func (c *cluster) idlesWithoutIowait(t *testing.T) {
	const samplesMax, ticksMin = 20, 20
	ticks := func() (idle, iowait int) {
		var other int
		if _, err := fmt.Sscanf(c.run(t, "head -n 1 /proc/stat"), "cpu %d %d %d %d %d", &other, &other, &other, &idle, &iowait); err != nil {
			t.Fatal(err)
		}
		return idle, iowait
	}
	// Some samples may meet the last writes.
	var idle, iowait int
	for range samplesMax {
		idleBefore, iowaitBefore := ticks()
		await(t, func(context.Context) error {
			idle, iowait = ticks()
			if idle, iowait = idle-idleBefore, iowait-iowaitBefore; idle+iowait < ticksMin {
				return fmt.Errorf("the CPU was idle for only %d ticks", idle+iowait)
			}
			return nil
		})
		if iowait == 0 {
			return
		}
	}
	t.Fatalf("%d of %d idle ticks count as iowait", iowait, idle+iowait)
}

// setRoute sets rto_min for the address of the peers.
func (g *guest) setRoute(t *testing.T, milliseconds int) {
	// The shell prefers the ip of BusyBox, which lacks these options.
	g.run(t, fmt.Sprintf(`/usr/bin/ip route delete local %s dev lo
		/usr/bin/ip route add local %[1]s dev lo rto_min %dms quickack 1`, g.peerAddress, milliseconds))
}

// retransmitsAfter checks the timeout from which a member computes its shortest election timeout.
func (c *cluster) retransmitsAfter(t *testing.T, milliseconds int) {
	c.awaitMetric(t, "kontiki_peer_retransmission_milliseconds", milliseconds)
}

func advisesRetransmission(t *testing.T, g *guest, hasSysctl bool) {
	out := g.run(t, "kontiki preflight --data-dir /data --seconds 0")
	contains(t, out, "nvme0n1")
	contains(t, out, "rto_min 20ms quickack 1")
	if strings.Contains(out, "sysctl -w net.ipv4.tcp_rto_min_us=20000") != hasSysctl {
		t.Fatalf("the advice does not suit the kernel:\n%s", out)
	}
}

// timesRealFlushes: each sync that preflight times reaches the disk, although btrfs does not sync a deleted file. Preflight
// leaves no file, also when it is interrupted.
func timesRealFlushes(t *testing.T, g *guest, r *rack) {
	const isEmpty = `[ -z "$(ls -A /btrfs)" ]`
	g.run(t, "mkfs.btrfs -q -K /dev/vda; mkdir /btrfs; mount -t btrfs /dev/vda /btrfs")
	defer r.wipe()
	defer g.run(t, "umount /btrfs")
	var flushCount atomic.Int64
	setHook := func(hook func(*disk)) {
		r.Lock()
		defer r.Unlock()
		r.beforeFlush = hook
	}
	setHook(func(*disk) { flushCount.Add(1) })
	defer setHook(nil)
	out, syncCount := g.run(t, "kontiki preflight --data-dir /btrfs --seconds 2; "+isEmpty), int64(0)
	for _, match := range regexp.MustCompile(`of (\d+) syncs`).FindAllStringSubmatch(out, -1) {
		syncCount += member.Must(strconv.ParseInt(match[1], 10, 64))
	}
	t.Logf("%d timed syncs, %d flushes", syncCount, flushCount.Load())
	if syncCount == 0 || flushCount.Load() < syncCount {
		t.Fatalf("some syncs have not reached the disk:\n%s", out)
	}
	g.run(t, `kontiki preflight --data-dir /btrfs --seconds 3600 &
		while `+isEmpty+`; do sleep 0.1; done
		kill $!; if wait $!; then exit 1; fi
		`+isEmpty)
}
