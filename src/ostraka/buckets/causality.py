"""Causality: dots that name writes, and contexts that say which writes a replica or client has seen.

An actor numbers its writes from 1, and never uses a number again. A context is a version vector: if it has the number
n for an actor, it contains this actor's writes 1 to n, as far as they belong to the same key.

This holds only while the actor remembers its own writes. **A member that drops the data of a partition must therefore
take a new actor id for its next writes there.** With the old id, the contexts of these writes would contain writes that
the member has forgotten, and other replicas would delete the forgotten writes.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from ostraka.model.ids import Count

Actor = int
"""The id of a coordinator in the names of its writes. A member gets a new one with a new disk, or if it drops data."""

Dot = tuple[Actor, Count]
"""The name of one write: its actor, and the actor's number for it."""

Context = dict[Actor, Count]
"""For each actor, its last write that was seen."""

NUMBER_INTERVAL: Final = 1000
"""The number of a write is at least its time of day in this unit, in nanoseconds."""

MAX_EARLIER_WRITES: Final = 100
"""The maximum length of `Seen.earlier`. A client must read the key again to replace still earlier writes."""


class Seen(msgspec.Struct, frozen=True, array_like=True):
    """The versions of one key that a client has seen: a dotted version vector.

    The client's own write is not part of the context, because the client may not have seen the coordinator's writes
    just before it.
    """

    context: Context  # The context of the client's last read.
    own: Dot | None = None  # The client's last write after this read.
    # Its other writes after this read, such as those of other fields of a map.
    earlier: Annotated[tuple[Dot, ...], msgspec.Meta(max_length=MAX_EARLIER_WRITES)] = ()

    def contains(self, dot: Dot) -> bool:
        return dot == self.own or dot[1] <= self.context.get(dot[0], 0) or dot in self.earlier
