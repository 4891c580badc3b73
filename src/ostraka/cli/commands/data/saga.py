"""`ostraka saga`: list the runs of sagas, or show, cancel, retry or signal one of them."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence

import msgspec

from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import print_as
from ostraka.client import Client
from ostraka.errors import KeyNotFound, OstrakaError
from ostraka.recipes.saga import Saga
from ostraka.recipes.saga_records import RECORDS, STATES, RunStatus, status_of
from ostraka.text import decode_text, invisible_hint, printable

COLUMNS = ("saga", "id", "state", "step", "waits for", "wakes at", "error")


def saga(arguments: Sequence[str]) -> int:
    """Run `ostraka saga [NAME [ID]]`. Returns the exit code."""
    parser = command_parser("saga", "List the runs of sagas, or show, cancel, retry or signal one of them.")
    parser.add_argument("name", nargs="?", metavar="NAME", help="name of a saga; default: all")
    parser.add_argument("id", nargs="?", metavar="ID", help="id of a run: show its steps, data, results and events")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--state", choices=STATES, help="only the runs in this state")
    choice.add_argument("--cancel", action="store_true", help="let the workers undo this run")
    choice.add_argument("--retry", action="store_true", help="let the workers try this waiting or pausing run now")
    choice.add_argument("--signal", metavar="EVENT", help="send the event with this name to this run")
    parser.add_argument("--value", metavar="JSON", help="value of the event; default: null")
    add_keyspace_option(parser)
    options = parser.parse_intermixed_args(arguments)
    if options.id is None and (options.cancel or options.retry or options.signal is not None):
        parser.error("--cancel, --retry and --signal need the NAME of a saga and the ID of a run")
    if options.value is not None and options.signal is None:
        parser.error("--value is the value of an event: add --signal EVENT")
    try:
        options.value = None if options.value is None else msgspec.json.decode(decode_text(os.fsencode(options.value)))
    except (ValueError, RecursionError, msgspec.DecodeError) as error:
        reason = f"{error}{invisible_hint(options.value)}"
        parser.error(f"""--value must be JSON, such as '"text"' or '{{"cents": 500}}': {reason}""")
    if options.id is not None and options.state:
        parser.error("--state chooses among all runs: omit ID")
    try:
        with open_client(options) as client:
            (_list_runs if options.id is None else _show_run)(client, options)
    except OstrakaError as error:
        return print_error(error)
    except ValueError as error:
        parser.error(str(error))
    return DONE


def _show_run(client: Client, options: argparse.Namespace) -> None:
    named = Saga(options.name)
    if options.cancel or options.retry:
        (named.cancel if options.cancel else named.retry)(client, options.id)
    if options.signal is not None:
        named.signal(client, options.id, options.signal, options.value)
    if (run := named.status(client, options.id)) is None:
        raise KeyNotFound(f"the saga {options.name!r} has no run {options.id!r}: `ostraka saga` lists the runs")
    fields = msgspec.to_builtins(run)
    rows = [
        (name.replace("_", " "), value if isinstance(value, str) else msgspec.json.encode(value).decode())
        for name, value in fields.items()
        if value not in ("", None) and name != "traceback"
    ]
    print_as(options.output or "table", (), ("field", "value"), rows, fields)
    if run.traceback and options.output in (None, "table"):
        print("", *map(printable, run.traceback.splitlines()), sep="\n")


def _list_runs(client: Client, options: argparse.Namespace) -> None:
    prefix = os.fsencode(f"{RECORDS}{options.name}/" if options.name else RECORDS)
    runs = [run for run in map(status_of, client.scan(prefix=prefix)) if options.state in (None, run.state)]
    print_as(options.output or "table", (), COLUMNS, [*map(_row, runs)], msgspec.to_builtins(runs))


def _row(run: RunStatus) -> tuple[str, ...]:
    wakes_at = f"{run.wakes_at:%FT%TZ}" if run.wakes_at else ""
    return run.saga, run.id, run.state, run.step, run.waits_for, wakes_at, run.error
