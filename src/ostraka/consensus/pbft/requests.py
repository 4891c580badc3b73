"""Requests: their way from the callers to the primary.

Follows:  Castro and Liskov, OSDI '99, §4.1 (clients), §4.5.2 (timers); TOCS '02, §5.5 (request queues).
Words:    here the paper's client is a node, which acts for its callers. The node signs ("seals") batches of their
          requests, and sends each batch until it is executed, or its callers have an unknown outcome. Executed batches
          are recorded. An expected batch was sent to all members, because the primary did not order it in time. Each
          start of a node begins a new incarnation, and so does an abandoned batch; incarnations are numbered.
Departs:  the paper's client has one open request and a time stamp. Here a node has a window of numbered batches, which
          may be executed in any order. A read waits for the execution of a batch, which may be empty.
Evidence: tests/consensus/pbft/test_requests.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Final

from ostraka.consensus.batching import RESEND_BYTES
from ostraka.consensus.pbft.certificates import seal_of
from ostraka.consensus.pbft.messages import Forward
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import BatchId, Changing, Primary
from ostraka.consensus.pbft.state import (
    WINDOW,
    OpenBatch,
    OwnRequests,
)
from ostraka.model.effects import Lost, Named, ReadAt, Rejected, Why
from ostraka.model.events import Withdraw
from ostraka.model.ids import Instant, NodeId, Token
from ostraka.model.requests import Batch, Entry, Request, pack, request_count

INCARNATION_STEP_BITS: Final = 24
"""The number of an incarnation exceeds that of the previous one by a random number with this many bits."""

REPLY_TIMEOUTS: Final = 5
"""Number of election timeouts after which a caller gets an unknown outcome."""


# Requests of this node's callers.


def on_propose(replica: Replica, requests: tuple[tuple[Token, Request], ...]) -> None:
    """Add requests. Reject them if the open requests would have too many bytes."""
    callers = replica.own_requests
    size = sum([len(request.payload) for _, request in requests])
    if callers.size and callers.size + size > replica.settings.max_uncommitted:
        replica.effects.append(Rejected(tuple([token for token, _ in requests]), Why.OVERLOADED, replica.leader))
        return
    begin_to_wait(replica)
    callers.size += size
    callers.pace.add(len(requests), size)
    callers.incoming.extend(requests)


def held_tokens(replica: Replica) -> Iterator[Token]:
    """The requests that are in no batch yet, and those that are being repeated."""
    callers = replica.own_requests
    repeated = [batch.tokens for batch in callers.open.values() if batch.is_repeated]
    return chain(map(itemgetter(0), callers.incoming), *repeated)


def on_withdraw(replica: Replica, event: Withdraw) -> None:
    """Reject those of these requests that are in no batch yet. Stop repeating batches whose callers have all left."""
    callers = replica.own_requests
    for open_batch in list(callers.open.values()):
        if open_batch.tokens and not open_batch.reads and event.tokens.issuperset(open_batch.tokens):
            abandon(replica, open_batch)
    sizes = {token: len(request.payload) for token, request in callers.incoming if token in event.tokens}
    if sizes:
        callers.incoming = [(token, request) for token, request in callers.incoming if token not in sizes]
        callers.size -= sum(sizes.values())
        callers.pace.add(-len(sizes), -sum(sizes.values()))
        why = Why.WITHDRAWN if replica.leading() else Why.NO_LEADER
        replica.effects.append(Rejected(tuple(sizes), why, replica.leader))


def on_read(replica: Replica, tokens: tuple[Token, ...]) -> None:
    """Add reads. To be linearizable, each read waits for the execution of a batch that is made after its call."""
    begin_to_wait(replica)
    replica.own_requests.reading.extend(tokens)


def begin_to_wait(replica: Replica) -> None:
    if not replica.own_requests.incoming and not replica.own_requests.reading:
        replica.own_requests.since = replica.now


def holds_requests(replica: Replica) -> bool:
    """True if requests stay out of batches, since this replica seems to be cut off.

    A sealed batch can't be withdrawn, so its callers would get an unknown outcome.
    A replica that hears no quorum may still be served through one peer. An empty batch finds that out.
    """
    is_served = replica.now <= replica.own_requests.executed_at + replica.settings.election_timeout
    return not is_served and not replica.leading()


def needs_batch(replica: Replica) -> bool:
    """True if reads or requests wait for a batch. Held requests need only one that is open."""
    callers = replica.own_requests
    if callers.reading:
        return True
    return bool(callers.incoming) and not (callers.open and holds_requests(replica))


def is_due(replica: Replica) -> bool:
    """True if a batch should be made now."""
    callers = replica.own_requests
    return callers.has_capacity() and replica.now >= callers.pace.due(
        replica.now, replica.settings.linger, replica.disk_time
    )


def submit(replica: Replica) -> None:
    """Send new batches to the primary. Send batches that are not executed in time to all members. (§4.1)"""
    callers = replica.own_requests
    expire(replica, callers)
    is_outdated = replica.executed_batches.incarnation_of(replica.id) > replica.incarnation  # An older disk copy.
    if is_outdated or (callers.has_gap and not any(batch.has_callers for batch in callers.open.values())):
        begin_later_incarnation(replica, callers)
    while needs_batch(replica) and is_due(replica):
        seal(replica, callers)
    for open_batch in callers.open.values():
        if replica.now >= open_batch.again_at:
            # The interval grows with the view timeout.
            open_batch.again_at = replica.now + replica.view_timeout * intervals(open_batch.forward.batch)
            open_batch.is_repeated = True
            send_to_all(replica, open_batch.forward)
    if replica.expected_requests.forwards and not replica.hears_quorum():
        # This replica may be cut off, and would pass the batches on when it returns. Their origins repeat those that
        # still have callers.
        replica.expected_requests.forwards.clear()


def begin_later_incarnation(replica: Replica, callers: OwnRequests) -> None:
    """Number the batches from 1 again. Once one of them is executed, no batch of an earlier incarnation can be."""
    for open_batch in list(callers.open.values()):
        abandon(replica, open_batch)
    last = max(replica.incarnation, replica.executed_batches.incarnation_of(replica.id))
    step = 1 + replica.incarnation % (1 << INCARNATION_STEP_BITS)  # These bits are random.
    replica.incarnation = last + step
    callers.numbers = replica.delays.shared = 0
    callers.has_gap = False
    replica.save_state()


def seal(replica: Replica, callers: OwnRequests) -> None:
    """Make a batch that fits into an entry, sign it, and send it."""
    count = size = 0
    sendable = [] if holds_requests(replica) else callers.incoming
    for _, request in sendable:
        size += len(request.payload)
        if count and size > replica.settings.max_entry:
            break
        count += 1
    taken, callers.incoming = callers.incoming[:count], callers.incoming[count:]
    reads, callers.reading = tuple(callers.reading), []
    callers.numbers += 1
    if taken:
        callers.since = replica.now
    size = sum([len(request.payload) for _, request in taken])
    callers.pace.begin_round(count, size, replica.now)
    batch = Batch(replica.id, replica.incarnation, callers.numbers, pack(tuple([request for _, request in taken])))
    callers.size += len(batch.requests) - size
    forward = Forward(batch, replica.sign(seal_of(batch)))
    tokens = tuple([token for token, _ in taken])
    expires = replica.now + REPLY_TIMEOUTS * replica.settings.election_timeout
    queue_time = callers.window.time_for(callers.open_bytes - len(batch.requests))
    again_at = replica.now + queue_time + replica.settings.election_timeout // 2 * intervals(batch)
    callers.open[callers.numbers] = OpenBatch(forward, tokens, reads, replica.now, expires, again_at)
    if isinstance(replica.role, Primary):
        add_batch(replica, replica.role, forward)
    elif isinstance(replica.role, Changing) or not replica.leader:
        send_to_all(replica, forward)
    else:
        replica.send_now((replica.leader,), forward)


def intervals(batch: Batch) -> int:
    """The time limit of a batch, as a number of timeouts. Large batches take longer to be sent and saved."""
    return 1 + len(batch.requests) // RESEND_BYTES


def send_to_all(replica: Replica, forward: Forward) -> None:
    """Send a batch to all members, so that all expect the primary to order it."""
    if replica.peers:
        replica.send_now(replica.peers, forward)
    on_forward(replica, replica.id, forward)


def expire(replica: Replica, callers: OwnRequests) -> None:
    """Answer callers that have waited too long. Unsent requests did not happen; the outcome of sent ones is unknown."""
    if (
        callers.incoming or callers.reading
    ) and replica.now >= callers.since + REPLY_TIMEOUTS * replica.settings.election_timeout:
        refuse(replica, Why.NO_LEADER)
    for open_batch in [batch for batch in callers.open.values() if replica.now >= batch.expires]:
        if open_batch.tokens:
            abandon(replica, open_batch)
        else:
            give_up(replica, open_batch)  # An empty batch does no harm, and shows when the replica is served again.


def refuse(replica: Replica, why: Why) -> None:
    """Reject all requests and reads that are in no batch yet."""
    callers = replica.own_requests
    tokens = (*[token for token, _ in callers.incoming], *callers.reading)
    callers.size -= callers.pace.size
    callers.pace.count = callers.pace.size = 0
    callers.incoming, callers.reading = [], []
    if tokens:
        replica.effects.append(Rejected(tokens, why, replica.leader))


def give_up(replica: Replica, open_batch: OpenBatch) -> None:
    """Answer a batch's callers: writes have an unknown outcome, and reads are rejected."""
    if open_batch.tokens:
        replica.effects.append(Lost(open_batch.tokens))
    if open_batch.reads:
        replica.effects.append(Rejected(open_batch.reads, Why.NO_LEADER, replica.leader))
    open_batch.tokens = open_batch.reads = ()


