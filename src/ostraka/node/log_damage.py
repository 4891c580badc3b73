"""Opening the write-ahead log, and the decision to recover from its damage or to refuse the start.

If the log is damaged or shortened, it is set aside, and each group recovers its part from the other members
(`consensus.raft.log_recovery`, docs/decisions/0006). The same happens if the state that the log continues is lost, or
if other members report that the disk is an older copy (`node.divergence.rollback`).

Only the default group can refuse the start. A keyspace's replica without a quorum of others is *stranded*: it neither
votes nor serves, the node reports it, and its other groups go on.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.consensus.quorum import quorum_of
from ostraka.errors import Corruption, MissingEntries
from ostraka.model.ids import DEFAULT_GROUP, GroupId, Index, NodeId
from ostraka.model.requests import Members
from ostraka.node.basics.state_location import members_stored, stored_descriptor
from ostraka.node.host_core import HostCore
from ostraka.storage.identity import RECOVER_ADVICE, REJOIN_ADVICE, Identity, read_identity
from ostraka.storage.log.hard_state import HardStates
from ostraka.storage.log.wal import Replay, Wal, has_all_records

RECOVERS: Final = "this member recovers its log from the others, and until then it neither votes nor serves"


def open_log(
    host: HostCore,
    identity: Identity,
    copy: HardStates,
    hard_state_records: Callable[[GroupId], list[bytes]],
    needed_from: dict[GroupId, Index],
) -> tuple[Wal, Replay]:
    """Open the log, or start a new one if it is damaged and can be recovered from the other members.

    `copy`: the second copy of the hard states. `hard_state_records`: the records with which a new segment begins.
    `needed_from`: see `Wal.open`.
    """
    disk, size = host.disk, host.flush_policy.segment_size
    try:
        wal, replay = Wal.open(disk, identity, hard_state_records, size, needed_from)
    except Corruption as damage:
        stored_identity = read_identity(disk)
        if stored_identity is None:
            raise
        copy.belong(stored_identity)
        if copy.damage:
            raise Corruption(
                f"{damage}; and {copy.damage}, so this member can't know what it has promised: {REJOIN_ADVICE}"
            ) from damage
        for group_id, kept in copy.groups.items():
            if not kept.can_recover_log:
                raise Corruption(f"{damage}; {REJOIN_ADVICE}") from damage
            require_other_quorum(host, copy, group_id, stored_identity.member, damage)
        again = all(kept.log_damage for kept in copy.groups.values())
        for group_id, kept in copy.groups.items():
            copy.keep(group_id, msgspec.structs.replace(kept, log_damage=kept.log_damage or str(damage)))
        copy.keep_generation(copy.generation + 1)
        copy.flush()
        return Wal.renew(disk, hard_state_records, size, again), {}
    copy.belong(wal.identity)
    _detect_lost_states(host, copy, wal.identity.member, replay)
    return wal, replay


def _detect_lost_states(host: HostCore, copy: HardStates, own_id: NodeId, replay: Replay) -> None:
    """After the loss of the table, let the groups recover whose entries were all deleted from the log.

    Other groups see the gap before their first entry by themselves. These would take their logs for new ones.
    """
    empty = [group for group in copy.groups if not any(mark for _, mark in replay.get(group, ()))]
    if not empty or _members(host) is not None:
        return
    if not copy.generation and has_all_records(host.disk):
        return  # These groups never had an entry.
    damage = MissingEntries("the table is lost, and the log has none of its entries")
    for group_id in empty:
        kept = copy.groups[group_id]
        if kept.can_recover_log and not kept.log_damage:
            require_other_quorum(host, copy, group_id, own_id, damage)
            copy.keep(group_id, msgspec.structs.replace(kept, log_damage=str(damage)))


def require_other_quorum(
    host: HostCore, copy: HardStates, group_id: GroupId, own_id: NodeId, damage: Corruption
) -> None:
    """Raise Corruption if this is the default group, and the other members can't elect a leader to recover from."""
    if group_id != DEFAULT_GROUP:
        return
    members = copy.members or _members(host) or Members(tuple(host.initial_addresses))
    if {*members.everyone()} == {own_id}:
        raise Corruption(f"{damage}; this is the only member: {RECOVER_ADVICE}") from damage
    if not has_quorum_without(members, own_id):
        raise Corruption(
            f"{damage}; the other members are no quorum, so this member can't recover its log from them: "
            f"{RECOVER_ADVICE}"
        ) from damage


def has_quorum_without(members: Members, *nodes: NodeId) -> bool:
    if set(members.outgoing).isdisjoint(members.voters):  # Multi-Paxos lists only those that leave.
        members = Members(members.voters)
    return quorum_of(members)({*members.voters, *members.outgoing} - {*nodes})


def _members(host: HostCore) -> Members | None:
    return members_stored(host.store, DEFAULT_GROUP, stored_descriptor(host.descriptors, DEFAULT_GROUP))
