"""The methods that each member's replicated objects have.

Before command version 15, every member executes every call. So members announce their methods, and a call is refused
while a member lacks its method.

Design:   docs/decisions/0073-only-its-own-code-executes-a-call.md.
Evidence: tests/embed/test_deploys.py.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.call_journal import EXACT
from ostraka.database.commands import AnnounceMethods, encode
from ostraka.database.objects.code import member_ids
from ostraka.errors import NewerFormat
from ostraka.model.machine import Table

# Not every release has written this row when it applied the log, so comparisons and digests must leave it out.
_ROW: Final[bytes] = layout.OWN_OBJECTS + layout.ANNOUNCED_METHODS

Signature = tuple[str, int]
"""The key of a method, and the number of its parameters."""


class UnknownMethods(NewerFormat):
    """This program can't decode some calls. `signatures`: those of them that it lacks."""

    signatures: frozenset[Signature] = frozenset()


class Methods(msgspec.Struct, array_like=True):
    """The methods of one member, each with the number of its parameters."""

    present: dict[str, int]
    lasting: dict[str, int]  # The methods that it has had ever since all members last had the same ones.


class _Call(msgspec.Struct, array_like=True):
    key: str
    arguments: list[msgspec.Raw]


_decode: Final = msgspec.msgpack.Decoder(dict[int, Methods]).decode
_decode_calls: Final = msgspec.msgpack.Decoder(list[_Call]).decode


def announced(table: Table) -> dict[int, Methods]:
    """The last announcement of each member. Removed members stay until the next announcement."""
    row = table.get(_ROW)
    return {} if row is None else _decode(row)


def announce(table: Table, command: AnnounceMethods) -> None:
    members = member_ids(table)
    by_member = {member: methods for member, methods in announced(table).items() if member in members}
    before = by_member[command.member].lasting if command.member in by_member else command.methods
    lasting = {key: count for key, count in command.methods.items() if before.get(key) == count}
    by_member[command.member] = Methods(command.methods, lasting)
    if are_same(by_member):
        for methods in by_member.values():
            methods.lasting = methods.present
    table.put(_ROW, encode(by_member))


def are_same(members: dict[int, Methods]) -> bool:
    lists = [member.present for member in members.values()]
    return all(methods == lists[0] for methods in lists)


def owners(members: dict[int, Methods], signature: Signature) -> int:
    """The number of members that have a method."""
    return len([member for member in members.values() if member.present.get(signature[0]) == signature[1]])


def is_missing(members: dict[int, Methods], signature: Signature, max_faulty: int) -> bool:
    """True if calls of a method must be refused. Byzantine nodes can delay a new method, not withdraw an old one."""
    reporters = [member for member in members.values() if member.lasting.get(signature[0]) != signature[1]]
    return len(reporters) > max_faulty and owners(members, signature) < len(members)


def signatures_in(calls: bytes) -> frozenset[Signature]:
    """The methods in a list of calls; none if it is malformed."""
    try:
        return frozenset([(call.key, len(call.arguments)) for call in _decode_calls(calls.removeprefix(EXACT))])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return frozenset()
