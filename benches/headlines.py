#!/usr/bin/env python3
"""Writes the README's table and its chart from the runs in bench-results, so that both have the same figures."""

import argparse
import csv
import re
import statistics
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
README, CHART = ROOT / "README.md", ROOT / "docs/images/performance.svg"
TABLE_TITLE = "three members"
# Pixels.
WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, LINE_HEIGHT = 760, 20, 240, 420, 14
COLOURS = ("#0969da", "#afb8c1")


@dataclass(frozen=True)
class Figure:
    """A row of the table. The values are those of Kontiki and of etcd."""

    label: str
    values: list[float]
    unit: str

    def cells(self) -> list[str]:
        # The noise allows two significant digits.
        return [f"{float(f'{value:.2g}'):,g} {self.unit}".strip() for value in self.values]


def read(name: str) -> str:
    return (ROOT / "bench-results" / name).read_text(encoding="utf-8")


def steady(shape: str, column: str) -> list[float]:
    """Returns the median round of each side."""
    rounds = [row for row in csv.DictReader(read("steady/raw.csv").splitlines()) if row["shape"] == shape]
    return [statistics.median(float(row[column]) for row in rounds if row["side"] == side) for side in ("kontiki", "etcd")]


def costs(shape: str) -> list[Figure]:
    return [
        Figure("p50", steady(shape, "p50_ms"), "ms"),
        Figure("p99", steady(shape, "p99_ms"), "ms"),
        Figure("CPU per put", steady(shape, "server_us_per_operation"), "us"),
    ]


def pause_seconds(path: str) -> list[float]:
    """Returns the median pause of each side at a frozen leader."""
    output, pauses = read("pauses/output.txt"), []
    for side in ("kontiki", "etcd"):
        [(number, unit)] = re.findall(rf"RESULT {side}, frozen leader, {path}: median ([\d.]+)(ms|s),", output)
        pauses.append(float(number) / (1000 if unit == "ms" else 1))
    return pauses


def read_groups() -> dict[str, list[Figure]]:
    return {
        "everyday: 250 puts/s": costs("steady@250"),
        "saturated: 200 callers": [Figure("puts/s", steady("steady", "operations_per_second"), ""), *costs("steady")],
        "leader frozen for 8 s": [
            Figure("client's pause", pause_seconds("all endpoints"), "s"),
            Figure("behind Kontiki's gateway", pause_seconds("gateway"), "s"),
        ],
    }


def table(sides: list[str], groups: dict[str, list[Figure]]) -> str:
    rows = [[TABLE_TITLE, "figure", *sides], ["---", "---", "--:", "--:"]]
    for title, figures in groups.items():
        rows += [["" if number else title, figure.label, *figure.cells()] for number, figure in enumerate(figures)]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def text(x: float, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(content)}</text>'


def bar(x: int, y: int, width: float, colour: str, label: str) -> str:
    shape = f'<rect x="{x}" y="{y - 11}" width="{width:.0f}" height="12" fill="{colour}"/>'
    return shape + text(x + width + 6, y, label, 'font-size="12"')


def chart(sides: list[str], groups: dict[str, list[Figure]]) -> str:
    """Returns the SVG. It has its own background, so that it is readable on light and dark pages."""
    y = 30
    parts = [bar(MARGIN + 110 * number, y, 12, COLOURS[number], side) for number, side in enumerate(sides)]
    parts.append(text(WIDTH - MARGIN, y, "Each pair has its own scale. Shorter is better, except for puts/s.", 'text-anchor="end"'))
    for title, figures in groups.items():
        y += 2 * LINE_HEIGHT
        parts.append(text(MARGIN, y, title, 'font-weight="bold"'))
        for figure in figures:
            y += LINE_HEIGHT // 2
            parts.append(text(BAR_LEFT - 10, y + LINE_HEIGHT * 3 // 2, figure.label, 'text-anchor="end"'))
            for value, colour, cell in zip(figure.values, COLOURS, figure.cells(), strict=True):
                y += LINE_HEIGHT
                parts.append(bar(BAR_LEFT, y, BAR_WIDTH * value / max(figure.values), colour, cell))
    height = y + MARGIN
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
            '  font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328" role="img">',
            f"<title>{escape(' beside '.join(sides))}</title>",
            f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="#fff" stroke="#d0d7de"/>',
            *parts,
            "</svg>\n",
        ]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a file is out of date")
    only_checks = parser.parse_args().check
    try:
        sides = ["Kontiki", re.findall(r"etcd \d+\.\d+\.\d+", read("failover/output.txt"))[0]]
        groups = read_groups()
    except (OSError, LookupError, ValueError) as error:
        sys.exit(f"benches/headlines.py: the runs are incomplete ({error}): run benches/all steady pauses failover")
    readme, count = re.subn(rf"(?m)^\| {TABLE_TITLE}.*\n(\|.*\n)+", table(sides, groups), README.read_text(encoding="utf-8"))
    if count != 1:
        sys.exit(f"benches/headlines.py: README.md must have one table that begins with '{TABLE_TITLE}'")
    for path, content in ((README, readme), (CHART, chart(sides, groups))):
        if not only_checks:
            path.write_text(content, encoding="utf-8")
        elif path.read_text(encoding="utf-8") != content:
            sys.exit(f"benches/headlines.py: {path.name} differs from the runs in bench-results: run benches/headlines.py")


if __name__ == "__main__":
    main()
