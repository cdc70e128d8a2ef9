//go:build limits

package limits

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// heavy is a request whose cost grows with a size.
type heavy struct {
	name  string
	sizes []int
	flags []string
	// prepare makes the state, and returns the request.
	prepare func(l load, size int) func() error
}

// TestHeavyRequests: prints the time of each heavy request at a follower, and the longest waits of gets and puts at the leader
// meanwhile. None may cause an election.
func TestHeavyRequests(t *testing.T) {
	for _, one := range []heavy{
		{"transaction of a user with many roles", []int{2_000, 20_000}, nil, manyRoles},
		{"resuming watches", []int{400, 4_000, 40_000}, nil, resumingWatches},
		{"nested puts", []int{1_600, 15_900, 64_000}, nil, nestedPuts},
		{"write with sorted reads", []int{700, 300_000, 3_000_000}, nil, sortedReads},
		{"revocation", []int{10_000, 100_000}, nil, revocation},
		{"revocation without a limit", []int{500_000}, []string{"--max-write-keys=0"}, revocation},
		{"list of leases", []int{50_000, 500_000}, nil, leaseList},
		{"1000 puts beside range watches", []int{0, 10_000, 100_000}, nil, rangeWatches},
	} {
		for _, size := range one.sizes {
			t.Run(fmt.Sprint(one.name, " ", size), func(t *testing.T) { one.measure(t, member.Subject(t), size) })
		}
	}
	t.Run("resuming watches 4000 in etcd", func(t *testing.T) { heavy{prepare: resumingWatches}.measure(t, member.Newest(t), 4_000) })
}

func (h heavy) measure(t *testing.T, kind member.Kind, size int) {
	members := member.ClusterOf(t, kind, 3, member.Options{AdvertiseOwnURL: true, Flags: h.flags})
	var leader, follower load
	status := func(l load) *clientv3.StatusResponse { return member.Must(l.Status(l.soon(), l.Endpoints()[0])) }
	for _, m := range members {
		if l := connect(t, m); status(l).Leader == status(l).Header.MemberId {
			leader = l
		} else {
			follower = l
		}
	}
	request := h.prepare(follower, size)
	leader = leader.as("root")
	term := status(leader).RaftTerm
	var others sync.WaitGroup
	var longest [2]time.Duration
	running, stop := context.WithCancel(leader.ctx)
	for i, op := range []clientv3.Op{clientv3.OpGet("other"), clientv3.OpPut("other", "v")} {
		leader.check(leader.Do(leader.ctx, op))
		others.Go(func() {
			for running.Err() == nil {
				began := time.Now()
				if _, err := leader.Do(leader.ctx, op); err != nil {
					t.Error(err)
					return
				}
				longest[i] = max(longest[i], time.Since(began))
				time.Sleep(time.Millisecond)
			}
		})
	}
	began := time.Now()
	err := request()
	took := time.Since(began)
	stop()
	others.Wait()
	t.Logf("%d ms; longest get %d ms, put %d ms; error: %v", took.Milliseconds(), longest[0].Milliseconds(), longest[1].Milliseconds(), err)
	if now := status(leader).RaftTerm; now != term {
		t.Errorf("term %d, and then %d", term, now)
	}
}

// as returns a client of a user whose password is its name. It also works while authentication is off.
func (l load) as(user string) load {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: l.Endpoints(), Username: user, Password: user, Logger: zap.NewNop()}))
	l.t.Cleanup(func() { _ = client.Close() })
	return load{client, l.t, l.ctx}
}

func key(number int) string { return fmt.Sprintf("k/%09d", number) }

// keys puts small keys.
func (l load) keys(count int, options ...clientv3.OpOption) {
	inParallel(count/100, func(batch int) {
		puts := make([]clientv3.Op, 100)
		for i := range puts {
			puts[i] = clientv3.OpPut(key(100*batch+i), "v", options...)
		}
		member.Must(l.Txn(l.ctx).Then(puts...).Commit())
	})
}

