"""Membership changes of PBFT as replicated state, since command version 14.

A voter's consent to a change is an entry of the log: see `consent`. With f + 1 consents the change is agreed, and
stays in the row `zca` until it is made, or has become impossible. Each voter requests it from its engine as long
(`server.tasks.agreed_changes`). A new member's address is recorded only then, so one voter alone records none.

Evidence: tests/database/cluster/test_member_changes.py. Design: docs/decisions/0060-membership-is-signed-state.md.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.cluster import members
from ostraka.database.commands import AddMember, ChangeMembership, MembershipStatus, encode
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.model.machine import Query, Table
from ostraka.model.requests import KEY_BYTES, Members

CHANGE_CONSENT_LIFETIME: Final[Duration] = 24 * 3600 * SECOND
MIN_BYZANTINE_VOTERS: Final = 4
MAX_UNUSED_ADDRESSES: Final = 64
"""Maximum number of pending addresses that outlast the rise to version 14, since a change may be under way.

If there are more, all go.
"""

_decode_agreed: Final = msgspec.msgpack.Decoder(list[ChangeMembership]).decode


class ListAgreedChanges(msgspec.Struct, Query[list[ChangeMembership]], frozen=True, gc=False):
    """Read the changes that f + 1 voters have consented to, the oldest first."""


def new_member(change: ChangeMembership) -> NodeId:
    """The id of the member that a change adds; 0: none."""
    return members.signer_id(change.peer_urls, change.key) if change.key else 0


def target_of(change: ChangeMembership, now: Members) -> Members | None:
    """The members after a change; None if it is made already, or is impossible.

    The engine accepts each result: see `pbft.membership.rejection_reason`.
    """
    old, new = change.member, new_member(change)
    voters, learners, keys = set(now.voters), set(now.learners), dict(now.keys)
    if old not in voters | learners and (old or not new):
        return None
    if new and (len(change.key) != KEY_BYTES or change.key in keys.values() or new in keys or change.promotes):
        return None
    if change.promotes:
        if old not in learners:
            return None
        voters, learners = voters | {old}, learners - {old}
    else:
        if new:
            (voters if old in voters else learners).add(new)
            keys[new] = change.key
        voters, learners = voters - {old}, learners - {old}
    tolerates_a_fault = len(now.voters) >= MIN_BYZANTINE_VOTERS
    if not voters or (len(voters) < MIN_BYZANTINE_VOTERS if tolerates_a_fault else new in voters):
        return None
    listed = tuple([(node, key) for node, key in sorted(keys.items()) if node in voters | learners])
    return Members(tuple(sorted(voters)), tuple(sorted(learners)), keys=listed)


def is_possible(table: Table, change: ChangeMembership, now: Members) -> bool:
    """True if the change has a target, and brings no removed member back."""
    address = members.address_of(table, new_member(change))
    return target_of(change, now) is not None and (address is None or address.status is MembershipStatus.PENDING)


def agreed(table: Table) -> list[ChangeMembership]:
    row = table.get(layout.AGREED_CHANGES)
    return [] if row is None else _decode_agreed(row)


def agree(table: TrackedTable, change: ChangeMembership) -> None:
    """Record that f + 1 voters have consented to a possible change."""
    if change.key:
        members.add(table, AddMember(new_member(change), change.peer_urls, False), may_share_urls=True)
    table.put(layout.AGREED_CHANGES, encode([*agreed(table.table), change]))


def drop_impossible(table: TrackedTable, now: Members) -> None:
    """After a change of the members: forget the agreed changes that are made or impossible, and their addresses."""
    left = [change for change in agreed(table.table) if target_of(change, now) is not None]
    table.put(layout.AGREED_CHANGES, encode(left))
    drop_unused_addresses(table, 0)


def drop_unused_addresses(table: TrackedTable, tolerated: int) -> None:
    """Delete the pending addresses of no agreed change, if there are more than `tolerated`."""
    needed = {new_member(change) for change in agreed(table.table)}
    addresses = members.known_members(table.table).addresses
    unused = [node for node, address in addresses if address.status is MembershipStatus.PENDING and node not in needed]
    for node in unused if len(unused) > tolerated else ():
        table.delete(members.address_key(node))
