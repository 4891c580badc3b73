"""`ostraka saga`: list the runs of sagas."""

from __future__ import annotations

import os
from collections.abc import Sequence

import msgspec

from ostraka.cli.connection import open_client
from ostraka.cli.printing import print_as
from ostraka.cli.request import DONE, add_keyspace_option, command_parser, print_error
from ostraka.errors import OstrakaError
from ostraka.recipes.saga_records import RECORDS, STATES, status_of

COLUMNS = ("saga", "id", "state", "step", "wakes at", "error")


def saga(arguments: Sequence[str]) -> int:
    """Run `ostraka saga [NAME]`. Returns the exit code."""
    parser = command_parser("saga", "List the runs of sagas, with their states and last errors.")
    parser.add_argument("name", nargs="?", metavar="NAME", help="name of a saga; default: all")
    parser.add_argument("--state", choices=STATES, help="only the runs in this state")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    prefix = os.fsencode(f"{RECORDS}{options.name}/" if options.name else RECORDS)
    try:
        with open_client(options) as client:
            runs = [run for run in map(status_of, client.scan(prefix=prefix)) if options.state in (None, run.state)]
    except OstrakaError as error:
        return print_error(error)
    rows = [
        (run.saga, run.id, run.state, run.step, f"{run.wakes_at:%FT%TZ}" if run.wakes_at else "", run.error)
        for run in runs
    ]
    print_as(options.output or "table", (), COLUMNS, rows, msgspec.to_builtins(runs))
    return DONE
