package life

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// putBytesMax is just below the default of --max-request-bytes.
	putBytesMax  = 1536<<10 - 1024
	txnOpsMax    = 128
	leaseTTLMax  = 9_000_000_000
	leaseTTLLong = 100_000
)

var prefixes = []string{"a/", "b/", "\x00", "\xff\xfe"}

// operation is one call of a client, with its effect on the model.
type operation struct {
	text  string
	send  func(context.Context, *clientv3.Client) error
	apply func(*state)
}

// perform sends operations to a member of the cluster, each until it has taken effect.
func (l *life) perform(operations ...operation) { l.performAt(oneOf(l, l.cluster...), operations...) }

func (l *life) performAt(n *node, operations ...operation) {
	for _, op := range operations {
		l.awaitSuccess(func() error {
			err := l.attempt(n, op)
			if err != nil && !isTransient(err) {
				l.fail("%s: %v", op.text, err)
			}
			return err
		})
	}
}

// attempt sends an operation once. Returns an error if it has had no effect.
func (l *life) attempt(n *node, op operation) error {
	l.note("%s at %s", op.text, n.clientURL)
	return l.settle(op, n.withClient(op.send))
}

// performKilled kills the cluster during an operation, and starts it again.
func (l *life) performKilled(op operation) {
	l.note("%s", op.text)
	err := oneOf(l, l.cluster...).withClient(func(ctx context.Context, client *clientv3.Client) error {
		return l.killDuring(func() error { return op.send(ctx, client) })
	})
	if err == nil {
		l.start(l.cluster...)
	}
	_ = l.settle(op, err)
}

// settle updates the model after a response. Returns the error if the operation has had no effect.
func (l *life) settle(op operation, err error) error {
	after := l.state.with(op.apply)
	if err != nil {
		l.note("  error: %v", err)
		// The restart ends the call, so that it cannot take effect after the check.
		l.kill(l.cluster...)
		l.start(l.cluster...)
		// Without authentication, a change of a password cannot be seen. So prefer the state that causes a retry.
		if l.check(l.cluster, l.state, after) != after {
			return err
		}
	}
	l.state = after
	return nil
}

// isTransient returns whether an election or a slow machine can cause an error.
func isTransient(err error) bool {
	code := status.Code(err)
	if known := new(rpctypes.EtcdError); errors.As(err, known) {
		code = known.Code()
	}
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
}

func errorOf[T any](_ T, err error) error { return err }

// drawWrite returns a change of keys or leases.
func (l *life) drawWrite() operation {
	leases := sortedKeys(l.state.leases)
	switch choice := l.random.IntN(10); {
	case choice < 2:
		return l.drawGrant()
	case choice < 3 && len(leases) > 0:
		return revoke(oneOf(l, leases...))
	case choice < 4:
		return transaction(oneOf(l, prefixes...))
	case choice < 6:
		return transaction(oneOf(l, prefixes[1:]...), l.drawChange(prefixes[0]))
	default:
		return put(l.drawChange(oneOf(l, prefixes...)))
	}
}

// drawPut returns a small put without a lease.
func (l *life) drawPut() operation {
	return put(change{key: l.drawKey(oneOf(l, prefixes...)), value: l.drawValue(8)})
}

func (l *life) drawKey(prefix string) string { return fmt.Sprint(prefix, l.random.IntN(4)) }

func (l *life) drawValue(size int) string {
	pattern := fmt.Sprintf("%08x\x00\xff", l.random.Uint32())
	return strings.Repeat(pattern, size/len(pattern)+1)[:size]
}

// drawChange returns the key, value and lease of a put. Some sizes are extreme.
func (l *life) drawChange(prefix string) change {
	c := change{key: l.drawKey(prefix), value: l.drawValue(oneOf(l, 0, 1, 8, 8, 100, 4096)), lease: l.drawLease()}
	switch l.random.IntN(120) {
	case 0:
		c.value = l.drawValue(putBytesMax)
	case 1:
		c.key += l.drawValue(putBytesMax - len(c.value))
	case 2, 3, 4:
		c.value = l.drawValue(64<<10 - 100 + l.random.IntN(200))
	case 5, 6:
		c.key += l.drawValue(33 << 10)
	}
	return c
}

// drawLease returns the id of a lease, or 0.
func (l *life) drawLease() int64 { return oneOf(l, append(sortedKeys(l.state.leases), 0)...) }

// drawManyKeys returns full transactions, so that a later deletion or revocation is large.
func (l *life) drawManyKeys() (operations []operation) {
	prefix, lease := oneOf(l, prefixes...), l.drawLease()
	for batch := range oneOf(l, 1, 1, 2, 20) {
		var puts []change
		for i := range txnOpsMax {
			puts = append(puts, change{key: fmt.Sprintf("%s%d/%d", prefix, i, batch), lease: lease})
		}
		operations = append(operations, transaction("", puts...))
	}
	return operations
}

func put(c change) operation {
	return operation{fmt.Sprintf("put %s=%s, lease %d", brief(c.key), brief(c.value), c.lease),
		func(ctx context.Context, client *clientv3.Client) error { return errorOf(client.Do(ctx, c.asPut())) },
		func(s *state) { s.commit(noKey, c) }}
}

func (c change) asPut() clientv3.Op {
	return clientv3.OpPut(c.key, c.value, clientv3.WithLease(clientv3.LeaseID(c.lease)))
}

// transaction deletes a prefix, unless that is empty, and puts keys outside it.
func transaction(deleted string, puts ...change) operation {
	var parts []clientv3.Op
	isDeleted := noKey
	if deleted != "" {
		parts, isDeleted = append(parts, clientv3.OpDelete(deleted, clientv3.WithPrefix())), hasPrefix(deleted)
	}
	for _, c := range puts {
		parts = append(parts, c.asPut())
	}
	return operation{fmt.Sprintf("transaction: delete the prefix %q, put %d keys %v", deleted, len(puts), puts[:min(len(puts), 1)]),
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(client.Txn(ctx).Then(parts...).Commit())
		},
		func(s *state) { s.commit(isDeleted, puts...) }}
}

// drawGrant returns the grant of a lease that outlasts the test.
func (l *life) drawGrant() operation {
	serial := int64(l.nextSerial())
	request := &pb.LeaseGrantRequest{ID: oneOf(l, serial, math.MaxInt64-serial), TTL: oneOf(l, leaseTTLLong+serial, leaseTTLMax)}
	return operation{fmt.Sprintf("grant lease %d with TTL %d", request.ID, request.TTL),
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(pb.NewLeaseClient(client.ActiveConnection()).LeaseGrant(ctx, request))
		},
		func(s *state) { s.leases[request.ID] = request.TTL }}
}

func revoke(id int64) operation {
	return operation{fmt.Sprint("revoke lease ", id),
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(pb.NewLeaseClient(client.ActiveConnection()).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
		},
		func(s *state) {
			s.commit(func(c change) bool { return c.lease == id })
			delete(s.leases, id)
		}}
}

// drawCompaction returns a compaction, often at the newest revision. If there is nothing to compact, it first writes.
func (l *life) drawCompaction() operation {
	if max(l.state.compacted, 1) == l.state.revision {
		l.perform(l.drawPut())
	}
	return compaction(l.state.revision - oneOf(l, 0, l.random.Int64N(l.state.revision-l.state.compacted)))
}

func compaction(revision int64) operation {
	return operation{fmt.Sprint("compact at ", revision),
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(client.Compact(ctx, revision, clientv3.WithCompactPhysical()))
		},
		func(s *state) { s.compacted = revision }}
}
