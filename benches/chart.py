#!/usr/bin/env python3
"""Draws the README's chart from the kept runs: server CPU per operation, relative to etcd.

    benches/chart.py > docs/images/cpu.svg
"""

import csv
import re
import statistics
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

RESULTS = Path(__file__).resolve().parent.parent / "bench-results"
# Shapes of benches/go-client with three members, and their labels.
EVERYDAY_SHAPES = {
    "paced": "200 puts/s",
    "put1": "put, 1 caller",
    "put8": "put, 8 callers",
    "put200": "put, 200 callers",
    "get1": "get, 1 caller",
    "get200": "get, 200 callers",
}
# The same with one member.
ONE_MEMBER_SHAPES = {
    "put": "put",
    "get": "get",
    "txn-mixed": "transaction",
    "range": "range of 1,000 keys",
    "watch": "watch event",
    "keep-alive": "lease renewal",
}
# Pixels.
WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, ROW_HEIGHT = 760, 20, 180, 520, 22


@dataclass(frozen=True)
class Group:
    """Bars from one run: each label with its ratio of Kontiki to etcd."""

    title: str
    ratios: dict[str, float]


def go_client(topic: str, shapes: dict[str, str], title: str) -> Group:
    """Computes the median ratio of the rounds for each shape."""
    cpu_us: dict[str, dict[str, dict[str, float]]] = {}
    with (RESULTS / topic / "raw.csv").open(encoding="utf-8", newline="") as file:
        for row in csv.DictReader(file):
            sides = cpu_us.setdefault(row["shape"], {}).setdefault(row["round"], {})
            sides[row["side"]] = float(row["server_us_per_operation"])
    return Group(title, {label: median_ratio(cpu_us[shape]) for shape, label in shapes.items()})


def median_ratio(pairs: dict[str, dict[str, float]]) -> float:
    return statistics.median(pair["kontiki"] / pair["etcd"] for pair in pairs.values())


def load_generator() -> Group:
    """Computes the median ratio of the pairs for each number of puts in flight."""
    cpu_us: dict[int, dict[str, dict[str, float]]] = {}
    with (RESULTS / "puts-three-members/raw.csv").open(encoding="utf-8", newline="") as file:
        for row in csv.DictReader(file):
            if point := re.match(r"put, (\d+) in flight", row["point"]):
                pair = cpu_us.setdefault(int(point[1]), {}).setdefault(row["pair"], {})
                pair[row["side"]] = float(row["server_us_per_operation"])
    ratios = {f"put, {count:,} in flight": median_ratio(pairs) for count, pairs in sorted(cpu_us.items())}
    return Group("Three members, kontiki-load (a client that batches its requests)", ratios)


def etcd_version() -> str:
    summary = (RESULTS / "puts-three-members/summary.txt").read_text(encoding="utf-8")
    return str(re.findall(r"etcd (\d+\.\d+\.\d+)", summary)[0])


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
    heading = f"Kontiki's server CPU per operation, relative to etcd {etcd_version()} (lower is better)"
    try:
        everyday = go_client("everyday", EVERYDAY_SHAPES, "Three members, official Go client")
        one_member = go_client("go-client", ONE_MEMBER_SHAPES, "One member, official Go client, up to 200 callers")
        print(draw(heading, [everyday, one_member, load_generator()]))
    except KeyError as missing:
        sys.exit(f"benches/chart.py: the kept runs lack {missing}")
