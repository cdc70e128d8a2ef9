package wire

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	leaseGrant      = "/etcdserverpb.Lease/LeaseGrant"
	leaseRevoke     = "/etcdserverpb.Lease/LeaseRevoke"
	leaseKeepAlive  = "/etcdserverpb.Lease/LeaseKeepAlive"
	leaseTimeToLive = "/etcdserverpb.Lease/LeaseTimeToLive"
	leaseLeases     = "/etcdserverpb.Lease/LeaseLeases"

	leaseExists = "FailedPrecondition: etcdserver: lease already exists"
	ttlTooLarge = "OutOfRange: etcdserver: too large lease TTL"

	// hour is the shortest time to live, in seconds, of leases that must outlive the script on any machine.
	hour = 3600
	// ttlMax is etcd's largest time to live.
	ttlMax = 9_000_000_000
	// ttlMin is the shortest time to live that the members grant.
	ttlMin = 2 * time.Second
)

// grant asks for a lease. The leases of the script have different times to live, because etcd lists them in the order
// of their expiry.
func grant(id string, lease int64) step { return grantFor(id, lease, hour+100*lease) }

func grantFor(id string, lease, seconds int64) step {
	return step{id: id, method: leaseGrant, request: &pb.LeaseGrantRequest{ID: lease, TTL: seconds}}
}

func revoke(id string, lease int64) step {
	return step{id: id, method: leaseRevoke, request: &pb.LeaseRevokeRequest{ID: lease}}
}

// renew is a keep-alive stream with one request.
func renew(id string, lease int64) step {
	return step{id: id, method: leaseKeepAlive, request: &pb.LeaseKeepAliveRequest{ID: lease}}
}

func leases(id string) step {
	return step{id: id, method: leaseLeases, request: &pb.LeaseLeasesRequest{}}
}

// putOn puts a key on a lease.
func putOn(id string, lease int64, key, value string) step {
	return put(id, &pb.PutRequest{Key: b(key), Value: b(value), Lease: lease})
}

func opSetOn(lease int64, key, value string) *pb.RequestOp {
	return opPut(&pb.PutRequest{Key: b(key), Value: b(value), Lease: lease})
}

// timeToLive asks for a lease with its keys.
func timeToLive(id string, lease int64) step {
	return steady(step{id: id, method: leaseTimeToLive, request: &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}})
}

// steady replaces what differs between two responses of one server to LeaseTimeToLive: seconds that have passed, and
// the order of keys.
func steady(s step) step {
	return step{id: s.id, play: func(m *server) (outcome, error) {
		response, err := m.ask(s)
		if err != nil {
			return nil, err
		}
		granted, _ := strconv.ParseInt(response["response.grantedTTL"], 10, 64)
		left, _ := strconv.ParseInt(response["response.TTL"], 10, 64)
		if granted/2 < left && left <= granted {
			response["response.TTL"] = "more than half"
		}
		count, _ := strconv.Atoi(response["response.keys.length"])
		var keys []string
		for i := range count {
			keys = append(keys, response[fmt.Sprintf("response.keys[%d]", i)])
		}
		slices.Sort(keys)
		for i, key := range keys {
			response[fmt.Sprintf("response.keys[%d]", i)] = key
		}
		return response, nil
	}}
}

// record adds the response to one step of a scenario under a name. Every server must accept or refuse it as expected.
func (o outcome) record(name string, s step, response outcome) error {
	if verdict := response.verdict(); verdict != s.want {
		return fmt.Errorf("%s: expected %s, got %s", name, quoted(s.want), quoted(verdict))
	}
	for path, value := range response {
		o[name+"."+path] = value
	}
	return nil
}

// recordAll sends the steps of a scenario one after the other.
func (o outcome) recordAll(m *server, steps []step) error {
	for i, s := range steps {
		response, err := m.ask(s)
		if err != nil {
			return err
		}
		if err := o.record(fmt.Sprintf("step %d", i), s, response); err != nil {
			return err
		}
	}
	return nil
}

