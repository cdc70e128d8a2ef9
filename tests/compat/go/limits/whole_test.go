//go:build limits

package limits

import (
	"errors"
	"flag"
	"fmt"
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

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

var (
	keyCount   = flag.Int("keys", 2_000_000, "keys of TestWholeState")
	valueBytes = flag.Int("value", 256, "size of their values")
	operations = flag.String("operations", "", "regular expression for its operations; all by default")
	hasPuts    = flag.Bool("puts", true, "whether it measures puts beside each operation, which then yields the disk to them")
	rounds     = flag.Int("rounds", 1, "repetitions of each of its operations but the compaction")
)

// state is one member with a large state. It runs, unless an operation on its files has stopped it.
type state struct {
	t         *testing.T
	m         *member.Member
	isStopped bool
	// usage sums up the processes of the present operation.
	usage usage
	// snapshot is the file of the last snapshot, and scratch a directory that each operation gets empty.
	snapshot, scratch string
}

type usage struct {
	cpu                    time.Duration
	peakMiB, read, written int
}

// operation works on the whole state. measure takes the part that counts.
type operation struct {
	name string
	// only names the server whose state it needs, unless both have the operation.
	only string
	run  func(s *state, measure func(work func()))
}

var wholeOperations = []operation{
	{"quiet", "", func(_ *state, measure func(func())) { measure(func() { time.Sleep(5 * time.Second) }) }},
	{"hashkv", "", func(s *state, measure func(func())) {
		l := s.client()
		measure(func() { l.check(l.HashKV(l.ctx, s.m.Address, 0)) })
	}},
	{"hash", "", func(s *state, measure func(func())) {
		l := s.client()
		measure(func() {
			l.check(etcdserverpb.NewMaintenanceClient(l.ActiveConnection()).Hash(l.ctx, &etcdserverpb.HashRequest{}))
		})
	}},
	{"snapshot", "", func(s *state, measure func(func())) { measure(s.save) }},
	{"checkpoint", "kontiki", (*state).checkpoint},
	{"backup", "kontiki", func(s *state, measure func(func())) {
		measure(func() { s.command(s.m.Kind.Binary, "backup", s.scratch+"/backup", "--endpoints", s.m.Address) })
	}},
	{"copy to a new member", "", (*state).copyToLearner},
	{"first copy of a migration", "", (*state).migrate},
	{"point-in-time restore", "kontiki", (*state).restorePoint},
	{"start", "", (*state).restart},
	{"restore and start", "", (*state).restore},
	{"verify", "kontiki", offline("verify")},
	{"backup of a stopped member", "kontiki", offline("backup", "SCRATCH/backup")},
	{"salvage", "kontiki", offline("recover", "--salvage", "SCRATCH/salvaged")},
	{"import", "etcd", (*state).importFiles},
	{"half deleted", "", (*state).deleteHalf},
}

// TestWholeState prints time, CPU, peak memory and disk traffic of each operation on the whole state, and the latency of
// puts beside it. The keys are written in a scattered order, and compacted.
func TestWholeState(t *testing.T) {
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			s := &state{t: t, m: member.ClusterOf(t, kind, 1, large())[0], snapshot: filepath.Join(t.TempDir(), "snapshot.db")}
			t.Logf("empty: %d MiB resident", residentMiB(s.m))
			s.fill()
			s.measure("compaction", s.compact)
			t.Logf("%d keys of %d B: %d MiB resident", *keyCount, *valueBytes, residentMiB(s.m))
			for _, o := range wholeOperations {
				if !strings.HasPrefix(kind.Name, o.only) || !regexp.MustCompile(*operations).MatchString(o.name) {
					continue
				}
				for range *rounds {
					s.scratch = t.TempDir()
					o.run(s, func(work func()) { s.measure(o.name, work) })
					member.Must(0, os.RemoveAll(s.scratch))
				}
			}
		})
	}
}

// quota returns no flag while the state fits into the default quota. A key with a small value takes room too.
func quota() []string {
	if *keyCount*max(*valueBytes, 256) < 512*mib {
		return nil
	}
	return roomy
}

func large(flags ...string) member.Options {
	return member.Options{AdvertiseOwnURL: true, Flags: slices.Concat(quota(), flags)}
}

// client connects to the member, and starts it first if it is stopped.
func (s *state) client() load {
	if s.isStopped {
		s.m.Restart(s.t)
		s.isStopped = false
	}
	return connect(s.t, s.m)
}

func (s *state) stop() {
	if !s.isStopped {
		s.m.Stop(s.t)
		s.isStopped = true
	}
}

func (s *state) fill() {
	// A prime, so that each key comes once.
	const stride = 2_654_435_761
	l := s.client()
	spread(4, *keyCount/100, func(batch int) {
		var puts []clientv3.Op
		for number := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("k/%09d", (100*batch+number)*stride%*keyCount), member.RandomValue(*valueBytes)))
		}
		member.Must(l.Txn(s.t.Context()).Then(puts...).Commit())
	})
}

