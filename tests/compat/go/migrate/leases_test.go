package migrate

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// follower is a running `kontiki backup --follow`.
type follower struct {
	cmd              *exec.Cmd
	archive, metrics string
}

// follow returns once the archive has a snapshot.
func (m *migration) follow(address string, flags ...string) *follower {
	f := &follower{archive: filepath.Join(m.t.TempDir(), "archive"), metrics: member.FreeAddress(m.t)}
	words := []string{"backup", "--follow", f.archive, "--endpoints", address, "--listen-metrics", f.metrics}
	m.run(f, slices.Concat(words, flags, m.flags))
	return f
}

func (m *migration) run(f *follower, words []string) {
	f.cmd = exec.CommandContext(m.ctx, member.Subject(m.t).Binary, words...)
	f.cmd.Env, f.cmd.Stderr = []string{"TMPDIR=" + m.t.TempDir()}, m.t.Output()
	f.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	member.Must(0, f.cmd.Start())
	m.t.Cleanup(f.kill)
	f.await(m.t, 1)
}

func (f *follower) kill() { _, _ = f.cmd.Process.Kill(), f.cmd.Wait() }

// restoreArchive returns a client of a new member with the newest point of the archive.
func (m *migration) restoreArchive(f *follower) *clientv3.Client {
	return m.connect(member.ClusterOf(m.t, member.Subject(m.t), 1, member.Options{Prepare: func(directory string, cluster []string) {
		restore := exec.Command(member.Subject(m.t).Binary, append([]string{"restore", f.archive, "--data-dir", directory}, cluster...)...)
		if output, err := restore.CombinedOutput(); err != nil {
			m.t.Fatalf("restore: %v\n%s", err, output)
		}
	}}), "")
}

// revision returns the last one that the archive has, or zero.
func (f *follower) revision() (revision int64) {
	response, err := http.Get("http://" + f.metrics + "/metrics")
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	page, _ := io.ReadAll(response.Body)
	if found := regexp.MustCompile(`kontiki_backup_revision\{shard="0"\} (\d+)`).FindSubmatch(page); found != nil {
		revision, _ = strconv.ParseInt(string(found[1]), 10, 64)
	}
	return revision
}

func (f *follower) await(t *testing.T, revision int64) {
	t.Helper()
	member.Await(t, func() error {
		if found := f.revision(); found < revision {
			return fmt.Errorf("the archive has revision %d of %d", found, revision)
		}
		return nil
	})
}

// grant makes leases, each with another TTL. If hasKeys, each gets a key in a revision of its own, and every tenth ends.
func (m *migration) grant(client *clientv3.Client, count int, hasKeys bool) {
	const writerCount = 20
	var writers sync.WaitGroup
	for first := range writerCount {
		writers.Go(func() {
			for i := first; i < count; i += writerCount {
				id := member.Must(client.Grant(m.ctx, int64(leaseTTL+i))).ID
				if hasKeys {
					member.Must(client.Put(m.ctx, fmt.Sprint(id), "", clientv3.WithLease(id)))
					if i%10 == 0 {
						member.Must(client.Revoke(m.ctx, id))
					}
				}
			}
		})
	}
	writers.Wait()
}

// TestLeaseLookupsArePipelined: copy and backup do not spend a round trip for each new lease, and still get every TTL.
func TestLeaseLookupsArePipelined(t *testing.T) {
	t.Parallel()
	const count = 300
	for _, c := range []struct {
		kind  member.Kind
		flags []string
	}{{member.Newest(t), nil}, {member.Subject(t), []string{"--max-concurrent-streams=8"}}} {
		t.Run(c.kind.Name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, c.kind, 1, false, c.flags...)
			source, copying, saving := m.connect(m.source, ""), newLink(t, m.source[0]), newLink(t, m.source[0])
			m.start("--from", copying.address)
			backup := m.follow(saving.address, "--segment-interval=50ms")
			check := func(what string, l *link) {
				t.Helper()
				if got := l.pipelined.Swap(0); got < count/2 {
					t.Errorf("%s: %d calls were pipelined, for %d new leases", what, got, count)
				}
			}
			// The commands get the leases all at once, however fast this machine grants them.
			grant := func(hasKeys bool) {
				for _, l := range []*link{copying, saving} {
					l.stalled.Lock()
					defer l.stalled.Unlock()
				}
				m.grant(source, count, hasKeys)
			}

			grant(true)
			last := m.commit(source, clientv3.OpPut(lastKey, ""))
			m.awaitRevision(last)
			check("the copy", copying)
			backup.await(t, last)
			check("the backup", saving)
			m.same(m.leasesAndUsers(m.restoreArchive(backup)), m.leasesAndUsers(source))

			grant(false)
			copied := m.connect(m.target, "", local)
			member.Await(t, func() error {
				if got, want := len(member.Must(copied.Leases(m.ctx)).Leases), 2*count-count/10; got != want {
					return fmt.Errorf("the copy has %d of %d leases", got, want)
				}
				return nil
			})
			check("leases without keys", copying)
			want := m.leasesAndUsers(source)
			m.succeeds(m.spawn("finish", "--yes", "--from", copying.address))
			m.same(m.leasesAndUsers(m.connect(m.target, "")), want)
		})
	}
}

