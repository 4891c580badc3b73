"""`ostraka lab raft`: writes the skeleton of the reader's Raft, and grades it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.labs.raft.file import create_skeleton, read_source
from ostraka.labs.raft.grader.report import Grader, Task, grade_command, view_command
from ostraka.labs.raft.process import show

LESSON: Final = "The lesson is docs/start/write_raft.md in Ostraka's source. `ostraka learn` shows it."


def write_skeleton(file: Path) -> None:
    try:
        if not create_skeleton(file):
            print(f"{file} has the skeleton already; nothing was changed.")
    except FileExistsError:
        raise OstrakaError(f"{file} exists, and is left as it is: give --new another name") from None
    print(LESSON)
    print(f"Fill in {file}. Watch it run, and grade it:\n  {view_command(file)}\n  {grade_command(file)}")


def grade(file: Path, show_page: Callable[[str], None] | None) -> bool:
    """Grade the stages until one fails. Returns True if all pass. `show_page` gets the page of a failed run."""
    task = Task(file, read_source(file), has_terminal=True, wants_page=show_page is not None)
    verdict = Grader(show, show, lambda: sys.stdin.readline()).grade(task)  # noqa: PLW0108 [there may be no input]
    if show_page is not None and verdict.page is not None:
        show_page(verdict.page)
    return verdict.has_passed
