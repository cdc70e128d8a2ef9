// Package greedy has clients that send bursts, leak or stall, and tests of a member with little memory beside them.
package greedy

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"kontiki/tests/member"
)

const (
	// User is the name and the password for storms of logins.
	User = "greedy"
	// The list has 4 MB.
	listPrefix, listedKeys, listedSize = "greedy/list/", 4_000, 1_000
	largeKey, largeSize                = "greedy/large", 1_000_000
)

// Kind is one way to be greedy.
type Kind struct {
	Name string
	// Callers share one connection. Each repeats the call.
	Callers int
	// StoredBytes is the history that one call adds.
	StoredBytes int
	call        func(context.Context, *clientv3.Client, clientv3.Config) error
}

// Kinds need the data of Prepare. Logins also need EnableAuth.
var Kinds = []Kind{
	{"bursts", 2_000, 300, put("greedy/small", 256)},
	{"large-puts", 18, largeSize, put(largeKey, largeSize)},
	{"large-gets", 100, 0, get(largeKey)},
	{"lists", 16, 0, get(listPrefix, clientv3.WithPrefix())},
	{"leaks", 100, 0, leak},
	{"stalls", 64, 0, stall},
	{"reconnections", 64, 0, reconnect},
	{"logins", 16, 0, logIn},
}

// Prepare writes the keys that greedy clients read.
func Prepare(ctx context.Context, client *clientv3.Client) error {
	puts := []clientv3.Op{clientv3.OpPut(largeKey, member.RandomValue(largeSize))}
	for number := range listedKeys {
		if puts = append(puts, clientv3.OpPut(fmt.Sprint(listPrefix, number), member.RandomValue(listedSize))); number%100 == 99 {
			if _, err := client.Txn(ctx).Then(puts...).Commit(); err != nil {
				return err
			}
			puts = nil
		}
	}
	return nil
}

// EnableAuth adds User and root, whose passwords are their names.
func EnableAuth(ctx context.Context, client *clientv3.Client) error {
	for _, name := range []string{"root", User} {
		if _, err := client.UserAdd(ctx, name, name); err != nil {
			return err
		}
		if _, err := client.UserGrantRole(ctx, name, "root"); err != nil {
			return err
		}
	}
	_, err := client.AuthEnable(ctx)
	return err
}

// Run makes up to callsMax calls until the context ends, and returns the numbers of those that succeeded and failed.
func (k Kind) Run(ctx context.Context, config clientv3.Config, callsMax int64) (succeeded, failed int64) {
	config.Logger, config.Context = zap.NewNop(), ctx
	client, err := clientv3.New(config)
	if err != nil {
		return 0, 1
	}
	defer client.Close()
	var begun, good, bad atomic.Int64
	var callers sync.WaitGroup
	for range k.Callers {
		callers.Go(func() {
			for !isOver(ctx) && begun.Add(1) <= callsMax {
				if err := k.call(ctx, client, config); err == nil {
					good.Add(1)
				} else if !isOver(ctx) {
					bad.Add(1)
				}
			}
		})
	}
	callers.Wait()
	return good.Load(), bad.Load()
}

// isOver looks at the clock, because a call may fail for its deadline before the context ends.
func isOver(ctx context.Context) bool {
	deadline, hasDeadline := ctx.Deadline()
	return ctx.Err() != nil || hasDeadline && !time.Now().Before(deadline)
}

func put(key string, size int) func(context.Context, *clientv3.Client, clientv3.Config) error {
	return func(ctx context.Context, client *clientv3.Client, _ clientv3.Config) error {
		_, err := client.Put(ctx, key, member.RandomValue(size))
		return err
	}
}

func get(key string, options ...clientv3.OpOption) func(context.Context, *clientv3.Client, clientv3.Config) error {
	return func(ctx context.Context, client *clientv3.Client, _ clientv3.Config) error {
		_, err := client.Get(ctx, key, options...)
		return err
	}
}

func create(key string) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}}
}

// leak opens a thousand watches, and keeps them.
func leak(ctx context.Context, client *clientv3.Client, _ clientv3.Config) error {
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	for number := 0; err == nil && number < 1_000; number++ {
		if err = stream.Send(create(fmt.Sprint("greedy/watched/", number))); err == nil {
			_, err = stream.Recv()
		}
	}
	<-ctx.Done()
	return err
}

// stall asks for the list and for the large value, and reads neither.
func stall(ctx context.Context, client *clientv3.Client, _ clientv3.Config) error {
	list := &pb.RangeRequest{Key: []byte(listPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(listPrefix))}
	for _, request := range []*pb.RangeRequest{list, {Key: []byte(largeKey)}} {
		stream, err := client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{}, "/etcdserverpb.KV/Range")
		if err == nil {
			err = stream.SendMsg(request)
		}
		if err != nil {
			return err
		}
	}
	<-ctx.Done()
	return nil
}

func reconnect(ctx context.Context, _ *clientv3.Client, config clientv3.Config) error {
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Get(ctx, "greedy/none")
	return err
}

func logIn(ctx context.Context, client *clientv3.Client, _ clientv3.Config) error {
	_, err := client.Authenticate(ctx, User, User)
	return err
}
