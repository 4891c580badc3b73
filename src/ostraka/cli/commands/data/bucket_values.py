"""`ostraka bucket get`, `add` and others: read and change the values of a bucket, and the fields of maps."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from ostraka.admin.backup.buckets import find_bucket
from ostraka.api import etcd
from ostraka.cli.argument_types import integer
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, Subcommand, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import Cell, Exact, key_cell, print_as
from ostraka.client.blocking_buckets import Bucket, Flag, Register, Set
from ostraka.client.buckets import Plain
from ostraka.errors import OstrakaError, Refused
from ostraka.model.buckets import ValueType

Act = Callable[[Any, argparse.Namespace], Plain]
"""Executes a command on a value. Returns the result to print, or None."""

SHAPES: Final = ("counter", "flag", "set", "register", "map")
"""The methods of a bucket or map that return an object for a value. The names of the types end with them."""


def scan(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket scan BUCKET`. Returns the exit code."""
    parser = command_parser("bucket scan", "Read all keys with their values, in no particular order.")
    parser.add_argument("bucket")
    _add_min_owners(parser)
    options = parser.parse_args(arguments)
    try:
        with open_client(options) as client:
            for key, value in client.bucket(options.bucket, min_owners=options.min_owners).scan():
                _print(options, value, key)
    except OstrakaError as error:
        return print_error(error)
    return DONE


def _data_command(
    name: str, description: str, act: Act, shapes: Sequence[str] = SHAPES, argument: str = "", many: bool = False
) -> Subcommand:
    """A command for one value.

    `shapes`: the kinds of values that it is for. If there is only one, it is also the type of a new field. `argument`:
    the name of the last argument; `many`: there may be several.
    """

    def run(arguments: Sequence[str]) -> int:
        parser = command_parser(f"bucket {name}", description)
        parser.add_argument("bucket")
        parser.add_argument("key")
        if argument:
            parser.add_argument("values", nargs="+" if many else 1, metavar=argument)
        parser.add_argument(
            "--field",
            action="append",
            default=[],
            metavar="NAME[:TYPE]",
            help="use this field of a map; repeat the option for maps in maps. `add` needs the type of a new field",
        )
        add_quorums(parser, "default: that of the bucket")
        _add_min_owners(parser)
        options = parser.parse_args(arguments)
        try:
            with open_client(options) as client:
                quorums = {"read": options.read, "write": options.write, "durable_write": options.durable_write}
                settings = find_bucket(client, options.bucket, os.fsencode(options.key))
                bucket = client.bucket(options.bucket, min_owners=options.min_owners, **quorums)
                target = _target(bucket, options, settings.type, shapes)
                result = act(target, options)
                _warn_of_few_owners(target.owners, settings, options, is_read=act is _get)
        except OstrakaError as error:
            return print_error(error)
        if result is not None:
            _print(options, result)
        return DONE

    return run


def _add_min_owners(parser: argparse.ArgumentParser) -> None:
    text = "fail unless this many owners of the key take part, even in an --available bucket"
    parser.add_argument("--min-owners", type=integer(1, 16), default=0, metavar="N", help=text)


def _warn_of_few_owners(owners: int | None, settings: Any, options: argparse.Namespace, is_read: bool) -> None:
    """Warn if a sloppy quorum has replaced the quorum of owners."""
    if is_read:
        quorum = options.read or settings.read
    else:
        quorum = options.durable_write or min(settings.durable_write, options.write or settings.write)
    if settings.available and owners is not None and owners < quorum:
        print(
            f"ostraka: warning: {owners} of the key's {settings.replicas} owners took part, so this call may have "
            f"missed earlier writes. With --min-owners {quorum}, it would have failed.",
            file=sys.stderr,
        )


def _target(bucket: Bucket, options: argparse.Namespace, kind: str, shapes: Sequence[str]) -> Any:
    """The object for the value of the key, or for a field of it. Raises Refused."""
    parent: Any = bucket
    new_field = shapes[0] if len(shapes) == 1 else ""
    name, last = os.fsencode(options.key), len(options.field)
    value: Any = bucket.read(name).value if options.field else None
    for number, text in enumerate(options.field, 1):
        if kind != "map":
            raise Refused(f"a value of the type {kind} has no fields: omit --field {text}; nothing was done")
        parent = _object(parent, name, "map", "")
        name, kind = _field(text)
        present = [field.value for field in value.fields if field.name == name and kind in ("", field.value.type)]
        if len(present) > 1:
            types = " and ".join([field.type for field in present])
            raise Refused(
                f"{text} has fields of the types {types}: give one, as in {text}:{present[0].type}; nothing was done"
            )
        kind = kind or (present[0].type if present else "map" if number < last else new_field)
        if not kind:
            raise Refused(f"there is no field {text}: to create it, give its type, as in {text}:set; nothing was done")
        value = present[0] if present else etcd.BucketValue()
    shape = next(shape for shape in SHAPES if kind.endswith(shape))
    # For others, the member refuses the change with the reason.
    return _object(parent, name, shape if shape in shapes else shapes[-1], kind if options.field else "")


