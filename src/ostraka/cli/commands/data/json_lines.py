"""`ostraka export` and `import`: keys and values as JSON Lines."""

from __future__ import annotations

import argparse
import asyncio
import os
import pickle
import sqlite3
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from itertools import chain
from tempfile import TemporaryFile
from typing import IO, Final

import msgspec

from ostraka.admin.bulk_puts import Pair, in_batches, put_all
from ostraka.admin.undo.plan import PAGE, Kind, Plan, PlannedWrite, kind_of
from ostraka.admin.undo.writing import write_plan
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.connection import client_arguments, open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.paths import path_text
from ostraka.cli.printing import print_result
from ostraka.cli.times import add_past_options, chosen_revision
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused
from ostraka.text import NotText, invisible_hint, read_lines

MAX_LINE_CHARACTERS: Final = 64 << 20
FAILURES: Final = (OstrakaError, OSError, sqlite3.Error)


class Line(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """A key and its value, each as text, or in base64 if it is not UTF-8."""

    key: str | None = None
    key_base64: bytes | None = None
    value: str | None = None
    value_base64: bytes | None = None
    lease: str | None = None  # Its id, hexadecimal.


def export_keys(arguments: Sequence[str]) -> int:
    """Run `ostraka export [PREFIX]`. Returns the exit code."""
    parser = command_parser("export", "Print the keys that begin with PREFIX as JSON Lines, all at the same revision.")
    parser.add_argument("prefix", nargs="?", default="")
    add_past_options(parser)
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if options.hex or options.output not in (None, "json"):
        print("ostraka: an export is always JSON Lines; for -o and --hex, use ostraka get --prefix", file=sys.stderr)
    try:
        options.rev = chosen_revision(options)
        asyncio.run(_print_lines(options))
    except BrokenPipeError:
        raise
    except (OstrakaError, OSError) as error:
        return print_error(Refused(f"{error}; the export is incomplete"))
    return DONE


async def _print_lines(options: argparse.Namespace) -> None:
    async with AsyncClient(options.endpoints, **client_arguments(options)) as client:
        async for pair in client.scan(prefix=os.fsencode(options.prefix), revision=options.rev, page=PAGE):
            line = Line(*_fields(pair.key), *_fields(pair.value), f"{pair.lease:x}" if pair.lease else None)
            sys.stdout.buffer.write(msgspec.json.encode(line) + b"\n")


def import_keys(arguments: Sequence[str]) -> int:
    """Run `ostraka import FILE`. Returns the exit code."""
    parser = command_parser(
        "import",
        'Put the keys of a file with lines such as {"key": "a", "value": "1"}. Existing keys are overwritten. All '
        "lines are checked before the first is written. Lines with a lease are skipped and named.",
    )
    parser.add_argument("file", type=path_text, nargs="?", default="-", help="default: standard input")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    name, count = "standard input" if options.file == "-" else options.file, 0
    outcome = "nothing was written"  # If it is interrupted.
    try:
        with ExitStack() as stack:
            file = sys.stdin.buffer if options.file == "-" else stack.enter_context(open(name, "rb"))
            collections = stack.enter_context(closing(Plan()))
            plain = stack.enter_context(TemporaryFile())  # Its batches wait there until all lines are checked.
            collections.begin()
            for batch in in_batches(_plain_pairs(_pairs(file, name), collections)):
                pickle.dump(batch, plain)
            plain.seek(0)
            planned = sum(1 for _ in chain(collections, collections.skipped()))
            client = stack.enter_context(open_client(options))
            outcome = "some keys may have been written: import the file again"
            for written in put_all(client, _stored_batches(plain)):
                count += written
            try:
                skipped = write_plan(client, collections, TERMINAL)
            except FAILURES as error:
                return print_error(OutcomeUnknown(f"{error}; the import is incomplete: import the file again"))
            count += planned - skipped
    except KeyboardInterrupt:
        print(f"ostraka: the import was interrupted; {outcome}", file=sys.stderr)
        raise
    except FAILURES as error:
        if count:
            return print_error(OutcomeUnknown(f"{error}; but {count} keys were imported before: import the file again"))
        return print_error(error if isinstance(error, OstrakaError) else Refused(f"{error}; nothing was written"))
    line = f"{count} keys are imported" + (f", without the {skipped} skipped keys above" if skipped else "")
    print_result(options.output, line, keys=count, skipped=skipped)
    return NOT_DONE if skipped else DONE


def _plain_pairs(pairs: Iterator[tuple[bytes, bytes, bool]], plan: Plan) -> Iterator[Pair]:
    """The pairs for plain puts. The plan gets those of collections, and skips those with a lease."""
    for key, value, has_lease in pairs:
        if has_lease:
            plan.skip(key, "it has a lease or a TTL, and would stay for ever here")
        elif kind_of(key) is Kind.PLAIN:
            yield key, value
        else:
            plan.add(PlannedWrite(key, value, None))  # A plain put would damage the indexes.


def _stored_batches(file: IO[bytes]) -> Iterator[list[Pair]]:
    """The batches in a temporary file of this process."""
    with suppress(EOFError):
        while True:
            yield pickle.load(file)


def _fields(data: bytes) -> tuple[str | None, bytes | None]:
    try:
        return data.decode(), None
    except UnicodeDecodeError:
        return None, data


def _data(name: str, text: str | None, data: bytes | None) -> bytes:
    if (text is None) == (data is None):
        raise ValueError(f"it needs either `{name}` or `{name}_base64`")
    return data or (text or "").encode()


def _pairs(file: IO[bytes], name: str) -> Iterator[tuple[bytes, bytes, bool]]:
    """The key and the value of each line, and True if it has a lease. Raises Refused."""
    decode = msgspec.json.Decoder(Line).decode
    number = 1
    text = ""
    try:
        for text in read_lines(file, MAX_LINE_CHARACTERS):
            if text.strip():
                line = decode(text)
                key, value = _data("key", line.key, line.key_base64), _data("value", line.value, line.value_base64)
                if not key:
                    raise ValueError("the key is empty")
                yield key, value, bool(line.lease)
            number += 1
    except NotText as error:
        raise Refused(f"{name}, {error}; nothing was written") from None
    except (ValueError, msgspec.DecodeError) as error:
        reason = f"{error}{invisible_hint(text)}"
        raise Refused(
            f'{name}, line {number}: {reason}: give one object with strings in each line, such as {{"key": "a", '
            '"value": "1"}; nothing was written'
        ) from None
