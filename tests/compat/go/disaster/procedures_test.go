package disaster

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	backupPage          = "operating/backup.md"
	operationsPage      = "operating/operations.md"
	troubleshootingPage = "operating/troubleshooting.md"

	sharded = "--shard-prefixes /events/"
)

// restore follows the section "Restore" on all three hosts. The command takes the place of `kontiki restore backup.db`.
func (s *site) restore(command, server string) {
	const shown = "kontiki restore backup.db"
	steps := manual(s.t, backupPage, "Restore")
	for _, h := range s.founders() {
		h.run(fmt.Sprintf("test ! -e %[1]s.kontiki || mv %[1]s.kontiki old", h.name))
		h.run(steps.command("cluster=") + "\n" + strings.Replace(h.own(steps.command(shown)), shown, command, 1))
		h.serve(strings.Replace(h.usual(), "kontiki", server, 1) + " --data-dir " + h.name + ".kontiki")
	}
}

func bumpFlags(t *testing.T) string {
	return manual(t, backupPage, "Restore").command("--bump-revision")
}

// TestSnapshot: a snapshot has the writes from before the call, in a lone member and in a cluster.
func TestSnapshot(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, w := manual(t, backupPage, "Backups"), s.bootstrap("")
		promised := w.progress()
		s.d.run(strings.Replace(page.command("kontiki ctl"), "HOST", s.b.ip, 1))
		checkFile := s.d.preserve("backup.db")
		s.d.serve(page.command("kontiki restore backup.db"))
		s.d.serves(promised)
		s.a.serves(w.progress())

		kill(s.founders()...)
		s.restore("kontiki restore ../d/backup.db "+bumpFlags(t), "kontiki")
		for _, h := range s.founders() {
			h.serves(promised)
		}
		// The writer has kept its connections and tokens.
		if writes := w.progress(); writes[len(writes)-1].revision < 1e9 {
			t.Error("the revision is not raised")
		}
		checkFile()
	})
}

// TestBackupDirectory: a backup of two shards has the writes from before the call.
func TestBackupDirectory(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, w := manual(t, "operating/shards.md", "Backup"), s.bootstrap(sharded)
		promised := w.progress()
		s.d.run(page.command("kontiki backup"))
		w.progress()
		kill(s.founders()...)
		checkBackup := s.d.preserve("monday")
		s.d.run(page.command("kontiki restore"))
		s.d.serve("kontiki --data-dir /var/lib/kontiki/data")
		s.d.serves(promised)
		checkBackup()
	})
}

// TestArchive: the cluster fails under its backup process. Points from before the failure stay restorable after the
// backup process has continued with the restored cluster.
func TestArchive(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, points, w := manual(t, backupPage, "Backups"), manual(t, backupPage, "Restore to a point"), s.bootstrap("")
		inArchive := strings.NewReplacer("ARCHIVE", "/backups/production").Replace
		// awaitStored waits until a timeline has all writes that are acknowledged by now.
		awaitStored := func(timeline int) []write {
			writes := w.progress()
			revision := s.a.revision()
			member.Await(t, func() error {
				var list struct {
					Timelines []struct {
						Shards [][]struct{ Revisions [2]int64 }
					}
				}
				output, _ := s.d.try(inArchive(points.command("kontiki restore ARCHIVE --list")) + " " + points.command("--write-out"))
				if json.Unmarshal([]byte(output), &list) == nil && len(list.Timelines) > timeline {
					if ranges := list.Timelines[timeline].Shards[0]; len(ranges) > 0 && ranges[0].Revisions[1] >= revision {
						return nil
					}
				}
				return fmt.Errorf("the archive lacks revision %d: %s", revision, output)
			})
			return writes
		}
		s.d.start(page.command("kontiki backup --follow"))
		early := awaitStored(0)
		moment, revisionMax := time.Now().UTC().Format(time.RFC3339Nano), s.a.revision()
		promised := awaitStored(0)
		kill(s.founders()...)

		s.d.run(points.command("kontiki restore /backups"))
		s.restore("kontiki restore ../d/point "+bumpFlags(t), "kontiki")
		for _, h := range s.founders() {
			h.serves(promised)
		}
		awaitStored(1)
		s.d.run(inArchive(manual(t, backupPage, "Health").command("kontiki restore ARCHIVE --verify")))

		output, err := s.d.try(regexp.MustCompile(`\S+Z`).ReplaceAllString(page.command("kontiki restore /backups"), moment))
		if strings.Contains(output, "was behind at that time") {
			t.Skip("a busy machine has delayed the backup process")
		}
		member.Must(0, err)
		s.d.serve("kontiki --data-dir new.kontiki")
		for _, kv := range s.d.serves(early) {
			if kv.ModRevision > revisionMax {
				t.Fatalf("the point has a later write: %v", kv)
			}
		}
	})
}

