package wire

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	election "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	locks "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	lockLock         = "/v3lockpb.Lock/Lock"
	lockUnlock       = "/v3lockpb.Lock/Unlock"
	electionCampaign = "/v3electionpb.Election/Campaign"
	electionProclaim = "/v3electionpb.Election/Proclaim"
	electionLeader   = "/v3electionpb.Election/Leader"
	electionResign   = "/v3electionpb.Election/Resign"

	// The services pass on the errors of their own requests without a code.
	lockLeaseNotFound = "Unknown: etcdserver: requested lease not found"
	sessionExpired    = "Unknown: mutex: session is expired"
	noLeader          = "Unknown: election: no leader"
	notLeader         = "Unknown: election: not leader"
	missingLeader     = `Unknown: "leader" field must be provided`
)

func lock(id, name string, lease int64) step {
	return step{id: id, method: lockLock, request: &locks.LockRequest{Name: b(name), Lease: lease}}
}

func unlock(id, key string) step {
	return step{id: id, method: lockUnlock, request: &locks.UnlockRequest{Key: b(key)}}
}

func campaign(id, name string, lease int64, value string) step {
	return step{id: id, method: electionCampaign, request: &election.CampaignRequest{Name: b(name), Lease: lease, Value: b(value)}}
}

func proclaim(id string, leader *election.LeaderKey, value string) step {
	return step{id: id, method: electionProclaim, request: &election.ProclaimRequest{Leader: leader, Value: b(value)}}
}

func resign(id string, leader *election.LeaderKey) step {
	return step{id: id, method: electionResign, request: &election.ResignRequest{Leader: leader}}
}

func leaderOf(id, name string) step {
	return step{id: id, method: electionLeader, request: &election.LeaderRequest{Name: b(name)}}
}

// elected is a scenario of a leader: its campaign is answered at once, and the further steps may use its key.
func elected(id string, call step, further func(leader *election.LeaderKey) []step) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		response, err := election.NewElectionClient(m.connection).Campaign(ctx, call.request.(*election.CampaignRequest))
		if err != nil {
			return nil, err
		}
		result := outcome{"status.code": codes.OK.String()}
		flatten(result, "elected", response.ProtoReflect())
		return result, result.recordAll(m, further(response.Leader))
	}}
}

// queue is a watch on the keys of a lock or an election, from the present on.
type queue struct {
	pb.Watch_WatchClient
}

func (m *server) watchQueue(ctx context.Context, name string) (*queue, error) {
	stream, err := pb.NewWatchClient(m.connection).Watch(ctx)
	if err != nil {
		return nil, err
	}
	if err := stream.Send(creates(&pb.WatchCreateRequest{Key: b(name + "/"), RangeEnd: b(name + "0")}).request); err != nil {
		return nil, err
	}
	_, err = stream.Recv()
	return &queue{stream}, err
}

// changes awaits the next change of the queue.
func (q *queue) changes() error {
	response, err := q.Recv()
	if err == nil && len(response.Events) == 0 {
		err = fmt.Errorf("no event in %v", response)
	}
	return err
}

// waits is a scenario with a call that joins the queue of a name, and responds only after the other steps.
func waits(id, name string, call step, others ...step) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		joined, err := m.watchQueue(ctx, name)
		if err != nil {
			return nil, err
		}
		type answer struct {
			response outcome
			err      error
		}
		answers := make(chan answer, 1)
		go func() {
			response, err := askGRPC(m.connection, call)
			answers <- answer{response, err}
		}()
		if err := joined.changes(); err != nil {
			return nil, err
		}
		result := outcome{"status.code": codes.OK.String()}
		for i, s := range others {
			select {
			case early := <-answers:
				return nil, fmt.Errorf("the call did not wait for step %d: %v, %w", i, early.response, early.err)
			default:
			}
			if err := result.recordAll(m, []step{s}); err != nil {
				return nil, err
			}
		}
		last := <-answers
		if last.err != nil {
			return nil, last.err
		}
		return result, result.record("waited", call, last.response)
	}}
}

// givesUp is a scenario with a call that joins the queue of a name with a key, and is cancelled. The key must vanish.
func givesUp(id, name, key, method string, request, response proto.Message) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		joined, err := m.watchQueue(ctx, name)
		if err != nil {
			return nil, err
		}
		waiting, giveUp := context.WithCancel(ctx)
		defer giveUp()
		failure := make(chan error, 1)
		go func() { failure <- m.connection.Invoke(waiting, method, request, response, grpc.StaticMethod()) }()
		if err := joined.changes(); err != nil {
			return nil, fmt.Errorf("joining: %w", err)
		}
		giveUp()
		// An etcd that has not begun to wait forgets the key.
		if m.Kind.Name != "kontiki" {
			if _, err := m.ask(unlock("", key)); err != nil {
				return nil, err
			}
		}
		if err := joined.changes(); err != nil {
			return nil, fmt.Errorf("leaving: %w", err)
		}
		return outcome{"status.code": codes.OK.String(), "waited": status.Code(<-failure).String()}, nil
	}}
}

