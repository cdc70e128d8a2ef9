"""Watches, leases and locks with python-etcd3, as a user over TLS: library.py HOST:PORT CA CERT KEY"""

import os
import sys

# The library was generated for a protobuf that only this implementation still reads.
os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"

import etcd3
from etcd3 import etcdrpc

address, ca, cert, key = sys.argv[1:]
host, port = address.split(":")

try:
    etcd3.client(host, port, ca_cert=ca, timeout=30).get("k")
    sys.exit("a client without a certificate is served")
except etcd3.exceptions.ConnectionFailedError:
    pass

files = {"ca_cert": ca, "cert_cert": cert, "cert_key": key, "timeout": 30}
first = etcd3.client(host, port, **files)
auth = etcdrpc.AuthStub(first.channel)
auth.UserAdd(etcdrpc.AuthUserAddRequest(name="root", password="r"))
auth.UserGrantRole(etcdrpc.AuthUserGrantRoleRequest(user="root", role="root"))
auth.AuthEnable(etcdrpc.AuthEnableRequest())
client = etcd3.client(host, port, user="root", password="r", **files)

events, cancel = client.watch_prefix("k", prev_kv=True)
lease = client.lease(100)
client.put("k1", "v", lease=lease)
assert lease.refresh()[0].TTL == 100
assert list(lease.keys) == [b"k1"]
lease.revoke()
put, deletion = next(events), next(events)
assert (type(put), put.value) == (etcd3.events.PutEvent, b"v"), put
assert (type(deletion), deletion.prev_value) == (etcd3.events.DeleteEvent, b"v"), deletion
cancel()

with client.lock("l") as lock:
    assert lock.is_acquired()
    assert not client.put_if_not_exists(lock.key, "other")
assert client.get(lock.key) == (None, None)