func (s *state) measure(name string, work func()) {
	s.t.Helper()
	s.usage = usage{}
	var took time.Duration
	timed := func() {
		begun := time.Now()
		work()
		took = time.Since(begun)
	}
	latency := ""
	if s.isStopped {
		timed()
	} else {
		member.Must(0, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", s.m.Pid()), []byte("5"), 0))
		before := usageOf(s.m.Pid())
		if l := s.client(); *hasPuts {
			times, failures := l.probe(timed)
			latency = "; " + percentiles(times)
			if len(failures) > 0 {
				latency += fmt.Sprintf("; %d timed out", len(failures))
			}
			for _, err := range failures {
				// etcd blocks puts during its HashKV, so on a slow machine they time out.
				if s.m.Kind.Name != "etcd" || !errors.Is(err, rpctypes.ErrTimeout) {
					s.t.Fatalf("a put beside %s: %v", name, err)
				}
			}
		} else {
			// The last checkpoint must not be current.
			l.check(l.Put(l.ctx, "change", ""))
			timed()
		}
		after := usageOf(s.m.Pid())
		s.usage.add(usage{after.cpu - before.cpu, after.peakMiB, after.read - before.read, after.written - before.written})
	}
	u := s.usage
	s.t.Logf("%-27s %6.2f s, CPU %6.2f s, peak %5d MiB, read %5d MiB, written %5d MiB%s",
		name, took.Seconds(), u.cpu.Seconds(), u.peakMiB, u.read/mib, u.written/mib, latency)
}

// add counts a further process. The peak is that of the largest.
func (u *usage) add(more usage) {
	*u = usage{u.cpu + more.cpu, max(u.peakMiB, more.peakMiB), u.read + more.read, u.written + more.written}
}

func usageOf(pid int) usage {
	number := func(file, pattern string) int {
		text := member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file)))
		return member.Must(strconv.Atoi(string(regexp.MustCompile(pattern).FindSubmatch(text)[1])))
	}
	ticks := number("stat", `\) (?:\S+ ){11}(\d+)`) + number("stat", `\) (?:\S+ ){12}(\d+)`)
	return usage{time.Duration(ticks) * 10 * time.Millisecond, number("status", `VmHWM:\s+(\d+)`) >> 10,
		number("io", `\nread_bytes: (\d+)`), number("io", `\nwrite_bytes: (\d+)`)}
}

func (s *state) command(program string, arguments ...string) {
	s.t.Helper()
	command := exec.CommandContext(s.t.Context(), program, arguments...)
	if out, err := command.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %v\n%s", command, err, out)
	}
	used := command.ProcessState.SysUsage().(*syscall.Rusage)
	s.usage.add(usage{command.ProcessState.UserTime() + command.ProcessState.SystemTime(), int(used.Maxrss >> 10), int(used.Inblock * 512), int(used.Oublock * 512)})
}

// background starts a command of Kontiki that runs until it is stopped.
func (s *state) background(arguments ...string) (stop func()) {
	command := exec.CommandContext(s.t.Context(), member.Subject(s.t).Binary, arguments...)
	member.Must(0, command.Start())
	return func() {
		s.usage.add(usageOf(command.Process.Pid))
		_, _ = command.Process.Signal(syscall.SIGTERM), command.Wait()
	}
}

// discard counts a further member, and ends it.
func (s *state) discard(m *member.Member) {
	s.usage.add(usageOf(m.Pid()))
	m.Kill(s.t)
}

func (s *state) compact() {
	l := s.client()
	l.check(l.Compact(l.ctx, member.Must(l.Put(l.ctx, "last", "")).Header.Revision, clientv3.WithCompactPhysical()))
}

func (s *state) save() {
	s.client()
	s.command(member.Etcdctls(s.t)[0], "snapshot", "save", s.snapshot, "--endpoints", s.m.Address)
}

func (s *state) checkpoint(measure func(func())) {
	l := s.client()
	l.check(l.Put(l.ctx, "change", ""))
	measure(func() { s.m.Checkpoint(s.t) })
}

// copyToLearner adds a learner, waits until it has the present revision, and removes it.
func (s *state) copyToLearner(measure func(func())) {
	l, peerURL := s.client(), "http://"+member.FreeAddress(s.t)
	revision := member.Must(l.Get(l.ctx, "none")).Header.Revision
	added := member.Must(l.MemberAddAsLearner(l.ctx, []string{peerURL}))
	var learner *member.Member
	measure(func() {
		learner = s.m.Join(s.t, peerURL, member.Options{Flags: quota(), MayFail: true})
		l.until(func() bool { return strings.Contains(learner.Log(), member.ReadyLine) })
		own := connect(s.t, learner)
		l.until(func() bool {
			found, err := own.Get(l.ctx, "none", clientv3.WithSerializable())
			return err == nil && found.Header.Revision >= revision
		})
		s.discard(learner)
	})
	l.check(l.MemberRemove(l.ctx, added.Member.ID))
	member.Must(0, os.RemoveAll(learner.DataDir))
}

