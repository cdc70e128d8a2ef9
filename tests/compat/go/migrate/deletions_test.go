package migrate

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestLargeDeletions: revisions whose deletions exceed a message are copied event by event, from a snapshot and from the
// change stream.
func TestLargeDeletions(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	source := m.connect(m.source, "")
	write := func() int64 {
		lease := member.Must(source.Grant(m.ctx, leaseTTL)).ID
		m.putLongKeys(source, 0, manyKeys, 2)
		m.putLongKeys(source, 1, manyKeys, 2, clientv3.WithLease(lease))
		member.Must(source.Revoke(m.ctx, lease))
		m.putLongKeys(source, 1, manyKeys, 2)
		// The ranges are adjacent, and not in the order of their keys. A new key lies between two of them.
		between := longKey(19) + "+"
		return m.commit(source, clientv3.OpPut(between, ""), deleteLongKeys(40, manyKeys-1), clientv3.OpPut("put", ""),
			clientv3.OpDelete(longKey(10), clientv3.WithRange(between)), deleteLongKeys(20, 40), clientv3.OpPut(lastKey, ""),
			deleteLongKeys(0, 9))
	}
	loaded := write()
	start := m.start()
	m.awaitRevision(loaded)
	member.Must(source.Delete(m.ctx, longKey(19)+"+"))
	last := write()
	m.awaitRevision(last)
	leases := m.leasesAndUsers(source)
	m.succeeds(m.spawn("finish", "--yes"))
	m.succeeds(start)

	target := m.connect(m.target, "")
	got, _ := m.events(target, 2, last)
	want, _ := m.events(source, 2, last)
	m.same(append(got, m.leasesAndUsers(target)...), append(want, leases...))
}
