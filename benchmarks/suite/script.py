"""Measures a script that opens a directory and reads one key, beside one that does the same with sqlite3.

Each run is a new process, with the uncompiled code. The scripts take turns, and the lowest figure of all rounds counts.
The filled databases have the small rows of the benchmark `rows`. Memory is the highest resident size.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path
from random import Random

import ostraka
from benchmarks.harness.cluster import DATA, REPOSITORY
from benchmarks.harness.options import new_parser, positive_int, progress
from benchmarks.harness.row_calls import ROWS_PER_OWNER, SHAPES, SqliteRows
from benchmarks.ordinary.builds import environment_for

SHAPE = SHAPES["small"]
SCRIPTS = {
    "sqlite3": "import sqlite3; sqlite3.connect('sqlite3/data').execute('select * from rows where id = 1').fetchall()",
    "a directory": "import ostraka\nwith ostraka.connect('./a directory') as db: db.get('key')",
}
REPORT = """
import time
figures = dict(line.split()[:2] for name in ('status', 'io') for line in open('/proc/self/' + name) if line.split()[1:])
print(time.process_time() * 1e3, int(figures['VmHWM:']) * 1024 / 1e6, int(figures['write_bytes:']) / 1e3)
"""
SOURCE = environment_for(REPOSITORY / "src")
FIGURES = ("CPU ms", "memory, MB", "written, kB", "files, MB")


def fill(folder: Path, count: int) -> None:
    rng = Random(1)
    rows = [SHAPE.new_row(number, f"owner{number // ROWS_PER_OWNER}", rng) for number in range(count)]
    (folder / "sqlite3").mkdir()
    table = SqliteRows(folder / "sqlite3" / "data", SHAPE)
    table.put_many(rows)
    table.close()
    with ostraka.connect(folder / "a directory") as db:
        db.collection("rows", SHAPE.row_class, key="id", indexes=["owner", "at"]).put_many(rows)


def run(folder: Path, name: str) -> list[float]:
    """The `FIGURES` of one run."""
    output = subprocess.check_output([sys.executable, "-c", SCRIPTS[name] + REPORT], cwd=folder, env=SOURCE)
    size = sum(path.stat().st_blocks * 512 for path in (folder / name).rglob("*"))
    return [*map(float, output.split()), size / 1e6]


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rows", type=positive_int, default=200_000, help="rows of the filled databases (200,000)")
    parser.add_argument("--rounds", type=positive_int, default=7, help="how often each is measured (7)")
    options = parser.parse_args()
    lines = [f"| a script's database | {' | '.join(FIGURES)} |", f"|---|{'---:|' * len(FIGURES)}"]
    for count in (0, options.rows):
        progress(f"{count:,} rows")
        with tempfile.TemporaryDirectory(prefix="script-", dir=DATA) as folder:
            fill(Path(folder), count)
            rounds = [{name: run(Path(folder), name) for name in SCRIPTS} for _ in range(options.rounds)]
        for name in SCRIPTS:
            lowest = map(min, zip(*(runs[name] for runs in rounds), strict=True))
            cells = [f"{figure:,.{2 * (0 < figure < 10)}f}" for figure in lowest]
            lines.append(f"| {name}, {f'{count:,} rows' if count else 'empty'} | {' | '.join(cells)} |")
    print(*lines, sep="\n")
