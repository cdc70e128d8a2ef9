package migrate

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// restore starts a member of a kind from a snapshot of a cluster.
func (m *migration) restore(kind member.Kind, from *clientv3.Client, flags ...string) []*member.Member {
	file := filepath.Join(m.t.TempDir(), "snapshot.db")
	snapshot := member.Must(from.SnapshotWithVersion(m.ctx)).Snapshot
	defer snapshot.Close()
	member.Must(0, os.WriteFile(file, member.Must(io.ReadAll(snapshot)), 0o600))
	words := []string{member.Etcdutl(m.t), "snapshot", "restore", file}
	if kind.Name == "kontiki" {
		words = []string{kind.Binary, "restore", file}
	}
	return member.ClusterOf(m.t, kind, 1, member.Options{AdvertiseOwnURL: true, Prepare: func(directory string, cluster []string) {
		arguments := slices.Concat(words[1:], []string{"--data-dir", directory}, cluster, flags)
		if output, err := exec.Command(words[0], arguments...).CombinedOutput(); err != nil {
			m.t.Fatalf("%v: %v\n%s", words, err, output)
		}
	}})
}

// TestBumpedRevision: after a restore that bumps the revision, Kontiki has etcd's keys, events and hashes: if it is restored
// in the same way, if it is restored from that etcd, and if it is a copy of it.
func TestBumpedRevision(t *testing.T) {
	t.Parallel()
	etcd, kontiki, bump := member.Newest(t), member.Subject(t), []string{"--bump-revision=1000", "--mark-compacted"}
	m := newMigration(t, etcd, 1, false)
	original := m.connect(m.source, "")
	_, last := m.change(original, "1")
	floor := last + 1000
	m.source = m.restore(etcd, original, bump...)
	m.target = member.ClusterOf(t, kontiki, 1, member.Options{AdvertiseOwnURL: true, Flags: []string{"--migrate-from", list(m.source)}})
	twin := m.restore(kontiki, original, bump...)
	// The first is a real etcd.
	clients := []*clientv3.Client{m.connect(m.source, ""), m.connect(twin, "")}
	compare := func(last int64) {
		t.Helper()
		describe := func(client *clientv3.Client) []string {
			lines := m.history(client, floor, last)
			if last > floor {
				events, _ := m.events(client, floor, last)
				lines = append(lines, events...)
			}
			return lines
		}
		for _, client := range clients[1:] {
			m.same(describe(client), describe(clients[0]))
		}
	}
	// write makes the same revision in each cluster, and compares them.
	write := func(operation clientv3.Op) (revision int64) {
		t.Helper()
		for _, client := range clients {
			revision = m.commit(client, operation)
		}
		compare(revision)
		return revision
	}
	compare(floor)
	write(clientv3.OpPut("overwritten", "2"))

	m.start()
	m.succeeds(m.spawn("finish", "--yes"))
	member.Must(clients[0].AlarmDisarm(m.ctx, &clientv3.AlarmMember{}))
	clients = append(clients, m.connect(m.target, ""), m.connect(m.restore(kontiki, clients[0]), ""), m.connect(m.restore(etcd, clients[1]), ""))
	floor = write(clientv3.OpPut("overwritten", "3"))
	for _, client := range clients {
		member.Must(client.Compact(m.ctx, floor, clientv3.WithCompactPhysical()))
	}
	for _, one := range []*member.Member{twin[0], m.target[0]} {
		one.Kill(t)
		one.Restart(t)
	}
	// Without any key, etcd hashes by another rule, unless it has the record of a bump.
	last = write(clientv3.OpDelete("", clientv3.WithPrefix()))

	// A second bump replaces that record.
	floor = last + 1000
	clients = []*clientv3.Client{m.connect(m.restore(etcd, clients[0], bump...), ""), m.connect(m.restore(kontiki, clients[2], bump...), "")}
	write(clientv3.OpPut("overwritten", "4"))
}
