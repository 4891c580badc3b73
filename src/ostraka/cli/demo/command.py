"""`ostraka demo`: runs a local cluster under load, kills and freezes its leader, and checks that no write is lost.

On a terminal, the cluster then continues with a live table and a dashboard until Ctrl-C. Elsewhere, the demo ends after
the check. It deletes all its files, unless --data-dir is given.
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from rich.console import Console

from ostraka.cli.argument_types import integer
from ostraka.cli.demo import growth
from ostraka.cli.demo.dashboard import DemoDashboard
from ostraka.cli.demo.failover import FailoverDemo
from ostraka.cli.paths import path_argument, path_text
from ostraka.cli.streams import discard_output
from ostraka.consensus.engines import ENGINES, find_engine
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import SERVE
from ostraka.harness.proxies import Proxied
from ostraka.harness.recorded_member import RECORDED
from ostraka.system.processes import HANGUP

MAX_NODES: Final = 9
MAX_MEMBERS: Final = 7  # A larger demo has three members, and data nodes.
SIGNAL_CHECK_INTERVAL: Final = 0.05  # Seconds.


class Interrupted(Exception):
    """A signal has interrupted the demo."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number: Final = number


class Interruption:
    """Converts signals into an exception, which only `sleep` raises. So a signal never interrupts a clean-up."""

    SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, HANGUP)

    def __enter__(self) -> Interruption:
        self.received = 0
        self._before = {number: signal.signal(number, self._receive) for number in self.SIGNALS}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def _receive(self, number: int, frame: object) -> None:
        self.received = number

    def sleep(self, seconds: float) -> None:
        """Sleep. Raises Interrupted if a signal was received."""
        until = time.monotonic() + seconds
        while not self.received and (left := until - time.monotonic()) > 0:
            time.sleep(min(SIGNAL_CHECK_INTERVAL, left))
        if self.received:
            raise Interrupted(self.received)


def main(arguments: Sequence[str]) -> int:
    """Run the demo. The exit code is 0 for success, 1 for a failure, and 128 + n if signal n has interrupted it."""
    options = _parse(arguments)
    console = Console(highlight=False)
    live = sys.stdout.isatty() and not console.is_dumb_terminal
    if options.port and not live:
        print("ostraka demo: the dashboard needs a terminal: use `ssh -t`, or leave out --port", file=sys.stderr)
        return 1
    try:
        with Interruption() as interruption, _directory(options.data_dir) as directory:
            command = SERVE if options.record is None and not live else RECORDED
            if _grows(options, directory):
                zones, sleep = growth.ZONES, interruption.sleep
                cluster = Proxied(directory, len(zones), options.consensus, growth.FLAGS, command, sleep, zones)
                code = _demonstrate(
                    growth.GrowthDemo(cluster, console, options.record, options.nodes), live, options.port
                )
            else:
                cluster = Proxied(directory, options.nodes, options.consensus, (), command, interruption.sleep)
                code = _demonstrate(FailoverDemo(cluster, console, options.record), live, options.port)
        kept = f" The data are in {options.data_dir}." if options.data_dir else " Nothing is left behind."
        console.print(f"Stopped.{kept}", markup=False, soft_wrap=True)
        return code
    except BrokenPipeError:
        # The reader has closed the pipe: end without an error message.
        discard_output()
        return 1
    except (OstrakaError, OSError) as error:
        print(f"ostraka demo: {error}", file=sys.stderr)
        return 1


def _grows(options: argparse.Namespace, directory: Path) -> bool:
    """True if the demo has data nodes. PBFT has none, and a directory keeps its number of members.

    A user's engine gets none either: it may be unable to change members, as is that of `ostraka lab raft`.
    """
    has_all_members = (directory / f"n{options.nodes}").exists()
    may_grow = options.consensus in ENGINES and Feature.DATA_NODES.works_with(ENGINES[options.consensus].signs)
    return options.nodes > MAX_MEMBERS and may_grow and not has_all_members


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="ostraka demo",
        description="Run a local cluster under load, kill and freeze its leader, and check that no write is lost.",
    )
    parser.add_argument(
        "--nodes",
        type=_count,
        default=0,
        metavar="N",
        help="number of nodes, from 1 to 9; default: 3, or 4 for pbft. With 8 or 9, three members grow by data nodes",
    )
    parser.add_argument(
        "--consensus",
        type=_engine_name,
        default="raft",
        metavar=f"{{{','.join(ENGINES)}}}",  # The shell's completion offers these.
        help="consensus protocol, or your own engine as module:name; default: raft",
    )
    parser.add_argument(
        "--data-dir",
        type=path_argument,
        metavar="DIR",
        help="keep data and logs in DIR; a later demo can continue with them",
    )
    parser.add_argument(
        "--record",
        type=path_text,
        metavar="FILE",
        help="record messages, faults and calls: FILE.html is a page that shows them; see `ostraka simulate --trace`",
    )
    parser.add_argument(
        "--port", type=integer(0, 65535), default=0, help="port of the dashboard at 127.0.0.1; default: a free one"
    )
    options = parser.parse_args(arguments)
    # The minimum number of members that tolerates one failure.
    options.nodes = options.nodes or (4 if find_engine(options.consensus).signs else 3)
    return options


def _engine_name(text: str) -> str:
    try:
        find_engine(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    return text


def _count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= MAX_NODES:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 1 to {MAX_NODES}")
    return int(text)


@contextlib.contextmanager
def _directory(given: Path | None) -> Iterator[Path]:
    """The given directory, or a temporary one, which is deleted at the end."""
    if given is not None:
        yield given
        return
    directory = Path(tempfile.mkdtemp(prefix="ostraka-demo-"))
    try:
        yield directory
    finally:
        shutil.rmtree(directory)


def _demonstrate(demo: FailoverDemo, live: bool, port: int) -> int:
    """Start the cluster, run the demo, and stop the cluster. Returns the exit code."""
    try:
        with demo.cluster, demo, DemoDashboard(demo.faults, port) if live else contextlib.nullcontext() as dashboard:
            demo.start()
            if dashboard is not None:
                demo.say(f"Open the dashboard, where you can inject faults: {dashboard.url}")
            with demo.live_table() if live else contextlib.nullcontext():
                demo.run()
                if live:
                    demo.continue_until_interrupted()
    except Interrupted as interrupted:
        return 0 if demo.completed else 128 + interrupted.number
    return 0
