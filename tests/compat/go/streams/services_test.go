package streams

import (
	"crypto/sha256"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

var (
	renewMethod    = method{"/etcdserverpb.Lease/LeaseKeepAlive", "/v3/lease/keepalive"}
	observeMethod  = method{"/v3electionpb.Election/Observe", "/v3/election/observe"}
	snapshotMethod = method{"/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot"}
)

const ttlSeconds = 3600

func (s *session) grant() int64 {
	lease, err := pb.NewLeaseClient(s.connection).LeaseGrant(s.ctx, &pb.LeaseGrantRequest{TTL: ttlSeconds})
	check(s, "grant", err, nil)
	return lease.ID
}

// renewals: each request has its response, in order, also for a repeated or unknown lease. The stream ends after the last.
func renewals(s *session) {
	const unknown = 7
	one, other := s.grant(), s.grant()
	ids := []int64{other, one, one, unknown, other, unknown, one}
	var requests []proto.Message
	for _, id := range ids {
		requests = append(requests, &pb.LeaseKeepAliveRequest{ID: id})
	}
	revision := s.put(1, "a")
	s.concurrently(burst, func() int64 { return s.put(1, "a") })
	c := s.open(renewMethod, requests...).halfClosed()
	for _, id := range ids {
		response := next(c, &pb.LeaseKeepAliveResponse{})
		check(s, "id", response.ID, id)
		check(s, "renewed", response.TTL == ttlSeconds, id != unknown)
		check(s, "revision never falls", response.Header.Revision >= revision, true)
		revision = response.Header.Revision
	}
	check(s, "end", c.receive(&emptypb.Empty{}), io.EOF)
}

func (s *session) campaign() *election.LeaderKey {
	won, err := election.NewElectionClient(s.connection).Campaign(s.ctx, &election.CampaignRequest{Name: s.key("e"), Lease: s.grant()})
	check(s, "campaign", err, nil)
	return won.Leader
}

// observe returns a stream that has reported the leader.
func (s *session) observe(leader *election.LeaderKey) *stream {
	c := s.open(observeMethod, &election.LeaderRequest{Name: leader.Name}).halfClosed()
	check(s, "leader", next(c, &election.LeaderResponse{}).Kv.CreateRevision, leader.Rev)
	return c
}

// observer: each proclamation has a message with its own revision, despite compactions. A resignation has none.
func observer(s *session) {
	client, leader := election.NewElectionClient(s.connection), s.campaign()
	c := s.observe(leader)
	expect := func(revision int64) {
		response := next(c, &election.LeaderResponse{})
		check(s, "revision of the value", response.Kv.ModRevision, revision)
		check(s, "revision of the header", response.Header.Revision, revision)
	}
	proclaim := func() int64 { return s.revisionOf(client.Proclaim(s.ctx, &election.ProclaimRequest{Leader: leader})) }
	// After this message, the observer's watch has caught up.
	expect(proclaim())
	for _, revision := range s.concurrently(burst, func() int64 { return s.compact(proclaim()) })() {
		expect(revision)
	}
	s.revisionOf(client.Resign(s.ctx, &election.ResignRequest{Leader: leader}))
	expect(s.campaign().Rev)
}

// snapshot: full pieces count down to zero, the digest follows alone, and the stream ends. No message has a header.
func snapshot(s *session) {
	const pieceBytes = 32 << 10
	s.put(3*pieceBytes, "a")
	s.concurrently(burst, func() int64 { return s.put(1, "b") })
	c, digest := s.open(snapshotMethod, &pb.SnapshotRequest{}).halfClosed(), sha256.New()
	piece := next(c, &pb.SnapshotResponse{})
	for left := int(piece.RemainingBytes) + len(piece.Blob); left > 0; piece = next(c, &pb.SnapshotResponse{}) {
		check(s, "size", len(piece.Blob), min(left, pieceBytes))
		left -= len(piece.Blob)
		check(s, "remaining bytes", int(piece.RemainingBytes), left)
		check(s, "header", piece.Header, nil)
		digest.Write(piece.Blob)
	}
	check(s, "digest", proto.Equal(piece, &pb.SnapshotResponse{Blob: digest.Sum(nil), Version: piece.Version}), true)
	check(s, "end", c.receive(&emptypb.Empty{}), io.EOF)
}

// shutdown: open streams end without a further response, and with a code after which clients resume.
func shutdown(s, json *session) {
	leader := s.campaign()
	open := map[string]*stream{"renewals": s.open(renewMethod, &pb.LeaseKeepAliveRequest{ID: leader.Lease})}
	next(open["renewals"], &pb.LeaseKeepAliveResponse{})
	for _, one := range []*session{s, json} {
		open[fmt.Sprint("watch, JSON ", one.isJSON)] = one.watch(one.create("a", nil))
		open[fmt.Sprint("observer, JSON ", one.isJSON)] = one.observe(leader)
	}
	// jetcd leaves such a stream behind: it is half-closed, and its only watch was rejected.
	open["spent"] = s.open(watchMethod, s.create("a", &pb.WatchCreateRequest{StartRevision: -1})).halfClosed()
	check(s, "rejected", next(open["spent"], &pb.WatchResponse{}).Canceled, true)
	s.member.Stop(s)
	for name, c := range open {
		// etcd's JSON gateway races with its server, so the code differs from run to run.
		varies := c.s.isJSON && s.member.Kind.Name != "kontiki"
		if err := c.receive(&emptypb.Empty{}); err == nil || status.Code(err) != codes.Unavailable && !varies {
			s.Errorf("%s: the stream ends with %v", name, err)
		}
	}
}