// chooses is a scenario whose first request makes the server choose the id of a lease. The further requests may name
// it.
func chooses(id string, first step, further func(lease int64) []step) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		response, err := m.ask(first)
		if err != nil {
			return nil, err
		}
		lease := leaseOf(response)
		if lease <= 0 {
			return nil, fmt.Errorf("no positive lease in %v", response)
		}
		result := outcome{"status.code": codes.OK.String()}
		if err := result.record("first", first, response); err != nil {
			return nil, err
		}
		if err := result.recordAll(m, further(lease)); err != nil {
			return nil, err
		}
		names := strings.NewReplacer(fmt.Sprint(lease), "CHOSEN", fmt.Sprintf("%x", lease), "CHOSEN")
		for path, value := range result {
			result[path] = names.Replace(value)
		}
		return result, nil
	}}
}

// leaseOf is the lease that a response names: in a field, or at the end of the key of a lock.
func leaseOf(response outcome) int64 {
	for _, field := range []string{"response.ID", "response.leader.lease"} {
		if lease, err := strconv.ParseInt(response[field], 10, 64); err == nil {
			return lease
		}
	}
	key := strings.Trim(response["response.key"], `"`)
	lease, _ := strconv.ParseInt(key[strings.LastIndexByte(key, '/')+1:], 16, 64)
	return lease
}

// beat is one action of a client on a keep-alive stream.
type beat struct {
	// leases are named by as many requests, all sent before the first response is read.
	leases []int64
	// beside is a unary request, which must be accepted.
	beside *step
}

func renews(leases ...int64) beat { return beat{leases: leases} }
func meanwhile(s step) beat       { return beat{beside: &s} }

// keeps is a scenario on one keep-alive stream, which the client half-closes at the end.
func keeps(id string, beats ...beat) step {
	s := step{id: id}
	s.play = func(m *server) (outcome, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		// A stream with this metadata ends without a leader. With one it is like any other.
		stream, err := pb.NewLeaseClient(m.connection).LeaseKeepAlive(metadata.AppendToOutgoingContext(ctx, "hasleader", "true"))
		if err != nil {
			return nil, err
		}
		result := outcome{}
		count := 0
		for i, one := range beats {
			if one.beside != nil {
				if err := result.recordAll(m, []step{*one.beside}); err != nil {
					return nil, fmt.Errorf("beat %d: %w", i, err)
				}
			}
			for _, lease := range one.leases {
				if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: lease}); err != nil {
					return nil, fmt.Errorf("beat %d: %w", i, err)
				}
			}
			for range one.leases {
				response, err := stream.Recv()
				if err != nil {
					return nil, fmt.Errorf("beat %d: %w", i, err)
				}
				flatten(result, fmt.Sprintf("renewal.%d", count), response.ProtoReflect())
				count++
			}
		}
		if err := stream.CloseSend(); err != nil {
			return nil, err
		}
		response, err := stream.Recv()
		if err == nil {
			return nil, fmt.Errorf("a response too many: %v", response)
		}
		result["status.code"], result["status.message"] = codes.OK.String(), ""
		if end := status.Convert(err); err.Error() != "EOF" {
			result["status.code"], result["status.message"] = end.Code().String(), end.Message()
		}
		return result, nil
	}
	return s
}

// expires is a scenario on a watch stream that must last longer than the shortest lease.
func expires(id string, moves ...move) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		begin := time.Now()
		result, err := m.askWatch(step{id: id, watch: func(int64) []move { return moves }})
		if lived := time.Since(begin); err == nil && lived < ttlMin {
			return nil, fmt.Errorf("a lease of %v expired after %v", ttlMin, lived)
		}
		return result, err
	}}
}

