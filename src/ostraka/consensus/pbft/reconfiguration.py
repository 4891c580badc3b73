"""Reconfiguration: an entry names the new members. They take over once the checkpoint after this entry is stable.

Follows:  Castro and Liskov, OSDI '99, §4.3 (checkpoints); Lamport, Malkhi and Zhou, "Reconfiguring a State Machine"
          (2010): the old members stop at the entry that names the new ones.
Words:    a `ChangeRequest` is an operator's request for a change.
Departs:  in PBFT's papers the members never change. Here a checkpoint always follows the entry with new members. All
          later decisions of the old members are void. The new members order the requests in them again, in their own
          views.
Evidence: tests/consensus/pbft/test_membership.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.consensus.pbft import agreement, certificates, membership, requests
from ostraka.consensus.pbft.membership import rejection_reason, same, with_keys
from ostraka.consensus.pbft.messages import Certified, ChangeRequest, Signatures
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup, Primary, Stopped
from ostraka.consensus.pbft.slow_primary import Delays
from ostraka.consensus.pbft.state import (
    OwnChange,
)
from ostraka.model.effects import Done, Lost, MembersActive, Rejected, Why
from ostraka.model.events import ChangeMembers
from ostraka.model.ids import NodeId
from ostraka.model.requests import Entry, Kind, Members

CHANGE_TIMEOUTS: Final = 60
"""Time that a change waits for f + 1 equal requests and for new voters to catch up, in election timeouts."""


# Requests for a change.


def on_change_members(replica: Replica, event: ChangeMembers) -> None:
    """Send the operator's request to all voters. The change needs the same request from f + 1 members.

    A new request replaces the operator's earlier request.
    """
    now = replica.configuration.members
    members = with_keys(event.members, now)
    why = rejection_reason(members, now)
    if isinstance(replica.role, Stopped):
        why = Why.FINISHED
    elif event.base is not None and not same(event.base, now):
        why = Why.CHANGED
    elif not replica.votes:
        why = Why.NOT_A_MEMBER  # Only a voter can request a change.
    if why is not None:
        replica.effects.append(Rejected((event.token,), why, replica.leader))
    elif same(members, now):
        replica.effects.append(Done((event.token,)))
    else:
        if replica.own_change is not None:
            report_lost(replica, replica.own_change)
        replica.own_change = OwnChange(
            event.token, members, replica.now + CHANGE_TIMEOUTS * replica.settings.election_timeout
        )
        send_change_request(replica, replica.own_change)
        agreement.retry_early_proposals(replica)


def send_change_request(replica: Replica, requested: OwnChange) -> None:
    """Send the request to all voters, because any of them may become primary before f + 1 members agree."""
    since = replica.configuration.since
    message = ChangeRequest(
        requested.members, since, replica.sign(certificates.change_request_statement(requested.members, since))
    )
    replica.change_requests[replica.id] = message
    if replica.voters:
        replica.send_now(replica.voters, message)


def on_change_request(replica: Replica, sender: NodeId, message: ChangeRequest) -> None:
    """Keep each member's latest request for the current configuration."""
    if message.since != replica.configuration.since:
        replica.discard(sender, "a request to replace other members than the present ones")
    else:
        replica.change_requests[sender] = message


def expire(replica: Replica) -> None:
    """Report an unknown outcome to the operator after the timeout. The change may still happen."""
    if replica.own_change is not None and replica.now >= replica.own_change.expires:
        report_lost(replica, replica.own_change)


def report_lost(replica: Replica, requested: OwnChange) -> None:
    replica.effects.append(Lost((requested.token,)))
    replica.own_change = None


