package wire

import (
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The errors of the Auth service.
const (
	userEmpty     = "InvalidArgument: etcdserver: user name is empty"
	invalidToken  = "Unauthenticated: etcdserver: invalid auth token"
	denied        = "PermissionDenied: etcdserver: permission denied"
	loginFailed   = "InvalidArgument: etcdserver: authentication failed, invalid user ID or password"
	invalidChange = "InvalidArgument: etcdserver: invalid auth management"
	precondition  = "FailedPrecondition: etcdserver: "
	userNotFound  = precondition + "user name not found"
	roleNotFound  = precondition + "role name not found"
)

// manage is a call of the Auth service, whose method follows from its message.
func manage(id string, request proto.Message) step {
	method := strings.TrimSuffix(string(proto.MessageName(request).Name()), "Request")
	if strings.HasPrefix(method, "AuthUser") || strings.HasPrefix(method, "AuthRole") {
		method = strings.TrimPrefix(method, "Auth")
	}
	return step{id: id, method: "/etcdserverpb.Auth/" + method, request: request}
}

// login keeps the token of a user for later steps.
func login(id, user, password string) step {
	return step{id: id, play: func(m *server) (outcome, error) {
		response, err := askGRPC(m.connection, manage(id, &pb.AuthenticateRequest{Name: user, Password: password}))
		if token := response["response.token"]; token != "" {
			m.tokens[user] = token
			response["response.token"] = "a token"
		}
		return response, err
	}}
}

// as sends a step with the token of a user.
func (s step) as(user string) step {
	s.user = user
	return s
}

func permit(id, role string, access authpb.Permission_Type, key, end string) step {
	return manage(id, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: &authpb.Permission{PermType: access, Key: b(key), RangeEnd: b(end)}})
}

func watchOf(id, key, end string) step {
	return step{id: id, method: "/etcdserverpb.Watch/Watch", first: true, request: creates(&pb.WatchCreateRequest{Key: b(key), RangeEnd: b(end)}).request}
}

// under puts a prefix before the ids of steps.
func under(prefix string, steps []step) []step {
	for i := range steps {
		steps[i].id = prefix + steps[i].id
	}
	return steps
}

func authSteps() []step {
	return under("auth/", slices.Concat(usersWhileOff(), everyCallByEveryUser(), usersWhileOn()))
}

