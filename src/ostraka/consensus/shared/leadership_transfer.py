"""Leadership transfer: a leader makes a chosen member its successor, without an election timeout in between.

Follows:  Ongaro's thesis §3.10 (leadership transfer extension), whose steps hold for any log. Each engine defines when
          the target has caught up, and the message that tells it to campaign.
Departs:  requests that arrive during a transfer are held for the next leader. Those that the old leader has got keep
          waiting for its refusal or their commit, so that their outcome is known. A transfer that fails before the
          target was told to campaign is reported as rejected. If a transfer fails later, its outcome is unknown.
Evidence: tests/consensus/test_engine_contract.py, tests/consensus/raft/test_leadership_transfer.py.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ostraka.consensus.shared.messages import PriorityClaim
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.consensus.shared.state import (
    Leadership,
    Transfer,
)
from ostraka.model.effects import Done, Rejected, Why
from ostraka.model.events import TransferLeadership
from ostraka.model.ids import NodeId, Token

YIELD_RETRY_TIMEOUTS: Final = 10
"""Time between two leadership transfers by priority, in election timeouts. Requests wait during each transfer."""


def on_transfer(replica: BaseReplica, event: TransferLeadership) -> None:
    """Transfer leadership to the requested voter, if this replica leads."""
    leader = replica.leading
    if leader is None:
        why = Why.FINISHED if replica.pending.stopped else Why.NOT_LEADER
    elif replica.transfer is not None:
        why = Why.TRANSFERRING
    elif event.to == replica.id:
        replica.effects.append(Done((event.token,)))
        return
    elif leader.change is not None:
        why = Why.CHANGING
    elif event.to not in replica.status().members.voters:
        why = Why.NOT_A_VOTER
    else:
        voters = [node for node in event.alternatives if node in replica.status().members.voters]
        begin(replica, leader, max([event.to, *voters], key=lambda node: leader.progress[node].standing), event.token)
        return
    replica.effects.append(Rejected((event.token,), why, replica.leader))


def begin(replica: BaseReplica, leader: Leadership, target: NodeId, token: Token = 0) -> None:
    """Stop accepting requests for at most one election timeout. (Thesis §3.10, step 1)

    Requests that were accepted before are proposed at once.
    """
    replica.pending.expect_transfer(replica.now)
    replica.transfer = Transfer(token, target, replica.pending.hold_until)
    leader.heartbeat_due = True  # The target's response shows how much of the log it has.


def abandon_if_expired(replica: BaseReplica) -> bool:
    """Abandon the transfer if its deadline has passed. Return whether it was abandoned."""
    if replica.transfer is None or replica.now < replica.transfer.deadline:
        return False
    abandon(replica)
    return True


def abandon(replica: BaseReplica) -> None:
    """Accept requests again, since the target did not take over in time. (Thesis §3.10)"""
    if replica.transfer is not None:
        replica.pending.hold_until = 0
        replica.transfer.report_failure(replica.pending)
        replica.transfer = None


def expect_successor(replica: BaseReplica) -> None:
    """Let submitted requests outlive the leader, since the target of its transfer has begun to campaign.

    A leader that has abandoned the transfer has accepted requests again, which nobody may ever commit or refuse.
    """
    if replica.leading is None or replica.transfer is not None:
        replica.pending.expect_transfer(replica.now)


def yield_to_priority(replica: BaseReplica, leader: Leadership, ready: Collection[NodeId]) -> None:
    """Transfer leadership to the highest-priority voter among those that have caught up, and are not degraded."""
    if replica.transfer is not None or leader.change is not None or replica.now < leader.yield_retry_at:
        return
    fit = [voter for voter in ready if voter not in replica.settings.avoided]
    candidates = [(priority, voter) for voter, priority in leader.priorities.items() if voter in fit]
    if candidates:
        leader.yield_retry_at = replica.now + YIELD_RETRY_TIMEOUTS * replica.settings.election_timeout
        begin(replica, leader, max(candidates)[1])


def on_priority_claim(replica: BaseReplica, sender: NodeId, claim: PriorityClaim) -> None:
    """Remember a voter that has a higher priority than this leader, and therefore asks for leadership."""
    if (
        replica.leading is None
        or claim.epoch != replica.forwards.current
        or claim.priority <= replica.settings.priority
    ):
        replica.discard(sender, "a claim to another leader, or without a higher priority")
    else:
        replica.leading.priorities[sender] = claim.priority
