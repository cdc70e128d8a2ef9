"""Calls the KV service of the endpoints in the arguments with gRPC's own library.

All addresses are in one target, as `ipv4:127.0.0.1:1,127.0.0.1:2`, which is also the `:authority` of each call. Requests
are compressed, and every call has a deadline.
"""

import pathlib
import sys

import grpc

# Deadline of each call.
TIMEOUT_SECONDS = 30
# Prefix of all keys, so that other programs can use the same cluster.
PREFIX = b"python/"
# Calls of each kind.
CALLS = 20

sys.path.append(str(pathlib.Path(__file__).parents[4] / "proto"))
messages, services = grpc.protos_and_services("rpc.proto")


def check(what, got, want):
    if got != want:
        raise SystemExit(f"{what}: got {got!r}, want {want!r}")


def run(kv):
    def call(method, request):
        return method(request, timeout=TIMEOUT_SECONDS)

    everything = {"key": PREFIX, "range_end": PREFIX[:-1] + b"0"}
    call(kv.DeleteRange, messages.DeleteRangeRequest(**everything))
    # gRPC sends a message as it is if compression does not make it smaller.
    value = b"compressible" * 1000
    for i in range(CALLS):
        key = PREFIX + b"%03d" % i
        call(kv.Put, messages.PutRequest(key=key, value=value))
        got = call(kv.Range, messages.RangeRequest(key=key))
        check("value", [pair.value for pair in got.kvs], [value])
    listed = call(kv.Range, messages.RangeRequest(limit=2, **everything))
    check("count", (listed.count, len(listed.kvs), listed.more), (CALLS, 2, True))

    first = PREFIX + b"000"
    compare = messages.Compare(
        key=first, target=messages.Compare.VALUE, result=messages.Compare.EQUAL, value=value
    )
    put = messages.RequestOp(request_put=messages.PutRequest(key=first, value=b"new"))
    for succeeds in (True, False):
        response = call(kv.Txn, messages.TxnRequest(compare=[compare], success=[put]))
        check("comparison", response.succeeded, succeeds)

    deleted = call(kv.DeleteRange, messages.DeleteRangeRequest(**everything))
    check("deleted", deleted.deleted, CALLS)


target = "ipv4:" + ",".join(sys.argv[1:])
with grpc.insecure_channel(target, compression=grpc.Compression.Gzip) as channel:
    run(services.KVStub(channel))
