"""The chart that opens performance.md. It is drawn from the page's first table, so the two always agree.

`make figures` draws it after its measurements. `python -m benchmarks.chart` only draws it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from html import escape

from benchmarks.harness.cluster import REPOSITORY

PAGE = REPOSITORY / "docs/reference/performance.md"
CHART = REPOSITORY / "docs/drawings/throughput.svg"
SYSTEMS = ("etcd", "Ostraka")
TITLE = "Requests per second with three members: more is better"

# In pixels.
WIDTH = 760
TOP = 50
LEFT = 150  # Of the bars.
LONGEST_BAR = 480
BAR_HEIGHT = 18
LOAD_HEIGHT = 52

# The colours of the manual's other drawings.
STYLE = """
svg { --paper: #fffefb; --ink: #23262b; --faint: #6d7178; --accent: #2f5d9b; font: 13px system-ui, sans-serif; }
@media (prefers-color-scheme: dark) { svg { --paper: #1c1f23; --ink: #e4e3de; --faint: #9a9da3; --accent: #8ab4f0; } }
text { fill: var(--ink); dominant-baseline: central; }
.paper { fill: var(--paper); } .etcd { fill: var(--faint); opacity: .55; } .Ostraka { fill: var(--accent); }
"""


@dataclass(frozen=True)
class Load:
    """A line of the table."""

    label: str
    rates: dict[str, int]  # Requests per second, by system.


def loads_in(page: str) -> Iterator[Load]:
    """The lines of the page's first table."""
    table = next(paragraph for paragraph in page.split("\n\n") if paragraph.startswith("|"))
    heads, _, *lines = ([cell.strip() for cell in line.split("|")] for line in table.splitlines())
    for line in lines:
        cells = dict(zip(heads, line, strict=True))
        request, clients = cells["request, clients"].split(", ")
        label = f"{request}, {clients} {'client' if clients == '1' else 'clients'}"
        yield Load(label, {system: int(cells[f"{system}/s"].replace(",", "")) for system in SYSTEMS})


def chart_of(page: str) -> str:
    """An SVG image with a bar for each load and system. All bars begin at zero, and have one scale."""
    loads = list(loads_in(page))
    highest = max(rate for load in loads for rate in load.rates.values())
    height = TOP + len(loads) * LOAD_HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        f"<title>{TITLE}</title>",
        f"<style>{STYLE}</style>",
        f'<rect width="{WIDTH}" height="{height}" rx="10" class="paper"/>',
        f'<text x="{LEFT}" y="{TOP // 2}" font-weight="600">{TITLE}</text>',
    ]
    for number, load in enumerate(loads):
        y = TOP + number * LOAD_HEIGHT
        lines.append(f'<text x="{LEFT - 12}" y="{y + BAR_HEIGHT}" text-anchor="end">{escape(load.label)}</text>')
        for system, rate in load.rates.items():
            length = round(LONGEST_BAR * rate / highest)
            lines.append(f'<rect x="{LEFT}" y="{y}" width="{length}" height="{BAR_HEIGHT}" class="{system}"/>')
            lines.append(f'<text x="{LEFT + length + 6}" y="{y + BAR_HEIGHT // 2}">{rate:,} {system}</text>')
            y += BAR_HEIGHT
    return "\n".join([*lines, "</svg>\n"])


def draw_chart() -> None:
    CHART.write_text(chart_of(PAGE.read_text("utf-8")), "utf-8")


if __name__ == "__main__":
    draw_chart()
