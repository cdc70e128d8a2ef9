package migrate

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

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

// TestManyDeletions: a migration and a backup pass a revision that etcd would need minutes to cut into fragments.
func TestManyDeletions(t *testing.T) {
	t.Parallel()
	const keyCount, txnOpsMax = 100_000, 1_000
	for _, kind := range []member.Kind{member.Older(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			m := newMigration(t, kind, 1, false, fmt.Sprint("--max-txn-ops=", txnOpsMax))
			source := m.connect(m.source, "")
			var puts []clientv3.Op
			for number := range keyCount {
				puts = append(puts, clientv3.OpPut(fmt.Sprintf("/many/%010d", number), ""))
			}
			var filled int64
			for part := range slices.Chunk(puts, txnOpsMax) {
				filled = m.commit(source, part...)
			}
			start, backup := m.start(), m.follow(m.source[0].Address)
			m.awaitRevision(filled)
			m.commit(source, clientv3.OpDelete("/many/", clientv3.WithPrefix()))
			last := m.commit(source, clientv3.OpPut(lastKey, ""))
			backup.await(t, last)
			m.awaitRevision(last)
			if count := member.Must(m.restoreArchive(backup).Get(m.ctx, "", clientv3.WithPrefix())).Count; count != 1 {
				t.Errorf("the archive has %d keys", count)
			}
			// It compares the hashes.
			m.succeeds(m.spawn("finish", "--yes"))
			m.succeeds(start)
		})
	}
}

// TestUnsendableChanges: changes that exceed the source's largest response start a new timeline. A proxy with a low limit
// stands in for etcd's 2 GiB.
func TestUnsendableChanges(t *testing.T) {
	t.Parallel()
	const responseBytesMax = 200_000
	m := newMigration(t, member.Newest(t), 1, false)
	source := m.connect(m.source, "")
	// An empty message keeps all fields as unknown ones.
	pass := func(receive, send func(any) error) (err error) {
		for err == nil {
			message := &emptypb.Empty{}
			if err = receive(message); err == nil {
				err = send(message)
			}
		}
		return err
	}
	proxy := grpc.NewServer(grpc.MaxSendMsgSize(responseBytesMax), grpc.UnknownServiceHandler(func(_ any, near grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(near)
		far, err := source.ActiveConnection().NewStream(near.Context(), &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
		if err != nil {
			return err
		}
		go func() { _, _ = pass(near.RecvMsg, far.SendMsg), far.CloseSend() }()
		if err := pass(far.RecvMsg, near.SendMsg); err != io.EOF {
			return err
		}
		return nil
	}))
	listener := member.Must(net.Listen("tcp", member.FreeAddress(t)))
	go func() { _ = proxy.Serve(listener) }()
	t.Cleanup(proxy.Stop)
	backup := m.follow(listener.Addr().String())
	backup.await(t, m.commit(source, clientv3.OpPut("large", member.RandomValue(2*responseBytesMax))))
	for range 3 {
		backup.await(t, m.commit(source, clientv3.OpPut(lastKey, "")))
	}
	timelines := map[string]bool{}
	for _, path := range member.Must(filepath.Glob(backup.archive + "/[0-9]*")) {
		timelines[regexp.MustCompile(`^\d+`).FindString(filepath.Base(path))] = true
	}
	if len(timelines) != 2 {
		t.Errorf("the timelines are %v", timelines)
	}
}
