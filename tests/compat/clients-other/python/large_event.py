"""Watches a key with etcd3gw, which parses each HTTP chunk as one message: large_event.py HOST:PORT"""

import queue
import sys

import etcd3gw
from etcd3gw.types import Event
from etcd3gw.watch import Watcher

TIMEOUT_SECONDS = 30
VALUES = [b"small", b"v" * 1_000_000, b"small again"]


def main(address: str) -> None:
    host, port = address.split(":")
    client = etcd3gw.client(host=host, port=int(port), api_path="/v3/", timeout=TIMEOUT_SECONDS)
    events: queue.Queue[Event] = queue.Queue()
    watcher = Watcher(client, "gateway", events.put)
    try:
        for value in VALUES:
            client.put("gateway", value)
            if events.get(timeout=TIMEOUT_SECONDS)["kv"]["value"] != value:
                sys.exit(f"the event with {len(value)} bytes has another value")
    finally:
        watcher.stop()


main(sys.argv[1])
