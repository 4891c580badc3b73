"""Operations: the changes that clients request for a value."""

from __future__ import annotations

import msgspec

from ostraka.buckets.causality import Actor
from ostraka.model.buckets import ValueType
from ostraka.model.ids import Count


class Operation(msgspec.Struct, frozen=True, array_like=True):
    """A change of a value."""


class Add(Operation, frozen=True, tag=1):
    """Add to a counter. The amount may be negative, except for grow-only counters.

    An actor can subtract from a bounded counter only as much as it has rights for. It gets rights for the amounts
    that it adds.
    """

    amount: int


class SetFlag(Operation, frozen=True, tag=2):
    """Enable or disable a flag."""

    on: bool


class ChangeSet(Operation, frozen=True, tag=3):
    """Add and remove elements of a set."""

    add: tuple[bytes, ...] = ()
    remove: tuple[bytes, ...] = ()


class Assign(Operation, frozen=True, tag=4):
    """Replace the value of a register. Values that the client has not seen remain as siblings."""

    value: bytes


class ChangeMap(Operation, frozen=True, tag=5):
    """Change fields of a map, and remove others. A field is a name with a type."""

    update: tuple[tuple[bytes, ValueType, AnyOperation], ...] = ()
    remove: tuple[tuple[bytes, ValueType], ...] = ()


class Delete(Operation, frozen=True, tag=6):
    """Remove all that the client has seen of this value. Concurrent changes remain."""


class Transfer(Operation, frozen=True, tag=7):
    """Give rights of a bounded counter to another actor. The request must be sent to the holder."""

    amount: int
    to: Actor


class TakeOver(Operation, frozen=True, tag=8):
    """Take all rights of a bounded counter from actors that never write again. Only one actor may do this."""

    actors: tuple[Actor, ...]


class Expire(Operation, frozen=True, tag=9):
    """Remove the seen entries whose writes have numbers up to `until`. Only replicas request this, of themselves."""

    until: Count


AnyOperation = Add | SetFlag | ChangeSet | Assign | ChangeMap | Delete | Transfer | TakeOver | Expire
