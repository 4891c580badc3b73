"""The words of a transcript, for the messages and records of every engine.

A position is written `term.index`: `2.5` is index 5 of term 2. An entry is its position and its content: `2.5 "a"`,
`2.4 noop`. A message is its name and its fields.
"""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec

from ostraka.consensus.multipaxos.messages import Ballot
from ostraka.model.ids import Position
from ostraka.model.requests import Batch, Entry, Kind, Members, SnapshotMeta, unpack


def names(requests: bytes) -> list[str]:
    """The names that the story gave to the requests of a batch."""
    return [request.payload.decode() for request in unpack(requests)]


def content(entry: Entry) -> str:
    """The content of the entry: `noop`, `members 1 2 3`, or the names of its requests."""
    if entry.kind == Kind.REQUESTS:
        return " ".join(name for batch in entry.batches for name in names(batch.requests))
    if entry.members is not None:
        return words(entry.members)
    return "noop"


HIDDEN_FIELDS = {
    "life",
    "signature",
    "seal",
    "seals",
    "proposal",
    "prepares",
    "commits",
    "checkpoints",
    "states",
    "changes",
}
"""Fields that a transcript leaves out: long random numbers and proofs."""

fields_of = cache(msgspec.structs.fields)  # It evaluates all annotations of a class.


def shown_fields(value: msgspec.Struct) -> list[str]:
    """The fields to show: those not in HIDDEN_FIELDS whose value is not the default."""
    return [
        f"{field.name}={words(getattr(value, field.name))}"
        for field in fields_of(type(value))
        if field.name not in HIDDEN_FIELDS and getattr(value, field.name) != field.default
    ]


def words(value: Any) -> str:
    """The value in a readable form."""
    match value:
        case Position():
            return f"{value.epoch}.{value.index}"
        case Ballot():
            return f"{value.round}.{value.node}"
        case Entry():
            said = content(value)
            return f"{words(value.position)} " + (f'"{said}"' if value.kind == Kind.REQUESTS else said)
        case Batch():
            return '"' + " ".join(names(value.requests)) + '"'
        case Members():
            parts = [("members", value.voters), ("learning", value.learners), ("instead of", value.outgoing)]
            return " ".join(f"{part} {' '.join(map(str, ids))}" for part, ids in parts if ids or part == "members")
        case SnapshotMeta():
            return f"snapshot {words(value.position)}"
        case tuple() | list():
            return "[" + ", ".join(map(words, value)) + "]"
        case msgspec.Struct():
            return f"{type(value).__name__}({', '.join(shown_fields(value))})"
        case bytes():
            try:
                return '"' + " ".join(names(value)) + '"'
            except (msgspec.DecodeError, UnicodeDecodeError):  # The bytes are a digest or a signature.
                return value.hex()[:4]
        case _:
            return str(value)
