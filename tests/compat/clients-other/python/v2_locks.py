"""Counts under a lock of python-etcd, from several threads: v2_locks.py HOST:PORT..."""

import sys
from concurrent.futures import ThreadPoolExecutor

import etcd

THREADS = 3
ROUNDS = 5
TIMEOUT_SECONDS = 60


def connect() -> etcd.Client:
    hosts = tuple((host, int(port)) for host, port in (address.split(":") for address in sys.argv[1:]))
    return etcd.Client(host=hosts, allow_reconnect=True, read_timeout=TIMEOUT_SECONDS)


def count(_thread: int) -> None:
    client = connect()
    for _ in range(ROUNDS):
        lock = etcd.Lock(client, "counter")
        if not lock.acquire(lock_ttl=10 * TIMEOUT_SECONDS, timeout=TIMEOUT_SECONDS):
            sys.exit("the lock was not acquired")
        client.write("/counter", int(client.read("/counter", quorum=True).value) + 1)
        lock.release()


def main() -> None:
    client = connect()
    client.write("/counter", 0, ttl=600)
    if client.refresh("/counter", ttl=900).value != "0" or len(client.members) != len(sys.argv) - 1:
        sys.exit("a refresh has lost the value, or members are missing")
    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(count, range(THREADS)))
    if (found := client.read("/counter", quorum=True).value) != str(THREADS * ROUNDS):
        sys.exit(f"the counter is {found}")


main()
