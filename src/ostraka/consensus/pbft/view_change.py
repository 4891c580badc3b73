"""View changes: replacing a primary that is faulty or unreachable.

Follows:  Castro and Liskov, OSDI '99, §4.4 (view changes), §4.5.2 (liveness).
Words:    a primary opens a view when it sends the new-view to all voters.
Departs:  a primary is suspected if it doesn't order requests, and also if it is silent. A replica requests the next
          view only when f + 1 replicas suspect the primary. Otherwise a single replica that was cut off could not
          return to its view, and the others would continue without it. (Raft's pre-vote has the same purpose.) The
          replica does not wait for a quorum of suspicions, because a primary that gets nothing decided does not suspect
          itself. After a restart, a replica is never the primary of a view that it knew before, so a proposal may be
          sent before it is durable. A request for a later view also counts as leaving all earlier views.
Evidence: tests/consensus/pbft/test_view_change.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.consensus.pbft import agreement, checkpoint, reconfiguration, requests
from ostraka.consensus.pbft.certificates import Kind, change_of, digest_of, no_op, opening_of, statement
from ostraka.consensus.pbft.messages import Accepted, Digest, NewView, Prepared, Stable, View, ViewChange
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Backup, Changing, Primary
from ostraka.consensus.quorum import faulty
from ostraka.model.events import StoodStill
from ostraka.model.ids import Index, Instant, NodeId

MAX_VIEW_TIMEOUTS: Final = 32
"""Maximum view timeout, in election timeouts."""


# Decisions.


def reproposals(changes: Sequence[ViewChange]) -> tuple[Stable, tuple[Digest, ...]]:
    """The start of a new view: the latest stable checkpoint, and the proposals that are repeated after it. (§4.4, O)

    Each index up to the last prepared one gets its prepared entry of the highest view, or the null request.
    """
    stable = max([change.stable for change in changes], key=lambda proof: proof.index)
    best: dict[Index, Prepared] = {}
    for proof in [proof for change in changes for proof in change.prepared]:
        if proof.index > stable.index and (proof.index not in best or proof.view > best[proof.index].view):
            best[proof.index] = proof
    last = max(best, default=stable.index)
    indexes = range(stable.index + 1, last + 1)
    return stable, tuple([best[n].digest if n in best else digest_of(no_op(n)) for n in indexes])


# Suspecting the primary.


def check_timeouts(replica: Replica) -> None:
    """Request the next view if the primary is silent, or if a request waits too long. (§4.4, §4.5.2)"""
    if not replica.votes:
        return
    if isinstance(replica.role, Changing):
        if replica.role.until is not None and replica.now >= replica.role.until:
            double_view_timeout(replica)
            request_view(replica, replica.view + 1)
    elif isinstance(replica.role, Backup):
        time_oldest_request(replica)
        suspects = replica.now >= min(deadlines(replica))
        suspects = suspects or replica.delays.is_slow or replica.delays.withholds or reconfiguration.is_overdue(replica)
        suspects = suspects or has_degraded_primary(replica)
        # A passive backup sees no proposal wait for its vote, and without it the others may be too few to leave.
        suspects = suspects or (checkpoint.is_passive(replica) and len(suspecting(replica)) > 1)
        if suspects and not replica.suspects:
            replica.reports.due = replica.now  # Tell all members at once.
        replica.suspects = suspects
        if suspects:
            replica.reports.suspected = replica.view
        if (suspects and replica.configuration.weak(suspecting(replica))) or others_left_view(replica):
            expected = replica.expected_requests
            if expected.timed is not None and replica.now >= order_deadline(replica):
                double_view_timeout(replica)
            request_view(replica, replica.view + 1)


def measure_delays(replica: Replica) -> None:
    """Measure the primary with each heartbeat. If it is slow, show this node's batches to the other backups, too."""
    if not isinstance(replica.role, Backup) or not replica.votes:
        return
    own, delays = replica.own_requests, replica.delays
    if replica.now >= replica.reports.due and replica.leading():
        forwards = [
            *[open_batch.forward for open_batch in own.open.values()],
            *replica.expected_requests.forwards.values(),
        ]
        batches = [forward.batch for forward in forwards if not replica.executed_batches.is_settled(forward.batch)]
        waiting = [((batch.origin, batch.life, batch.number), requests.intervals(batch)) for batch in batches]
        heartbeat = replica.settings.heartbeat
        delays.measure(waiting, replica.view_timeout // heartbeat, replica.disk_time // heartbeat)
    if delays.is_slow and delays.shared != own.numbers:
        for number, own_batch in own.open.items():
            if number > delays.shared:
                requests.send_to_all(replica, own_batch.forward)
        delays.shared = own.numbers


def has_degraded_primary(replica: Replica) -> bool:
    """True if the node avoids the primary. If it avoids more than f members, the next one may be no better."""
    avoided, configuration = replica.settings.avoided, replica.configuration
    return bool(avoided) and configuration.primary(replica.view) in avoided and not configuration.weak(set(avoided))


def order_deadline(replica: Replica) -> Instant:
    """The time until which the primary must order the oldest expected batch. (§4.4)"""
    expected = replica.expected_requests
    assert expected.timed is not None
    forward = expected.forwards.get(expected.timed)
    timeout = replica.view_timeout * (1 if forward is None else requests.intervals(forward.batch))
    return expected.since + timeout + replica.disk_time


def double_view_timeout(replica: Replica) -> None:
    """Double the view timeout after a view without progress: it may have been too short. (§4.5.2)"""
    replica.view_timeout = min(2 * replica.view_timeout, MAX_VIEW_TIMEOUTS * replica.settings.election_timeout)


def suspecting(replica: Replica) -> set[NodeId]:
    """This replica, and all others that suspect the primary or have left the view."""
    return {replica.id} | {
        node
        for node, report in replica.reports.latest.items()
        if report.view > replica.view or (report.view == replica.view and report.suspects)
    }


def others_left_view(replica: Replica) -> bool:
    """True if this replica has suspected the primary of its view, even briefly, and another replica has left the view.

    Then this replica leaves the view, too. Otherwise the other replica would wait alone until the view ends.
    """
    return replica.reports.suspected == replica.view and any(
        report.view > replica.view for report in replica.reports.latest.values()
    )


def time_oldest_request(replica: Replica) -> None:
    """Start the timeout of the oldest expected request, unless it is running. (§4.4)

    The request is sent to the primary again, because another replica may have been primary when it was first sent.
    """
    first = requests.first_pending(replica)
    if first != replica.expected_requests.timed:
        replica.expected_requests.timed, replica.expected_requests.since = first, replica.now
        if first is not None and first[0] != replica.id:
            replica.send_now((replica.leader,), replica.expected_requests.forwards[first])


def deadlines(replica: Replica) -> list[Instant]:
    """Times by which the primary must send a message, and order the oldest request."""
    due = [replica.last_contact + replica.view_timeout]
    if replica.expected_requests.timed is not None:
        due.append(order_deadline(replica))
    return due


def on_stood_still(replica: Replica, event: StoodStill) -> None:
    """Extend all timeouts by the duration of a stall of this process."""
    duration = event.lasting
    replica.clock.stood_still(duration)
    replica.last_contact += duration
    replica.reports.heard = {node: heard + duration for node, heard in replica.reports.heard.items()}
    replica.expected_requests.since += duration
    if isinstance(replica.role, Changing) and replica.role.until is not None:
        replica.role.until += duration
    for waiting in replica.own_requests.open.values():
        waiting.expires += duration


# Changing the view.


def request_view(replica: Replica, view: View) -> None:
    """Leave all lower views, and send a view-change with all prepared entries. (§4.4, view-change)"""
    assert view > replica.view or isinstance(replica.role, Changing)
    prepared = tuple([slot.prepared for _, slot in replica.log.after(replica.low) if slot.prepared is not None])
    change = ViewChange(view, replica.stable, prepared, b"")
    change = ViewChange(view, change.stable, change.prepared, replica.sign(change_of(change)))
    replica.view, replica.change, replica.suspects = view, change, False
    replica.become(Changing())
    replica.save_state()
    replica.changes[replica.id] = change
    replica.send(replica.voters, change)
    open_view_if_ready(replica)


def on_view_change(replica: Replica, sender: NodeId, change: ViewChange) -> None:
    """Keep the latest view-change of each replica."""
    earlier = replica.changes.get(sender)
    if earlier is not None and earlier.view >= change.view:
        replica.discard(sender, "a view-change that is not newer than the last one")
        return
    replica.changes[sender] = change
    follow_later_views(replica)


def follow_later_views(replica: Replica) -> None:
    """Request a later view if f + 1 replicas are in later views, because one of them is correct. (§4.5.2)"""
    later_views = {node: view for node, view in reached(replica).items() if view > replica.view}
    if replica.votes and replica.configuration.weak(later_views.keys()):
        request_view(replica, min(later_views.values()))
    else:
        open_view_if_ready(replica)


def reached(replica: Replica) -> dict[NodeId, View]:
    """The latest view of each voter, from its view-change or its report.

    A voter may have lost its view-change in a crash. Without the report, the others could wait for ever for this
    message.
    """
    views = {node: change.view for node, change in replica.changes.items()}
    for node in replica.voters:
        report = replica.reports.latest.get(node)
        if report is not None and replica.configuration.has(report.view):
            views[node] = max(report.view, views.get(node, 0))
    return views


def open_view_if_ready(replica: Replica) -> None:
    """Open the view as its primary once a quorum has requested it. Otherwise start its timeout. (§4.4, §4.5.2)

    The primary has the same timeout, because replicas in later views never return to request this view.
    """
    role = replica.role
    if not isinstance(role, Changing) or replica.lost_votes is not None:
        return
    asking = [(node, change) for node, change in sorted(replica.changes.items()) if change.view == replica.view]
    if replica.configuration.primary(replica.view) == replica.id and replica.configuration.quorum(
        {node for node, _ in asking}
    ):
        open_view(replica, tuple(asking))
    elif role.until is None and replica.configuration.quorum(
        {node for node, at in reached(replica).items() if at >= replica.view}
    ):
        role.until = replica.now + replica.view_timeout + replica.disk_time


def open_view(replica: Replica, changes: tuple[tuple[NodeId, ViewChange], ...]) -> None:
    """Send a new-view, with the proposals to repeat and their proof. (§4.4, new-view)"""
    stable, digests = reproposals([change for _, change in changes])
    proposals = tuple(
        [
            (digest, replica.sign(statement(Kind.PRE_PREPARE, replica.view, index, digest)))
            for index, digest in enumerate(digests, stable.index + 1)
        ]
    )
    opening = NewView(replica.view, changes, proposals, b"")
    opening = NewView(replica.view, changes, proposals, replica.sign(opening_of(opening)))
    enter(replica, opening, stable)
    replica.send(replica.voters, opening)


def on_new_view(replica: Replica, sender: NodeId, opening: NewView) -> None:
    """Accept a new-view if its proposals follow from its view-changes. (§4.4)"""
    if opening.view < replica.view or (opening.view == replica.view and not isinstance(replica.role, Changing)):
        replica.discard(sender, "a new-view for the present or an earlier view")
        return
    if replica.configuration.primary(opening.view) == replica.id:
        replica.discard(sender, "a new-view of this replica, which has lost its proposals since")
        return
    stable, digests = reproposals([change for _, change in opening.changes])
    if digests != tuple([digest for digest, _ in opening.proposals]):
        replica.discard(sender, "a new-view that doesn't follow from its view-changes")
        return
    enter(replica, opening, stable)


def enter(replica: Replica, opening: NewView, stable: Stable) -> None:
    """Enter this view, and accept the repeated proposals. (§4.4)

    Until then, nothing is accepted in this view, because the new-view may have another proposal for the same index.
    """
    checkpoint.on_stable(replica, stable)
    if replica.view > opening.view:
        return  # The checkpoint has begun a new configuration, with later views.
    replica.view, replica.change, replica.opening = opening.view, None, opening
    leads = replica.configuration.primary(replica.view) == replica.id
    first = stable.index + 1
    replica.become(Primary(first + len(opening.proposals), replica.now, replica.last_stamp) if leads else Backup())
    replica.save_state()
    replica.last_contact, replica.suspects = replica.now, False
    replica.clock.begin_view()
    replica.delays.begin_view(faulty(len(replica.configuration.members.voters)))
    replica.expected_requests.timed = None
    for index, (digest, signature) in enumerate(opening.proposals, first):
        if index > replica.low:
            agreement.accept(replica, index, replica.log.slot(index), Accepted(replica.view, index, digest, signature))
    requests.take_over_requests(replica)
    agreement.retry_early_proposals(replica)