// TestLeaseRate: with 20 ms to the source and 500 new leases a second, copy and backup keep up for the duration in
// KONTIKI_MIGRATE_LEASES, and a cut-over under that load holds calls for at most 2 s.
func TestLeaseRate(t *testing.T) {
	span, err := time.ParseDuration(os.Getenv("KONTIKI_MIGRATE_LEASES"))
	if err != nil {
		t.Skip("set KONTIKI_MIGRATE_LEASES to a duration such as 1m, and KONTIKI_BIN to an optimised build")
	}
	const rate, writerCount, timeMax = 500, 100, 2 * time.Second
	m := newMigration(t, member.Newest(t), 1, false)
	far := newLink(t, m.source[0]).address
	m.start("--from", far)
	backup := m.follow(far)
	// The clients have moved, so the cut-over holds their calls.
	client, source, begun := m.connect(m.target, ""), m.connect(m.source, ""), time.Now()
	var mutex sync.Mutex
	var ids []clientv3.LeaseID
	var slowest time.Duration
	var writers sync.WaitGroup
	stop := make(chan struct{})
	halt := sync.OnceFunc(func() { close(stop); writers.Wait() })
	defer halt()
	for first := range writerCount {
		writers.Go(func() {
			for i := first; ; i += writerCount {
				select {
				case <-stop:
					return
				case <-time.After(time.Until(begun.Add(time.Duration(i) * time.Second / rate))):
				}
				called := time.Now()
				lease, err := client.Grant(m.ctx, leaseTTL+int64(span.Seconds()))
				if err == nil {
					_, err = client.Put(m.ctx, fmt.Sprint(i), "", clientv3.WithLease(lease.ID))
				}
				if err != nil {
					t.Error(err)
					return
				}
				mutex.Lock()
				ids, slowest = append(ids, lease.ID), max(slowest, time.Since(called))
				mutex.Unlock()
			}
		})
	}
	var copyLags, backupLags []int64
	var revision int64
	for tick := time.Tick(time.Second); time.Since(begun) < span; <-tick {
		copyLags = append(copyLags, m.awaitStatus("following", nil).Lag)
		revision = member.Must(source.Get(m.ctx, lastKey)).Header.Revision
		backupLags = append(backupLags, max(0, revision-backup.revision()))
	}
	reached := float64(revision) / (time.Since(begun) - time.Second).Seconds()
	t.Logf("%.0f new leases/s, %v to the source; lag in revisions, each second:\ncopy %v\nbackup %v", reached, roundTrip, copyLags, backupLags)
	// A segment of the backup has the revisions of a second.
	if lagMax := int64(rate * timeMax.Seconds()); reached < 0.95*rate || slices.Max(copyLags) > lagMax || slices.Max(backupLags) > lagMax+rate {
		t.Errorf("the load is below %d leases/s, or a lag exceeds %v", rate, timeMax)
	}
	mutex.Lock()
	slowest = 0
	mutex.Unlock()
	output := m.succeeds(m.spawn("finish", "--yes", "--from", far))
	halt()
	held := member.Must(time.ParseDuration(regexp.MustCompile(`Calls were held for (\S+)`).FindStringSubmatch(output)[1]))
	t.Logf("the cut-over held calls for %v; the slowest grant with its put took %v", held, slowest)
	if held > timeMax {
		t.Errorf("calls were held for more than %v", timeMax)
	}
	if got := len(member.Must(client.Leases(m.ctx)).Leases); got != len(ids) {
		t.Errorf("the new cluster has %d of %d leases", got, len(ids))
	}
}
