#!/usr/bin/env python3
"""Writes the README's ratios, its table and its chart from the runs in bench-results, so that all have the same figures."""

import argparse
import csv
import math
import re
import statistics
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
README, CHART = ROOT / "README.md", ROOT / "docs/images/performance.svg"
# First words of the README's sentence and of its table.
SENTENCE_START, TABLE_START = "Measured beside ", "| load "
SIDES = ("kontiki", "etcd")
# Pixels.
WIDTH, MARGIN, BAR_LEFT, BAR_WIDTH, LINE_HEIGHT = 760, 20, 240, 420, 14
COLOURS = ("#0969da", "#afb8c1")
# The sentence writes a ratio as words if it is within this share of one of these fractions.
FRACTION_TOLERANCE = 0.05
FRACTIONS = {1 / 2: "half", 1 / 3: "a third of", 1 / 4: "a quarter of", 1 / 5: "a fifth of", 1 / 10: "a tenth of"}


@dataclass(frozen=True)
class Figure:
    """The values are those of Kontiki and, if it was measured too, of etcd."""

    label: str
    values: list[float]
    unit: str
    # Median of the rounds' ratios, if the sides have run in pairs.
    paired_ratio: float | None = None

    def cells(self) -> list[str]:
        measured = [f"{rounded(value)} {self.unit}".strip() for value in self.values]
        return measured + ["not measured"] * (len(SIDES) - len(measured))

    def ratio(self) -> float:
        return self.paired_ratio or self.values[0] / self.values[1]

    def fraction(self) -> str:
        near = (words for share, words in FRACTIONS.items() if math.isclose(share, self.ratio(), rel_tol=FRACTION_TOLERANCE))
        return next(near, f"{rounded(self.ratio())} times")


def rounded(value: float) -> str:
    # The noise allows two significant digits.
    return f"{float(f'{value:.2g}'):,g}"


def read(name: str) -> str:
    return (ROOT / "bench-results" / name).read_text(encoding="utf-8")


def numbers(name: str, column: str, **wanted: str) -> list[float]:
    """Returns a column of the rows whose other columns end with the wanted texts."""
    rows = csv.DictReader(read(name).splitlines())
    return [float(row[column]) for row in rows if all(row[key].endswith(wanted[key]) for key in wanted)]


def median(name: str, column: str, **wanted: str) -> float:
    # Of two middle values, the reports of kontiki-load take the lower one too.
    return statistics.median_low(numbers(name, column, **wanted))


def paired(label: str, name: str, column: str, unit: str = "", divisor: int = 1, **wanted: str) -> Figure:
    """Returns a figure of a run whose sides take turns."""
    sides = [numbers(name, column, side=side, **wanted) for side in SIDES]
    ratio = statistics.median_low(ours / theirs for ours, theirs in zip(*sides, strict=True))
    return Figure(label, [statistics.median_low(rounds) / divisor for rounds in sides], unit, ratio)


def saturated(label: str, column: str, unit: str = "", divisor: int = 1) -> Figure:
    return paired(label, "steady/raw.csv", column, unit, divisor, point="in flight", operation="put")


def failover_ms(run: str, fault: str = "") -> list[float]:
    return [median(f"failover/{run}-{side}.csv", "first_put_ns", fault=fault) / 1e6 for side in SIDES]


def pause_seconds(path: str) -> list[float]:
    """Returns the median pause of each side at a frozen leader."""
    output, pauses = read("pauses/output.txt"), []
    for side in SIDES:
        [(number, unit)] = re.findall(rf"RESULT {side}, frozen leader, {path}: median ([\d.]+)(ms|s),", output)
        pauses.append(float(number) / (1000 if unit == "ms" else 1))
    return pauses


def large_state(pattern: str) -> list[float]:
    ours, theirs = re.findall(pattern, read("large-state/output.txt"))
    return [float(ours), float(theirs)]


def ordering(label: str) -> Figure:
    columns = (f"{side}_us_per_write" for side in SIDES)
    return Figure(label, [median("ordering/output.txt", column, values="documents", clients="all") for column in columns], "us")


def document_state(figure: str) -> float:
    return median("documents-state/output.txt", "value", figure=figure)


