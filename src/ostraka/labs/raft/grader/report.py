"""The grader's report, for the terminal and for the course. A `RaftProcess` runs the stages."""

from __future__ import annotations

import textwrap
from collections.abc import Callable
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from ostraka.labs.raft.grader.grading import MODULE, FailedRun, first_failure, load
from ostraka.labs.raft.grader.guard import without_breakpoints
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.grader.servers import run_servers
from ostraka.labs.raft.grader.stages import STAGES
from ostraka.labs.raft.process import RaftProcess
from ostraka.labs.raft.view import failure_page
from ostraka.labs.raft.worker import Parent
from ostraka.text import shell_word

WIDTH: Final = 100  # Maximum width of the text.


class Task(NamedTuple):
    """A version of the reader's file that is to be graded."""

    file: Path
    source: bytes
    has_terminal: bool  # Only then do breakpoints stop.
    wants_page: bool = False


class Verdict(NamedTuple):
    has_passed: bool
    page: str | None = None  # The page of the failed run, if the task wants it.


class Grader:
    """One grading. Any thread may close it."""

    def __init__(
        self, said: Callable[[str], None], printed: Callable[[str], None], read_line: Callable[[], str] = str
    ) -> None:
        """`said` gets the report, piece by piece. The others are those of `RaftProcess`."""
        self._said: Final = said
        self._printed: Final = printed
        self._is_within_stage = False
        self._process: Final = RaftProcess(self._say, printed, read_line)

    def grade(self, task: Task) -> Verdict:
        with closing(self):
            try:
                return self._process.run(partial(run_stages, task))
            except Mistake as mistake:
                if self._is_within_stage:
                    self._said("FAILED\n")
                self._printed(self._process.withheld)
                self._said(_text_of(mistake))
                return Verdict(has_passed=False)

    def close(self) -> None:
        self._process.close()

    def _say(self, text: str) -> None:
        self._is_within_stage = not text.endswith("\n")
        self._said(text)


def run_stages(task: Task, parent: Parent) -> Verdict:
    """Grade the stages in this process, until one fails."""
    with nullcontext() if task.has_terminal else without_breakpoints():
        try:
            engine = load(task.file, task.source)
            for number, stage in enumerate(STAGES, 1):
                parent.say(f"Stage {number}, {stage.title}: ")
                failed = first_failure(engine, stage)
                parent.say("FAILED\n" if failed else "passed\n")
                if failed:
                    return _explain(task, failed, parent.say)
            _run_last_stage(task, parent)
        except Mistake as mistake:
            parent.say(_text_of(mistake))
            return Verdict(has_passed=False)
    parent.say(f"\nYour Raft has passed all stages. To watch it run:\n  {view_command(task.file)}\n")
    return Verdict(has_passed=True)


def _run_last_stage(task: Task, parent: Parent) -> None:
    title = f"Stage {len(STAGES) + 1}, three real servers"
    parent.say(f"{title}: running\n")
    try:
        with parent.orderly_stop() as sleep:
            for line in run_servers(MODULE, task.source, task.file.resolve().parent, sleep):
                parent.say(f"  {line}\n")
    except Mistake:
        parent.say(f"{title}: FAILED\n")
        raise
    parent.say(f"{title}: passed\n")


def _explain(task: Task, failed: FailedRun, say: Callable[[str], None]) -> Verdict:
    if task.has_terminal:
        say("\nReplaying the failed run, with your print() and breakpoint() turned on.\n")
    if failed.replay() is None:
        say("The replay has not failed. Does your code use a global, a class attribute, a clock or a random number?\n")
    say(f"\n{textwrap.fill(f'The run: {failed.summary}', WIDTH)}\n")
    if story := failed.story():
        say("\n".join(["", *story, ""]))
    say(_text_of(failed.mistake))
    say("\n".join(["", *failed.table(), ""]))
    if task.wants_page:
        return Verdict(has_passed=False, page=failure_page(task.file, failed))
    say(f"\nTo see each message of this run on a page:\n  {grade_command(task.file)} --open\n")
    return Verdict(has_passed=False)


def _text_of(mistake: Mistake) -> str:
    first, *details = mistake.what.split("\n")
    lines = ["", textwrap.fill(first, WIDTH), *details]
    if mistake.rule:
        lines += ["", textwrap.fill(mistake.rule + (f" ({mistake.paper})" if mistake.paper else ""), WIDTH)]
    return "\n".join(lines) + "\n"


def grade_command(file: Path) -> str:
    return f"ostraka lab raft --grade {shell_word(file)}"


def view_command(file: Path) -> str:
    return f"ostraka lab raft {shell_word(file)} --view --open"
