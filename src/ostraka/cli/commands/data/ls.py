"""`ostraka ls`: lists keys as paths, like files in directories."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence

from ostraka.cli.argument_types import integer
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import print_as, readable
from ostraka.errors import OstrakaError

PAGE = 1000  # Maximum number of keys in one request.


def ls(arguments: Sequence[str]) -> int:
    """Run `ostraka ls [PREFIX]`. Returns the exit code."""
    parser = command_parser("ls", "List the keys that begin with PREFIX, all at the same revision.")
    parser.add_argument("prefix", nargs="?", default="")
    parser.add_argument(
        "--depth",
        type=integer(0),
        default=1,
        help="number of path levels to show after PREFIX; deeper keys are combined into one line, which ends with a "
        "slash; 0: show each key; default: 1",
    )
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    prefix = os.fsencode(options.prefix)
    try:
        with open_client(options) as client:
            keys = (pair.key for pair in client.scan(prefix=prefix, keys_only=True, page=PAGE))
            entries = group_by_path(keys, prefix, options.depth)
    except OstrakaError as error:
        return print_error(error)
    document = [{"name": readable(name), "keys": count} for name, count in entries.items()]
    print_as(options.output, list(entries), ("name", "keys"), list(entries.items()), document, options.hex)
    return DONE


def group_by_path(keys: Iterable[bytes], prefix: bytes, depth: int) -> dict[bytes, int]:
    """The paths to list, each with its number of keys. `depth`: levels after `prefix` to show; 0: all."""
    counts: dict[bytes, int] = {}
    for key in keys:
        rest = key[len(prefix) :]
        start = 1 if rest.startswith(b"/") else 0  # A slash right after the prefix does not begin a new level.
        levels = rest[start:].split(b"/")
        if 0 < depth < len(levels):
            key = prefix + rest[:start] + b"/".join(levels[:depth]) + b"/"
        counts[key] = counts.get(key, 0) + 1
    return counts