// usersWhileOff makes the users root, ann (with permissions) and bob (without), and turns authentication on.
func usersWhileOff() []step {
	steps := []step{
		manage("state-new", &pb.AuthStatusRequest{}),
		login("login-off", "root", "root").refused(precondition + "authentication is not enabled"),
		manage("disable-off", &pb.AuthDisableRequest{}),
		manage("enable-no-root", &pb.AuthEnableRequest{}).refused(precondition + "root user does not exist"),
		manage("add-nameless", &pb.AuthUserAddRequest{Password: "p"}).refused(userEmpty),
		manage("add-long-password", &pb.AuthUserAddRequest{Name: "u", Password: filled(73)}).refused("Unknown: bcrypt: password length exceeds 72 bytes"),
	}
	for _, name := range []string{"root", "bob", "ann"} {
		steps = append(steps, manage("add-"+name, &pb.AuthUserAddRequest{Name: name, Password: name}))
	}
	return append(steps,
		manage("add-twice", &pb.AuthUserAddRequest{Name: "ann"}).refused(precondition+"user name already exists"),
		manage("add-empty-password", &pb.AuthUserAddRequest{Name: "open"}),
		manage("add-no-password", &pb.AuthUserAddRequest{Name: "host", Options: &authpb.UserAddOptions{NoPassword: true}}),
		manage("enable-no-role", &pb.AuthEnableRequest{}).refused(precondition+"root user does not have root role"),
		manage("give-root", &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}),
		manage("get-absent-root", &pb.AuthRoleGetRequest{Role: "root"}).refused(roleNotFound),
		manage("role-root", &pb.AuthRoleAddRequest{Name: "root"}),
		manage("get-root", &pb.AuthRoleGetRequest{Role: "root"}),
		manage("role-nameless", &pb.AuthRoleAddRequest{}).refused("InvalidArgument: etcdserver: role name is empty"),
		manage("role-two", &pb.AuthRoleAddRequest{Name: "two"}),
		manage("role-one", &pb.AuthRoleAddRequest{Name: "one"}),
		manage("role-twice", &pb.AuthRoleAddRequest{Name: "one"}).refused(precondition+"role name already exists"),
		manage("give-to-absent", &pb.AuthUserGrantRoleRequest{User: "x", Role: "x"}).refused(userNotFound),
		manage("give-absent", &pb.AuthUserGrantRoleRequest{User: "ann", Role: "x"}).refused(roleNotFound),
		manage("give-two", &pb.AuthUserGrantRoleRequest{User: "ann", Role: "two"}),
		manage("give-one", &pb.AuthUserGrantRoleRequest{User: "ann", Role: "one"}),
		manage("give-twice", &pb.AuthUserGrantRoleRequest{User: "ann", Role: "one"}),
		manage("take-not-given", &pb.AuthUserRevokeRoleRequest{Name: "bob", Role: "one"}).refused(precondition+"role is not granted to the user"),
		manage("permit-nothing", &pb.AuthRoleGrantPermissionRequest{Name: "one"}).refused("InvalidArgument: etcdserver: permission not given"),
		permit("permit-no-key", "one", authpb.Permission_READ, "", "b").refused(invalidChange),
		permit("permit-backwards", "one", authpb.Permission_READ, "b", "b").refused(invalidChange),
		permit("permit-absent", "x", authpb.Permission_READ, "b", "").refused(roleNotFound),
		permit("permit-r", "one", authpb.Permission_READ, "r", ""),
		permit("permit-w", "one", authpb.Permission_WRITE, "w", ""),
		permit("permit-a", "one", authpb.Permission_READ, "a", "c"),
		permit("permit-a-anew", "one", authpb.Permission_READWRITE, "a", "c"),
		permit("permit-c", "two", authpb.Permission_READWRITE, "c", "e"),
		permit("permit-open-end", "two", authpb.Permission_READ, "y", "\x00"),
		manage("forbid-not-given", &pb.AuthRoleRevokePermissionRequest{Role: "one", Key: b("a")}).refused(precondition+"permission is not granted to the role"),
		manage("delete-absent-user", &pb.AuthUserDeleteRequest{Name: "x"}).refused(userNotFound),
		manage("delete-absent-role", &pb.AuthRoleDeleteRequest{Role: "x"}).refused(roleNotFound),
		manage("password-of-absent", &pb.AuthUserChangePasswordRequest{Name: "x", Password: "p"}).refused(userNotFound),
		grant("lease-own", 1), putOn("key-own", 1, "a1", "v"),
		grant("lease-foreign", 2), putOn("key-mixed", 2, "a2", "v"), putOn("key-foreign", 2, "secret", "v"),
		manage("enable", &pb.AuthEnableRequest{}),
		manage("state-on", &pb.AuthStatusRequest{}),
		login("login-wrong", "ann", "bob").refused(loginFailed),
		login("login-absent", "x", "x").refused(loginFailed),
		login("login-empty-password", "open", ""),
		login("login-no-password", "host", "").refused("Unknown: auth: authentication failed, password was given for no password user"),
		login("login-root", "root", "root"), login("login-ann", "ann", "ann"), login("login-bob", "bob", "bob"),
	)
}