// number returns the first group of a pattern's match.
func number(text, pattern string) int64 {
	return member.Must(strconv.ParseInt(regexp.MustCompile(pattern).FindStringSubmatch(text)[1], 10, 64))
}

// loseMajority kills b, later c, and stops a. So a has all acknowledged writes, which are returned, and b has an older log.
func (w *writer) loseMajority() []write {
	kill(w.b)
	w.progress()
	kill(w.c)
	w.stop()
	w.a.server.end(syscall.SIGTERM)
	return w.acknowledged()
}

// TestLostMajority: the member with the newest log becomes a new cluster, which gets a new member and ignores the old ones.
func TestLostMajority(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, promised := manual(t, operationsPage, "Recover from the loss of a majority"), s.bootstrap("").loseMajority()
		position := func(h *host) []int64 {
			output := h.run(page.command("kontiki inspect"))
			return []int64{number(output, page.command("last entry")+` +term (\d+)`), number(output, page.command("log")+` +up to index (\d+)`)}
		}
		if a, b := position(s.a), position(s.b); slices.Compare(a, b) <= 0 {
			t.Fatalf("the log of a ends at %v, and the older log at %v", a, b)
		}
		forced := s.a.usual() + " " + page.command("--force-new-cluster")
		s.a.serve(forced)
		s.a.serves(promised)
		s.a.run("test -s a.kontiki/before-*/identity")

		for _, old := range []*host{s.b, s.c} {
			old.serve(old.usual())
		}
		// The old majority serves again. Its value would fail the later checks.
		s.b.retry("kontiki ctl put " + prefixes[0] + "old wrong")
		s.a.addLearner()
		kill(s.a)
		s.a.serve(forced)
		s.a.serves(promised)
		s.d.serves(promised)
	})
}

// addLearner follows the section "Change the members" until d is a voter.
func (h *host) addLearner() {
	page := manual(h.t, operationsPage, "Change the members")
	output := h.retry(page.command("etcdctl member add"))
	id, variables := regexp.MustCompile(`Member +(\w+)`).FindStringSubmatch(output)[1], regexp.MustCompile(`(?m)^ETCD_.*`).FindAllString(output, -1)
	h.d.serve("export " + strings.Join(variables, " ") + "\n" + page.command("kontiki --listen"))
	h.retry(strings.Replace(page.command("etcdctl member promote"), "NEW-ID", id, 1))
}

// TestStoppedMember: the backup of the last member's directories has all its writes, and does not change them.
func TestStoppedMember(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		const logApart = " --wal-dir log"
		page, promised := manual(t, backupPage, "Backup of a stopped member"), s.bootstrap(sharded+logApart).loseMajority()
		checkData := s.a.preserve("a.kontiki log")
		s.a.fails(s.a.usual()+logApart+" --force-new-cluster", "--wal-dir")
		s.a.run(page.command("kontiki backup") + logApart)
		s.a.run(page.command("kontiki restore"))
		s.a.serve("kontiki --data-dir new.kontiki")
		s.a.serves(promised)
		checkData()
	})
}

// TestExplainWithoutMajority: the first command of a diagnosis names the cause, also if no login is possible.
func TestExplainWithoutMajority(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		s.bootstrap("")
		kill(s.b, s.c)
		explain := manual(t, troubleshootingPage, "Troubleshooting").command("kontiki explain")
		s.a.retry("ETCDCTL_COMMAND_TIMEOUT=1s " + explain + " | grep 'it has no leader'")
	})
}

// TestDeletedFiles: all members lose their files. The last copy is saved from memory.
func TestDeletedFiles(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, w := manual(t, troubleshootingPage, "A running member loses its files"), s.bootstrap("")
		early := w.acknowledged()
		w.progress()
		for _, h := range s.founders() {
			// The member may create a file meanwhile.
			h.retry("rm -rf " + h.name + ".kontiki")
		}
		const hasMetric = "curl -s --noproxy '*' MEMBER/metrics | grep '^%s.* 1$'"
		for _, h := range s.founders() {
			h.retry(fmt.Sprintf(hasMetric, page.command("kontiki_data_missing")))
		}
		source := s.a
		for _, h := range s.founders() {
			if _, err := h.try(fmt.Sprintf(hasMetric, "etcd_server_is_leader")); err == nil {
				source = h
			}
		}
		promised := w.acknowledged()
		if output, _ := source.try(page.command("kontiki backup")); strings.Contains(output, "unconfirmed") {
			promised = early
		}
		kill(s.founders()...)
		s.restore("kontiki restore ../"+source.name+"/saved", "kontiki")
		s.a.serves(promised)
	})
}