// leaseSteps: leases and their keys. All of them live longer than the script.
func leaseSteps() []step {
	steps := []step{
		leases("lease/list-nothing"),
		chooses("lease/chosen", grantFor("", 0, 7*hour), func(lease int64) []step {
			return []step{
				grantFor("", lease, hour).refused(leaseExists),
				putOn("", lease, "chosen", "1"),
				get("", &pb.RangeRequest{Key: b("chosen")}),
				timeToLive("", lease),
				renew("", lease),
				revoke("", lease),
				get("", &pb.RangeRequest{Key: b("chosen")}),
			}
		}),
		// The history is compared at the end, and chosen ids differ.
		compact("lease/forget-chosen", 3),
		grantFor("lease/grant", 1, 3*hour),
		grantFor("lease/grant-shorter", 2, hour),
		grantFor("lease/grant-between", 3, 2*hour),
		leases("lease/list-soonest-first"),
		grantFor("lease/grant-duplicate", 1, 3*hour).refused(leaseExists),
		grantFor("lease/grant-duplicate-of-other-length", 1, hour).refused(leaseExists),
		grantFor("lease/grant-longest", 4, ttlMax),
		grantFor("lease/grant-too-long", 5, ttlMax+1).refused(ttlTooLarge),
		grantFor("lease/grant-much-too-long", 5, math.MaxInt64).refused(ttlTooLarge),
		grantFor("lease/grant-duplicate-too-long", 1, ttlMax+1).refused(ttlTooLarge),
		grantFor("lease/grant-chosen-too-long", 0, ttlMax+1).refused(ttlTooLarge),
		grantFor("lease/grant-negative-id", -7, 4*hour),
		grantFor("lease/grant-largest-id", math.MaxInt64, 5*hour),
		grantFor("lease/grant-smallest-id", math.MinInt64, 6*hour),
		raw("lease/grant-unknown-field", leaseGrant, 0x08, 0x80, 0x40, 0x10, 0x06, 0xa0, 0x06, 0x01),
		leases("lease/list"),
		timeToLive("lease/live", 1),
		timeToLive("lease/live-longest", 4),
		timeToLive("lease/live-negative-id", -7),
		timeToLive("lease/live-refused-grant", 5),
		timeToLive("lease/live-unknown", 77),
		timeToLive("lease/live-zero", 0),
		revoke("lease/revoke-without-keys", 1),
		revoke("lease/revoke-again", 1).refused(leaseNotFound),
		revoke("lease/revoke-unknown", 77).refused(leaseNotFound),
		revoke("lease/revoke-zero", 0).refused(leaseNotFound),
		revoke("lease/revoke-negative-id", -7),
		timeToLive("lease/live-revoked", 1),
		leases("lease/list-without-revoked"),
		grantFor("lease/grant-revoked-id", 1, 3*hour),
	}
	add := func(more ...step) { steps = append(steps, more...) }

	// Keys of a lease.
	add(grant("lease/key-grant", 10), grant("lease/key-grant-other", 11),
		putOn("lease/key-put", 10, "a", "1"),
		get("lease/key-read", &pb.RangeRequest{Key: b("a")}),
		get("lease/key-read-keys-only", &pb.RangeRequest{Key: b("a"), KeysOnly: true}).onNewest(),
		putOn("lease/key-put-again", 10, "a", "2"),
		putOn("lease/key-put-second", 10, "b", "1"),
		timeToLive("lease/key-live", 10),
		steady(step{id: "lease/key-live-without-keys", method: leaseTimeToLive, request: &pb.LeaseTimeToLiveRequest{ID: 10}}),
		put("lease/key-move", &pb.PutRequest{Key: b("a"), Value: b("3"), Lease: 11, PrevKv: true}),
		timeToLive("lease/key-live-after-move", 10),
		timeToLive("lease/key-live-other-after-move", 11),
		put("lease/key-keep", &pb.PutRequest{Key: b("a"), Value: b("4"), IgnoreLease: true, PrevKv: true}),
		put("lease/key-keep-both", &pb.PutRequest{Key: b("a"), IgnoreLease: true, IgnoreValue: true, PrevKv: true}),
		put("lease/key-keep-value", &pb.PutRequest{Key: b("a"), IgnoreValue: true, Lease: 10, PrevKv: true}),
		timeToLive("lease/key-live-after-kept-value", 10),
		putOn("lease/key-unknown-lease", 77, "a", "never").refused(leaseNotFound),
		put("lease/key-ignored-and-given", &pb.PutRequest{Key: b("a"), Value: b("never"), IgnoreLease: true, Lease: 10}).refused(leaseProvided),
		timeToLive("lease/key-live-after-refusals", 10),
		put("lease/key-detach", &pb.PutRequest{Key: b("a"), Value: b("5"), PrevKv: true}),
		put("lease/key-keep-without-lease", &pb.PutRequest{Key: b("a"), Value: b("6"), IgnoreLease: true, PrevKv: true}),
		put("lease/key-detach-and-keep-value", &pb.PutRequest{Key: b("b"), IgnoreValue: true, PrevKv: true}),
		timeToLive("lease/key-live-after-detach", 10),
		revoke("lease/key-revoke-after-detach", 10),
		all("lease/key-detached-stay"),
		putOn("lease/key-revoked-lease", 10, "a", "never").refused(leaseNotFound),
		putOn("lease/key-attach-existing", 11, "a", "7"),
		putOn("lease/key-attach-second", 11, "c", "1"),
		remove("lease/key-delete", &pb.DeleteRangeRequest{Key: b("a"), PrevKv: true}),
		timeToLive("lease/key-live-after-delete", 11),
		set("lease/key-put-after-delete", "a", "8"),
		timeToLive("lease/key-live-after-put", 11),
		revoke("lease/key-revoke", 11),
		all("lease/key-only-attached-vanish"))

	// A revocation of many keys is one revision.
	add(grant("lease/many-grant", 12), grant("lease/many-grant-other", 13))
	for i, key := range []string{"m3", "m1", "m2", "m5", "m4"} {
		add(putOn(fmt.Sprintf("lease/many-put-%d", i), 12+int64(i%2), key, "1"))
	}
	add(timeToLive("lease/many-live", 12), revoke("lease/many-revoke", 12), all("lease/many-left"),
		get("lease/many-before", &pb.RangeRequest{Key: b("m"), RangeEnd: b("n"), Revision: 20}),
		remove("lease/many-delete-rest", &pb.DeleteRangeRequest{Key: b("m"), RangeEnd: b("n"), PrevKv: true}),
		timeToLive("lease/many-live-after-delete", 13),
		revoke("lease/many-revoke-without-keys-left", 13),
		all("lease/many-nothing-left"))

	// Transactions.
	transact := func(name string, ops ...*pb.RequestOp) step {
		return txn("lease/txn-"+name, &pb.TxnRequest{Success: ops})
	}
	add(grant("lease/txn-grant", 14), grant("lease/txn-grant-other", 15),
		transact("put", opSetOn(14, "t1", "1"), opSetOn(15, "t2", "1"), opSet("t3", "1")),
		transact("unknown-lease", opSet("t1", "never"), opSetOn(77, "t2", "never")).refused(leaseNotFound),
		timeToLive("lease/txn-live-after-refusal", 14),
		transact("move", opSetOn(15, "t1", "2"), opSetOn(14, "t2", "2"), opGet("t1")),
		transact("keep", opPut(&pb.PutRequest{Key: b("t1"), Value: b("3"), IgnoreLease: true, PrevKv: true})),
		transact("detach-and-delete", opSet("t1", "4"), opDel("t2")),
		timeToLive("lease/txn-live", 14), timeToLive("lease/txn-live-other", 15),
		transact("nested", opTxn(&pb.TxnRequest{Success: ops(opSetOn(14, "t1", "5"))}), opSetOn(14, "t2", "5")),
		txn("lease/txn-untaken", &pb.TxnRequest{Compare: []*pb.Compare{valueIs("t1", "no")}, Success: ops(opSet("t1", "never")), Failure: ops(opSetOn(15, "t1", "6"))}),
		timeToLive("lease/txn-live-after-nested", 14))
	compares := []struct {
		name   string
		result pb.Compare_CompareResult
	}{{"equal", pb.Compare_EQUAL}, {"greater", pb.Compare_GREATER}, {"less", pb.Compare_LESS}, {"not-equal", pb.Compare_NOT_EQUAL}}
	for _, one := range compares {
		for _, lease := range []int64{13, 14, 0} {
			for i, interval := range [][2]string{{"t2", ""}, {"t3", ""}, {"missing", ""}, {"t", "u"}} {
				compare := compareWith(interval[0], interval[1], pb.Compare_LEASE, one.result, lease, "")
				add(txn(fmt.Sprintf("lease/compare-%s-%d-%d", one.name, lease, i), &pb.TxnRequest{Compare: []*pb.Compare{compare}}))
			}
		}
	}

	// Streams.
	add(grant("lease/keep-grant", 16), grant("lease/keep-grant-other", 17),
		renew("lease/keep-one", 16), renew("lease/keep-unknown", 77), renew("lease/keep-zero", 0), raw("lease/keep-empty-message", leaseKeepAlive),
		keeps("lease/keep-nothing"),
		keeps("lease/keep-several", renews(16), renews(17), renews(16)),
		keeps("lease/keep-in-flight", renews(16, 17, 77, 16, 0, -5, 17, 16)),
		keeps("lease/keep-beside-writes", renews(16), meanwhile(putOn("", 16, "k", "1")), renews(16, 17)),
		keeps("lease/keep-beside-grant", renews(18), meanwhile(grant("", 18)), renews(18)),
		keeps("lease/keep-beside-revocation", renews(16, 17), meanwhile(revoke("", 16)), renews(16, 17), meanwhile(grant("", 16)), renews(16)),
		leases("lease/keep-list"))

	// Each scenario of a watch begins without keys.
	watch := func(name string, moves ...move) {
		add(step{id: "lease/watch-" + name, watch: func(int64) []move { return moves }})
	}
	on := func(lease int64, key string) move { return beside(putOn("", lease, key, "1")) }
	prefix := func() *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("b"), PrevKv: true}
	}
	deletions := prefix()
	deletions.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}
	watch("puts", beside(grant("", 20)), creates(prefix()), on(20, "a"), puts("a", "2"), on(20, "a"), deletes("a", ""))
	watch("revocation", beside(grant("", 21)), on(21, "ac"), on(21, "aa"), on(21, "b"), on(21, "ab"), creates(prefix()), beside(revoke("", 21)))
	watch("revocation-for-several", beside(grant("", 22)), on(22, "ab"), on(22, "aa"), creates(prefix()), creates(&pb.WatchCreateRequest{Key: b("aa")}),
		creates(deletions), beside(revoke("", 22)), puts("a", "1"))
	watch("revocation-without-keys", beside(grant("", 23)), on(23, "a"), puts("a", "2"), creates(prefix()), beside(revoke("", 23)), puts("a", "3"))
	add(step{id: "lease/watch-past-revocation", watch: func(now int64) []move {
		past := prefix()
		past.StartRevision = now + 1
		return []move{beside(grant("", 24)), on(24, "ab"), on(24, "aa"), beside(revoke("", 24)), puts("a", "1"), creates(past).awaiting(2)}
	}})

	// What the restart must keep.
	add(grant("lease/restart-grant", 30), grant("lease/restart-grant-other", 31), grant("lease/restart-grant-revoked", 32), grant("lease/restart-grant-empty", 33),
		putOn("lease/restart-put", 30, "r1", "1"), putOn("lease/restart-put-second", 30, "r2", "1"), putOn("lease/restart-put-moved", 30, "r3", "1"),
		putOn("lease/restart-move", 31, "r3", "2"), putOn("lease/restart-put-detached", 31, "r4", "1"), set("lease/restart-detach", "r4", "2"),
		putOn("lease/restart-put-revoked", 32, "r5", "1"), revoke("lease/restart-revoke", 32),
		leases("lease/restart-list"))
	return steps
}

