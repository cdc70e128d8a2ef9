package wire

// claimed is the API level that kontiki claims.
const claimed = "3.7.5"

// noOpenOrigin is the default of --cors.
var noOpenOrigin = difference{"*/*", "http.header.Access-Control-Allow-Origin", "*", absent, "only --cors lets a foreign web page read responses"}

// fromBoth are the intended differences from every etcd.
var fromBoth = []difference{
	// Storage: kontiki keeps a log and no database file.
	{"*/*status*", "response.dbSize", measured, measured, "bytes of a database file against accounted bytes of keys and values"},
	{"*/*status*", "response.dbSizeInUse", measured, measured, "as above"},
	{"*/*status*", "response.raftIndex", measured, measured, "etcd logs its bootstrap and requests that change nothing; kontiki logs changes"},
	{"*/*status*", "response.raftAppliedIndex", measured, measured, "as above"},

	{"protocol/malformed-*", "status.message", "grpc: error unmarshalling request: ...", "grpc: error unmarshalling request: ...", "the protobuf library's own words; they change with etcd's version, too"},
	{"watch/compacted-id-is-free", "watch.0.2*", anything, absent, "etcd confirms a second time that a compacted watch has ended, when the client cancels it"},
	{"member/http-metrics", "http.body", anything, anything, "tests/compat/go/operate compares the series"},
	{"member/http-metrics", "http.header.Content-Length", absent, anything, "etcd sends chunks"},
	{"member/http-cors-origin", wholeAnswer, accepted, "403", "any web page could otherwise read and delete keys"},
	noOpenOrigin,
}

// fromNewest are the intended differences from the newest etcd.
var fromNewest = []difference{
	{"gateway/malformed-*", "http.body", `{"code":3,...`, `{"code":3,...`, "the JSON library's own words"},
	{"protocol/malformed-wrong-wire-type", wholeAnswer, "InvalidArgument: etcdserver: key is not provided", "Internal: grpc: error unmarshalling request: ...", "kontiki refuses a known field of another wire type; etcd ignores it since 3.7"},
	{"txn/inside-5100", wholeAnswer, "Internal: grpc: error unmarshalling request: ...", tooManyOps, "the protobuf library reads 10,000 messages inside each other since 3.6; kontiki counts transactions"},
}

// fromOlder are the differences from Debian's etcd 3.5, where kontiki agrees with the newest.
var fromOlder = []difference{
	{"*/*status*", "response.version", "3.5...", claimed, "kontiki claims the API level it implements"},
	{"*/*status*", "response.storageVersion", absent, "3.7.0", "a field of 3.6"},
	{"*/*status*", "response.dbSizeQuota", absent, "2147483648", "a field of 3.6"},
	{"*/*status*", "response.downgradeInfo", absent, "present", "a field of 3.6"},
	{"member/http-version", "http.body", `{"etcdserver":"3.5...`, `{"etcdserver":"` + claimed + `","etcdcluster":"3.7.0","storage":"3.7.0"}`, "kontiki claims the API level it implements; storage is a key of 3.6"},
	{"member/http-version", "http.header.Content-Length", "45", "62", "the length of the body"},

	{"alarm/*status", "response.errors[[]0]", "memberID:...", "memberID:...", "3.5 ends the text with a space"},
	{"cluster/*update*learner", "response.members[[]0].isLearner", absent, "true", "3.5 forgets that an updated member is a learner"},

	// Operations of a txn are checked in their order, leases first.
	{"txn/put-and-range-failures-together", wholeAnswer, keyNotFound, futureRevision, "3.5 checks all puts before all ranges"},
	{"txn/lease-and-ignore-value", wholeAnswer, keyNotFound, leaseNotFound, "3.5 looks for the key before the lease in a txn"},
}
