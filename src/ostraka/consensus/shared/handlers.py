"""The events that Raft and Multi-Paxos handle in the same way."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.consensus import pending_requests
from ostraka.consensus.shared import membership_change
from ostraka.consensus.shared.leadership_transfer import abandon, on_transfer
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.model import events
from ostraka.model.events import Event


def on_save_failed(replica: BaseReplica, event: events.SaveFailed) -> None:
    """Stop this replica: its memory and its disk differ now, and only the disk survives a crash."""
    if replica.pending.stopped:
        return
    replica.become_stopped()
    replica.campaign_at = None
    replica.records = []
    abandon(replica)
    replica.pending.stop()


def ignore(replica: BaseReplica, event: Event) -> None:
    """Do nothing for this event.

    `Wake` needs no handler, since each call of `step` checks the time. The other events answer effects that this engine
    never issues.
    """


SHARED_EVENTS: Final[dict[type[Event], Callable[[BaseReplica, Any], None]]] = {
    events.Wake: ignore,
    events.SaveFailed: on_save_failed,
    events.Propose: pending_requests.on_propose,
    events.Withdraw: pending_requests.on_withdraw,
    events.Read: pending_requests.on_read,
    events.ChangeMembers: membership_change.on_change_members,
    events.TransferLeadership: on_transfer,
    events.Verified: ignore,
}
