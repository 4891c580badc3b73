"""`ostraka lab`: shows a concept of distributed systems step by step, as a run of the production code."""

from __future__ import annotations

import argparse
import sys
import tempfile
import textwrap
import webbrowser
from collections.abc import Sequence
from contextlib import closing, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final

from rich.console import Console

from ostraka import is_compiled
from ostraka.cli import from_source
from ostraka.cli.command_table import similar_names
from ostraka.cli.interrupts import interrupted_once
from ostraka.cli.paths import path_argument, path_text
from ostraka.cli.printing import print_table
from ostraka.cli.symbols import spell_missing_symbols
from ostraka.errors import OstrakaError
from ostraka.labs import NAMES, load
from ostraka.labs.lesson import Lab, Step
from ostraka.labs.page.document import html
from ostraka.labs.page.runs import LabRun
from ostraka.labs.page.server import LabServer
from ostraka.labs.printing import lines_of, table_of
from ostraka.model.ids import SECOND
from ostraka.simulation.tools.view_server import LocalServer
from ostraka.system.pipes import is_closed_output

WIDTH: Final = 100  # Maximum width of the text.
OWN_RAFT: Final = "raft"  # The lab in which the learner writes the code.
_LABS: Final = (*NAMES, OWN_RAFT)

_OWN_RAFT_HELP: Final = """\
Write Raft yourself, in six stages.
  ostraka lab raft --new my_raft.py     writes the skeleton
  ostraka lab raft my_raft.py --view    shows it running, on a page where you can crash members and cut links
  ostraka lab raft --grade my_raft.py   grades it, and explains the first mistake"""

_EPILOG: Final = """\
On a terminal, Enter shows the next step, and Ctrl-C ends the lab. Elsewhere, all steps are printed at once.
Each lab has exercises: `ostraka lab election --break two-votes` removes one rule, and shows the consequence."""


def lab(arguments: Sequence[str]) -> int:
    """Run `ostraka lab election`. Returns the exit code."""
    spell_missing_symbols()
    options = _parse(arguments)
    if options.lab is None:
        _print_labs()
        return 0
    if options.lab == OWN_RAFT:
        return _own_raft(options)
    chosen = load(options.lab)
    exercise = next((exercise for exercise in chosen.exercises if exercise.name == options.exercise), None)
    if options.exercise is not None and exercise is None:
        names = ", ".join(exercise.name for exercise in chosen.exercises)
        print(f"ostraka lab: {options.lab} has no exercise {options.exercise!r}: use one of {names}", file=sys.stderr)
        return 2
    has_page = options.html is not None or options.open or options.view
    played = [candidate for candidate in chosen.exercises if has_page or candidate is exercise]
    if any(candidate.without_rule is not nullcontext for candidate in played) and is_compiled():
        return from_source.run(["lab", *arguments])
    by_steps = sys.stdin.isatty() and sys.stdout.isatty() and not options.all
    try:
        if options.view:
            _view(LabServer(options.lab, options.exercise or ""), options.open)
            return 0
        with interrupted_once(), closing(LabRun(chosen, options.exercise or "")) as run:
            _print_run(options.lab, chosen, run, by_steps)
        if has_page:
            _write_page(html(options.lab, options.exercise or "", finished=run), options.html, options.open)
    except (OstrakaError, OSError) as error:  # The page can't be written, or the members of `cap` can't start.
        if is_closed_output(error):
            raise
        print(f"ostraka lab: {error}", file=sys.stderr)
        return 1
    except EOFError:  # Ctrl-D ends the lab.
        print()
    return 0


