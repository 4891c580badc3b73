"""`ostraka put`, `get`, `del` and `compaction`: requests to etcd's KV service."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.argument_types import integer, lease_id
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import (
    add_consistency_options,
    add_keyspace_option,
    add_range_arguments,
    command_parser,
    selected_range,
)
from ostraka.cli.printing import Cell, Exact
from ostraka.cli.request import Table, call_when_ready, confirm, key_value_lines, print_reply, send_request
from ostraka.cli.times import add_past_options, chosen_revision
from ostraka.errors import Compacted, OstrakaError, Refused
from ostraka.text import is_invisible

MAX_INPUT_BYTES: Final = 256 << 20  # Maximum size of a value on standard input. Members accept much less by default.


def put(arguments: Sequence[str]) -> int:
    """Run `ostraka put KEY [VALUE]`. Returns the exit code."""
    parser = command_parser("put", "Set the value of a key.")
    parser.add_argument("key")
    # With nargs="?", argparse would refuse an option between the key and the value.
    parser.add_argument("value", help="default: the exact bytes of standard input").required = False
    add_keyspace_option(parser)
    parser.add_argument(
        "--lease", type=lease_id, default=0, metavar="ID", help="attach the key to this lease: it is deleted with it"
    )
    options = parser.parse_args(arguments)
    value = _read_value(parser) if options.value is None else os.fsencode(options.value)
    request = etcd.PutRequest(key=os.fsencode(options.key), value=value, lease=options.lease)
    return send_request(options, "/etcdserverpb.KV/Put", request, lambda reply: ["OK"], _REVISION_TABLE)


def _read_value(parser: argparse.ArgumentParser) -> bytes:
    """The value on standard input. An empty one is refused, as by etcdctl: the pipe's writer may have failed."""
    has_input = sys.stdin is not None and sys.stdin.readable() and not sys.stdin.isatty()
    value = sys.stdin.buffer.read(MAX_INPUT_BYTES + 1) if has_input else b""
    if not 0 < len(value) <= MAX_INPUT_BYTES:
        parser.error(f"give the value as an argument, or 1 byte to {MAX_INPUT_BYTES >> 20} MiB on standard input")
    if is_invisible(value.decode(errors="replace")):  # As from `echo "$UNSET"`.
        parser.error("standard input has only invisible characters: if you mean this value, give it as an argument")
    return value


def get(arguments: Sequence[str]) -> int:
    """Run `ostraka get KEY [END]`. Returns the exit code."""
    parser = command_parser("get", "Read one key, or the range of keys from KEY up to but not including END.")
    add_range_arguments(parser)
    add_keyspace_option(parser)
    parser.add_argument("--limit", type=integer(0), default=0, help="maximum number of keys; default: 0, no limit")
    add_past_options(parser)
    parser.add_argument(
        "--serializable", action="store_true", help="read from one member only: faster, but the data may be outdated"
    )
    parser.add_argument("--print-value-only", action="store_true", help="print the values without their keys")
    add_consistency_options(parser)
    options = parser.parse_args(arguments)
    if options.print_value_only and options.output:
        parser.error("--print-value-only is for plain lines: omit -o")
    key, end = selected_range(options)
    try:
        revision = chosen_revision(options)
    except OstrakaError as error:
        return print_error(error)
    request = etcd.RangeRequest(
        key=key, range_end=end, limit=options.limit, revision=revision, serializable=options.serializable
    )

    def lines(reply: Any) -> Sequence[Cell]:
        return [Exact(kv.value) for kv in reply.kvs] if options.print_value_only else key_value_lines(reply.kvs)

    return send_request(options, "/etcdserverpb.KV/Range", request, lines, _GET_TABLE)


def delete(arguments: Sequence[str]) -> int:
    """Run `ostraka del KEY [END]`. Returns the exit code."""
    parser = command_parser(
        "del",
        "Delete one key, or the range of keys from KEY up to but not including END. Prints the number of deleted keys.",
    )
    add_range_arguments(parser)
    add_keyspace_option(parser)
    parser.add_argument("--prev-kv", action="store_true", help="also print the deleted keys and values")
    parser.add_argument("--yes", action="store_true", help="delete all keys without asking")
    options = parser.parse_args(arguments)
    key, end = selected_range(options)
    if key == end == b"\0":
        try:
            confirm(options, "Delete ALL keys of the keyspace?")
        except Refused as error:
            return print_error(error)
    request = etcd.DeleteRangeRequest(key=key, range_end=end, prev_kv=options.prev_kv)
    return send_request(
        options,
        "/etcdserverpb.KV/DeleteRange",
        request,
        lambda reply: [str(reply.deleted), *key_value_lines(reply.prev_kvs)],
        _DELETE_TABLE,
    )


def compaction(arguments: Sequence[str]) -> int:
    """Run `ostraka compaction REVISION`. Returns the exit code."""
    parser = command_parser(
        "compaction", "Delete the history of all keys before REVISION. Current values stay. This can't be undone."
    )
    add_keyspace_option(parser)
    extent = parser.add_mutually_exclusive_group(required=True)
    extent.add_argument("revision", type=integer(0), nargs="?")
    extent.add_argument("--all", action="store_true", help="delete the history before the current revision")
    parser.add_argument("--physical", action="store_true", help="wait until the history is removed from the disk")
    options = parser.parse_args(arguments)
    if options.all:
        return _compact_all(options)
    request = etcd.CompactionRequest(revision=options.revision, physical=options.physical)
    lines = [f"compacted revision {options.revision}"]
    return send_request(options, "/etcdserverpb.KV/Compact", request, lambda reply: lines, _REVISION_TABLE)


def _compact_all(options: argparse.Namespace) -> int:
    try:
        with open_client(options) as client:
            reply = call_when_ready(client, "/etcdserverpb.KV/Txn", etcd.TxnRequest(), options.timeout)
            request = etcd.CompactionRequest(revision=reply.header.revision, physical=options.physical)
            with suppress(Compacted):  # The history is gone already.
                client.call("/etcdserverpb.KV/Compact", request)
    except OstrakaError as error:
        return print_error(error)
    lines = [f"compacted revision {request.revision}"]
    print_reply(options, etcd.CompactionResponse(header=reply.header), lambda _: lines, _REVISION_TABLE)
    return DONE


_REVISION_TABLE: Table = (("revision",), lambda reply: [(reply.header.revision,)])
_GET_TABLE: Table = (
    ("key", "value", "created", "modified", "version"),
    lambda reply: [(kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version) for kv in reply.kvs],
)
_DELETE_TABLE: Table = (("deleted", "revision"), lambda reply: [(reply.deleted, reply.header.revision)])
