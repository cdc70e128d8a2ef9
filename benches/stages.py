#!/usr/bin/env python3
"""Checks that an added delay shows in its own stage of a put: benches/stages.py target/release

Three members and the load tool each have a network namespace, whose packets this program carries. It adds 300 us to the
syncs, to the round trips between members, or to those of the client. Needs root, a C compiler, and a quiet machine.
"""

from __future__ import annotations

import fcntl
import heapq
import json
import os
import select
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ADDED_US = 300
# Every link and sync has this delay, so that the lateness of a timer is the same with and without the added one.
BASE_US = 100
ROUNDS = 5
STAGES = ["queue", "evaluation", "sync", "peer", "apply", "send", "client"]
CLIENT = 4
MEMBERS = range(1, CLIENT)
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
SLOW_SYNC = """
#include <stdlib.h>
#include <unistd.h>
int fdatasync(int file) { usleep(atoi(getenv("SYNC_US"))); return 0; }
"""


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def make_host(number: int) -> int:
    """Returns the device through which the packets of a new namespace pass."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wire", TUN_WITHOUT_HEADER))
    shell(
        f"ip netns add h{number}; ip link set wire netns h{number}; ip -n h{number} address add 10.0.0.{number}/24 dev wire;"
        f"ip -n h{number} link set wire up; ip -n h{number} link set lo up"
    )
    return device


def carry(devices: dict[int, int], added_to: str, until: subprocess.Popen[bytes]) -> None:
    """Passes packets on until a process exits."""
    waiting: list[tuple[float, int, bytes]] = []
    ended = os.pidfd_open(until.pid)
    while True:
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        ready = select.select([ended, *devices.values()], [], [], timeout)[0]
        if ended in ready:
            os.close(ended)
            return
        for device in ready:
            packet = os.read(device, 1 << 16)
            source, target = packet[15], packet[19]
            if packet[0] >> 4 == 4 and target in devices:
                stage = "client" if CLIENT in (source, target) else "peer"
                delay_us = BASE_US + (ADDED_US / 2 if stage == added_to else 0)
                heapq.heappush(waiting, (time.monotonic() + delay_us / 1e6, devices[target], packet))
        while waiting and waiting[0][0] <= time.monotonic():
            _, device, packet = heapq.heappop(waiting)
            os.write(device, packet)


def measure(programs: Path, devices: dict[int, int], added_to: str) -> list[float]:
    """Returns the stages of the puts around p50, on a new cluster."""
    with tempfile.TemporaryDirectory(dir="/run") as home:
        sync_us = BASE_US + (ADDED_US if added_to == "sync" else 0)
        cluster = ",".join(f"m{number}=http://10.0.0.{number}:2380" for number in MEMBERS)
        members = []
        for number in MEMBERS:
            client, peer = f"http://10.0.0.{number}:2379", f"http://10.0.0.{number}:2380"
            line = (
                f"exec ip netns exec h{number} env LD_PRELOAD=/run/slow-sync.so SYNC_US={sync_us} $0 --name m{number} "
                f"--data-dir {home}/{number} --listen-client-urls {client} --advertise-client-urls {client} "
                f"--listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster {cluster} "
                f"--wal-write mapped 2>{home}/{number}.log"
            )
            members.append(subprocess.Popen(["sh", "-c", line, programs / "kontiki"]))
        endpoints = ",".join(f"10.0.0.{number}:2379" for number in MEMBERS)
        line = (
            f"export ETCDCTL_ENDPOINTS={endpoints}; until $0/kontiki ctl endpoint health >/dev/null 2>&1; do sleep 0.2; done;"
            f"$0/kontiki-load put --rate 200 --warm-up 1s --duration 4s --quiet --json {home}/result.json >/dev/null 2>&1"
        )
        load = subprocess.Popen(["ip", "netns", "exec", f"h{CLIENT}", "timeout", "60", "sh", "-ec", line, programs])
        carry(devices, added_to, load)
        for member in members:
            member.kill()
            member.wait()
        if load.wait() != 0:
            sys.exit(f"the load has failed:\n{Path(home, '1.log').read_text()}")
        run = json.loads(Path(home, "result.json").read_text())["runs"][0]
    stages: list[float] = run["stages"][0]["stages_us"]
    return [*stages, run["operations"][0]["latency"]["p50_ns"] / 1e3 - sum(stages)]


def main() -> None:
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", *sys.argv])
    programs = Path(sys.argv[1]).resolve()
    shell("mount -t tmpfs tmpfs /run")
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", "/run/slow-sync.so", "-"], input=SLOW_SYNC, text=True, check=True)
    devices = {number: make_host(number) for number in [*MEMBERS, CLIENT]}
    cases = ["nothing", "sync", "peer", "client"]
    rounds = [{case: measure(programs, devices, case) for case in cases} for _ in range(ROUNDS)]
    print(f"{'us at p50':22}" + "".join(f"{stage:>12}" for stage in STAGES))
    missed = []
    for case in cases:
        changes = [
            statistics.median(each[case][at] - (each["nothing"][at] if case != "nothing" else 0) for each in rounds)
            for at in range(len(STAGES))
        ]
        name, sign = ("without a delay", "") if case == "nothing" else (f"{ADDED_US} added to {case}", "+")
        print(f"{name:22}" + "".join(f"{change:{sign}12.0f}" for change in changes))
        if case != "nothing" and abs(changes[STAGES.index(case)] - ADDED_US) > ADDED_US / 3:
            missed.append(case)
    if missed:
        sys.exit(f"the delay is off by more than a third in: {', '.join(missed)}")


if __name__ == "__main__":
    main()