// everyCallByEveryUser sends each call without a token, with a forged one, and as each user up to the first who may make it.
func everyCallByEveryUser() []step {
	span := func(id, key, end string) step { return get(id, &pb.RangeRequest{Key: b(key), RangeEnd: b(end)}) }
	maintain := func(method string, request proto.Message) step {
		return step{id: method, method: "/etcdserverpb.Maintenance/" + method, request: request}
	}
	keysOf := func(id string, lease int64) step {
		return step{id: id, method: leaseTimeToLive, request: &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true}}
	}
	users := []string{"bob", "ann", "root"}
	allowed := [][]step{{
		members("members"),
		{id: "status", method: status_, request: &pb.StatusRequest{}},
		{id: "alarms", method: alarm, request: &pb.AlarmRequest{}},
		grant("grant", 3), renew("renew-empty", 3), revoke("revoke-empty", 3), keysOf("keys-of-absent", 3),
	}, {
		set("put", "a", "1"), set("put-write-only", "w", "1"), putOn("put-own-lease", 1, "d", "1"),
		span("get", "r", ""), span("get-two-roles", "a", "e"), span("get-open-end", "z", "\x00"),
		get("get-serializable", &pb.RangeRequest{Key: b("a"), Serializable: true}),
		{id: "stream", method: kvRangeStream, request: &pb.RangeRequest{Key: b("a"), RangeEnd: b("e")}},
		remove("delete", &pb.DeleteRangeRequest{Key: b("w")}),
		txn("txn", &pb.TxnRequest{Compare: []*pb.Compare{modIs("r", 0)}, Success: ops(opSet("w", "2")), Failure: ops(opGet("a"))}),
		renew("renew-own", 1), revoke("revoke-own", 1),
		manage("get-self", &pb.AuthUserGetRequest{Name: "ann"}),
		manage("get-own-role", &pb.AuthRoleGetRequest{Role: "one"}),
	}, {
		set("put-read-only", "r", "1"), set("put-at-end", "e", "1"), putOn("put-foreign-lease", 2, "b", "1"),
		put("put-previous", &pb.PutRequest{Key: b("w"), PrevKv: true}),
		span("get-write-only", "w", ""), span("get-beyond", "a", "e\x00"), span("get-from-key", "r", "\x00"), all("get-all"),
		remove("delete-previous", &pb.DeleteRangeRequest{Key: b("w"), PrevKv: true}),
		txn("txn-compare", &pb.TxnRequest{Compare: []*pb.Compare{valueIs("secret", "v")}}),
		txn("txn-untaken", &pb.TxnRequest{Failure: ops(opGet("secret"))}),
		txn("txn-nested", inside(3, opGet("secret"))),
		txn("txn-nested-lease", inside(3, opSetOn(2, "b", "2"))),
		txn("txn-nested-previous", inside(3, opPut(&pb.PutRequest{Key: b("w"), PrevKv: true}))),
		leases("leases"), renew("renew-foreign", 2), compact("compact", 2),
		maintain("Defragment", &pb.DefragmentRequest{}),
		maintain("MoveLeader", &pb.MoveLeaderRequest{TargetID: 77}).refused(badLeaderTransfer),
		maintain("HashKV", &pb.HashKVRequest{Revision: 1000}).refused(futureRevision),
		maintain("Alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, Alarm: pb.AlarmType_NOSPACE}),
		expel("member-remove", 77).refused(memberNotFound), promote("member-promote", 77).refused(memberNotFound),
		update("member-update", 77, unusedPeer).refused(memberNotFound),
		manage("enable-again", &pb.AuthEnableRequest{}),
		manage("users", &pb.AuthUserListRequest{}), manage("roles", &pb.AuthRoleListRequest{}),
		manage("get-other", &pb.AuthUserGetRequest{Name: "root"}),
		manage("user-add", &pb.AuthUserAddRequest{Name: "new", Password: "p"}),
		manage("password", &pb.AuthUserChangePasswordRequest{Name: "new", Password: "q"}),
		manage("role-add", &pb.AuthRoleAddRequest{Name: "new"}),
		manage("give", &pb.AuthUserGrantRoleRequest{User: "new", Role: "new"}),
		permit("permit", "new", authpb.Permission_READ, "k", ""),
		manage("get-other-role", &pb.AuthRoleGetRequest{Role: "new"}),
		manage("forbid", &pb.AuthRoleRevokePermissionRequest{Role: "new", Key: b("k")}),
		manage("take", &pb.AuthUserRevokeRoleRequest{Name: "new", Role: "new"}),
		manage("role-delete", &pb.AuthRoleDeleteRequest{Role: "new"}),
		manage("user-delete", &pb.AuthUserDeleteRequest{Name: "new"}),
	}}
	// Root is not asked for these: its responses differ between servers, or would end the chapter.
	onlyDenied := []step{
		keysOf("keys-of-foreign", 2), revoke("revoke-foreign", 2), add("member-add", true, unusedPeer),
		maintain("Snapshot", &pb.SnapshotRequest{}), maintain("Hash", &pb.HashRequest{}), manage("disable", &pb.AuthDisableRequest{}),
	}
	var steps []step
	by := func(name string, s step) {
		s.id += "-by-" + name
		steps = append(steps, s)
	}
	deny := func(s step, users []string) {
		by("nobody", s.refused(userEmpty))
		by("forger", s.with("token", "forged.1").refused(invalidToken))
		for _, user := range users {
			by(user, s.as(user).refused(denied))
		}
	}
	for level, calls := range allowed {
		for _, s := range calls {
			deny(s, users[:level])
			by(users[level], s.as(users[level]))
		}
	}
	for _, s := range onlyDenied {
		deny(s, users[:2])
	}
	// A watch tells its error in a response.
	for _, s := range []step{watchOf("watch-key", "r", ""), watchOf("watch-range", "a", "e"), watchOf("watch-from-key", "r", "\x00")} {
		by("nobody", s)
		by("forger", s.with("token", "forged.1"))
		for _, user := range users {
			by(user, s.as(user))
		}
	}
	return steps
}