def _object(parent: Any, name: bytes, shape: str, kind: str) -> Any:
    """The object for a key of a bucket or a field of a map. `kind`: the type of the field."""
    return getattr(parent, shape)(name, *[kind] * (bool(kind) and shape != "map"))


def _field(text: str) -> tuple[bytes, str]:
    """The name and type of a field; "": the text has no type."""
    name, _, kind = text.rpartition(":")
    return (os.fsencode(name), kind) if name and kind in list(ValueType) else (os.fsencode(text), "")


def _get(value: Any, options: argparse.Namespace) -> Plain:
    plain: Plain = value.siblings() if isinstance(value, Register) else value.value()
    return plain


def _add(value: Any, options: argparse.Namespace) -> Plain:
    if isinstance(value, Set):
        return value.add(*map(os.fsencode, options.values))
    try:
        amount = sum(map(int, options.values))
    except ValueError:
        raise Refused("this value is a counter, so give an integer; nothing was done") from None
    total: int = value.add(amount)
    return total


def _remove(value: Set, options: argparse.Namespace) -> Plain:
    return value.remove(*map(os.fsencode, options.values))


def _assign(value: Register, options: argparse.Namespace) -> Plain:
    return value.assign(os.fsencode(options.values[0]))


def _enable(value: Flag, options: argparse.Namespace) -> None:
    value.enable()


def _disable(value: Flag, options: argparse.Namespace) -> None:
    value.disable()


def _delete(value: Any, options: argparse.Namespace) -> None:
    value.delete()


get: Final = _data_command("get", "Read a value. Each element or sibling has its own line.", _get)
add: Final = _data_command(
    "add", "Add to a counter, or add elements to a set.", _add, ("counter", "set"), "AMOUNT|ELEMENT", many=True
)
remove: Final = _data_command("remove", "Remove elements from a set.", _remove, ("set",), "ELEMENT", many=True)
assign: Final = _data_command(
    "assign", "Replace the value of a register, and all its siblings.", _assign, ("register",), "VALUE"
)
enable: Final = _data_command("enable", "Enable a flag.", _enable, ("flag",))
disable: Final = _data_command("disable", "Disable a flag.", _disable, ("flag",))
delete: Final = _data_command("del", "Delete a value, or a field of a map.", _delete)


def add_quorums(parser: argparse.ArgumentParser, default: str) -> None:
    """Add the options for quorums."""
    for name, text in (
        ("read", "replicas that must answer a read"),
        ("write", "replicas that must accept a write"),
        ("durable-write", "replicas whose disks must have a write"),
    ):
        parser.add_argument(f"--{name}", type=integer(1, 16), default=0, metavar="N", help=f"{text}; {default}")


def _print(options: argparse.Namespace, value: Plain, key: bytes = b"") -> None:
    """Print a value, in a line for each element, sibling or field. `key`: printed before it."""
    cells = _cells(value)
    lines = [(key_cell(key), " ", cell) for cell in cells] if key else cells
    document = {"key": _json(key), "value": _json(value)} if key else _json(value)
    print_as(
        options.output,
        lines,
        ("key", "value") if key else ("value",),
        [(key, c) if key else (c,) for c in cells],
        document,
        options.hex,
    )


def _cells(value: Plain) -> Sequence[Cell]:
    match value:
        case bool():
            return ["enabled" if value else "disabled"]
        case frozenset() | tuple():
            return [Exact(element) for element in sorted(value)]
        case dict():
            return [(key_cell(name), ": ", cell) for name, part in sorted(value.items()) for cell in _cells(part)]
        case _:
            return [Exact(value) if isinstance(value, bytes) else value]


def _json(value: Plain) -> Any:
    """A value for JSON and YAML. Bytes are text, with escapes for those that are not UTF-8."""
    match value:
        case bytes():
            return value.decode("utf-8", "backslashreplace")
        case frozenset() | tuple():
            return [_json(element) for element in sorted(value)]
        case dict():
            return {_json(name): _json(part) for name, part in sorted(value.items())}
        case _:
            return value
