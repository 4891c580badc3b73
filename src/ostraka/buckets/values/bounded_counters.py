"""Bounded counters, which never fall below zero.

Follows: Balegas et al., "Extending Eventually Consistent Cloud Databases for Enforcing Numeric Invariants" (SRDS 2015).

An actor that adds an amount gets the right to subtract the same amount, and can transfer rights to other actors. So an
actor needs no coordination while its rights last. Each entry has one writer, and contains the total of all its writes.
So lost, repeated or late deltas never create rights. A takeover is a negative transfer to the former holder.

An entry is (path + (receiver,), dot of the donor, total), and what an actor took is an entry with the receiver TAKEN.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.buckets.causality import Actor
from ostraka.buckets.operations import Add, TakeOver, Transfer
from ostraka.buckets.values.cells import Entry, EntryPath
from ostraka.buckets.values.counters import checked
from ostraka.buckets.values.write import Write
from ostraka.errors import Refused, RightsElsewhere

TAKEN: Final = -1
"""The receiver in entries for subtracted amounts. No actor has this id."""


class TooFewRights(RightsElsewhere):
    """The coordinator needs rights for this amount of the counter at this path."""

    def __init__(self, message: str, path: EntryPath, amount: int) -> None:
        super().__init__(message)
        self.path: Final = path
        self.amount: Final = amount


def change(write: Write, path: EntryPath, operation: Add | Transfer | TakeOver) -> None:
    actor = write.dot[0]
    if isinstance(operation, TakeOver):
        held = rights(write.cell.below(path), path)
        for holder in operation.actors:
            _give(write, path, holder, -held.get(holder, 0))
        return
    if isinstance(operation, Transfer):
        if operation.amount <= 0 or operation.to in (actor, TAKEN):
            raise Refused("A transfer needs a positive amount and another member as its receiver. Nothing was changed.")
        receiver, amount = operation.to, operation.amount
    elif operation.amount >= 0:
        receiver, amount = actor, operation.amount
    else:
        receiver, amount = TAKEN, -operation.amount
    if receiver != actor:
        _check_rights(write, path, amount)
    _give(write, path, receiver, amount)


def _give(write: Write, path: EntryPath, receiver: Actor, amount: int) -> None:
    write.replace_own((*path, receiver), checked(write, (write.own_total((*path, receiver)) or 0) + amount))


def remove(write: Write, path: EntryPath) -> None:
    raise Refused("A bounded counter can't be removed, because other members may use their rights. Subtract its value.")


def value(entries: Iterable[Entry], path: EntryPath) -> int:
    return sum(rights(entries, path).values())


def rights(entries: Iterable[Entry], path: EntryPath = ()) -> dict[Actor, int]:
    """For each actor, how much it can take from the counter."""
    held: dict[Actor, int] = {}
    for where, (donor, _), total in entries:
        receiver, amount = int(where[len(path)]), int(total or 0)
        if receiver != TAKEN:
            held[receiver] = held.get(receiver, 0) + amount
        if receiver != donor:
            held[donor] = held.get(donor, 0) - amount
    return {actor: held[actor] for actor in sorted(held)}


def _check_rights(write: Write, path: EntryPath, amount: int) -> None:
    held = rights(write.cell.below(path), path)
    own, total = held.get(write.dot[0], 0), sum(held.values())
    if amount > total:
        raise Refused(f"The counter is {total}, so {amount} can't be subtracted. Nothing was changed.")
    if amount > own:
        raise TooFewRights(
            f"The counter is {total}, but this member can subtract at most {own}. For the rest it needs other "
            "members. Nothing was changed. Subtract less, ask another member, or try again when all can be reached.",
            path,
            amount,
        )