// usersWhileOn changes roles and passwords beside tokens that are in use.
func usersWhileOn() []step {
	return []step{
		{id: "health", web: &web{method: "GET", path: "/health"}},
		{id: "readyz", web: &web{method: "GET", path: "/readyz"}},
		manage("state-with-leader", &pb.AuthStatusRequest{}).with("hasleader", "true"),
		txn("txn-empty", &pb.TxnRequest{}),
		grant("lock-lease", 4).as("ann"),
		lock("lock-denied", "secret", 4).as("ann").refused("Unknown: etcdserver: permission denied"),
		lock("lock", "b", 4).as("ann"),
		unlock("unlock-denied", "b/4").as("bob").refused("Unknown: etcdserver: permission denied"),
		leaderOf("leader-denied", "b").as("bob").refused("Unknown: etcdserver: permission denied"),
		manage("delete-root", &pb.AuthUserDeleteRequest{Name: "root"}).as("root").refused(invalidChange),
		manage("delete-root-role", &pb.AuthRoleDeleteRequest{Role: "root"}).as("root").refused(invalidChange),
		manage("take-root-role", &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"}).as("root").refused(invalidChange),
		manage("delete-two", &pb.AuthRoleDeleteRequest{Role: "two"}).as("root"),
		set("put-without-role", "d", "1").as("ann").refused(denied),
		manage("roles-left", &pb.AuthUserGetRequest{Name: "ann"}).as("ann"),
		manage("give-bob", &pb.AuthUserGrantRoleRequest{User: "bob", Role: "one"}).as("root"),
		set("put-with-new-role", "a", "2").as("bob"),
		manage("new-password", &pb.AuthUserChangePasswordRequest{Name: "ann", Password: "new"}).as("root"),
		set("put-with-old-token", "a", "3").as("ann").refused(invalidToken),
		login("login-old-password", "ann", "ann").refused(loginFailed),
		manage("delete-bob", &pb.AuthUserDeleteRequest{Name: "bob"}).as("root"),
		manage("another-bob", &pb.AuthUserAddRequest{Name: "bob", Password: "bob"}).as("root"),
		members("token-of-first-bob").as("bob").refused(invalidToken),
	}
}

func restartedAuthSteps() []step {
	return under("auth/restarted-", []step{
		all("get").refused(userEmpty),
		login("ann", "ann", "new"), login("root", "root", "root"),
		set("put", "a", "4").as("ann"), set("put-denied", "d", "4").as("ann").refused(denied),
		manage("disable", &pb.AuthDisableRequest{}).as("root"),
		manage("state", &pb.AuthStatusRequest{}),
		set("put-off", "d", "4").as("ann"),
	})
}