// putAndReads is a transaction with one put and 127 times a read.
func (l load) putAndReads(read clientv3.Op) func() error {
	ops := []clientv3.Op{clientv3.OpPut(key(0), "w")}
	for range 127 {
		ops = append(ops, read)
	}
	return func() error {
		_, err := l.Txn(l.ctx).Then(ops...).Commit()
		return err
	}
}

func manyRoles(l load, count int) func() error {
	for _, user := range []string{"root", "ann"} {
		l.check(l.UserAdd(l.ctx, user, user))
	}
	l.check(l.UserGrantRole(l.ctx, "root", "root"))
	inParallel(count, func(number int) {
		member.Must(l.RoleAdd(l.ctx, key(number)))
		member.Must(l.RoleGrantPermission(l.ctx, key(number), key(number), key(number+1), clientv3.PermissionType(authpb.Permission_READWRITE)))
		member.Must(l.UserGrantRole(l.ctx, "ann", key(number)))
	})
	l.check(l.AuthEnable(l.ctx))
	return l.as("ann").putAndReads(clientv3.OpGet(key(0), clientv3.WithRange(key(count))))
}

// watches creates watches on one stream, and waits for this many creations and events.
func (l load) watches(count, awaited int, request func(number int) *pb.WatchCreateRequest) error {
	stream := member.Must(pb.NewWatchClient(l.ActiveConnection()).Watch(l.ctx))
	go func() {
		for number := range count {
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request(number)}})
		}
	}()
	for range awaited {
		if response, err := stream.Recv(); err != nil || response.Canceled {
			return fmt.Errorf("%v %v", response, err)
		}
	}
	return nil
}

// resumingWatches each get one event, behind 100,000 changes of other keys.
func resumingWatches(l load, count int) func() error {
	l.keys(100_000)
	inParallel(count, func(number int) { member.Must(l.Put(l.ctx, "w"+key(number), "v")) })
	return func() error {
		return l.watches(count, 2*count, func(number int) *pb.WatchCreateRequest {
			return &pb.WatchCreateRequest{Key: []byte("w" + key(number)), StartRevision: 1}
		})
	}
}

func rangeWatches(l load, count int) func() error {
	l.check(nil, l.watches(count, count, func(number int) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: []byte(key(number) + "a"), RangeEnd: []byte(key(number) + "b")}
	}))
	return func() error {
		for number := range 1_000 {
			l.check(l.Put(l.ctx, key(number*100), "v"))
		}
		return nil
	}
}

// nestedPuts has three levels, because etcd's rule counts the operations on one path.
func nestedPuts(l load, count int) func() error {
	ops := make([]clientv3.Op, count)
	for number := range ops {
		ops[number] = clientv3.OpPut(fmt.Sprint(number), "")
	}
	for range 2 {
		var nested []clientv3.Op
		for ; len(ops) > 0; ops = ops[min(40, len(ops)):] {
			nested = append(nested, clientv3.OpTxn(nil, ops[:min(40, len(ops))], nil))
		}
		ops = nested
	}
	return func() error {
		_, err := l.Txn(l.ctx).Then(ops...).Commit()
		return err
	}
}

func sortedReads(l load, count int) func() error {
	l.keys(count)
	return l.putAndReads(clientv3.OpGet("k/", clientv3.WithLastRev()...))
}

func revocation(l load, count int) func() error {
	lease := member.Must(l.Grant(l.ctx, 3600)).ID
	l.keys(count, clientv3.WithLease(lease))
	return func() error {
		_, err := l.Revoke(l.ctx, lease)
		return err
	}
}

func leaseList(l load, count int) func() error {
	inParallel(count, func(int) { member.Must(l.Grant(l.ctx, 3600)) })
	return func() error {
		_, err := l.Leases(l.ctx)
		return err
	}
}