def abandon(replica: Replica, open_batch: OpenBatch) -> None:
    """Give up a batch, and never send it again: its callers may write newer values, which it would replace.

    Its number may now be missing for ever, and an empty batch under that number would be a contradictory signature.
    So the next batch needs a new incarnation. That begins when the callers of all other open batches have a reply.
    """
    callers, batch = replica.own_requests, open_batch.forward.batch
    give_up(replica, open_batch)
    del callers.open[batch.number]
    callers.size -= len(batch.requests)
    callers.has_gap = True
    replica.expected_requests.forwards.pop((batch.origin, batch.life, batch.number), None)


def stop(replica: Replica, why: Why) -> None:
    """Answer all callers, because the replica has stopped or was removed."""
    refuse(replica, why)
    for open_batch in replica.own_requests.open.values():
        give_up(replica, open_batch)
    replica.own_requests.open.clear()


def executed(replica: Replica, entry: Entry) -> list[Named]:
    """Find this node's batches in an executed entry. Reads that waited for these batches may run after the entry."""
    named = []
    for position, batch in enumerate(entry.batches):
        replica.expected_requests.forwards.pop((batch.origin, batch.life, batch.number), None)
        open_batch = (
            replica.own_requests.open.pop(batch.number, None)
            if (batch.origin, batch.life) == (replica.id, replica.incarnation)
            else None
        )
        if open_batch is None:
            continue
        size, window = len(open_batch.forward.batch.requests), replica.own_requests.window
        window.answered(size, replica.now - open_batch.sealed_at, replica.own_requests.open_bytes)
        replica.own_requests.size -= size
        replica.own_requests.executed_at = replica.now
        if not replica.own_requests.open:
            replica.own_requests.pace.end_rounds(replica.now)
        if open_batch.forward.batch != batch:
            # This member's key has signed two batches with the same number. Either a second process uses the key, or
            # the disk was reset to an old copy.
            give_up(replica, open_batch)
            continue
        if open_batch.tokens:
            named.append(Named(entry.index, position, open_batch.tokens))
        if open_batch.reads:
            replica.effects.append(ReadAt(open_batch.reads, entry.index))
    return named