// restartedLeaseSteps: a restart keeps the leases and their keys. At the end, leases expire.
func restartedLeaseSteps() []step {
	steps := []step{
		leases("lease/restarted-list"),
		all("lease/restarted-content"),
		timeToLive("lease/restarted-live", 30),
		timeToLive("lease/restarted-live-other", 31),
		timeToLive("lease/restarted-live-revoked", 32),
		timeToLive("lease/restarted-live-longest", 4),
		renew("lease/restarted-keep", 30),
		grant("lease/restarted-grant-duplicate", 30).refused(leaseExists),
		putOn("lease/restarted-put-revoked", 32, "r5", "never").refused(leaseNotFound),
		putOn("lease/restarted-put", 33, "r6", "1"),
		revoke("lease/restarted-revoke", 30),
		revoke("lease/restarted-revoke-other", 31),
		all("lease/restarted-left"),
		expires("lease/expiry", beside(grantFor("", 40, 1)), beside(putOn("", 40, "ab", "1")), beside(putOn("", 40, "aa", "1")), beside(putOn("", 33, "ac", "1")),
			creates(&pb.WatchCreateRequest{Key: b("a"), RangeEnd: b("b"), PrevKv: true}), beside(renew("", 40)), move{responses: 1}),
		timeToLive("lease/expired-live", 40),
		renew("lease/expired-keep", 40),
		revoke("lease/expired-revoke", 40).refused(leaseNotFound),
		putOn("lease/expired-put", 40, "aa", "never").refused(leaseNotFound),
		all("lease/expired-left"),
	}
	// Nothing after these depends on their expiry.
	for i, seconds := range []int64{math.MinInt64, -1, 0, 1, 2, 3} {
		steps = append(steps, grantFor(fmt.Sprintf("lease/shortest-%d", seconds), 50+int64(i), seconds))
	}
	return steps
}

