//go:build limits

package limits

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

var containers = flag.String("containers", "256", "memory limits of TestPhases in MiB, separated by commas")

// TestPhases: with the default budget of a container, the peak resident memory of each phase is inside that container.
// A restart needs at most 1.2 times the memory of serving.
func TestPhases(t *testing.T) {
	for size := range strings.SplitSeq(*containers, ",") {
		t.Run(size+"MiB", func(t *testing.T) { measurePhases(t, member.Must(strconv.Atoi(size))) })
	}
}

func measurePhases(t *testing.T, containerMiB int) {
	var rows []string
	cells := map[string]string{}
	record := func(row, cell string) {
		if cells[row] == "" {
			rows = append(rows, row)
		}
		cells[row] += fmt.Sprintf(" %16s |", cell)
	}
	for _, valueBytes := range []int{16, 1000, 100_000} {
		t.Run(fmt.Sprint(valueBytes, "B"), func(t *testing.T) {
			record("values", fmt.Sprint(valueBytes, " B"))
			p := phases{load: load{t: t}, containerMiB: containerMiB, valueBytes: valueBytes, step: min(100, mib/valueBytes), record: record}
			snapshot := filepath.Join(t.TempDir(), "snapshot.db")
			p.serve(snapshot)
			p.restore(snapshot)
			p.importFrom(p.etcdWith(snapshot))
			p.migrateFrom(p.etcdWith(snapshot))
		})
	}
	table := fmt.Sprintf("peak resident MiB in a container of %d MiB", containerMiB)
	for _, row := range rows {
		table += fmt.Sprintf("\n| %-24s |%s", row, cells[row])
	}
	t.Log(table)
}

// phases measures one member at a time, with values of one size.
type phases struct {
	load
	m            *member.Member
	valueBytes   int
	containerMiB int
	// step is the number of puts in a transaction, and count the number of keys.
	step, count int
	// servingMiB is the highest peak of a running member so far.
	servingMiB int
	record     func(row, cell string)
}

func (p *phases) serve(snapshot string) {
	p.start(nil)
	p.measure("fill until full", func() {
		for p.put(p.count) {
			p.count += p.step
		}
	})
	p.record("keys", fmt.Sprint(p.count))
	p.measure("rewrite with compaction", func() {
		// A tenth of the keys make room for the new versions.
		p.count = p.count * 9 / 10 / p.step * p.step
		p.deleteFrom(p.count)
		for first := 0; first < 2*p.count; first += p.step {
			// The prime scatters the order of the revisions over the keys.
			p.putOrCompact(first * 1_000_003 % p.count)
		}
		p.makeRoom()
	})
	p.restart("restart")
	p.measure("snapshot", func() {
		file := member.Must(os.Create(snapshot))
		p.check(io.Copy(file, member.Must(p.SnapshotWithVersion(p.ctx)).Snapshot))
		p.check(nil, file.Close())
	})
	p.measure("deletion of all", func() {
		for first := p.count; p.put(first); first += p.step {
		}
		p.deleteFrom(0)
	})
	p.restart("restart after deletion")
	p.measure("compaction", p.makeRoom)
	p.measure("revocation", func() {
		p.putOrCompact(0)
		// A lease has at most 100,000 keys.
		leases := make([]clientv3.LeaseID, 1+p.count/50_000)
		for i := range leases {
			leases[i] = member.Must(p.Grant(p.ctx, 3600)).ID
		}
		for i := 0; p.put(i*p.step, clientv3.WithLease(leases[i%len(leases)])); i++ {
		}
		for _, lease := range leases {
			p.check(p.Revoke(p.ctx, lease))
		}
	})
	p.discard()
}

func (p *phases) restore(snapshot string) {
	p.start(func(directory string, cluster []string) {
		command := exec.Command(p.m.Kind.Binary, append([]string{"restore", snapshot, "--data-dir", directory}, cluster...)...)
		// The peak of a child begins with that of its parent.
		resetPeak(os.Getpid())
		if out, err := command.CombinedOutput(); err != nil {
			p.t.Fatalf("restore: %v\n%s", err, out)
		}
		p.report("restore", int(command.ProcessState.SysUsage().(*syscall.Rusage).Maxrss>>10), "")
	})
	p.reportCopy("start after restore")
}

func (p *phases) etcdWith(snapshot string) *member.Member {
	return member.ClusterOf(p.t, member.Newest(p.t), 1, member.Options{AdvertiseOwnURL: true, Flags: roomy, Prepare: func(directory string, cluster []string) {
		run(p.t, member.Etcdutl(p.t), append([]string{"snapshot", "restore", snapshot, "--data-dir", directory}, cluster...)...)
	}})[0]
}