def deadlines(replica: Replica) -> list[Instant]:
    """Times at which a batch must be made or repeated, or callers must get an unknown outcome."""
    callers = replica.own_requests
    due = []
    if callers.incoming or callers.reading:
        due.append(callers.since + REPLY_TIMEOUTS * replica.settings.election_timeout)
        if callers.has_capacity() and needs_batch(replica):
            due.append(callers.pace.due(replica.now, replica.settings.linger, replica.disk_time))
    for open_batch in callers.open.values():
        due.append(open_batch.again_at)
        if open_batch.has_callers:
            due.append(open_batch.expires)
    return due


# Requests that all members expect to be ordered.


def on_forward(replica: Replica, sender: NodeId, forward: Forward) -> None:
    """As primary, order the batch. As backup, pass it on to the primary, and expect it to be ordered. (§4.1, §4.4)"""
    batch = forward.batch
    key: BatchId = (batch.origin, batch.life, batch.number)
    if not replica.executed_batches.is_due(batch):
        replica.discard(sender, "a batch that was executed, or is outside its node's window")
    elif isinstance(replica.role, Primary):
        add_batch(replica, replica.role, forward)
    elif key not in replica.expected_requests.forwards:
        expected = replica.expected_requests.forwards
        size = sum([len(other.batch.requests) for other in expected.values() if other.batch.origin == batch.origin])
        if size > replica.settings.max_uncommitted or has_too_many(expected, batch.origin):
            replica.discard(sender, "too many requests of this node are pending")
            return
        is_first = not expected  # The first batch is passed on when its timeout starts.
        expected[key] = forward
        if sender == batch.origin != replica.id and replica.leader and not is_first:
            replica.send_now((replica.leader,), forward)