def agreed_change(replica: Replica) -> tuple[Members, Signatures] | None:
    """The change that f + 1 members request, with their signatures. None if no such change is possible now."""
    for members in {request.members: None for _, request in sorted(replica.change_requests.items())}:
        seals = tuple(
            [
                (node, request.signature)
                for node, request in sorted(replica.change_requests.items())
                if request.members == members
            ]
        )
        joining = {*members.voters} & {*replica.configuration.members.learners}
        enough = replica.configuration.weak({node for node, _ in seals})
        if (
            enough
            and membership.is_acceptable(members, replica.configuration.members)
            and agreement.may_change_to(replica, members)
            and (replica.settings.follows_consents or has_caught_up(replica, joining))
        ):
            return members, seals
    return None


def is_overdue(replica: Replica) -> bool:
    """True if the primary withholds an agreed change, such as its own removal.

    Only the members that were asked suspect it, and only while their operators wait. Otherwise a faulty learner that
    claims to lag to each primary could depose one after the other for ever. With consents in the log, a learner's
    progress is checked before each consent instead, and all voters wait until the change is made.
    """
    requested = replica.own_change
    if requested is None or agreed_change(replica) is None or replica.awaited_checkpoint:
        return False
    if requested.agreed is None or requested.agreed[0] != replica.view:
        requested.agreed = (replica.view, replica.now)
    return replica.now >= requested.agreed[1] + replica.view_timeout


def has_caught_up(replica: Replica, nodes: Iterable[NodeId]) -> bool:
    """True if these members have executed everything up to the last stable checkpoint, by their own reports.

    Learners get their entries with the heartbeats. Under load, the state of two heartbeats ago must therefore do.
    """
    needed = min(replica.low, replica.reports.before) if replica.reports.before >= 0 else replica.low
    needed = max(needed, replica.configuration.since)
    return all(
        node in replica.reports.latest and replica.reports.latest[node].executed >= needed for node in sorted(nodes)
    )


def propose(replica: Replica, role: Primary) -> bool:
    """Propose the members that f + 1 members have requested, if any. This is the last proposal of the view."""
    change = agreed_change(replica) if replica.change_requests else None
    if change is None:
        return False
    members, seals = change
    entry = Entry(role.next, replica.view, agreement.stamp(replica, role), Kind.MEMBERS, (), members)
    agreement.propose(replica, role, entry, seals)
    role.last = True
    return True


# A new configuration.


def enter_configuration(replica: Replica, states: tuple[Certified, ...]) -> None:
    """Enter the configuration that begins with the last of these states, in its first view and with an empty log."""
    before = replica.configuration
    for state in states:
        replica.first_states = (*replica.first_states, state)
        replica.configuration = replica.configuration.after(state.meta)
    members, since = replica.configuration.members, replica.configuration.since
    replica.log.void(since)
    replica.states.votes.clear()
    replica.changes.clear()
    replica.change_requests.clear()
    replica.own_commits.clear()
    replica.view, replica.change, replica.opening = replica.configuration.first_view, None, None
    replica.view_timeout = replica.settings.election_timeout
    replica.last_contact, replica.suspects = replica.now, False
    replica.expected_requests.timed, replica.awaited_checkpoint = None, 0
    replica.know_peers(before.members)
    replica.clock.begin_view()
    replica.delays = Delays()
    leads = replica.configuration.primary(replica.view) == replica.id
    replica.become(Primary(max(since, replica.executed) + 1, replica.now, replica.last_stamp) if leads else Backup())
    replica.save_state()
    replica.effects.append(MembersActive(members, since))
    if replica.own_change is not None:
        token, came_true = replica.own_change.token, same(replica.own_change.members, members)
        replica.effects.append(Done((token,)) if came_true else Rejected((token,), Why.CHANGED, replica.leader))
        replica.own_change = None
    if not replica.is_member:
        requests.stop(replica, Why.NOT_A_MEMBER)
    for key in [key for key in replica.expected_requests.forwards if key[0] not in replica.configuration.keys]:
        del replica.expected_requests.forwards[key]  # Requests of removed members are never accepted.
    requests.take_over_requests(replica)
