// Package client350 runs the official Go client of version 3.5.0 against a real etcd and against kontiki. Kubernetes
// 1.22.0 and 1.23.0 use it.
//
// Its requests have an `:authority` that no URL can have, such as "#initially=[http://127.0.0.1:2379]".
package client350

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"kontiki/tests/member"
)

const (
	// scenarioTimeout bounds one scenario on one server. It is also the deadline of every call.
	scenarioTimeout = 60 * time.Second
	// shortDeadline is the deadline of a call that cannot succeed.
	shortDeadline = time.Second
)

// TestOneEndpoint: every call of a KV client works with a single endpoint.
func TestOneEndpoint(t *testing.T) {
	onEachServer(t, func(ctx context.Context, t *testing.T, kind member.Kind) {
		m := member.Start(t, kind, member.Options{AdvertiseOwnURL: true})
		everyCall(ctx, t, dial(t, m))
	})
}

// TestThreeEndpoints: the client goes on when one of its three members stops. Without a majority, its calls end at their
// deadline.
func TestThreeEndpoints(t *testing.T) {
	onEachServer(t, func(ctx context.Context, t *testing.T, kind member.Kind) {
		members := member.Cluster(t, kind, 3)
		client := dial(t, members...)
		everyCall(ctx, t, client)

		reads := make(chan error, 1)
		stopping, stopped := context.WithCancel(ctx)
		go func() { reads <- readUntil(ctx, stopping, client) }()
		followers := followers(ctx, t, client, members)
		followers[0].Stop(t)
		stopped()
		if err := <-reads; err != nil {
			t.Errorf("read while a member stopped: %v", err)
		}
		everyCall(ctx, t, client)

		followers[1].Stop(t)
		short, cancel := context.WithTimeout(ctx, shortDeadline)
		defer cancel()
		_, err := client.Put(short, "k", "without majority")
		// The server has the same deadline, and its error may arrive first.
		timedOut := err != nil && err.Error() == "etcdserver: request timed out"
		if !timedOut && !errors.Is(err, context.DeadlineExceeded) && status.Code(err) != codes.DeadlineExceeded {
			t.Errorf("put without a majority: got %v, want the deadline's error", err)
		}
	})
}

func onEachServer(t *testing.T, scenario func(ctx context.Context, t *testing.T, kind member.Kind)) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
			defer cancel()
			scenario(ctx, t, kind)
		})
	}
}

func dial(t *testing.T, members ...*member.Member) *clientv3.Client {
	t.Helper()
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.URL())
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 10 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// everyCall puts, reads, compares and deletes the keys below "k/". They are missing before and after it.
func everyCall(ctx context.Context, t *testing.T, client *clientv3.Client) {
	t.Helper()
	// More calls than members, so that each member gets some.
	for i := range 9 {
		key := fmt.Sprintf("k/%d", i)
		_, err := client.Put(ctx, key, "old")
		succeeded(t, "put", err)
		got, err := client.Get(ctx, key)
		succeeded(t, "get", err)
		check(t, "value", string(got.Kvs[0].Value), "old")
	}
	for _, want := range []bool{true, false} {
		response, err := client.Txn(ctx).
			If(clientv3.Compare(clientv3.Value("k/0"), "=", "old")).
			Then(clientv3.OpPut("k/0", "new")).
			Else(clientv3.OpGet("k/0")).
			Commit()
		succeeded(t, "txn", err)
		check(t, "comparison", response.Succeeded, want)
	}
	listed, err := client.Get(ctx, "k/", clientv3.WithPrefix(), clientv3.WithLimit(2))
	succeeded(t, "range", err)
	check(t, "count", listed.Count, 9)
	check(t, "first value", string(listed.Kvs[0].Value), "new")
	check(t, "limited", len(listed.Kvs), 2)
	deleted, err := client.Delete(ctx, "k/", clientv3.WithPrefix())
	succeeded(t, "delete", err)
	check(t, "deleted", deleted.Deleted, 9)
}

// readUntil reads until the context stopping ends, and returns the first error.
func readUntil(ctx, stopping context.Context, client *clientv3.Client) error {
	for stopping.Err() == nil {
		if _, err := client.Get(ctx, "k"); err != nil {
			return err
		}
	}
	return nil
}

func followers(ctx context.Context, t *testing.T, client *clientv3.Client, members []*member.Member) []*member.Member {
	t.Helper()
	var found []*member.Member
	for _, m := range members {
		response, err := client.Status(ctx, m.URL())
		succeeded(t, "status", err)
		if response.Leader != response.Header.MemberId {
			found = append(found, m)
		}
	}
	check(t, "followers", len(found), 2)
	return found
}

func succeeded(t *testing.T, call string, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%s: %v", call, err)
	}
}

func check[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}