def read_rows() -> dict[str, list[Figure]]:
    return {
        "everyday: Go client, 250 puts/s of 4 KiB, random": [
            paired("p50", "everyday/raw.csv", "p50_ms", "ms"),
            paired("p99", "everyday/raw.csv", "p99_ms", "ms"),
        ],
        "busy: Go client, 200 callers, 4 KiB, random": [paired("puts/s", "busy/raw.csv", "operations_per_second")],
        "highest rate: kontiki-load, 256 B, random": [
            saturated("puts/s", "per_second"),
            saturated("CPU per put", "server_us_per_operation", "us"),
            saturated("memory", "server_rss_bytes", "MiB", 2**20),
        ],
        "Kubernetes' writes: small edits of documents": [
            paired("writes/s", "documents/output.txt", "writes_per_second"),
            paired("CPU per write", "documents/output.txt", "cpu_us_per_write", "us"),
            paired("disk bytes per write", "documents/output.txt", "written_bytes_per_write", "kB", 1000),
            ordering("serial CPU per write"),
        ],
        "failover: time to the next put": [
            Figure("leader killed", failover_ms("exit", "kill"), "ms"),
            Figure("leader silent", failover_ms("default"), "ms"),
        ],
        "leader frozen for 8 s, as a Go client sees it": [
            Figure("pause", pause_seconds("all endpoints"), "s"),
            Figure("behind Kontiki's gateway", pause_seconds("gateway"), "s"),
        ],
        "two million keys of 256 B, random, one member": [
            Figure("restart after a checkpoint", large_state(r": start +([\d.]+) s"), "s"),
            Figure("memory", large_state(r"keys of 256 B: (\d+) MiB"), "MiB"),
        ],
        f"{document_state('plain_bytes') / 1e9:.0f} GB of documents, half of them history, one member": [
            Figure("peak memory", [document_state("peak_resident_bytes") / 2**30], "GiB"),
            Figure("restart", [document_state("restart_seconds")], "s"),
        ],
    }


def span(*figures: Figure) -> str:
    ratios = [figure.ratio() for figure in figures]
    return f"{rounded(min(ratios))} to {rounded(max(ratios))}"


def sentence(etcd: str, rows: dict[str, list[Figure]]) -> str:
    [p50, _], [busy], [highest, *_], _, [_, silent], *_ = rows.values()
    # The everyday load can saturate etcd on slow CPUs, so a lighter load stands beside it.
    light = paired("p50", "latency/disk.csv", "p50_ms", shape="paced")
    return (
        f"{SENTENCE_START}{etcd}, puts have {span(p50, light)} times the median latency and {span(busy, highest)} times "
        f"the rate.\nWith its adaptive timeout, Kontiki needs {silent.fraction()} the failover time.\n"
    )


def table(sides: list[str], rows: dict[str, list[Figure]]) -> str:
    lines = [f"{TABLE_START}| figure | {' | '.join(sides)} |", "| --- | --- | --: | --: |"]
    for load, figures in rows.items():
        columns = zip(*([figure.label, *figure.cells()] for figure in figures), strict=True)
        lines.append(f"| {load} | {' | '.join('<br>'.join(column) for column in columns)} |")
    return "\n".join(lines) + "\n"


def text(x: float, y: int, content: str, style: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y}" {style}>{escape(content)}</text>'


def bar(x: int, y: int, width: float, colour: str, label: str) -> str:
    shape = f'<rect x="{x}" y="{y - 11}" width="{width:.0f}" height="12" fill="{colour}"/>'
    return shape + text(x + width + 6, y, label, 'font-size="12"')


def chart(sides: list[str], rows: dict[str, list[Figure]]) -> str:
    """Returns the SVG. It has its own background, so that it is readable on light and dark pages."""
    y = 30
    parts = [bar(MARGIN + 110 * number, y, 12, COLOURS[number], side) for number, side in enumerate(sides)]
    parts.append(text(WIDTH - MARGIN, y, "Each pair has its own scale. Shorter is better, except for rates.", 'text-anchor="end"'))
    for title, figures in rows.items():
        if len(figures[0].values) < len(SIDES):
            continue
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
        rows = read_rows()
        paragraphs = {SENTENCE_START: sentence(sides[1], rows), TABLE_START: table(sides, rows)}
    except (OSError, LookupError, ValueError) as error:
        sys.exit(f"benches/headlines.py: the runs are incomplete ({error}): run benches/all")
    readme = README.read_text(encoding="utf-8")
    for start, paragraph in paragraphs.items():
        readme, count = re.subn(rf"(?m)^{re.escape(start)}(.+\n)+", paragraph, readme)
        if count != 1:
            sys.exit(f"benches/headlines.py: README.md must have one paragraph that begins with '{start}'")
    for path, content in ((README, readme), (CHART, chart(sides, rows))):
        if not only_checks:
            path.write_text(content, encoding="utf-8")
        elif path.read_text(encoding="utf-8") != content:
            sys.exit(f"benches/headlines.py: {path.name} differs from the runs in bench-results: run benches/headlines.py")


if __name__ == "__main__":
    main()
