//go:build limits

package limits

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// mount makes a file system in a file of a directory, until the end of the test.
func mount(t *testing.T, directory, kind string, sizeMiB int) string {
	image, path := filepath.Join(directory, "image"), t.TempDir()
	run(t, "truncate", "-s", fmt.Sprint(sizeMiB*mib), image)
	run(t, "mkfs."+kind, "-q", image)
	run(t, "mount", "-o", "loop", image, path)
	t.Cleanup(func() { run(t, "umount", "--lazy", path) })
	return path
}

// onDisks gives each member a file system of its own.
func onDisks(t *testing.T, kind string, sizeMiB int) member.Options {
	return onMounts(func() string { return mount(t, t.TempDir(), kind, sizeMiB) })
}

// onMounts puts each member's data below the next mount point.
func onMounts(next func() string) member.Options {
	return member.Options{AdvertiseOwnURL: true, Prepare: func(directory string, _ []string) {
		data := filepath.Join(next(), "data")
		member.Must(0, errors.Join(os.Mkdir(data, 0o700), os.Symlink(data, directory)))
	}}
}

func diskOf(m *member.Member) string { return filepath.Dir(member.Must(os.Readlink(m.DataDir))) }

// fillDisk takes all free space of a member's disk, and returns the file that has it.
func fillDisk(m *member.Member) string {
	ballast := member.Must(os.Create(filepath.Join(diskOf(m), "ballast")))
	defer ballast.Close()
	for size := int64(0); syscall.Fallocate(int(ballast.Fd()), 0, size, mib) == nil; size += mib {
	}
	return ballast.Name()
}

func onEachFileSystem(t *testing.T, test func(t *testing.T, kind string)) {
	for _, kind := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(kind, func(t *testing.T) { test(t, kind) })
	}
}

// TestLittleData: 5,000 keys are overwritten until the log would fill 380 MB ten times, and no write is refused.
func TestLittleData(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, kind string) {
		l := connect(t, member.Start(t, member.Subject(t), onDisks(t, kind, 362)))
		for round := range 9300 {
			l.check(nil, l.batch(round*100%5000, 4096))
			l.check(l.Put(l.soon(), "single", "v"))
			if round%10 == 9 {
				l.compact()
			}
		}
	})
}

// TestMuchData: live data fills 1 GiB. The member says why it refuses, and goes on after a deletion and a compaction.
func TestMuchData(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, kind string) {
		m := member.Start(t, member.Subject(t), onDisks(t, kind, 1024))
		l := connect(t, m)
		l.check(nil, l.batch(0, 4096))
		if kind == "xfs" {
			// From here on an overwrite of the log needs room. On btrfs the log is never copied on write, and cp cannot share it.
			run(t, "cp", "--reflink=always", filepath.Join(m.DataDir, "shard-0/wal/0000000000000001.wal"), diskOf(m))
		}
		for range 2 {
			t.Logf("refused at %d MiB", l.fill(4096))
			m.AwaitLog(t, "disk", func() {})
			l.empty()
		}
		m.Kill(t)
		m.Restart(t)
		if count := member.Must(l.Get(l.soon(), "k/", clientv3.WithPrefix())).Count; count != 100 {
			t.Errorf("%d keys", count)
		}
	})
}

// TestReserve: a checkpoint fits on a full disk, also into the file of an earlier checkpoint.
func TestReserve(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, kind string) {
		m := member.Start(t, member.Subject(t), onDisks(t, kind, 1024))
		l := connect(t, m)
		l.putKeys(10_000, 4096)
		checkpoint := func() {
			l.check(l.Put(l.soon(), "change", ""))
			m.Checkpoint(t)
		}
		for range 3 {
			checkpoint()
		}
		run(t, "sync", "--file-system", diskOf(m))
		fillDisk(m)
		checkpoint()
	})
}