// migrate copies the state into a new Kontiki, until that follows the source.
func (s *state) migrate(measure func(func())) {
	l, kind := s.client(), member.Subject(s.t)
	target := member.ClusterOf(s.t, kind, 1, large("--migrate-from", s.m.URL()))[0]
	ends := []string{"--from", s.m.URL(), "--endpoints", target.URL()}
	measure(func() {
		stop := s.background(append([]string{"migrate", "start"}, ends...)...)
		l.until(func() bool {
			time.Sleep(200 * time.Millisecond)
			out, _ := exec.Command(kind.Binary, append([]string{"migrate", "status", "-w", "json"}, ends...)...).Output()
			return strings.Contains(string(out), `"following"`)
		})
		stop()
		s.discard(target)
	})
	member.Must(0, os.RemoveAll(target.DataDir))
}

// restorePoint archives a snapshot and one further revision, and restores that revision.
func (s *state) restorePoint(measure func(func())) {
	l, archive := s.client(), s.scratch+"/archive"
	stop := s.background("backup", "--follow", archive, "--endpoints", s.m.Address)
	lists := func(text string) func() bool {
		return func() bool {
			time.Sleep(200 * time.Millisecond)
			out, err := exec.Command(s.m.Kind.Binary, "restore", archive, "--list").Output()
			return err == nil && strings.Contains(string(out), text)
		}
	}
	l.until(lists(fmt.Sprint(member.Must(l.Get(l.ctx, "none")).Header.Revision)))
	revision := fmt.Sprint(member.Must(l.Put(l.ctx, "point", "")).Header.Revision)
	l.until(lists(revision))
	stop()
	s.stop()
	measure(func() {
		s.command(s.m.Kind.Binary, "restore", archive, "--to-revision", revision, "--data-dir", s.scratch+"/restored")
	})
}

// restart starts the member with its files on the disk, and not in the page cache.
func (s *state) restart(measure func(func())) {
	s.stop()
	run(s.t, "find", s.m.DataDir, "-type", "f", "-exec", "dd", "if={}", "iflag=nocache", "count=0", ";")
	measure(func() {
		s.client()
		s.usage.add(usageOf(s.m.Pid()))
	})
}

func (s *state) restore(measure func(func())) {
	if _, err := os.Stat(s.snapshot); err != nil {
		s.save()
	}
	s.stop()
	options := large()
	options.Prepare = func(directory string, cluster []string) {
		line := []string{member.Etcdutl(s.t), "snapshot"}
		if s.m.Kind.Name == "kontiki" {
			line = []string{s.m.Kind.Binary}
		}
		s.command(line[0], slices.Concat(line[1:], []string{"restore", s.snapshot, "--data-dir", directory}, cluster)...)
	}
	var restored *member.Member
	measure(func() {
		restored = member.ClusterOf(s.t, s.m.Kind, 1, options)[0]
		s.discard(restored)
	})
	member.Must(0, os.RemoveAll(restored.DataDir))
}

// offline returns the operation of a command on the stopped member's directory.
func offline(words ...string) func(*state, func(func())) {
	return func(s *state, measure func(func())) {
		s.stop()
		line := strings.Split(strings.ReplaceAll(strings.Join(words, "\n"), "SCRATCH", s.scratch), "\n")
		measure(func() { s.command(s.m.Kind.Binary, append(line, "--data-dir", s.m.DataDir)...) })
	}
}

func (s *state) deleteHalf(measure func(func())) {
	l := s.client()
	measure(func() {
		for first := 0; first < *keyCount; first += 20_000 {
			l.check(l.Delete(l.ctx, fmt.Sprintf("k/%05d", first/10_000), clientv3.WithPrefix()))
		}
		s.compact()
		time.Sleep(10 * time.Second)
	})
	s.t.Logf("half deleted and compacted: %d MiB resident", residentMiB(s.m))
}

// importFiles starts Kontiki in the directory of the stopped etcd.
func (s *state) importFiles(measure func(func())) {
	s.stop()
	options := large("--import-etcd-data")
	options.Prepare = func(directory string, _ []string) {
		member.Must(0, os.MkdirAll(directory, 0o700))
		run(s.t, "cp", "--archive", "--link", s.m.DataDir+"/member", directory)
	}
	var imported *member.Member
	measure(func() {
		imported = member.ClusterOf(s.t, member.Subject(s.t), 1, options)[0]
		s.discard(imported)
	})
	member.Must(0, os.RemoveAll(imported.DataDir))
}
