"""Prints the timeline of a typical call of each measurement. benches/timeline runs it.

The argument is the file of go-client's -calls. Standard input has the output of perf script.
"""

import bisect
import json
import re
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

LINE = re.compile(r"\s*(.+?)\s+(\d+)/(\d+)\s+\[(\d+)\]\s+(\d+)\.(\d{9}):\s+(.*)")
BOUNDARY = re.compile(r"syscalls:sys_(enter|exit)_(\w+)|\w+:(\w+?)(?:_\d+)?(__return)?:")


@dataclass
class Event:
    time_ns: int
    pid: int
    tid: int
    thread: str
    cpu: int
    text: str


def parse(lines: Iterable[str]) -> list[Event]:
    """Returns the events in the order of their times."""
    matches = filter(None, map(LINE.match, lines))
    events = (Event(int(m[5] + m[6]), int(m[2]), int(m[3]), m[1], int(m[4]), m[7]) for m in matches)
    return sorted(events, key=lambda event: event.time_ns)


def runs(events: list[Event]) -> list[list[Event]]:
    """Groups events by the times for which a thread has a CPU."""
    found: list[list[Event]] = []
    running: dict[int, list[Event]] = {}
    for event in events:
        if event.tid not in running or "SWITCH IN" in event.text:
            running[event.tid] = []
            found.append(running[event.tid])
        running[event.tid].append(event)
    return found


def phases(run: list[Event]) -> str:
    """Names each system call and probed function of a run. The numbers in between are microseconds."""
    words = []
    for before, event in zip([run[0], *run], run, strict=False):
        if took := round((event.time_ns - before.time_ns) / 1e3):
            words.append(str(took))
        if boundary := BOUNDARY.match(event.text):
            words.append(")" if boundary[1] == "exit" or boundary[4] else f"{boundary[2] or boundary[3]}(")
        elif "fault" in event.text:
            words.append("fault")
        elif "preempt" in event.text:
            words.append("preempted")
    return " ".join(words).replace("( ", "(").replace(" )", ")")


def main() -> None:
    events = parse(sys.stdin)
    times = [event.time_ns for event in events]
    for line in Path(sys.argv[1]).read_text(encoding="utf-8").splitlines():
        measured = json.loads(line)
        names = {pid: f"follower m{number}" for number, pid in enumerate(measured["pids"])}
        names[measured["leader"]] = "leader"
        calls = sorted(measured["calls"], key=lambda call: call[1] - call[0])
        start, end = calls[len(calls) // 2]
        during = events[bisect.bisect(times, start) : bisect.bisect(times, end)]
        if not any(event.pid in names for event in during):
            sys.exit(f"perf has recorded no event of {measured['side']}")
        print(f"\n{measured['side']}, {measured['shape']}: the median of {len(calls)} calls takes {(end - start) // 1000} us")
        print("start  took cpu thread")
        totals: Counter[str] = Counter()
        for run in runs(during):
            first, took = run[0], (run[-1].time_ns - run[0].time_ns) // 1000
            name = f"{names[first.pid]} {first.thread}" if first.pid in names else "client"
            print(f"{(first.time_ns - start) // 1000:5} {took:5} {first.cpu:3} {name:19} {phases(run)}")
            if first.pid in names:
                totals.update({"wakes": 1, "system calls": sum("sys_enter" in event.text for event in run), "us of CPU": took})
        print("members:", ", ".join(f"{count} {name}" for name, count in totals.items()))


if __name__ == "__main__":
    main()
