#!/usr/bin/env python3
"""Measures Kontiki with the documents of a Kubernetes control plane.

    benches/documents.py writes target/release --etcd target/etcd/newest/etcd
    benches/documents.py ordering target/release --etcd target/etcd/newest/etcd
    benches/documents.py state target/release
    benches/documents.py replay target/release

`writes` saturates three members with the workload `kubernetes`, for Kontiki and etcd in turn. `state` fills one member with
30 GB of documents, half of them history, within a budget of 8 GiB. It needs 12 GiB of memory, and 40 GB of disk.
`ordering` measures the serial CPU time of a write at the leader: Kontiki's metric, and etcd's apply loop and commits of its
backend, which share a lock. It needs Go, for etcd's profile. `replay` restarts a member with 1.5 GB of documents in its log,
on one CPU and on two. All print CSV, and keep their data in TMPDIR.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import product
from pathlib import Path

HOST = "127.0.0.75"
START_SECONDS_MAX = 600
ROUND_SECONDS = 20
STATE_BYTES, BUDGET_BYTES = 30e9, 8 << 30
# The pods of the workload `kubernetes`, and their mean size.
PODS = "{{prefixes: [{{prefix: /registry/pods/, keys: {keys}, key-size: 55, value-size: 9.4kB-14.8kB, changed: 5.1%, \
compression: 2.7, order: sequential, put: 1/s}}]}}"
POD_BYTES = 12_100
PUTS = "{{prefixes: [{{prefix: /values/, keys: 10000, value-size: {size}, put: 1/s}}]}}"
ORDERING_SECONDS = 15
VALUES = ["documents", "256", "4096"]
REPLAY_BYTES = 1.5e9


class Member:
    def __init__(self, program: Path, home: Path, number: int, count: int, flags: list[str]) -> None:
        scheme = "https" if "--peer-auto-tls" in flags else "http"
        self.url, peer = f"http://{HOST}:{number}2379", f"{scheme}://{HOST}:{number}2380"
        cluster = ",".join(f"m{other}={scheme}://{HOST}:{other}2380" for other in range(1, count + 1))
        self.command = [
            *f"--name m{number} --initial-cluster {cluster} --log-level error".split(),
            *f"--listen-client-urls {self.url} --advertise-client-urls {self.url}".split(),
            *f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer}".split(),
            f"--data-dir={home / str(number)}",
            *flags,
        ]
        self.program, self.log = program, home / f"{number}.log"
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen([self.program, *self.command], stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def page(self, path: str) -> str:
        with urllib.request.urlopen(self.url + path, timeout=10) as response:
            return str(response.read().decode())

    def wait_until_ready(self) -> None:
        end = time.monotonic() + START_SECONDS_MAX
        while self.process.poll() is None and time.monotonic() < end:
            try:
                self.page("/readyz")
                return
            except OSError:
                time.sleep(0.1)
        sys.exit(f"a member has not started:\n{self.log.read_text()}")

    def metric(self, name: str) -> float:
        return float(re.findall(rf"(?m)^{name} (.+)", self.page("/metrics"))[0])

    def kernel_figure(self, file: str, name: str) -> int:
        return int(re.findall(rf"(?m)^{name}:\s+(\d+)", Path(f"/proc/{self.process.pid}/{file}").read_text())[0])


@contextmanager
def cluster(program: Path, count: int, flags: list[str]) -> Iterator[list[Member]]:
    with tempfile.TemporaryDirectory() as home:
        members = [Member(program, Path(home), number, count, flags) for number in range(1, count + 1)]
        try:
            for member in members:
                member.wait_until_ready()
            yield members
        finally:
            for member in members:
                member.kill()


def run_load(programs: Path, members: list[Member], arguments: list[str]) -> None:
    common = ["--saturate", "--quiet", "--endpoints", ",".join(member.url for member in members)]
    subprocess.run([programs / "kontiki-load", "run", *arguments, *common], stdout=subprocess.DEVNULL, check=True)


def totals(members: list[Member]) -> list[float]:
    """Returns the writes, the CPU time in microseconds, the bytes written to disk, and the time."""
    return [
        members[0].metric("etcd_debugging_mvcc_current_revision"),
        sum(member.metric("process_cpu_seconds_total") for member in members) * 1e6,
        sum(member.kernel_figure("io", "write_bytes") for member in members),
        time.monotonic(),
    ]


def measure_writes(programs: Path, etcd: Path, pairs: int) -> None:
    print("side,pair,writes_per_second,cpu_us_per_write,written_bytes_per_write")
    for pair in range(pairs):
        for side, program in (("kontiki", programs / "kontiki"), ("etcd", etcd)):
            with cluster(program, 3, [f"--quota-backend-bytes={BUDGET_BYTES}"]) as members:
                run_load(programs, members, ["kubernetes", "--duration=1s"])
                before = totals(members)
                # At saturation, etcd's watchers can fall more than 5 s behind, and a compaction would then cancel them.
                run_load(programs, members, ["kubernetes", f"--duration={ROUND_SECONDS}s", "--compact-every=10s"])
                writes, cpu_us, written, seconds = (end - start for start, end in zip(before, totals(members), strict=True))
                print(f"{side},{pair},{writes / seconds:.0f},{cpu_us / writes:.0f},{written / writes:.0f}", flush=True)


def serial_us_per_write(leader: Member, side: str) -> float:
    """Measures a leader that is under load."""
    revision = "etcd_debugging_mvcc_current_revision"
    before = leader.metric(revision)
    if side == "kontiki":
        metric = 'kontiki_core_ordering_seconds_total{core="0"}'
        begun = leader.metric(metric)
        time.sleep(ORDERING_SECONDS)
        return (leader.metric(metric) - begun) * 1e6 / (leader.metric(revision) - before)
    with tempfile.NamedTemporaryFile() as profile:
        urllib.request.urlretrieve(f"{leader.url}/debug/pprof/profile?seconds={ORDERING_SECONDS}", profile.name)
        writes = leader.metric(revision) - before
        flags = ["-top", "-unit=us", "-nodefraction=0", r"-focus=\.applyAll$|backend\)\.run$"]
        top = subprocess.check_output(["go", "tool", "pprof", *flags, profile.name], text=True)
    return float(re.findall(r"accounting for ([\d.]+)us", top)[0]) / writes


def forwarded_and_put_bytes(leader: Member, followers: list[Member]) -> tuple[float, float]:
    pages = "".join(follower.page("/metrics") for follower in followers)
    sent = re.findall(r"(?m)^etcd_network_peer_sent_bytes_total\S* (.+)", pages)
    return sum(map(float, sent)), leader.metric("etcd_debugging_mvcc_total_put_size_in_bytes")


def ordering_round(programs: Path, program: Path, side: str, workload: str, clients: str) -> tuple[float, float]:
    """Returns the serial time of a write, and the bytes that the followers send for each byte of the values."""
    flags = [f"--quota-backend-bytes={BUDGET_BYTES}", "--peer-auto-tls", *(["--enable-pprof"] if side == "etcd" else [])]
    with cluster(program, 3, flags) as members, ThreadPoolExecutor() as pool:
        begun = time.monotonic()
        run_load(programs, members, [workload, "--duration=1s"])
        # The next run fills the keys and warms up again.
        lead_seconds = time.monotonic() - begun
        [leader] = [member for member in members if member.metric("etcd_server_is_leader")]
        followers = [member for member in members if member is not leader]
        targets = {"followers": followers, "leader": [leader], "all": members}[clients]
        arguments = [workload, f"--duration={ORDERING_SECONDS + 4}s", "--in-flight=64", "--compact-every=10s"]
        load = pool.submit(run_load, programs, targets, arguments)
        time.sleep(lead_seconds)
        if load.done():
            sys.exit(f"the load has ended early: {load.exception()}")
        before = forwarded_and_put_bytes(leader, followers)
        serial_us = serial_us_per_write(leader, side)
        forwarded, put = (end - start for start, end in zip(before, forwarded_and_put_bytes(leader, followers), strict=True))
        load.result()
        return serial_us, forwarded / put


def measure_ordering(programs: Path, etcd: Path, pairs: int, values: list[str]) -> None:
    print("values,clients,pair,kontiki_us_per_write,etcd_us_per_write,kontiki_follower_bytes_per_byte")
    with tempfile.TemporaryDirectory() as home:
        workloads = {"documents": "kubernetes"}
        for size in VALUES[1:]:
            workloads[size] = f"{home}/{size}.yaml"
            Path(workloads[size]).write_text(PUTS.format(size=size))
        for name, clients, pair in product(values, ("followers", "leader", "all"), range(pairs)):
            ours, forwarded = ordering_round(programs, programs / "kontiki", "kontiki", workloads[name], clients)
            theirs, _ = ordering_round(programs, etcd, "etcd", workloads[name], clients)
            print(f"{name},{clients},{pair},{ours:.1f},{theirs:.1f},{forwarded:.2f}", flush=True)


def measure_replay(programs: Path, pairs: int) -> None:
    flags = [f"--quota-backend-bytes={BUDGET_BYTES}", f"--checkpoint-payload-bytes={BUDGET_BYTES}"]
    cpus = sorted(os.sched_getaffinity(0))
    with cluster(programs / "kontiki", 1, flags) as [member], tempfile.NamedTemporaryFile("w", suffix=".yaml") as workload:
        print(PODS.format(keys=1000), file=workload, flush=True)
        run_load(programs, [member], [workload.name, f"--total={REPLAY_BYTES / POD_BYTES:.0f}", "--timeout=60s"])
        print("pair,cpus,plain_bytes,restart_seconds")
        for pair, count in product(range(pairs), (1, 2)):
            member.kill()
            begun = time.monotonic()
            # The member inherits the CPUs.
            os.sched_setaffinity(0, cpus[:count])
            member.start()
            os.sched_setaffinity(0, cpus)
            member.wait_until_ready()
            seconds, size = time.monotonic() - begun, member.metric("etcd_mvcc_db_total_size_in_use_in_bytes")
            print(f"{pair},{count},{size:.0f},{seconds:.2f}", flush=True)


def measure_state(programs: Path, scale: float) -> None:
    keys = int(STATE_BYTES * scale / 2 / POD_BYTES)
    flags = [f"--memory-budget-bytes={BUDGET_BYTES * scale:.0f}", f"--quota-backend-bytes={2 * STATE_BYTES:.0f}"]
    with cluster(programs / "kontiki", 1, flags) as [member], tempfile.NamedTemporaryFile("w", suffix=".yaml") as workload:
        print(PODS.format(keys=keys), file=workload, flush=True)
        run_load(programs, [member], [workload.name, f"--total={keys}", "--timeout=60s"])
        ctl = [str(programs / "kontiki"), "ctl", "--endpoints", member.url, "--command-timeout=1h"]

        def hash_of_keys() -> object:
            return json.loads(subprocess.check_output([*ctl, "endpoint", "hashkv", "-w", "json"]))[0]["HashKV"]["hash"]

        print("figure,value")
        print(f"plain_bytes,{member.metric('etcd_mvcc_db_total_size_in_use_in_bytes'):.0f}")
        print(f"peak_resident_bytes,{member.kernel_figure('status', 'VmHWM') * 1024}", flush=True)
        before = hash_of_keys()
        member.kill()
        begun = time.monotonic()
        member.start()
        member.wait_until_ready()
        print(f"restart_seconds,{time.monotonic() - begun:.1f}", flush=True)
        if hash_of_keys() != before:
            sys.exit("the hash of the keys differs after the restart")
        print(f"peak_resident_bytes_after_restart,{member.kernel_figure('status', 'VmHWM') * 1024}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["writes", "ordering", "replay", "state"])
    parser.add_argument("programs", type=Path, help="directory with kontiki and kontiki-load")
    parser.add_argument("--etcd", type=Path, default=Path("target/etcd/newest/etcd"))
    parser.add_argument("--pairs", type=int, default=5, help="pairs of rounds of `writes`, `ordering` and `replay`")
    parser.add_argument("--values", nargs="+", choices=VALUES, default=VALUES, help="values of `ordering`")
    parser.add_argument("--scale", type=float, default=1, help="factor for the size and the budget of `state`")
    arguments = parser.parse_args()
    if arguments.part == "writes":
        measure_writes(arguments.programs, arguments.etcd, arguments.pairs)
    elif arguments.part == "ordering":
        measure_ordering(arguments.programs, arguments.etcd, arguments.pairs, arguments.values)
    elif arguments.part == "replay":
        measure_replay(arguments.programs, arguments.pairs)
    else:
        measure_state(arguments.programs, arguments.scale)


if __name__ == "__main__":
    main()
