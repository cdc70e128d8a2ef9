package wire

import (
	"fmt"
	"net/http"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"kontiki/tests/member"
)

// The refusals of the Cluster and Maintenance services.
const (
	badMemberURLs     = "InvalidArgument: etcdserver: given member URLs are invalid"
	memberNotFound    = "NotFound: etcdserver: member not found"
	peerURLExists     = "FailedPrecondition: etcdserver: Peer URLs already exists"
	notLearner        = "FailedPrecondition: etcdserver: can only promote a learner member"
	learnerNotReady   = "FailedPrecondition: etcdserver: can only promote a learner member which is in sync with leader"
	tooManyLearners   = "FailedPrecondition: etcdserver: too many learner members in cluster"
	notEnoughStarted  = "Unknown: etcdserver: re-configuration failed due to not enough started members"
	noSpace           = "ResourceExhausted: etcdserver: mvcc: database space exceeded"
	corruptCluster    = "DataLoss: etcdserver: corrupt cluster"
	badLeaderTransfer = "FailedPrecondition: etcdserver: bad leader transferee"
)

// firstMember is the id that follows from member.FixedPeerURL and the default cluster token.
const firstMember = 0x8e9e05c52164694d

// unusedPeer is a peer URL without a listener.
const unusedPeer = "http://127.0.0.1:1"

func add(id string, learner bool, urls ...string) step {
	return step{id: id, method: "/etcdserverpb.Cluster/MemberAdd", request: &pb.MemberAddRequest{PeerURLs: urls, IsLearner: learner}}
}

func expel(id string, number uint64) step {
	return step{id: id, method: "/etcdserverpb.Cluster/MemberRemove", request: &pb.MemberRemoveRequest{ID: number}}
}

func promote(id string, number uint64) step {
	return step{id: id, method: "/etcdserverpb.Cluster/MemberPromote", request: &pb.MemberPromoteRequest{ID: number}}
}

func update(id string, number uint64, urls ...string) step {
	return step{id: id, method: "/etcdserverpb.Cluster/MemberUpdate", request: &pb.MemberUpdateRequest{ID: number, PeerURLs: urls}}
}

func members(id string) step {
	return step{id: id, method: memberList, request: &pb.MemberListRequest{Linearizable: true}}
}

// clusterSteps: changes of the member list that one voter can commit alone.
func clusterSteps() []step {
	steps := []step{members("cluster/list")}
	for i, url := range []string{"", "127.0.0.1:1", "http://127.0.0.1", "http://127.0.0.1:1/path", "ftp://127.0.0.1:1", "http://", "http://:1", "http://127.0.0.1:port"} {
		s := add(fmt.Sprintf("cluster/add-bad-url-%d", i), true, url)
		if url != "http://:1" {
			steps = append(steps, s.refused(badMemberURLs))
		}
	}
	return append(steps,
		add("cluster/add-no-url", true).refused(badMemberURLs),
		add("cluster/add-one-bad-url", true, unusedPeer, "nothing").refused(badMemberURLs),
		add("cluster/add-url-of-first", true, member.FixedPeerURL).refused(peerURLExists),
		expel("cluster/remove-unknown", 77).refused(memberNotFound),
		expel("cluster/remove-zero", 0).refused(memberNotFound),
		expel("cluster/remove-only-voter", firstMember).refused(notEnoughStarted),
		promote("cluster/promote-unknown", 77).refused(memberNotFound),
		promote("cluster/promote-voter", firstMember).refused(notLearner),
		update("cluster/update-unknown", 77, unusedPeer).refused(memberNotFound),
		update("cluster/update-first-unchanged", firstMember, member.FixedPeerURL),
		members("cluster/nothing-changed"),

		add("cluster/add-learner", true, "http://127.0.0.1:2", unusedPeer),
		members("cluster/list-with-learner"),
		add("cluster/add-second-learner", true, "http://127.0.0.1:3").refused(tooManyLearners),
		add("cluster/add-url-of-learner", true, unusedPeer).refused(peerURLExists),
		promote("cluster/promote-silent-learner", addedMember).refused(learnerNotReady),
		step{id: "cluster/move-leader-to-learner", method: moveLeader, request: &pb.MoveLeaderRequest{TargetID: addedMember}}.refused(badLeaderTransfer),
		update("cluster/update-to-url-of-first", addedMember, member.FixedPeerURL).refused(peerURLExists),
		update("cluster/update-learner", addedMember, "http://127.0.0.1:4"),
		members("cluster/list-with-updated-learner"),
		set("cluster/put-beside-learner", "a", "1"),
		expel("cluster/remove-learner", addedMember),
		expel("cluster/remove-learner-again", addedMember).refused(memberNotFound),
		update("cluster/update-removed", addedMember, unusedPeer).refused(memberNotFound),
		promote("cluster/promote-removed", addedMember).refused(memberNotFound),
		members("cluster/list-without-learner"),
		add("cluster/add-learner-again", true, unusedPeer),
		members("cluster/list-at-end"),
		set("cluster/put-at-end", "a", "2"),
	)
}