// damage flips a bit in the value of a write, in a stopped member's log.
func (h *host) damage(directory string, w write) {
	path := h.directory + "/" + directory + "/shard-0/wal/0000000000000001.wal"
	log := member.Must(os.ReadFile(path))
	log[bytes.Index(log, []byte(valueOf(w.key)))] ^= 1
	member.Must(0, os.WriteFile(path, log, 0o600))
}

// salvage follows the manual for a directory in which one write is damaged. Only the reported entries may be lost, and the
// directory must not change.
func (h *host) salvage(directory, flags string, writes []write, damaged write) {
	page, checkSource := manual(h.t, troubleshootingPage, "Salvage the only copy"), h.preserve(directory)
	output := h.run(strings.Replace(page.command("kontiki recover --salvage"), "default.kontiki", directory, 1) + flags)
	h.serve(page.command("kontiki --data-dir") + flags)
	if file := "new.kontiki/" + page.command("root-password"); strings.Contains(output, file) {
		// The lost commit was long enough to enable authentication.
		h.retry("ETCDCTL_USER=root:$(cat " + file + ") " + page.command("kontiki ctl auth disable"))
	}
	span := number(output, `entries \d+ to (\d+)`) - number(output, `entries (\d+) to`)
	h.serves(slices.DeleteFunc(writes, func(w write) bool { return max(w.revision-damaged.revision, damaged.revision-w.revision) <= span }))
	kill(h)
	checkSource()
}

// TestSalvageAndCut: the log of a killed single member is damaged. After a salvage, a cut of the same directory keeps the
// earlier writes.
func TestSalvageAndCut(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		s.a.serve("kontiki")
		w := s.startWriter(s.a)
		early := w.acknowledged()
		damaged := w.progress()[len(early)+50]
		kill(s.a)
		w.stop()
		s.a.damage("default.kontiki", damaged)
		s.a.fails("kontiki", "no other member can restore it")
		s.a.fails(manual(t, troubleshootingPage, "Corruption").command("kontiki verify"), "--salvage")
		s.a.salvage("default.kontiki", "", w.acknowledged(), damaged)

		s.a.run(manual(t, troubleshootingPage, "Salvage the only copy").command("kontiki recover --accept-cut"))
		s.a.serve("kontiki")
		for _, kv := range s.a.serves(early) {
			if kv.ModRevision >= damaged.revision {
				t.Fatalf("the cut has kept %v", kv)
			}
		}
	})
}

// TestSalvageOfLastMember: the majority is lost, and the remaining log is damaged.
func TestSalvageOfLastMember(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		writes := s.bootstrap("").loseMajority()
		damaged := writes[len(writes)-50]
		s.a.damage("a.kontiki", damaged)
		s.a.fails(s.a.usual()+" --force-new-cluster", "--salvage")
		s.a.salvage("a.kontiki", strings.TrimPrefix(s.a.usual(), "kontiki"), writes, damaged)
	})
}

// TestBackToEtcd: etcd has every write of clients that were stopped with calls in flight.
func TestBackToEtcd(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, w := manual(t, "start/migrating.md", "Back to etcd"), s.bootstrap("")
		w.stop()
		s.a.run(page.command("kontiki ctl snapshot save") + " backup.db")
		for _, h := range s.founders() {
			h.server.end(syscall.SIGTERM)
		}
		s.restore(page.command("etcdutl snapshot restore")+" ../a/backup.db", "etcd")
		for _, h := range s.founders() {
			h.serves(w.acknowledged())
		}
	})
}

// TestBackToEtcdWithShards: a snapshot of the root shard and a mirror of the prefix have every write.
func TestBackToEtcdWithShards(t *testing.T) {
	onSites(t, func(t *testing.T, s *site) {
		page, w := manual(t, "start/migrating.md", "Back to etcd"), s.bootstrap(sharded)
		w.stop()
		s.a.run(page.command("kontiki ctl snapshot save") + " backup.db " + page.command("--shard"))
		s.d.run(page.command("etcdutl snapshot restore") + " ../a/backup.db")
		s.d.serve("etcd")
		s.d.retry("kontiki ctl endpoint health")
		mirror := strings.Replace(page.command("kontiki ctl --endpoints"), "10.0.1.1", s.d.ip, 1)
		if s.hasAuth {
			mirror += " " + page.command("--dest-user") + " root:" + password
		}
		s.a.start(mirror)
		s.a.retry("list='kontiki ctl get --prefix /events/ --endpoints'; cmp <($list 10.0.0.1:2379) <($list 10.0.0.4:2379)")
		writes := w.acknowledged()
		for i := range writes {
			if strings.HasPrefix(writes[i].key, "/events/") {
				writes[i].revision = 0
			}
		}
		s.d.serves(writes)
	})
}