// TestFullLeader: other files fill the disk of the leader, and the writes of the cluster go on.
func TestFullLeader(t *testing.T) {
	onEachFileSystem(t, func(t *testing.T, kind string) {
		members := member.ClusterOf(t, member.Subject(t), 3, onDisks(t, kind, 2048))
		at := slices.IndexFunc(members, func(m *member.Member) bool {
			status := member.Must(connect(t, m).Status(t.Context(), m.Address))
			return status.Leader == status.Header.MemberId
		})
		ballast := fillDisk(members[at])
		l := connect(t, members[(at+1)%3])
		var longest time.Duration
		for round := range 500 {
			begun := time.Now()
			member.Await(t, func() error { return l.batch(round*100, 4096) })
			longest = max(longest, time.Since(begun))
		}
		t.Logf("longest time without a write: %v, at an election timeout of 1s", longest)
		member.Must(0, os.Remove(ballast))
		healed := connect(t, members[at])
		member.Await(t, func() error { return healed.batch(0, 1) })
	})
}

// TestFrozenDisk: while the file system is frozen for 35 s under writes, reads and probes are answered, and the member lives.
func TestFrozenDisk(t *testing.T) {
	inEachMode(t, func(t *testing.T, kind string, start func(disk string) *member.Member) {
		disk := mount(t, t.TempDir(), kind, 1024)
		outlastFreeze(t, start(disk), disk)
	})
}

// TestStalledDevice: reads and probes succeed while the block device completes no write. The device is a file in a frozen
// file system.
func TestStalledDevice(t *testing.T) {
	inEachMode(t, func(t *testing.T, kind string, start func(disk string) *member.Member) {
		outer := mount(t, t.TempDir(), "ext4", 2048)
		outlastFreeze(t, start(mount(t, outer, kind, 1024)), outer)
	})
}

// inEachMode runs a test in parallel for each file system and each way to write the log.
func inEachMode(t *testing.T, test func(t *testing.T, kind string, start func(disk string) *member.Member)) {
	onEachFileSystem(t, func(t *testing.T, kind string) {
		t.Parallel()
		for _, mode := range []string{"mapped", "written", "direct"} {
			t.Run(mode, func(t *testing.T) {
				t.Parallel()
				test(t, kind, func(disk string) *member.Member {
					options := onMounts(func() string { return disk })
					options.Flags = []string{"--wal-write", mode}
					return member.Start(t, member.Subject(t), options)
				})
			})
		}
	})
}

// outlastFreeze freezes the file system at a path, which must stop the member's writes and nothing else.
func outlastFreeze(t *testing.T, m *member.Member, path string) {
	l := connect(t, m)
	l.check(nil, l.batch(0, 1))
	// The freeze meets a busy log, whose next pages a file backup has dropped from the cache.
	var writes sync.WaitGroup
	var isFrozen atomic.Bool
	writes.Go(func() {
		for pace := time.Tick(5 * time.Millisecond); ; <-pace {
			isLast := isFrozen.Load()
			if _, err := l.Put(l.soon(), "busy", ""); err != nil || isLast {
				return
			}
		}
	})
	run(t, "find", path, "-name", "*.wal", "-exec", "dd", "if={}", "iflag=nocache", "count=0", "status=none", ";")
	run(t, "fsfreeze", "--freeze", path)
	isFrozen.Store(true)
	thaw := sync.OnceFunc(func() { run(t, "fsfreeze", "--unfreeze", path) })
	defer thaw()
	var longest time.Duration
	pace := time.NewTicker(100 * time.Millisecond)
	for range 350 {
		<-pace.C
		// They time out, or wait for the thaw.
		writes.Go(func() { _ = l.batch(0, 1) })
		// The member's heap has to grow, which needs the lock of its address space.
		writes.Go(func() { _, _ = l.Put(l.soon(), "large", member.RandomValue(200<<10)) })
		begun := time.Now()
		l.check(l.Get(l.soon(), "k/000000001"))
		for _, route := range []string{"/health", "/livez", "/metrics"} {
			response, err := http.DefaultClient.Do(member.Must(http.NewRequestWithContext(l.soon(), "GET", m.URL()+route, nil)))
			l.check(nil, err)
			_ = response.Body.Close()
			if response.StatusCode != http.StatusOK {
				t.Fatal(route, response.Status)
			}
		}
		longest = max(longest, time.Since(begun))
	}
	if member.Must(l.Get(l.soon(), "large", clientv3.WithCountOnly())).Count != 0 {
		t.Error("a write was committed during the freeze")
	}
	thaw()
	writes.Wait()
	l.check(nil, l.batch(0, 1))
	t.Logf("longest read with probe: %v", longest)
}