// turn is a step beside an observer, and the number of responses that the observer then awaits.
type turn struct {
	steps     []step
	responses int
}

// observes is a scenario with an observer of an election.
func observes(id, name string, turns ...turn) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		stream, err := election.NewElectionClient(m.connection).Observe(ctx, &election.LeaderRequest{Name: b(name)})
		if err != nil {
			return nil, err
		}
		result := outcome{"status.code": codes.OK.String()}
		count := 0
		for _, one := range turns {
			if err := result.recordAll(m, one.steps); err != nil {
				return nil, err
			}
			for range one.responses {
				response, err := stream.Recv()
				if err != nil {
					return nil, fmt.Errorf("response %d: %w", count, err)
				}
				flatten(result, fmt.Sprintf("observed.%d", count), response.ProtoReflect())
				count++
			}
		}
		return result, nil
	}}
}

func then(responses int, steps ...step) turn { return turn{steps, responses} }

// lockSteps: the Lock service. Its keys are those that the client libraries use.
func lockSteps() []step {
	var steps []step
	add := func(more ...step) { steps = append(steps, more...) }
	add(chooses("lock/chosen", lock("", "l", 0), func(lease int64) []step {
		key := fmt.Sprintf("l/%x", lease)
		return []step{get("", &pb.RangeRequest{Key: b(key)}), timeToLive("", lease), unlock("", key), timeToLive("", lease), revoke("", lease)}
	}), compact("lock/forget-chosen", 3))
	for _, lease := range []int64{-5, 1, 2, 3, 0x1a, 0x1b, 0x1c, 0x1d} {
		add(grantFor(fmt.Sprintf("lock/grant-%d", lease), lease, hour))
	}
	add(
		lock("lock/lock", "l", 0x1a),
		all("lock/locked"),
		timeToLive("lock/live", 0x1a),
		lock("lock/again", "l", 0x1a),
		lock("lock/other-name", "other", 0x1a),
		lock("lock/longer-name", "l/m", 1),
		lock("lock/empty-name", "", 1),
		lock("lock/binary-name", "\x00\xff", 1),
		lock("lock/negative-lease", "negative", -5),
		lock("lock/unknown-lease", "l", 77).refused(lockLeaseNotFound),
		lock("lock/unknown-lease-of-free-lock", "free", 77).refused(lockLeaseNotFound),
		raw("lock/unknown-field", lockLock, 0x0a, 0x01, 'u', 0x10, 0x01, 0xa2, 0x06, 0x02, 'x', 'y'),
		all("lock/names"),
		unlock("lock/unlock", "other/1a"),
		unlock("lock/unlock-again", "other/1a"),
		unlock("lock/unlock-any-key", "negative/-5"),
		unlock("lock/unlock-absent", "absent"),
		unlock("lock/unlock-empty-key", "").refused("Unknown: etcdserver: key is not provided"),
		all("lock/unlocked"),

		// Keys of a longer name are below the shorter one, and keep its lock, too.
		waits("lock/wait", "l", lock("", "l", 0x1b), all(""), unlock("", "l/1a"), all(""), unlock("", "l/m/1")),
		waits("lock/wait-for-revocation", "l", lock("", "l", 0x1c), all(""), revoke("", 0x1b)),
		putOn("lock/queue", 2, "l/2", ""),
		waits("lock/wait-in-order", "l", lock("", "l", 3), all(""), unlock("", "l/1c"), all(""), unlock("", "l/2")),
		waits("lock/wait-for-nothing", "l", lock("", "l", 2).refused(sessionExpired), all(""), unlock("", "l/2"), unlock("", "l/3")),
		set("lock/foreign-key", "l/foreign", "any key below the name"),
		waits("lock/wait-for-foreign-key", "l", lock("", "l", 2), all(""), unlock("", "l/foreign")),
		all("lock/waited"),
		givesUp("lock/give-up", "l", "l/3", lockLock, &locks.LockRequest{Name: b("l"), Lease: 3}, &locks.LockResponse{}),
		all("lock/given-up"),
		revoke("lock/revoke", 2),
		all("lock/revoked"),
		lock("lock/lock-after-revocation", "l", 3),
		unlock("lock/unlock-after-revocation", "l/3"),
	)
	return steps
}