// randomLeaseSteps are random requests to a few keys and leases.
func randomLeaseSteps() []step {
	d := &dice{Rand: rand.New(rand.NewPCG(*seed, 1)), newest: true}
	var steps []step
	for i := range randomRequests {
		d.keeps = d.chance(4)
		id := fmt.Sprintf("random-lease/%d", i)
		lease := 1 + d.Int64N(4)
		var s step
		switch d.IntN(12) {
		case 0, 1:
			s = grant(id, lease)
		case 2:
			s = revoke(id, lease)
		case 3:
			s = timeToLive(id, lease)
		case 4:
			s = renew(id, lease)
		case 5:
			s = leases(id)
		case 6:
			s = remove(id, d.deletion())
		case 7, 8:
			request := d.put()
			d.lease(request)
			s = put(id, request)
		default:
			request := d.transaction(0)
			d.leases(request)
			s = txn(id, request)
		}
		s.undecided = true
		steps = append(steps, s)
	}
	return steps
}

// lease puts most keys on one of the leases, which may not exist.
func (d *dice) lease(request *pb.PutRequest) {
	if !request.IgnoreLease && !d.chance(3) {
		request.Lease = 1 + d.Int64N(4)
	}
}

// leases does so with all puts of a transaction, and makes some of its compares about leases.
func (d *dice) leases(request *pb.TxnRequest) {
	for i, compare := range request.Compare {
		if d.chance(2) {
			request.Compare[i] = compareWith(string(compare.Key), string(compare.RangeEnd), pb.Compare_LEASE, compare.Result, d.Int64N(5), "")
		}
	}
	for _, op := range slices.Concat(request.Success, request.Failure) {
		if one := op.GetRequestPut(); one != nil {
			d.lease(one)
		}
		if nested := op.GetRequestTxn(); nested != nil {
			d.leases(nested)
		}
	}
}
