package streams

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"kontiki/tests/member"
)

var (
	watchMethod     = method{"/etcdserverpb.Watch/Watch", "/v3/watch"}
	progressRequest = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
)

// create returns the request for a watch of a prefix.
func (s *session) create(name string, options *pb.WatchCreateRequest) *pb.WatchRequest {
	create := &pb.WatchCreateRequest{Key: s.key(name), RangeEnd: s.key(name + "\xff")}
	proto.Merge(create, options)
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

// watch opens a stream, and waits until its watches are created.
func (s *session) watch(requests ...proto.Message) *stream {
	c := s.open(watchMethod, requests...)
	for id := range requests {
		response := next(c, &pb.WatchResponse{})
		check(s, "created without events", response.Created && len(response.Events) == 0, true)
		check(s, "id", response.WatchId, int64(id))
	}
	return c
}

// expect reads a response with a number of events, all of the revision in its header.
func (c *stream) expect(revision int64, events int) *pb.WatchResponse {
	c.s.Helper()
	response := next(c, &pb.WatchResponse{})
	check(c.s, "compacted revision", response.CompactRevision, 0)
	check(c.s, "events", len(response.Events), events)
	check(c.s, "revision of the header", response.Header.Revision, revision)
	for _, event := range response.Events {
		check(c.s, "revision of an event", event.Kv.ModRevision, revision)
	}
	return response
}

// revisions: each watch gets one response for each revision, and the stream has them in the order of the revisions.
func revisions(s *session) {
	c := s.watch(s.create("a", nil), s.create("b", nil)).halfClosed()
	for range 3 {
		for _, revision := range s.concurrently(burst/2, func() int64 { return s.put(1, "a1", "b1", "a2", "b2", "c") })() {
			check(s, "sum of the ids", c.expect(revision, 2).WatchId+c.expect(revision, 2).WatchId, 1)
		}
	}
}

// past: revisions from before the watch share a response, which has the current revision. Later ones do not.
func past(s *session) {
	put := func() int64 { return s.put(1, "a") }
	first, current := s.concurrently(burst, put)()[0], s.put(1, "b")
	c := s.watch(s.create("a", &pb.WatchCreateRequest{StartRevision: first}))
	response := next(c, &pb.WatchResponse{})
	check(s, "events", len(response.Events), burst)
	check(s, "revision", response.Header.Revision, current)
	for _, revision := range s.concurrently(burst, put)() {
		c.expect(revision, 1)
	}
}

// firstProgress: a request for progress right behind that for a watch gets a response. The two may come in any order.
func firstProgress(s *session) {
	current := s.put(1, "a")
	c := s.open(watchMethod, s.create("a", nil), progressRequest)
	check(s, "sum of the ids", c.expect(current, 0).WatchId+c.expect(current, 0).WatchId, -1)
}

// progress: the response follows the events of all completed writes, and has the last revision.
func progress(s *session) {
	c := s.watch(s.create("a", nil))
	for range 10 {
		written := s.concurrently(writers, func() int64 { return s.put(50_000, "a") })()
		c.send(progressRequest)
		for _, revision := range written {
			c.expect(revision, 1)
		}
		check(s, "id", c.expect(written[writers-1], 0).WatchId, -1)
	}
}

// cancellation: no event of a watch follows its cancellation, and the other watch of the stream misses none.
func cancellation(s *session) {
	c := s.watch(s.create("a", nil), s.create("a", nil))
	wait := s.concurrently(burst/2, func() int64 { return s.put(1, "a") })
	for seen, isCancelled := 0, false; seen < burst/2 || !isCancelled; {
		response := next(c, &pb.WatchResponse{})
		check(s, "has one event", len(response.Events) == 1, !response.Canceled)
		if response.WatchId == 0 {
			check(s, "cancelled before", isCancelled, false)
			isCancelled = response.Canceled
		} else if seen++; seen == 1 {
			c.send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{}}})
		}
	}
	wait()
	check(s, "id", c.expect(s.put(1, "a"), 1).WatchId, 1)
}

// fragments: a response is split when it reaches the limit of a message, its header included.
func fragments(s *session) {
	const limit, margin, valueBytes = 2 << 20, 8, 1_000_000
	c := s.watch(s.create("a", &pb.WatchCreateRequest{Fragment: true, PrevKv: true, Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT}}))
	deletion := func(more int) int64 {
		s.put(valueBytes, "a1")
		s.put(valueBytes+more, "a2")
		return s.deletePrefix("a")
	}
	room := limit - proto.Size(c.expect(deletion(0), 2))
	check(s, "fragment below the limit", c.expect(deletion(room-margin), 2).Fragment, false)
	revision := deletion(room + margin)
	check(s, "first fragment", c.expect(revision, 1).Fragment, true)
	check(s, "last fragment", c.expect(revision, 1).Fragment, false)
}

// compactions: a compaction right behind each write takes no event from a watch.
func compactions(s *session) {
	c := s.watch(s.create("a", nil))
	for _, revision := range s.concurrently(burst, func() int64 { return s.compact(s.put(1, "a")) })() {
		c.expect(revision, 1)
	}
}

// largeRevision: a large deletion arrives in one response, although compactions at it and behind it follow at once. A watch
// of other keys survives as well.
func largeRevision(s *session) {
	const transactions, keys = 30, 100
	for transaction := range transactions {
		var names []string
		for key := range keys {
			names = append(names, fmt.Sprint("a", transaction*keys+key))
		}
		s.put(1000, names...)
	}
	c, other := s.watch(s.create("a", &pb.WatchCreateRequest{PrevKv: true})), s.watch(s.create("b", nil))
	wait := s.concurrently(1, func() int64 {
		s.compact(s.deletePrefix("a"))
		s.put(1, "a")
		return s.compact(s.put(1, "a", "b"))
	})
	// The client reads meanwhile, so that a slow machine does not make it a stalled one.
	deletion := next(c, &pb.WatchResponse{})
	last := wait()[0]
	check(s, "events", len(deletion.Events), transactions*keys)
	check(s, "revision", deletion.Header.Revision, last-2)
	c.expect(last-1, 1)
	c.expect(last, 1)
	other.expect(last, 1)
}

// TestFirstEvents: a client that reads only the first event of each response sees all puts of concurrent writers. On a busy
// machine, etcd's watches would lag and get merged responses.
func TestFirstEvents(t *testing.T) {
	const puts = 10_000
	leader, follower := startCluster(t, member.Subject(t))
	s := connect(t, leader, false)
	watches := []*stream{s.watch(s.create("a", nil)), connect(t, follower, false).watch(s.create("a", nil))}
	s.concurrently(puts, func() int64 { return s.put(100, "a") })
	for version := range int64(puts) {
		for _, c := range watches {
			check(s, "version", next(c, &pb.WatchResponse{}).Events[0].Kv.Version, version+1)
		}
	}
}
