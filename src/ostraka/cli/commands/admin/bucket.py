"""`ostraka bucket`: creates, lists and deletes buckets, and changes their ring. `bucket_values` has their values."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any, Final

from ostraka.admin.backup.buckets import LIST
from ostraka.api import etcd
from ostraka.cli.commands.data.bucket_values import add_quorums
from ostraka.cli.request import (
    Table,
    command_parser,
    integer,
    is_confirmed,
    print_error,
    send_request,
)
from ostraka.errors import Refused
from ostraka.model.buckets import ValueType
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id


def create(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket create NAME`. Returns the exit code."""
    parser = command_parser("bucket create", "Create a bucket.")
    parser.add_argument("name", help="lower-case letters, digits, '.', '_' and '-'")
    parser.add_argument(
        "--type", choices=[str(each) for each in ValueType], default="register", help="type of all values"
    )
    parser.add_argument("--replicas", type=integer(1, 16), default=0, metavar="N", help="members per key; default: 3")
    add_quorums(parser, "default: a majority of the replicas")
    parser.add_argument(
        "--strict", action="store_true", help="if a replica can't be reached, no other member accepts writes for it"
    )
    options = parser.parse_args(arguments)
    request = etcd.BucketCreateRequest(
        name=options.name,
        type=options.type,
        replicas=options.replicas,
        read=options.read,
        write=options.write,
        durable_write=options.durable_write,
        strict=options.strict,
    )
    lines = [f"bucket {options.name} is created"]
    table: Table = (_COLUMNS, lambda reply: [_row(reply.bucket)])
    return send_request(options, "/ostraka.v1.Buckets/Create", request, lambda reply: lines, table)


def list_buckets(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket list`. Returns the exit code."""
    options = command_parser("bucket list", "List the buckets.").parse_args(arguments)
    options.output = options.output or "table"
    table: Table = (_COLUMNS, lambda reply: [_row(each) for each in reply.buckets])
    return send_request(options, LIST, etcd.BucketListRequest(), lambda reply: [], table)


def delete(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket delete NAME`. Returns the exit code."""
    parser = command_parser("bucket delete", "Delete a bucket with all its data. This can't be undone.")
    parser.add_argument("name")
    parser.add_argument("--yes", action="store_true", help="in a terminal, delete without asking")
    options = parser.parse_args(arguments)
    if not (options.yes or is_confirmed(f"Delete the bucket {options.name} with all its data, for ever?")):
        return print_error(Refused("nothing was deleted"))
    lines = [f"bucket {options.name} is deleted"]
    request = etcd.BucketDeleteRequest(name=options.name)
    return send_request(options, "/ostraka.v1.Buckets/Delete", request, lambda reply: lines, _NO_TABLE)


def ring(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket ring`. Returns the exit code."""
    parser = command_parser("bucket ring", "Show the members that store the data of buckets, or change one of them.")
    change = parser.add_mutually_exclusive_group()
    for name, text in (
        ("join", "store data on this member again after it has left, or move it to another --domain"),
        ("leave", "let this member hand over its data to the others; it then stores none"),
        ("drop", "remove this member, whose disk is lost: the others don't wait for its data"),
    ):
        change.add_argument(f"--{name}", type=_member, metavar="ID", help=text)
    parser.add_argument("--domain", default="", help="with --join: its failure domain, such as a rack")
    options = parser.parse_args(arguments)
    if options.domain and not options.join:
        parser.error("--domain needs --join")
    for action in ("join", "leave", "drop"):
        if member := getattr(options, action):
            request = etcd.BucketChangeRingRequest(member=member, action=action.upper(), domain=options.domain)
            return _change_ring(options, request)
    options.output = options.output or "table"
    table: Table = (("member", "state", "domain"), lambda reply: [_ring_row(each) for each in reply.members])
    return send_request(options, LIST, etcd.BucketListRequest(), lambda reply: [], table)


def _change_ring(options: argparse.Namespace, request: etcd.BucketChangeRingRequest) -> int:
    lines = [f"the ring has changed; ostraka bucket ring shows when member {request.member:x} is done"]
    return send_request(options, "/ostraka.v1.Buckets/ChangeRing", request, lambda reply: lines, _NO_TABLE)


_COLUMNS: Final = ("name", "type", "replicas", "read", "write", "durable write")
_NO_TABLE: Final[Table] = ((), lambda reply: [])


def _row(each: Any) -> Sequence[object]:
    return each.name, each.type, each.replicas, each.read, each.write, each.durable_write


def _ring_row(each: Any) -> Sequence[object]:
    state = "joining" if each.joining else "leaving" if each.leaving else "stores data"
    return f"{each.id:x}", state, each.domain


def _member(text: str) -> int:
    if (member := read_id(text, UNSIGNED_IDS)) is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not the id of a member: see ostraka members")
    return member