// stuckSteps: a second voter that never starts. The first one has no majority any more, so the chapter reads no history.
func stuckSteps() []step {
	return []step{set("stuck/put", "a", "1"), add("stuck/add-voter", false, unusedPeer)}
}

// alarmSteps: the requests that each alarm refuses until it is disarmed.
func alarmSteps() []step {
	alarms := func(id string, action pb.AlarmRequest_AlarmAction, number uint64, kind pb.AlarmType) step {
		return step{id: id, method: alarm, request: &pb.AlarmRequest{Action: action, MemberID: number, Alarm: kind}}
	}
	page := func(id, path, want string) step {
		return step{id: id, web: &web{method: http.MethodGet, path: path}, want: want}
	}
	const list, arm, disarm = pb.AlarmRequest_GET, pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE
	steps := []step{
		set("alarm/seed-a", "a", "1"),
		set("alarm/seed-b", "b", "1"),
		alarms("alarm/arm-none", arm, firstMember, pb.AlarmType_NONE),
		alarms("alarm/disarm-absent", disarm, firstMember, pb.AlarmType_NOSPACE),
		alarms("alarm/list-nothing", list, 0, pb.AlarmType_NONE),
	}
	for _, one := range []struct {
		name string
		kind pb.AlarmType
		// writes and others are the statuses of puts, and of changes that need no space.
		writes, others string
	}{
		{"no-space", pb.AlarmType_NOSPACE, noSpace, ""},
		{"corrupt", pb.AlarmType_CORRUPT, corruptCluster, corruptCluster},
	} {
		id := func(name string) string { return "alarm/" + one.name + "-" + name }
		steps = append(steps,
			alarms(id("arm"), arm, firstMember, one.kind),
			alarms(id("arm-again"), arm, firstMember, one.kind),
			alarms(id("list"), list, 0, pb.AlarmType_NONE),
			alarms(id("list-of-kind"), list, 0, one.kind),
			alarms(id("list-of-other-member"), list, 77, one.kind),
			alarms(id("list-other-kind"), list, 0, 3-one.kind),
			step{id: id("status"), method: status_, request: &pb.StatusRequest{}},
			set(id("put"), "a", "refused").refused(one.writes),
			txn(id("txn-put"), &pb.TxnRequest{Success: ops(opSet("a", "refused"))}).refused(one.writes),
			txn(id("txn-put-untaken"), &pb.TxnRequest{Success: ops(opGet("a")), Failure: ops(opSet("a", "refused"))}).refused(one.writes),
			txn(id("txn-put-nested"), &pb.TxnRequest{Success: ops(opTxn(&pb.TxnRequest{Success: ops(opSet("a", "refused"))}))}).refused(one.writes).onNewest(),
			put(id("put-empty-key"), &pb.PutRequest{Value: b("v")}).refused(emptyKey),
			txn(id("txn-delete"), &pb.TxnRequest{Success: ops(opDel("b"))}).refused(one.others),
			txn(id("txn-reads"), &pb.TxnRequest{Success: ops(opGet("a"))}),
			get(id("range"), &pb.RangeRequest{Key: b("a"), RangeEnd: b("z")}),
			get(id("range-serializable"), &pb.RangeRequest{Key: b("a"), Serializable: true}),
			remove(id("delete"), &pb.DeleteRangeRequest{Key: b("a")}).refused(one.others),
			compact(id("compact"), 3).refused(one.others),
			members(id("members")),
			step{id: id("health"), method: healthCheck, request: &health.HealthCheckRequest{}},
			page(id("http-health"), "/health", "503"),
			page(id("http-health-excluded"), "/health?exclude=NOSPACE&exclude=CORRUPT", ""),
			page(id("http-livez"), "/livez", ""),
			page(id("http-readyz"), "/readyz", map[pb.AlarmType]string{pb.AlarmType_CORRUPT: "503"}[one.kind]),
			page(id("http-readyz-corruption"), "/readyz/data_corruption", map[pb.AlarmType]string{pb.AlarmType_CORRUPT: "503"}[one.kind]),
			alarms(id("disarm-other-member"), disarm, 77, one.kind),
			alarms(id("disarm"), disarm, firstMember, one.kind),
			alarms(id("disarm-again"), disarm, firstMember, one.kind),
			set(id("put-after"), "a", "accepted"),
			step{id: id("status-after"), method: status_, request: &pb.StatusRequest{}},
			page(id("http-health-after"), "/health", ""),
		)
	}
	return steps
}
