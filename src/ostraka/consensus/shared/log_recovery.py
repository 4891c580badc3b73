"""Log recovery: a replica with a damaged log restores the log before it votes or serves requests again.

Follows:  Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST '18 (CTRL): damaged data
          is fetched from the other replicas. The goal is the index up to which the log must be recovered. Each engine
          defines the goal, and proves that it suffices.
Evidence: tests/stories/raft/test_log_recovery.py, tests/stories/multipaxos/test_log_recovery.py, and the simulator
          with the faults BitRot and LastCopies.
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Final

from ostraka.consensus.quorum import Quorum
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.consensus.shared.state import (
    LogRecovery,
)
from ostraka.model.effects import LogRecovered, Stranded
from ostraka.model.events import Message
from ostraka.model.ids import Index, NodeId, SaveToken

STRANDED_AFTER_TIMEOUTS: Final = 10
"""Time without a leader after which a replica counts the members in recovery, in election timeouts."""

REPORT_VALID_TIMEOUTS: Final = 4
"""Time for which a member counts as recovering after its last `AnnounceLogRecovery` message, in election timeouts."""


def begin(replica: BaseReplica) -> None:
    """Begin log recovery, because the log was found damaged at the restart, or too short after it."""
    replica.recovery = LogRecovery(replica.now, announce_at=replica.now + replica.settings.election_timeout)
    # The hard state was read from its second copy. It must be in the log again before any message is sent.
    replica.save_hard_state()


def incarnation(replica: BaseReplica) -> int:
    """Return the field `life` in responses to a leader: `Replica.incarnation` during recovery, otherwise 0."""
    return 0 if replica.recovery is None else replica.incarnation


def proceed(replica: BaseReplica, recovery: LogRecovery, durable: Index) -> bool:
    """End the recovery once the log is durable up to the goal. Return whether to announce the recovery now."""
    if recovery.final_save:
        return False
    if recovery.goal is not None and durable >= recovery.goal:
        recovery.final_save = replica.last_save + 1  # The save that this call of `step` will issue.
        replica.save_hard_state()
    elif replica.now >= recovery.announce_at:
        recovery.announce_at = replica.now + replica.settings.election_timeout
        return True
    return False


def report_if_stranded(
    replica: BaseReplica, recovery: LogRecovery, voters: AbstractSet[NodeId], elects: Quorum
) -> None:
    """If so many voters are in recovery that no leader can be elected, report this."""
    timeout = replica.settings.election_timeout
    if replica.now < recovery.last_contact + STRANDED_AFTER_TIMEOUTS * timeout:
        return
    recent = replica.now - REPORT_VALID_TIMEOUTS * timeout
    recovering = {replica.id, *(node for node, heard_at in recovery.others.items() if heard_at >= recent)}
    if not elects(voters - recovering):
        replica.effects.append(Stranded(tuple(sorted(recovering))))


def end_recovery(replica: BaseReplica, recovery: LogRecovery, token: SaveToken, durable: Index) -> None:
    """End the recovery once the final save is durable. After a crash before that, recovery begins anew."""
    if recovery.final_save and token >= recovery.final_save:
        replica.recovery = None
        replica.reset_election_timer()
        replica.effects.append(LogRecovered(durable))


def on_announce_log_recovery(replica: BaseReplica, sender: NodeId, message: Message) -> None:
    """Remember that another member is recovering its log, too."""
    if replica.recovery is not None:
        replica.recovery.others[sender] = replica.now
