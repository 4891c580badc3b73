"""`ostraka lab raft`: writes the skeleton of the reader's Raft, and grades it."""

from __future__ import annotations

import shlex
import textwrap
from collections.abc import Callable
from importlib.resources import files
from pathlib import Path
from typing import Final

from ostraka.cli.printing import print_table
from ostraka.errors import OstrakaError
from ostraka.labs.raft.grader.grading import MODULE, FailedRun, first_failure, load
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.grader.servers import run_servers
from ostraka.labs.raft.grader.stages import STAGES

WIDTH: Final = 100  # Maximum width of the text.


def write_skeleton(file: Path) -> None:
    try:
        with file.open("xb") as output:
            output.write(files("ostraka.labs.raft").joinpath("skeleton.py").read_bytes())
    except FileExistsError:
        raise OstrakaError(f"{file} exists, and is left as it is: give --new another name") from None
    print(f"Fill in {file}, and grade it:\n  {_command(file)}")


def grade(file: Path, show_page: Callable[[str], None] | None) -> bool:
    """Grade the stages until one fails. Returns True if all pass. `show_page` gets the page of a failed run."""
    if not file.exists():
        raise OstrakaError(f"there is no file {file}: `ostraka lab raft --new {shlex.quote(str(file))}` creates it")
    source = file.read_bytes()
    try:
        engine = load(file, source)
        for number, stage in enumerate(STAGES, 1):
            failed = first_failure(engine, stage)
            print(f"Stage {number}, {stage.title}: {'FAILED' if failed else 'passed'}", flush=True)
            if failed:
                _print_run(failed)
                if show_page is None:
                    print(f"\nTo see each message of this run on a page:\n  {_command(file)} --open")
                else:
                    show_page(failed.page())
                return False
        _run_last_stage(source)
    except Mistake as mistake:
        _print_mistake(mistake)
        return False
    print("\nYour Raft has passed all stages." + (" No run has failed, so there is no page." if show_page else ""))
    return True


def _run_last_stage(source: bytes) -> None:
    title = f"Stage {len(STAGES) + 1}, three real servers"
    print(f"{title}: running", flush=True)
    try:
        for line in run_servers(MODULE, source):
            print(f"  {line}", flush=True)
    except Mistake:
        print(f"{title}: FAILED")
        raise
    print(f"{title}: passed")


def _command(file: Path) -> str:
    return f"ostraka lab raft --grade {shlex.quote(str(file))}"


def _print_run(failed: FailedRun) -> None:
    print(f"\n{textwrap.fill(f'The run: {failed.summary}', WIDTH)}")
    if story := failed.story():
        print("", *story, sep="\n")
    _print_mistake(failed.mistake)
    print()
    columns, *rows = failed.table()
    print_table(columns, rows)


def _print_mistake(mistake: Mistake) -> None:
    first, *details = mistake.what.split("\n")
    print("", textwrap.fill(first, WIDTH), *details, sep="\n")
    if mistake.rule:
        print(f"\n{textwrap.fill(mistake.rule + (f' ({mistake.paper})' if mistake.paper else ''), WIDTH)}")
