"""Changes of the ring: each function returns the next ring document, which the default group then accepts or refuses.

A change keeps the current members in `Ring.before` until the new owners have all data. Only one change is possible at a
time, but a member whose disk is lost can be dropped at any time.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from ostraka.errors import Refused
from ostraka.model.buckets import Ring, RingMember
from ostraka.model.ids import NodeId


def join(ring: Ring, member: RingMember) -> Ring:
    """Add a member, or move it to another failure domain. Raises Refused."""
    others = tuple([other for other in ring.members if other.member != member.member])
    left = tuple([node for node in ring.left if node != member.member])
    lost = tuple([node for node in ring.lost if node != member.member])
    return _changed(ring, members=(*others, member), left=left, lost=lost)


def leave(ring: Ring, member: NodeId) -> Ring:
    """Let a member hand over its data, and leave. Raises Refused."""
    members = tuple([other for other in ring.members if other.member != member])
    return _changed(ring, members=members, left=(*ring.left, member))


def exclude(ring: Ring, member: NodeId) -> Ring:
    """Keep a member that stores no data from joining the ring automatically."""
    return msgspec.structs.replace(ring, epoch=ring.epoch + 1, left=(*ring.left, member))


def drop(ring: Ring, member: NodeId, candidates: Sequence[RingMember] = ()) -> Ring:
    """Remove a member whose disk is lost. The others don't wait for its data. Raises Refused.

    No node can join during a handover. If it loses its last member, the earlier ones take over, or else `candidates`.
    """
    members = tuple([other for other in ring.members if other.member != member])
    lost = tuple(sorted({*ring.lost, member}))
    for others in (ring.before, candidates) if ring.before else ():
        members = members or tuple([other for other in others if other.member not in lost])
    left = tuple(sorted({*ring.left, member} - {other.member for other in members}))
    return _checked(Ring(ring.epoch + 1, members, ring.before or ring.members, left, lost))


def followed(
    ring: Ring, candidates: Sequence[RingMember], everyone: Sequence[NodeId], draining: Sequence[NodeId] = ()
) -> Ring | None:
    """The ring with all candidates but those that have left it; None if it must not change now.

    A candidate's zone replaces its domain. `everyone`: all nodes of the cluster. The others have been removed, and
    never come back. `draining`: nodes that leave the ring, but may come back.
    """
    zoned = {candidate.member: candidate for candidate in candidates if candidate.domain}
    staying = {*everyone} - {*draining}
    current = tuple([zoned.get(member.member, member) for member in ring.members if member.member in staying])
    known = {member.member for member in ring.members}.union(ring.left)
    joining = tuple([candidate for candidate in candidates if candidate.member not in known])
    if ring.before or not current or (current == ring.members and not joining):
        return None
    left, lost = (tuple([node for node in part if node in everyone]) for part in (ring.left, ring.lost))
    return _changed(ring, members=(*current, *joining), left=left, lost=lost)


def completed(ring: Ring) -> Ring:
    """The ring after its new owners have got all data."""
    return msgspec.structs.replace(ring, epoch=ring.epoch + 1, before=())


def _changed(
    ring: Ring, members: tuple[RingMember, ...], left: tuple[NodeId, ...], lost: tuple[NodeId, ...] | None = None
) -> Ring:
    if ring.before:
        raise Refused(
            "the members still hand over data after the last change of the ring: `ostraka bucket ring` shows when that "
            "is done; nothing was changed"
        )
    return _checked(Ring(ring.epoch + 1, members, ring.members, left, ring.lost if lost is None else lost))


def _checked(ring: Ring) -> Ring:
    if not ring.members:
        raise Refused("no other member could store the data: add a member first; nothing was changed")
    return ring