func (p *phases) migrateFrom(source *member.Member) {
	p.start(nil, "--migrate-from", source.URL())
	words := []string{"--from", source.URL(), "--endpoints", p.m.URL(), "--command-timeout=60s"}
	copier := exec.CommandContext(p.ctx, p.m.Kind.Binary, append([]string{"migrate", "start"}, words...)...)
	running, exited := context.WithCancelCause(context.Background())
	go func() {
		out, err := copier.CombinedOutput()
		exited(fmt.Errorf("migrate start: %v\n%s", err, out))
	}()
	p.until(func() bool {
		p.check(nil, context.Cause(running))
		out, _ := exec.Command(p.m.Kind.Binary, append([]string{"migrate", "status", "-w", "json"}, words...)...).Output()
		return strings.Contains(string(out), `"following"`)
	})
	run(p.t, p.m.Kind.Binary, append([]string{"migrate", "finish", "--yes", "--max-hold=5m"}, words...)...)
	p.reportCopy("migration")
}

func (p *phases) importFrom(source *member.Member) {
	source.Stop(p.t)
	p.start(func(directory string, _ []string) { p.check(nil, os.Rename(source.DataDir, directory)) }, "--import-etcd-data")
	p.reportCopy("import")
}

// containerFlags give a member the default budget for two cores, as in docs/reference/limits.md.
func containerFlags(containerMiB int) []string {
	return append([]string{"--cores=2", fmt.Sprint("--memory-budget-bytes=", (containerMiB-88)*mib*3/4)}, roomy...)
}

func (p *phases) start(prepare func(string, []string), flags ...string) {
	flags = slices.Concat(flags, containerFlags(p.containerMiB))
	p.m = member.ClusterOf(p.t, member.Subject(p.t), 1, member.Options{AdvertiseOwnURL: true, MayFail: true, Prepare: prepare, Flags: flags})[0]
	p.awaitReady()
}

func (p *phases) awaitReady() {
	p.m.AwaitReadyLine(p.t)
	p.load = connect(p.t, p.m)
}

func (p *phases) restart(phase string) {
	p.m.Kill(p.t)
	begun := time.Now()
	p.m.Relaunch(p.t)
	p.awaitReady()
	peak := peakMiB(p.m)
	p.report(phase, peak, fmt.Sprintf(" in %.2f s", time.Since(begun).Seconds()))
	if 10*peak > 12*p.servingMiB {
		p.t.Errorf("%s: %d MiB, after %d MiB while serving", phase, peak, p.servingMiB)
	}
}

func (p *phases) discard() {
	p.m.Kill(p.t)
	p.check(nil, os.RemoveAll(p.m.DataDir))
}

// put puts one step of keys, and reports whether they had room.
func (p *phases) put(first int, options ...clientv3.OpOption) bool {
	puts := make([]clientv3.Op, p.step)
	for i := range puts {
		puts[i] = clientv3.OpPut(key(first+i), member.RandomValue(p.valueBytes), options...)
	}
	_, err := p.Txn(p.ctx).Then(puts...).Commit()
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		p.check(nil, err)
	}
	return err == nil
}

func (p *phases) putOrCompact(first int) {
	member.Await(p.t, func() error {
		if p.put(first) {
			return nil
		}
		p.makeRoom()
		return rpctypes.ErrNoSpace
	})
}

func (p *phases) makeRoom() {
	revision := member.Must(p.Get(p.ctx, "none")).Header.Revision
	// A large compaction outlasts the server's limit for a request.
	if _, err := p.Compact(p.ctx, revision, clientv3.WithCompactPhysical()); !errors.Is(err, rpctypes.ErrCompacted) && !errors.Is(err, rpctypes.ErrTimeout) {
		p.check(nil, err)
	}
	p.check(p.AlarmDisarm(p.ctx, &clientv3.AlarmMember{}))
}

func (p *phases) measure(phase string, work func()) {
	resetPeak(p.m.Pid())
	work()
	peak := peakMiB(p.m)
	p.servingMiB = max(p.servingMiB, peak)
	p.report(phase, peak, "")
}

// reportCopy reports the peak of a member that must have all keys, and discards the member.
func (p *phases) reportCopy(phase string) {
	if count := member.Must(p.Get(p.ctx, "k/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count; int(count) != p.count {
		p.t.Errorf("%s: %d of %d keys", phase, count, p.count)
	}
	p.report(phase, peakMiB(p.m), "")
	p.discard()
}

func (p *phases) report(phase string, peak int, remark string) {
	p.record(phase, fmt.Sprint(peak, remark))
	if peak > p.containerMiB {
		p.t.Errorf("%s: %d MiB exceed the container", phase, peak)
	}
}

func resetPeak(pid int) {
	member.Must(0, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
}

func peakMiB(m *member.Member) int {
	status := member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", m.Pid())))
	return member.Must(strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))) >> 10
}
