package model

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

// Operation is one call of a client, with its effect on the model.
type Operation struct {
	Text  string
	Send  func(context.Context, *clientv3.Client) error
	Apply func(*State)
}

// IsTransient returns whether an election or a slow machine can cause an error.
func IsTransient(err error) bool {
	code := status.Code(err)
	if known := new(rpctypes.EtcdError); errors.As(err, known) {
		code = known.Code()
	}
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
}

func ErrorOf[T any](_ T, err error) error { return err }

// DrawWrite returns a change of keys or leases.
func (g *Generator) DrawWrite() Operation {
	leases := SortedKeys(g.State.leases)
	switch choice := g.Random.IntN(10); {
	case choice < 2:
		return g.drawGrant()
	case choice < 3 && len(leases) > 0:
		return revoke(OneOf(g.Random, leases...))
	case choice < 4:
		return Transaction(OneOf(g.Random, prefixes...))
	case choice < 6:
		return Transaction(OneOf(g.Random, prefixes[1:]...), g.drawChange(prefixes[0]))
	default:
		return put(g.drawChange(OneOf(g.Random, prefixes...)))
	}
}

// DrawPut returns a small put without a lease.
func (g *Generator) DrawPut() Operation {
	return Put(g.drawKey(OneOf(g.Random, prefixes...)), g.DrawValue(8))
}

func (g *Generator) drawKey(prefix string) string { return fmt.Sprint(prefix, g.Random.IntN(4)) }

func (g *Generator) DrawValue(size int) string {
	pattern := fmt.Sprintf("%08x\x00\xff", g.Random.Uint32())
	return strings.Repeat(pattern, size/len(pattern)+1)[:size]
}

// drawChange returns the key, value and lease of a put. Some sizes are extreme.
func (g *Generator) drawChange(prefix string) change {
	c := change{key: g.drawKey(prefix), value: g.DrawValue(OneOf(g.Random, 0, 1, 8, 8, 100, 4096)), lease: g.drawLease()}
	switch g.Random.IntN(120) {
	case 0:
		c.value = g.DrawValue(putBytesMax)
	case 1:
		c.key += g.DrawValue(putBytesMax - len(c.value))
	case 2, 3, 4:
		c.value = g.DrawValue(64<<10 - 100 + g.Random.IntN(200))
	case 5, 6:
		c.key += g.DrawValue(33 << 10)
	}
	return c
}

// drawLease returns the id of a lease, or 0.
func (g *Generator) drawLease() int64 {
	return OneOf(g.Random, append(SortedKeys(g.State.leases), 0)...)
}

// DrawManyKeys returns full transactions, so that a later deletion or revocation is large.
func (g *Generator) DrawManyKeys() (operations []Operation) {
	prefix, lease := OneOf(g.Random, prefixes...), g.drawLease()
	for batch := range OneOf(g.Random, 1, 1, 2, 20) {
		var puts []change
		for i := range txnOpsMax {
			puts = append(puts, change{key: fmt.Sprintf("%s%d/%d", prefix, i, batch), lease: lease})
		}
		operations = append(operations, Transaction("", puts...))
	}
	return operations
}

func Put(key, value string) Operation { return put(change{key: key, value: value}) }

// Create puts a new key. It has one effect, however often it is sent.
func Create(key string) Operation {
	c := change{key: key}
	isNew := clientv3.Compare(clientv3.Version(key), "=", 0)
	op := put(c)
	op.Send = func(ctx context.Context, client *clientv3.Client) error {
		return ErrorOf(client.Txn(ctx).If(isNew).Then(c.asPut()).Commit())
	}
	return op
}

func put(c change) Operation {
	return Operation{fmt.Sprintf("put %s=%s, lease %d", brief(c.key), brief(c.value), c.lease),
		func(ctx context.Context, client *clientv3.Client) error { return ErrorOf(client.Do(ctx, c.asPut())) },
		func(s *State) { s.commit(noKey, c) }}
}

func (c change) asPut() clientv3.Op {
	return clientv3.OpPut(c.key, c.value, clientv3.WithLease(clientv3.LeaseID(c.lease)))
}

// Transaction deletes a prefix, unless that is empty, and puts keys outside it.
func Transaction(deleted string, puts ...change) Operation {
	var parts []clientv3.Op
	isDeleted := noKey
	if deleted != "" {
		parts, isDeleted = append(parts, clientv3.OpDelete(deleted, clientv3.WithPrefix())), hasPrefix(deleted)
	}
	for _, c := range puts {
		parts = append(parts, c.asPut())
	}
	return Operation{fmt.Sprintf("transaction: delete the prefix %q, put %d keys %v", deleted, len(puts), puts[:min(len(puts), 1)]),
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(client.Txn(ctx).Then(parts...).Commit())
		},
		func(s *State) { s.commit(isDeleted, puts...) }}
}

// drawGrant returns the grant of a lease that outlasts the test.
func (g *Generator) drawGrant() Operation {
	serial := int64(g.NextSerial())
	request := &pb.LeaseGrantRequest{ID: OneOf(g.Random, serial, math.MaxInt64-serial), TTL: OneOf(g.Random, leaseTTLLong+serial, leaseTTLMax)}
	return Operation{fmt.Sprintf("grant lease %d with TTL %d", request.ID, request.TTL),
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(pb.NewLeaseClient(client.ActiveConnection()).LeaseGrant(ctx, request))
		},
		func(s *State) { s.leases[request.ID] = request.TTL }}
}

func revoke(id int64) Operation {
	return Operation{fmt.Sprint("revoke lease ", id),
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(pb.NewLeaseClient(client.ActiveConnection()).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
		},
		func(s *State) {
			s.commit(func(c change) bool { return c.lease == id })
			delete(s.leases, id)
		}}
}

func Compaction(revision int64) Operation {
	return Operation{fmt.Sprint("compact at ", revision),
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(client.Compact(ctx, revision, clientv3.WithCompactPhysical()))
		},
		func(s *State) { s.Compacted = revision }}
}
