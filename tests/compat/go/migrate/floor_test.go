package migrate

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

const (
	// longKeyBytes makes the deletion of manyKeys larger than a message.
	longKeyBytes = 1000
	manyKeys     = 2400
)

func longKey(number int) string { return fmt.Sprintf("%0*d", longKeyBytes, number) }

func deleteLongKeys(first, end int) clientv3.Op {
	return clientv3.OpDelete(longKey(first), clientv3.WithRange(longKey(end)))
}

// putLongKeys writes every step-th key of those below a count.
func (m *migration) putLongKeys(client *clientv3.Client, first, count, step int, options ...clientv3.OpOption) {
	var puts []clientv3.Op
	for number := first; number < count; number += step {
		puts = append(puts, clientv3.OpPut(longKey(number), "", options...))
	}
	for part := range slices.Chunk(puts, 100) {
		m.commit(client, part...)
	}
}

// commit returns the revision of a transaction.
func (m *migration) commit(client *clientv3.Client, operations ...clientv3.Op) int64 {
	return member.Must(client.Txn(m.ctx).Then(operations...).Commit()).Header.Revision
}

// events describes the events from a revision up to another, which must have one. If they are compacted, it returns the
// revision that the member offers instead.
func (m *migration) events(client *clientv3.Client, first, last int64) (lines []string, compacted int64) {
	m.t.Helper()
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	for response := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first)) {
		if response.Err() != nil {
			m.expect("watch", response.Err(), rpctypes.ErrCompacted)
			return lines, response.CompactRevision
		}
		for _, event := range response.Events {
			kv := event.Kv
			lines = append(lines, fmt.Sprintf("%v %q %q %d %d %d %d", event.Type, kv.Key[max(0, len(kv.Key)-40):], kv.Value,
				kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease))
		}
		if count := len(response.Events); count > 0 && response.Events[count-1].Kv.ModRevision >= last {
			return lines, 0
		}
	}
	m.t.Fatalf("the watch has ended after %d events", len(lines))
	return nil, 0
}

// TestWatchFromCompactedRevision: a watch from the source's compacted revision gets the source's events, or "compacted".
func TestWatchFromCompactedRevision(t *testing.T) {
	t.Parallel()
	put, many := clientv3.OpPut("put", ""), deleteLongKeys(0, manyKeys)
	for name, c := range map[string]struct {
		operations []clientv3.Op
		// isStale makes the copy miss earlier deletions, so many that it makes some in the compacted revision.
		isStale, needsEvents bool
	}{
		"few deletions":         {operations: []clientv3.Op{deleteLongKeys(0, 9), put}, needsEvents: true},
		"many deletions":        {operations: []clientv3.Op{many}},
		"a put, many deletions": {operations: []clientv3.Op{put, many}},
		"many deletions, a put": {operations: []clientv3.Op{many, put}},
		"missed deletions":      {operations: []clientv3.Op{put}, isStale: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, member.Newest(t), 1, false, "--max-txn-ops=200")
			source := m.connect(m.source, "")
			m.putLongKeys(source, 0, manyKeys, 1)
			if c.isStale {
				start := m.start()
				m.awaitRevision(m.commit(source, put))
				start.kill()
				var scattered []clientv3.Op
				for number := range 200 {
					scattered = append(scattered, clientv3.OpDelete(longKey(2*number)))
				}
				m.commit(source, scattered...)
			}
			floor := m.commit(source, c.operations...)
			member.Must(source.Compact(m.ctx, floor, clientv3.WithCompactPhysical()))
			last := m.commit(source, clientv3.OpPut(lastKey, ""))
			m.start()
			m.succeeds(m.spawn("finish", "--yes"))

			target := m.connect(m.target, "")
			got, compacted := m.events(target, floor, last)
			if compacted == floor+1 && len(got) == 0 && !c.needsEvents {
				floor = compacted
				got, _ = m.events(target, floor, last)
			}
			want, _ := m.events(source, floor, last)
			m.same(got, want)
		})
	}
}
