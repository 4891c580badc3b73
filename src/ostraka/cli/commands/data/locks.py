"""`ostraka lock` and `ostraka elect`: hold a lock, or lead an election. Both print the fencing token.

They use the same keys as etcd's own clients. So a lock of `ostraka lock` also excludes `etcdctl lock`, and vice versa.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from types import FrameType
from typing import TYPE_CHECKING

from ostraka.cli.argument_types import whole_seconds
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import Exact, key_cell, print_as, readable
from ostraka.client import Leadership, Lock
from ostraka.client.lease import MAX_TTL
from ostraka.client.results import KeyValue
from ostraka.errors import Lost, OstrakaError
from ostraka.system.processes import STOP_SIGNALS, needs_posix
from ostraka.text import printable

if TYPE_CHECKING:  # Windows can't import it.
    from ostraka.cli.commands.data.locked_command import CommandGroup  # type: ignore[attr-defined, unused-ignore]


def lock(arguments: Sequence[str]) -> int:
    """Run `ostraka lock NAME [COMMAND …]`. Returns the exit code."""
    parser = command_parser(
        "lock", "Acquire a lock, and hold it while COMMAND runs; without COMMAND, until Ctrl-C or another signal."
    )
    parser.epilog = (
        "COMMAND gets the key and the fencing token of the lock in the environment variables OSTRAKA_LOCK_KEY and "
        "OSTRAKA_LOCK_TOKEN, and also in ETCD_LOCK_KEY and ETCD_LOCK_REV, as from etcdctl. The exit code is that of "
        "COMMAND. COMMAND runs in its own process group, to which signals are forwarded. The lock is released when all "
        "processes of the group have ended. If the lock is lost, the group is terminated."
    )
    _add_name_and_ttl(parser, "name of the lock")
    parser.add_argument(
        "command", nargs=argparse.REMAINDER, metavar="COMMAND", help="command to run, with its arguments"
    )
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    command = options.command[1:] if options.command[:1] == ["--"] else options.command
    if command and command[0].startswith("-"):
        parser.error(f"{command[0]} is not a command: put the options of `ostraka lock` before NAME")
    if command and (refusal := needs_posix("a command under a lock", "use `with client.lock(NAME):` in Python")):
        parser.exit(2, f"ostraka lock: {refusal}\n")
    if command and shutil.which(command[0]) is None:
        parser.error(f"the command {command[0]!r} was not found")
    try:
        with (
            _command_group(command) if command else nullcontext() as group,
            stopped_by_signals(),
            open_client(options) as client,
            client.lock(os.fsencode(options.name), ttl=options.ttl) as held,
        ):
            return hold_until_lost(held, options) if group is None else run_command(group, held)
    except OstrakaError as error:
        return _report(error)


def elect(arguments: Sequence[str]) -> int:
    """Run `ostraka elect NAME VALUE` or `ostraka elect NAME --listen`. Returns the exit code."""
    parser = command_parser(
        "elect",
        "Be a candidate in a leader election, and after winning it, lead until Ctrl-C or another signal. "
        "With --listen: observe the election.",
    )
    _add_name_and_ttl(parser, "name of the election")
    parser.add_argument("value", nargs="?", help="value that identifies the candidate, such as its host name")
    parser.add_argument("--listen", action="store_true", help="print the current leader, and each new one")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if options.listen == (options.value is not None):
        parser.error("give either VALUE, to be a candidate, or --listen, to observe the election")
    try:
        with stopped_by_signals(), open_client(options) as client:
            election = client.election(os.fsencode(options.name), ttl=options.ttl)
            if options.listen:
                with election.observe() as leaders:
                    for leader in leaders:
                        _print_leader(options, leader)
                return DONE
            value = os.fsencode(options.value)
            with election.campaign(value) as leadership:
                return hold_until_lost(leadership, options, value)
    except OstrakaError as error:
        return _report(error)


def _report(error: OstrakaError) -> int:
    """Print an error, and return the exit code. That of a loss is the same if only the release has found it."""
    code = print_error(error)
    return NOT_DONE if isinstance(error, Lost) else code


def hold_until_lost(claim: Lock | Leadership, options: argparse.Namespace, value: bytes | None = None) -> int:
    """Print the key and the token, and hold the lock or leadership until it is lost or a signal stops the command."""
    try:
        _print_owner(options, claim, value)
        claim.lost.wait()
    except KeyboardInterrupt:
        return DONE
    print(printable(f"ostraka: {readable(claim.name)} is lost: {claim.lost.reason}"), file=sys.stderr)
    return NOT_DONE


def _command_group(command: list[str]) -> CommandGroup:
    from ostraka.cli.commands.data.locked_command import CommandGroup  # type: ignore[attr-defined, unused-ignore]

    return CommandGroup(command)


def run_command(command: CommandGroup, held: Lock) -> int:
    """Run the command while the lock is held. Returns its exit code."""
    key, token = os.fsdecode(held.key), str(held.token)
    names = {"OSTRAKA_LOCK_KEY": key, "OSTRAKA_LOCK_TOKEN": token, "ETCD_LOCK_KEY": key, "ETCD_LOCK_REV": token}
    code: int = command.run(held, names)
    return code


@contextmanager
def stopped_by_signals() -> Iterator[None]:
    """Raise KeyboardInterrupt at the first stop signal, so that the lock or leadership is released.

    Later signals are ignored, as they would interrupt the release, which takes a few seconds at most.
    """

    def stop(number: int, frame: FrameType | None) -> None:
        for signum in before:
            signal.signal(signum, signal.SIG_IGN)
        raise KeyboardInterrupt

    before = {number: signal.getsignal(number) for number in STOP_SIGNALS if signal.getsignal(number) != signal.SIG_IGN}
    for number in before:
        signal.signal(number, stop)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _add_name_and_ttl(parser: argparse.ArgumentParser, name_help: str) -> None:
    parser.add_argument(
        "--ttl",
        type=whole_seconds(MAX_TTL),
        default=10,
        help="time to live of the lease, in seconds: if this process dies, others wait that long; default: 10",
    )
    parser.add_argument("name", help=name_help)


def _print_owner(options: argparse.Namespace, claim: Lock | Leadership, value: bytes | None = None) -> None:
    _print(options, {"key": claim.key, **({} if value is None else {"value": value}), "token": claim.token})


def _print_leader(options: argparse.Namespace, leader: KeyValue | None) -> None:
    if leader is None:
        print("ostraka: there is no leader", file=sys.stderr)
    else:
        _print(options, {"key": leader.key, "value": leader.value, "token": leader.create_revision})


def _print(options: argparse.Namespace, fields: dict[str, bytes | int]) -> None:
    cells: dict[str, Callable[[bytes], bytes]] = {"key": key_cell, "value": Exact}
    lines = [cells[name](value) if isinstance(value, bytes) else f"{name} {value}" for name, value in fields.items()]
    document = {name: readable(value) if isinstance(value, bytes) else value for name, value in fields.items()}
    print_as(options.output, lines, tuple(fields), [tuple(fields.values())], document, options.hex)
    sys.stdout.flush()