def has_too_many(keys: Iterable[BatchId], origin: NodeId) -> bool:
    """True if a node has more open batches than a correct node can have, even just after a restart. (Trap 28)

    A correct node can have a full window of batches from before the restart, and another one from after it.
    """
    return sum([key[0] == origin for key in keys]) >= 2 * WINDOW


def first_pending(replica: Replica) -> BatchId | None:
    """The oldest expected batch that can still be executed."""
    waiting = replica.expected_requests.forwards
    while waiting:
        key = next(iter(waiting))
        if not replica.executed_batches.is_settled(waiting[key].batch):
            return key
        del waiting[key]
    return None


# The primary's queue.


def add_batch(replica: Replica, role: Primary, forward: Forward) -> None:
    """Add a batch, unless it is known or too many batches wait. A node repeats batches that were not added."""
    batch = forward.batch
    key = (batch.origin, batch.life, batch.number)
    # Each node may always have one batch, so that a faulty one can't crowd the others out.
    is_full = role.pace.size > replica.settings.max_uncommitted and any(
        taken[0] == batch.origin for taken in role.taken
    )
    if is_full or has_too_many(role.taken, batch.origin):
        return
    if key not in role.taken and replica.executed_batches.is_due(batch):
        role.taken.add(key)
        role.batches.append((batch, forward.seal))
        role.pace.add(request_count(batch.requests), len(batch.requests))


def take_over_requests(replica: Replica) -> None:
    """Let a new primary order all expected requests."""
    if isinstance(replica.role, Primary):
        for forward in [
            *replica.expected_requests.forwards.values(),
            *[open_batch.forward for open_batch in replica.own_requests.open.values()],
        ]:
            add_batch(replica, replica.role, forward)
        replica.expected_requests.forwards.clear()