def _own_raft(options: argparse.Namespace) -> int:
    from ostraka.cli.commands.tools.raft_lab import LESSON, grade, write_skeleton
    from ostraka.labs.raft.file import read_source
    from ostraka.labs.raft.server import RaftServer

    has_page = options.html is not None or options.open
    show_page = partial(_write_page, file=options.html, opens=options.open) if has_page else None
    try:
        if options.grade is not None:
            with interrupted_once():
                return 0 if grade(options.grade, show_page) else 1
        if options.view:
            read_source(options.file)
            _view(RaftServer(options.file), options.open)
        elif options.new is not None:
            write_skeleton(options.new)
        else:
            print(f"{_OWN_RAFT_HELP}\n\n{LESSON}")
    except (OstrakaError, OSError, ValueError) as error:
        if is_closed_output(error):
            raise
        print(f"ostraka lab: {error}", file=sys.stderr)
        return 1
    return 0


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="ostraka lab",
        description="Show a concept of distributed systems step by step, as a run of Ostraka's production code.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "lab",
        nargs="?",
        type=_lab_name,
        choices=_LABS,
        metavar="LAB",
        help=f"one of {', '.join(_LABS)}; default: list all",
    )
    parser.add_argument("file", nargs="?", type=path_argument, metavar="FILE", help="for `raft --view`: your Raft")
    parser.add_argument("--all", action="store_true", help="print all steps at once")
    parser.add_argument(
        "--break", dest="exercise", metavar="EXERCISE", help="remove a rule of the protocol, and show the consequence"
    )
    page = parser.add_mutually_exclusive_group()
    page.add_argument(
        "--view", action="store_true", help="serve the lab as a page, where you can crash members and cut links"
    )
    page.add_argument(
        "--html", type=path_text, metavar="FILE", help="also write the lab as a page that plays without a server"
    )
    parser.add_argument("--open", action="store_true", help="open the page in the browser")
    own = parser.add_mutually_exclusive_group()
    own.add_argument("--new", type=path_argument, metavar="FILE", help="for `raft`: write the skeleton to fill in")
    own.add_argument(
        "--grade", type=path_argument, metavar="FILE", help="for `raft`: grade your Raft; a page shows its failed run"
    )
    options = parser.parse_intermixed_args(arguments)
    if options.lab != OWN_RAFT:
        if options.file or options.new or options.grade:
            parser.error("FILE, --new and --grade belong to `ostraka lab raft`")
    elif options.exercise:
        parser.error("`ostraka lab raft` has no --break")
    elif (options.view or options.file) and (not options.view or not options.file or options.new or options.grade):
        parser.error("use `ostraka lab raft FILE --view` to see your Raft, or `ostraka lab raft --grade FILE`")
    return options


def _lab_name(text: str) -> str:
    if text not in _LABS:
        similar = " or ".join([f"`ostraka lab {name}`" for name in similar_names(text, _LABS)])
        advice = f"did you mean {similar}?" if similar else f"choose from {', '.join(_LABS)}"
        raise argparse.ArgumentTypeError(f"there is no lab {text!r}; {advice}")
    return text


def _print_labs() -> None:
    print("The labs, in the recommended order. `ostraka lab election` starts the first one.\n")
    for name in NAMES:
        listed = load(name)
        print(f"  {name:13} {listed.title}")
        print(f"  {'':13} --break {', '.join([exercise.name for exercise in listed.exercises])}")
    print(f"  {OWN_RAFT:13} Write Raft yourself\n  {'':13} --new FILE, FILE --view, --grade FILE")


def _print_run(name: str, chosen: Lab, run: LabRun, by_steps: bool) -> None:
    exercise = run.exercise
    console = Console(highlight=False)
    width = min(WIDTH, console.width)
    console.print(f"{chosen.title}\n", style="bold", markup=False)
    if exercise is None:
        print(textwrap.fill(chosen.introduction, width))
    else:
        print(textwrap.fill(f"In this run, one rule is missing: {exercise.removed}. {exercise.question}", width))
    guess = _wait(by_steps, "Your guess: " if exercise else "Enter: first step. ")
    seen = 0
    for number, step in enumerate(run, 1):
        if number > 1:
            _wait(by_steps, "Enter: next step. ")
        _print_step(console, width, number, step, lines_of(run.events, seen, run.messages))
        seen = len(run.events)
    if exercise is None and chosen.exercises:
        print("\nEach exercise removes one rule of the protocol, and shows the consequence:")
        for other in chosen.exercises:
            print(f"  ostraka lab {name} --break {other.name}")
    elif guess:
        print(f"\nYour guess was: {guess}")


def _wait(by_steps: bool, prompt: str) -> str:
    """Wait until the learner enters a line, and return it."""
    return input(f"\n{prompt}").strip() if by_steps else ""


def _print_step(console: Console, width: int, number: int, step: Step, lines: Sequence[str]) -> None:
    explained = step.explained
    print()
    console.rule(f"{number} · after {explained.at / SECOND:.4f} s", align="left", characters="─")
    for line in lines:
        console.print(f"  {line}", style="dim", markup=False, soft_wrap=True)
    if lines:
        print()
    console.print(textwrap.fill(explained.text, width), markup=False, soft_wrap=True)
    print()
    columns, *rows = table_of(step.actors)
    print_table(columns, rows)
    print("\n" + "\n".join(filter(None, (explained.paper, explained.function))))


def _view(server: LocalServer, opens: bool) -> None:
    with interrupted_once(), server, suppress(KeyboardInterrupt):
        print(f"Open {server.url} in a browser on this machine. Ctrl-C ends the server.", flush=True)
        if opens:
            webbrowser.open(server.url)
        server.serve_forever()


def _write_page(page: str, file: str | None, opens: bool) -> None:
    path = Path(tempfile.mkdtemp(prefix="ostraka-lab-")) / "lab.html" if file is None else Path(file)
    path.write_text(page, encoding="utf-8")
    print(f"\nThe lab as a page: {path}")
    if opens:
        webbrowser.open(path.resolve().as_uri())
