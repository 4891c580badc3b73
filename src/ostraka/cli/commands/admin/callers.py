"""`ostraka top` lists the heaviest callers, denials and slow requests. `ostraka cap` limits a caller."""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from datetime import datetime
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import CALLERS, CAP, Callers, Cap, Denial, SlowCall, Usage
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as, print_table
from ostraka.errors import OstrakaError

COLUMNS: Final = (
    *("caller", "address", "time", "cap", "calls/s", "kB/s in", "kB/s out"),
    *("refused/s", "abandoned/s", "waiting", "connections"),
)
SLOW_COLUMNS: Final = ("time", "node", "ms", "method", "status", "user", "address", "keys")
DENIAL_COLUMNS: Final = ("last denied", "node", "count", "user", "address", "method", "keys")


def top(arguments: Sequence[str]) -> int:
    """Run `ostraka top`. Returns the exit code."""
    parser = command_parser("top", "List the callers that took the most time in the last five seconds, on all nodes.")
    parser.add_argument("--slow", action="store_true", help="list the last slow requests instead, the newest first")
    options = parser.parse_args(arguments)
    try:
        report = _ask_callers(options)
    except OstrakaError as error:
        return print_error(error)
    if options.slow:
        rows = [_slow_row(call) for call in report.slow]
        print_as(options.output or "table", (), SLOW_COLUMNS, rows, msgspec.to_builtins(report.slow))
    else:
        caps = {(entry.kind, entry.name): f"{entry.percent}%" for entry in report.caps}
        rows = [_row(caller, caps.get((caller.kind, caller.name), "")) for caller in report.callers]
        print_as(options.output or "table", (), COLUMNS, rows, msgspec.to_builtins(report.callers))
        if report.denials and options.output in (None, "table"):
            print()
            print_table(DENIAL_COLUMNS, [_denial_row(denial) for denial in report.denials])
    return DONE


def cap(arguments: Sequence[str]) -> int:
    """Run `ostraka cap`. Returns the exit code."""
    parser = command_parser("cap", "Limit a caller to a share of each node's time. Without arguments, list the caps.")
    parser.add_argument("kind", nargs="?", choices=("user", "address"), help="the kind of caller")
    parser.add_argument("name", nargs="?", help="the user's name, or the IP address")
    parser.add_argument("percent", nargs="?", type=_percent, help="from 1 to 100; `off` lifts the cap")
    options = parser.parse_args(arguments)
    if options.kind and options.percent is None:
        parser.error("give a caller and its share, as in `ostraka cap user batch 10`")
    try:
        caps = _set_cap(options) if options.kind else _ask_callers(options).caps
    except OstrakaError as error:
        return print_error(error)
    rows = [(f"{entry.kind} {entry.name}", f"{entry.percent}%") for entry in caps]
    print_as(options.output or "table", (), ("caller", "cap"), rows, msgspec.to_builtins(caps))
    return DONE


def _ask_callers(options: argparse.Namespace) -> Callers:
    with open_client(options) as client:
        return msgspec.json.decode(client.call(CALLERS, etcd.MonitoringRequest()).json, type=Callers)


def _set_cap(options: argparse.Namespace) -> list[Cap]:
    with open_client(options) as client:
        reply = client.call(CAP, etcd.CapRequest(kind=options.kind, name=options.name, percent=options.percent))
    return msgspec.json.decode(reply.json, type=list[Cap])


def _percent(text: str) -> int:
    if text == "off":
        return 0
    if not re.fullmatch(r"(100|[1-9][0-9]?)%?", text):
        raise argparse.ArgumentTypeError("give a whole number from 1 to 100, or off")
    return int(text.removesuffix("%"))


def _row(usage: Usage, cap: str) -> tuple[str, ...]:
    rates = usage.calls, usage.received / 1000, usage.sent / 1000, usage.refused, usage.abandoned
    figures = [f"{rate:.1f}" if 0 < rate < 10 else f"{rate:.0f}" for rate in rates]
    caller = f"{usage.kind} {usage.name}", usage.address if usage.kind == "user" else ""
    return *caller, f"{usage.time:.0%} of {usage.node}", cap, *figures, str(usage.waiting), str(usage.connections)


def _slow_row(call: SlowCall) -> tuple[str, ...]:
    return (
        _local_time(call.time),
        call.node,
        f"{1000 * call.seconds:.0f}",
        call.method,
        call.status,
        call.user,
        call.address,
        call.keys,
    )


def _denial_row(denial: Denial) -> tuple[str, ...]:
    return (
        _local_time(denial.time),
        denial.node,
        str(denial.count),
        denial.user,
        denial.address,
        denial.method,
        denial.keys,
    )


def _local_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds).astimezone().isoformat(" ", "seconds")
