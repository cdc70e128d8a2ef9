// Package streams checks the shape of streams: where responses begin and end, their order, the revisions in their headers,
// and how a stream ends. Each scenario states what a real etcd does in every run, and the same code then checks kontiki.
package streams

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"kontiki/tests/member"
)

const (
	scenarioTimeout = 3 * time.Minute
	writers         = 8
	// burst is a number of responses for which etcd has room, so that its watches never lag.
	burst = 96
)

var scenarios = []struct {
	name string
	run  func(s *session)
	// needsGRPC is set if the client sends a request after it has read a response.
	needsGRPC bool
}{
	{name: "snapshot", run: snapshot},
	{name: "revisions", run: revisions},
	{name: "past", run: past},
	{name: "first progress", run: firstProgress},
	{name: "progress", run: progress, needsGRPC: true},
	{name: "cancellation", run: cancellation, needsGRPC: true},
	{name: "renewals", run: renewals},
	{name: "observer", run: observer},
	{name: "fragments", run: fragments},
	{name: "compactions", run: compactions},
	{name: "large revision", run: largeRevision},
}

// TestShapes: streams have etcd's shape, at the leader and at a follower, over gRPC and JSON.
func TestShapes(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			leader, follower := startCluster(t, kind)
			for _, one := range scenarios {
				t.Run(one.name+"/leader", func(t *testing.T) { one.run(connect(t, leader, false)) })
				t.Run(one.name+"/follower", func(t *testing.T) { one.run(connect(t, follower, false)) })
				if !one.needsGRPC {
					t.Run(one.name+"/json", func(t *testing.T) { one.run(connect(t, follower, true)) })
				}
			}
			t.Run("shutdown", func(t *testing.T) { shutdown(connect(t, follower, false), connect(t, follower, true)) })
		})
	}
}

func startCluster(t *testing.T, kind member.Kind) (leader, follower *member.Member) {
	// Long enough that a loaded machine causes no election.
	members := member.ClusterOf(t, kind, 3, member.Options{AdvertiseOwnURL: true, Flags: []string{"--election-timeout=5000"}})
	member.Await(t, func() error {
		for i, m := range members {
			s := connect(t, m, false)
			found := member.Must(pb.NewMaintenanceClient(s.connection).Status(s.ctx, &pb.StatusRequest{}))
			if found.Leader == found.Header.MemberId {
				leader, follower = m, members[(i+1)%len(members)]
				return nil
			}
		}
		return fmt.Errorf("%s has no leader", kind.Name)
	})
	return leader, follower
}

// session is a client of one member. Its keys begin with the name of its test.
type session struct {
	*testing.T
	ctx        context.Context
	member     *member.Member
	connection *grpc.ClientConn
	kv         pb.KVClient
	// isJSON sends streams through the JSON gateway.
	isJSON bool
}

func connect(t *testing.T, m *member.Member, isJSON bool) *session {
	connection := member.Must(grpc.NewClient("passthrough:///"+m.Address,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30))))
	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
	t.Cleanup(func() {
		cancel()
		_ = connection.Close()
	})
	return &session{t, ctx, m, connection, pb.NewKVClient(connection), isJSON}
}

func check[T comparable](s *session, what string, got, want T) {
	s.Helper()
	if got != want {
		s.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (s *session) key(name string) []byte { return []byte(s.Name() + "/" + name) }

// put writes keys in one revision, and returns it. Like the other writes, it may run in any goroutine.
func (s *session) put(valueBytes int, names ...string) int64 {
	txn := &pb.TxnRequest{}
	for _, name := range names {
		put := &pb.PutRequest{Key: s.key(name), Value: make([]byte, valueBytes)}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return s.revisionOf(s.kv.Txn(s.ctx, txn))
}

func (s *session) deletePrefix(name string) int64 {
	return s.revisionOf(s.kv.DeleteRange(s.ctx, &pb.DeleteRangeRequest{Key: s.key(name), RangeEnd: s.key(name + "\xff")}))
}

// compact returns its argument. Another writer may have compacted further.
func (s *session) compact(revision int64) int64 {
	if _, err := s.kv.Compact(s.ctx, &pb.CompactionRequest{Revision: revision}); err != nil && status.Code(err) != codes.OutOfRange {
		s.Error(err)
	}
	return revision
}

func (s *session) revisionOf(response interface{ GetHeader() *pb.ResponseHeader }, err error) int64 {
	if err != nil {
		s.Error(err)
	}
	return response.GetHeader().GetRevision()
}

// concurrently shares count writes among the writers. The result waits for them, and returns their revisions in order.
func (s *session) concurrently(count int, write func() int64) func() []int64 {
	written := make([]int64, count)
	var group sync.WaitGroup
	var begun atomic.Int64
	for range writers {
		group.Go(func() {
			for n := int(begun.Add(1)); n <= count && !s.Failed(); n = int(begun.Add(1)) {
				written[n-1] = write()
			}
		})
	}
	s.Cleanup(group.Wait)
	return func() []int64 {
		group.Wait()
		slices.Sort(written)
		return written
	}
}

// method has the paths of a streaming call.
type method struct{ grpc, json string }

// stream is an open call.
type stream struct {
	s *session
	// grpc is nil for JSON, where the client's side ends after the first requests.
	grpc  grpc.ClientStream
	lines *bufio.Reader
}

// open begins a call, and sends requests without waiting for a response.
func (s *session) open(m method, requests ...proto.Message) *stream {
	if !s.isJSON {
		call, err := s.connection.NewStream(s.ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, m.grpc)
		check(s, m.grpc, err, nil)
		opened := &stream{s: s, grpc: call}
		for _, request := range requests {
			opened.send(request)
		}
		return opened
	}
	var body bytes.Buffer
	for _, request := range requests {
		body.Write(append(member.Must(protojson.Marshal(request)), '\n'))
	}
	response, err := http.DefaultClient.Do(member.Must(http.NewRequestWithContext(s.ctx, http.MethodPost, s.member.URL()+m.json, &body)))
	check(s, m.json, err, nil)
	s.Cleanup(func() { _ = response.Body.Close() })
	return &stream{s: s, lines: bufio.NewReader(response.Body)}
}

func (c *stream) send(request proto.Message) { check(c.s, "send", c.grpc.SendMsg(request), nil) }

func (c *stream) halfClosed() *stream {
	if c.grpc != nil {
		check(c.s, "half-close", c.grpc.CloseSend(), nil)
	}
	return c
}

// receive returns io.EOF at a good end. As in gRPC, a broken connection is Unavailable.
func (c *stream) receive(response proto.Message) error {
	if c.grpc != nil {
		return c.grpc.RecvMsg(response)
	}
	text, err := c.lines.ReadBytes('\n')
	if len(text) == 0 && (err == io.EOF || c.s.ctx.Err() != nil) {
		return err
	} else if len(text) == 0 {
		return status.Error(codes.Unavailable, err.Error())
	}
	var line struct {
		Result json.RawMessage
		Error  struct {
			Code    codes.Code
			Message string
		}
	}
	if err := json.Unmarshal(text, &line); err != nil {
		return err
	}
	if line.Error.Code != codes.OK {
		return status.Error(line.Error.Code, line.Error.Message)
	}
	return protojson.Unmarshal(line.Result, response)
}

// next fills and returns a response.
func next[T proto.Message](c *stream, response T) T {
	c.s.Helper()
	check(c.s, "next response", c.receive(response), nil)
	return response
}
