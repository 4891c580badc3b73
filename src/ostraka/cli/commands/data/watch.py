"""`ostraka watch`: prints the changes of keys, from now or from a past revision on."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from ostraka.api import etcd
from ostraka.cli.argument_types import integer
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import add_keyspace_option, add_range_arguments, command_parser
from ostraka.cli.printing import as_dict, hexadecimal, key_cell, print_as, readable
from ostraka.cli.request import key_value_lines
from ostraka.client import Event
from ostraka.client.results import KeyValue
from ostraka.errors import EventsLost, OstrakaError, Refused
from ostraka.text import printable

COLUMNS = ("event", "revision", "key", "value")


def watch(arguments: Sequence[str]) -> int:
    """Run `ostraka watch KEY [END]`. Returns the exit code."""
    parser = command_parser(
        "watch", "Print each change of one key, or of the range of keys from KEY up to but not including END."
    )
    add_range_arguments(parser)
    parser.add_argument(
        "--rev",
        type=integer(1),
        default=0,
        metavar="REVISION",
        help="first revision to print; default: the next change",
    )
    parser.add_argument("--prev-kv", action="store_true", help="also print the previous key and value")
    parser.add_argument(
        "--count", type=integer(1), default=0, help="end after this number of changes; default: no limit"
    )
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    key, end = os.fsencode(options.key), os.fsencode(options.end)
    span = {"prefix": key} if options.prefix else {"key": key, "end": end or None}
    remaining = options.count
    try:
        with (
            open_client(options) as client,
            client.watch(**span, start_revision=options.rev, prev_kv=options.prev_kv) as events,
        ):
            if options.output == "table":
                print("  ".join(COLUMNS), flush=True)
            while True:
                print_event(next(events), options.output, options.hex)
                remaining -= 1
                if not remaining:
                    return DONE
    except EventsLost as lost:  # A script would not notice a gap in the output.
        advice = f"read the keys again, and continue with --rev {lost.last + 1}"
        return print_error(Refused(f"the changes of the revisions {lost.first} to {lost.last} are compacted: {advice}"))
    except OstrakaError as error:
        return print_error(error)


def print_event(event: Event, output_format: str | None, in_hex: bool) -> None:
    """Print one event: as lines, as a table row, or as a JSON or YAML document."""
    name = "PUT" if event.is_put else "DELETE"
    if output_format == "table":
        data = hexadecimal if in_hex else readable
        print(printable("  ".join((name.ljust(6), str(event.revision), data(event.key), data(event.value)))).rstrip())
    elif output_format is None:
        before = key_value_lines([event.previous]) if event.previous is not None else []
        now = key_value_lines([event]) if event.is_put else [key_cell(event.key)]
        print_as(output_format, [name, *before, *now], (), [], None, in_hex)
    else:
        if output_format == "yaml":
            print("---")
        print_as(output_format, [], (), [], as_dict(_message(event)))
    sys.stdout.flush()


def _message(event: Event) -> etcd.Event:
    """The event as `etcd.Event`."""
    previous = None if event.previous is None else _key_value(event.previous)
    return etcd.Event(type=int(event.kind), kv=_key_value(event.kv), prev_kv=previous)


def _key_value(kv: KeyValue) -> etcd.KeyValue:
    return etcd.KeyValue(
        key=kv.key,
        create_revision=kv.create_revision,
        mod_revision=kv.mod_revision,
        version=kv.version,
        value=kv.value,
        lease=kv.lease,
    )