// electionSteps: the Election service.
func electionSteps() []step {
	var steps []step
	add := func(more ...step) { steps = append(steps, more...) }
	add(chooses("election/chosen", campaign("", "e", 0, "1"), func(lease int64) []step {
		return []step{all(""), timeToLive("", lease), revoke("", lease), leaderOf("", "e").refused(noLeader)}
	}), compact("election/forget-chosen", 3))
	for _, lease := range []int64{1, 2, 3, 0x1a, 0x1b, 0x1c, 0x1d} {
		add(grantFor(fmt.Sprintf("election/grant-%d", lease), lease, hour))
	}
	// by is a leader key with a change.
	by := func(leader *election.LeaderKey, change func(*election.LeaderKey)) *election.LeaderKey {
		changed := proto.Clone(leader).(*election.LeaderKey)
		change(changed)
		return changed
	}
	earlier := func(key *election.LeaderKey) { key.Rev-- }
	unnamed := func(key *election.LeaderKey) { key.Name = nil }
	keyless := func(key *election.LeaderKey) { key.Key = nil }
	otherLease := func(key *election.LeaderKey) { key.Lease = 2 }
	unknownLease := func(key *election.LeaderKey) { key.Lease = 77 }
	add(
		leaderOf("election/nobody", "e").refused(noLeader),
		leaderOf("election/nobody-unnamed", "").refused(noLeader),
		proclaim("election/proclaim-without-leader", nil, "1").refused(missingLeader),
		resign("election/resign-without-leader", nil).refused(missingLeader),
		campaign("election/unknown-lease", "e", 77, "1").refused(lockLeaseNotFound),
		elected("election/elected", campaign("", "e", 0x1a, "1"), func(leader *election.LeaderKey) []step {
			return []step{
				leaderOf("", "e"),
				campaign("", "e", 0x1a, "1"),
				campaign("", "e", 0x1a, "2"),
				leaderOf("", "e"),
				proclaim("", leader, "3"),
				proclaim("", leader, "3"),
				proclaim("", leader, ""),
				proclaim("", by(leader, unnamed), "4"),
				proclaim("", by(leader, otherLease), "5"),
				timeToLive("", 2),
				proclaim("", by(leader, unknownLease), "never").refused(lockLeaseNotFound),
				proclaim("", by(leader, earlier), "never").refused(notLeader),
				proclaim("", by(leader, keyless), "never").refused("Unknown: etcdserver: key is not provided"),
				leaderOf("", "e"),
				resign("", by(leader, earlier)),
				leaderOf("", "e"),
				resign("", leader),
				resign("", leader),
				proclaim("", leader, "never").refused(notLeader),
				leaderOf("", "e").refused(noLeader),
			}
		}),
		elected("election/unnamed", campaign("", "", 1, ""), func(leader *election.LeaderKey) []step {
			return []step{leaderOf("", ""), all(""), resign("", leader)}
		}),
		elected("election/wait", campaign("", "e", 1, "first"), func(leader *election.LeaderKey) []step {
			return []step{
				waits("", "e", campaign("", "e", 2, "second"), leaderOf("", "e"), proclaim("", leader, "still first"), resign("", leader)),
				leaderOf("", "e"),
				waits("", "e", campaign("", "e", 3, "third"), leaderOf("", "e"), revoke("", 2)),
				leaderOf("", "e"),
				givesUp("", "e", "e/1", electionCampaign, &election.CampaignRequest{Name: b("e"), Lease: 1, Value: b("never")}, &election.CampaignResponse{}),
				all(""),
				waits("", "e", campaign("", "e", 1, "gone"), unlock("", "e/1"), unlock("", "e/3")),
				leaderOf("", "e").refused(noLeader),
			}
		}),
		observes("election/observe-from-nobody", "o",
			then(1, campaign("", "o", 0x1b, "1")),
			then(1, campaign("", "o", 0x1b, "2")),
			then(1, set("", "o/1b", "3")),
			then(0, putOn("", 0x1c, "o/1c", "next")),
			then(1, unlock("", "o/1b")),
			then(1, putOn("", 0x1c, "o/1c", "still next")),
			then(1, revoke("", 0x1c), campaign("", "o", 0x1d, "last"))),
		observes("election/observe", "o", then(1), then(0, set("", "o/later", "not yet")), then(1, unlock("", "o/1d"))),
		all("election/end"),
	)
	return steps
}
