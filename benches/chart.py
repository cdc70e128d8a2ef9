#!/usr/bin/env python3
"""Draws the README's chart from the kept runs: latency, failover time and CPU, relative to etcd.

    benches/chart.py > docs/images/performance.svg
"""

import csv
import re
import statistics
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

RESULTS = Path(__file__).resolve().parent.parent / "bench-results"
# Pixels.
WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, ROW_HEIGHT = 760, 20, 260, 440, 22


@dataclass(frozen=True)
class Group:
    """Bars from one run: each label with its ratio of Kontiki to etcd."""

    title: str
    ratios: dict[str, float]


def rows(name: str) -> list[dict[str, str]]:
    with (RESULTS / f"{name}.csv").open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def go_client(name: str, shape: str, column: str) -> float:
    """Returns the median ratio of the rounds."""
    rounds: dict[str, dict[str, float]] = {}
    for row in rows(name):
        if row["shape"] == shape:
            rounds.setdefault(row["round"], {})[row["side"]] = float(row[column])
    return statistics.median(sides["kontiki"] / sides["etcd"] for sides in rounds.values())


def failover(name: str) -> float:
    """Returns the ratio of the median trials."""
    kontiki, etcd = (
        statistics.median(float(row["first_put_ns"]) for row in rows(f"failover/{name}-{side}"))
        for side in ("kontiki", "etcd")
    )
    return kontiki / etcd


def read_groups() -> list[Group]:
    latency = {
        "memory file system": go_client("latency/memory", "paced", "p50_ms"),
        "disk": go_client("latency/disk", "paced", "p50_ms"),
        "at a follower, 10 ms round trip": go_client("latency/round-trip", "follower-put", "p50_ms"),
    }
    failovers = {"default flags": failover("default-3"), "election timeout of 50 ms in both": failover("short-3")}
    shapes = {"200 puts/s": "paced", "puts, 8 callers": "put8", "puts, 200 callers": "put200", "gets, 200 callers": "get200"}
    cpu = {label: go_client("cpu/raw", shape, "server_us_per_operation") for label, shape in shapes.items()}
    return [
        Group("Median latency of a put, at 200 puts/s", latency),
        Group("Median failover from a frozen or partitioned leader", failovers),
        Group("Server CPU per operation", cpu),
    ]


def etcd_version() -> str:
    output = (RESULTS / "failover/output.txt").read_text(encoding="utf-8")
    return str(re.findall(r"etcd (\d+\.\d+\.\d+)", output)[0])


def text(x: float, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(content)}</text>'


def bar(y: int, ratio: float, colour: str) -> str:
    return f'<rect x="{BAR_LEFT}" y="{y - 13}" width="{BAR_WIDTH * ratio:.0f}" height="16" fill="{colour}"/>'


def draw(title: str, groups: list[Group]) -> str:
    """Returns the SVG. It has its own background, so that it is readable on light and dark pages."""
    y = 32
    parts = [text(MARGIN, y, title, 'font-size="16" font-weight="bold"')]
    for group in groups:
        y += ROW_HEIGHT + 10
        parts.append(text(MARGIN, y, group.title, 'font-weight="bold"'))
        parts.append(text(BAR_LEFT + BAR_WIDTH, y, "etcd = 100 %", 'text-anchor="end" fill="#57606a"'))
        for label, ratio in group.ratios.items():
            y += ROW_HEIGHT
            parts.append(text(BAR_LEFT - 10, y, label, 'text-anchor="end"'))
            parts += [bar(y, 1, "#d8dee4"), bar(y, ratio, "#0969da")]
            parts.append(text(BAR_LEFT + BAR_WIDTH * ratio + 6, y, f"{ratio * 100:.0f} %"))
    height = y + MARGIN
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
            '  font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328" role="img">',
            f"<title>{escape(title)}</title>",
            f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="#fff" stroke="#d0d7de"/>',
            *parts,
            "</svg>",
        ]
    )


if __name__ == "__main__":
    try:
        print(draw(f"Three members of Kontiki, relative to etcd {etcd_version()} (lower is better)", read_groups()))
    except (OSError, LookupError, ValueError) as error:
        sys.exit(f"benches/chart.py: the kept runs are incomplete ({error}): run benches/all latency failover cpu")
