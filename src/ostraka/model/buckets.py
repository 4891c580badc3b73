"""Buckets: the settings of each one, and the ring that places the data of all on the members.

The default group stores both, so all members agree on them. A member that is cut off continues with those that it knew
last.
"""

from __future__ import annotations

from enum import StrEnum

import msgspec

from ostraka.model.ids import Count, NodeId


class ValueType(StrEnum):
    """The type of all values in a bucket, or of a field in a map. It decides how concurrent changes are merged."""

    GROW_ONLY_COUNTER = "grow-only-counter"
    COUNTER = "counter"
    BOUNDED_COUNTER = "bounded-counter"
    ENABLE_WINS_FLAG = "flag"
    DISABLE_WINS_FLAG = "disable-wins-flag"
    ADD_WINS_SET = "set"
    REMOVE_WINS_SET = "remove-wins-set"
    MULTI_VALUE_REGISTER = "register"
    LAST_WRITER_WINS_REGISTER = "last-writer-wins-register"
    MAP = "map"


class Bucket(msgspec.Struct, frozen=True, array_like=True):
    """A keyspace without a leader. A request can name other quorums than these."""

    name: str
    number: Count  # Its number, from 1. Never used again after the bucket was deleted.
    type: ValueType
    replicas: int  # N: the number of members that store each key.
    read: int  # R: the number of replicas that must answer a read.
    write: int  # W: the number of replicas that must accept a write.
    durable_write: int  # The number of replicas whose disks must have a write. At least 1, at most W.
    sloppy: bool = True  # True if other members may accept writes for replicas that can't be reached.


class RingMember(msgspec.Struct, frozen=True, array_like=True):
    """A member that stores buckets' data."""

    member: NodeId
    domain: str = ""  # The failure domain, such as a rack. Replicas are in different domains if there are enough.


class Ring(msgspec.Struct, frozen=True, array_like=True):
    """The members that store buckets' data. `buckets.placement` computes the owners of each key from it."""

    epoch: Count  # Increased by each change.
    members: tuple[RingMember, ...]
    # The members of the epoch before, until they have handed over all data; then empty. Meanwhile, reads and writes
    # need a quorum of the old and one of the new owners.
    before: tuple[RingMember, ...] = ()
    # Members that have left the ring. They join it again only on request.
    left: tuple[NodeId, ...] = ()
    # The members whose disks are lost. The others do not wait for their data.
    lost: tuple[NodeId, ...] = ()

    @property
    def holders(self) -> set[NodeId]:
        """The members that store data now."""
        return {each.member for each in (*self.members, *self.before)}.difference(self.lost)
