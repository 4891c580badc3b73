"""Pending requests: the callers at this replica that wait for a response. Each caller gets exactly one.

Follows:  Ongaro's thesis §6.3, §6.4 (requests and reads), whose argument holds for any log.
Departs:  clients send requests to any member, and a follower forwards them. The leader of one epoch accepts a forwarded
          batch at most once, and no follower forwards a batch twice. So a request is executed at most once, without
          any session.
Evidence: tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Final, Protocol

from ostraka.model.effects import Done, Effect, Lost, Named, ReadAt, Rejected, Why
from ostraka.model.engine import Settings
from ostraka.model.events import Propose, Read, Withdraw
from ostraka.model.ids import Duration, Index, Instant, NodeId, Token
from ostraka.model.requests import Batch, Entry, Request, pack, unpack

HOLD_TIMEOUTS: Final = 2
"""Maximum time that a batch waits until a leader is known, in election timeouts."""

REPLY_TIMEOUTS: Final = 5
"""Maximum time that a batch waits for its decision after it was given to the leader, in election timeouts."""

READ_TIMEOUTS: Final = 5
"""Maximum time that a read waits for a response, in election timeouts."""

CHANGE_TIMEOUTS: Final = 60
"""Maximum time that a membership change waits, in election timeouts. A new voter may have to fetch a long log."""

NUMBERS_REMEMBERED: Final = 1024
"""`SeenNumbers` remembers for this many recent numbers which of them were received."""


@dataclass(slots=True)
class PendingBatch:
    """A batch that is not decided yet. It holds requests that arrived in the same call of `step`."""

    tokens: tuple[Token, ...]
    batch: Batch
    expires: Instant
    refused: bool = False  # True if a leader has refused the batch during a change of leadership.
    outlived_leader: bool = False  # True if the leader that got the batch has transferred its leadership since.
    may_be_in_snapshot: bool = False  # True if this replica has skipped entries since it submitted the batch.


@dataclass(slots=True)
class Orphans:
    """Submitted batches whose leader has probably ended. The next leader may still commit them."""

    numbers: tuple[int, ...]
    epoch: int  # No leader of a later epoch got them.
    expires: Instant
    suspect: NodeId  # Their leader, if it may return and answer them. 0: its link broke, so it may never get them.


@dataclass(slots=True)
class PendingRead:
    """Reads that wait for a read index."""

    number: int
    tokens: tuple[Token, ...]
    expires: Instant


@dataclass(slots=True)
class PendingChange:
    """A membership change that this replica has requested from the leader."""

    token: Token
    expires: Instant


@dataclass(slots=True)
class SeenNumbers:
    """The message numbers received from one run of a member's process. They show which messages are duplicates.

    A number far below the highest one is treated as received. So a late request may be lost, but none is executed
    twice.
    """

    highest: int = 0
    mask: int = 0  # Bit i is set if the number `highest - i` was received.

    def first_time(self, number: int) -> bool:
        """Record this number. Return True if it was not received before."""
        behind = self.highest - number
        if behind < 0:
            kept = self.mask << -behind if -behind < NUMBERS_REMEMBERED else 0
            self.mask = (kept | 1) & ((1 << NUMBERS_REMEMBERED) - 1)
            self.highest = number
            return True
        if behind >= NUMBERS_REMEMBERED or self.mask >> behind & 1:
            return False
        self.mask |= 1 << behind
        return True


def split_batches(incoming: list[tuple[Token, Request]], most: int) -> Iterator[tuple[tuple[Token, ...], bytes]]:
    """Pack the requests into batches of at most `most` bytes; a larger request gets a batch of its own."""
    tokens = tuple([token for token, _ in incoming])
    packed = pack(tuple([request for _, request in incoming]))
    if len(packed) <= most or len(incoming) == 1:
        yield tokens, packed
    else:
        middle = len(incoming) // 2
        yield from split_batches(incoming[:middle], most)
        yield from split_batches(incoming[middle:], most)


@dataclass(slots=True)
class PendingRequests:
    """Requests, reads and membership changes of the callers at this replica. `effects` is the replica's own list."""

    node: NodeId
    life: int
    settings: Settings
    effects: list[Effect]
    leader: NodeId = 0  # The leader that this replica knows; 0: none.
    new_requests: list[tuple[Token, Request]] = field(default_factory=list)  # Requests that are not in a batch yet.
    held: dict[int, PendingBatch] = field(default_factory=dict)  # Batches that wait for a leader, by number.
    # Batches that were given to the leader, by number.
    submitted: dict[int, PendingBatch] = field(default_factory=dict)
    hold_until: Instant = 0  # No batch is given to the leader before this time: leadership is being transferred.
    last_number: int = 0  # The highest number of a batch or membership change.
    own_bytes: int = 0  # Total size of the held and the submitted batches.
    # Membership changes that were requested from the leader, by number.
    changes: dict[int, PendingChange] = field(default_factory=dict)
    new_reads: list[Token] = field(default_factory=list)  # Reads for which no read index was requested yet.
    reads: deque[PendingRead] = field(default_factory=deque)  # Reads that wait for a read index.
    last_read_number: int = 0
    read_retry_at: Instant | None = None  # The time of the next read request; None: as soon as a leader is known.
    stopped: bool = False  # The replica has stopped for good.
    orphans: Orphans | None = None

    def timeouts(self, count: int) -> Duration:
        return count * self.settings.election_timeout

    # Methods for requests.

    def accepting(self, now: Instant) -> bool:
        """Return whether a leader is known and accepts requests. During a transfer it accepts none. (Thesis §3.10)"""
        return self.leader != 0 and now >= self.hold_until

    def expect_transfer(self, now: Instant) -> None:
        """Hold new requests until the next leader is known, for at most one election timeout."""
        self.hold_until = now + self.settings.election_timeout

    def submit(self, now: Instant, give: Callable[[Batch], bool]) -> None:
        """If the leader accepts requests, give it the held batches and then the new requests.

        `give` passes a batch to the leader: directly if this replica leads, otherwise in a message that is never
        repeated. `give` returns False if the leader's queue is full.
        """
        accepting = self.accepting(now)
        if accepting and self.held:
            held, self.held = self.held, {}
            for waiting in held.values():
                self._submit_to_leader(waiting, now, give)
        if not self.new_requests:
            return
        incoming, self.new_requests = self.new_requests, []
        for tokens, packed in split_batches(incoming, self.settings.max_entry):
            if self.own_bytes and self.own_bytes + len(packed) > self.settings.max_uncommitted:
                self.effects.append(Rejected(tokens, Why.OVERLOADED, self.leader))
                continue
            self.own_bytes += len(packed)
            self.last_number += 1
            batch = Batch(self.node, self.life, self.last_number, packed)
            waiting = PendingBatch(tokens, batch, now + self.timeouts(HOLD_TIMEOUTS))
            if accepting:
                self._submit_to_leader(waiting, now, give)
            else:
                self.held[self.last_number] = waiting

    def _submit_to_leader(self, waiting: PendingBatch, now: Instant, give: Callable[[Batch], bool]) -> None:
        if give(waiting.batch):
            waiting.expires = now + self.timeouts(REPLY_TIMEOUTS)
            self.submitted[waiting.batch.number] = waiting
        else:
            self.own_bytes -= len(waiting.batch.requests)
            self.effects.append(Rejected(waiting.tokens, Why.OVERLOADED, self.leader))

    def refused(self, number: int, why: Why, now: Instant) -> bool:
        """Reject a request that the leader refused. If leadership has changed or is changing, try the next leader once.

        Return False if no caller waited for the request.
        """
        if number in self.changes:
            self.effects.append(Rejected((self.changes.pop(number).token,), why, self.leader))
            return True
        waiting = self.submitted.pop(number, None)
        if waiting is None:
            return False
        is_late = waiting.outlived_leader or (self.orphans is not None and number in self.orphans.numbers)
        if (why is Why.TRANSFERRING or is_late) and not waiting.refused:
            if not is_late:
                self.expect_transfer(now)
            self._hold_again(waiting, now, refused=True)
        else:
            self.own_bytes -= len(waiting.batch.requests)
            self.effects.append(Rejected(waiting.tokens, why, self.leader))
        return True

    def _hold_again(self, waiting: PendingBatch, now: Instant, refused: bool) -> None:
        """Put the requests of a batch that will never be executed into a new batch."""
        self.last_number += 1
        batch = Batch(self.node, self.life, self.last_number, waiting.batch.requests)
        self.held[self.last_number] = PendingBatch(waiting.tokens, batch, now + self.timeouts(HOLD_TIMEOUTS), refused)

    def held_tokens(self) -> Iterable[Token]:
        """The requests that wait for a leader. No leader has got them, or it will never execute them."""
        return chain.from_iterable([waiting.tokens for waiting in self.held.values()]) if self.held else ()

    def withdraw(self, tokens: frozenset[Token]) -> None:
        """Reject those of these requests that are held. The others in their batches keep their places."""
        why = Why.WITHDRAWN if self.leader else Why.NO_LEADER
        for number, waiting in list(self.held.items()):
            if tokens.isdisjoint(waiting.tokens):
                continue
            self.effects.append(
                Rejected(tuple([token for token in waiting.tokens if token in tokens]), why, self.leader)
            )
            self.own_bytes -= len(waiting.batch.requests)
            requests = zip(waiting.tokens, unpack(waiting.batch.requests), strict=True)
            kept = {token: request for token, request in requests if token not in tokens}
            if kept:  # No message has had this number, so its content may change.
                waiting.tokens = tuple(kept)
                waiting.batch = Batch(self.node, self.life, number, pack(tuple(kept.values())))
                self.own_bytes += len(waiting.batch.requests)
            else:
                del self.held[number]

    def _lose(self, waiting: PendingBatch) -> None:
        self.own_bytes -= len(waiting.batch.requests)
        self.effects.append(Lost(waiting.tokens))

    def match_committed(self, entries: Iterable[Entry]) -> tuple[Named, ...]:
        """Find the batches of this replica's callers in decided entries."""
        named = []
        for entry in entries:
            for position, batch in enumerate(entry.batches):
                if batch.origin == self.node and batch.life == self.life:
                    waiting = self.submitted.pop(batch.number, None)
                    if waiting is not None:
                        self.own_bytes -= len(batch.requests)
                        named.append(Named(entry.index, position, waiting.tokens))
        return tuple(named)

    def lose_submitted(self) -> None:
        """Report that the outcome of all requests given to the leader is unknown."""
        tokens = tuple([token for waiting in self.submitted.values() for token in waiting.tokens])
        tokens += tuple([change.token for change in self.changes.values()])
        self.own_bytes -= sum(len(waiting.batch.requests) for waiting in self.submitted.values())
        self.submitted.clear()
        self.changes.clear()
        if tokens:
            self.effects.append(Lost(tokens))

    def follow(self, leader: NodeId, now: Instant = 0) -> None:
        """Switch to another leader, or to none (0).

        The outcome of requests that were given to the previous leader is unknown, unless it has transferred its
        leadership: then it has committed each batch, or will refuse it. Reads are requested again.
        """
        if self.leader and now < self.hold_until and not self.changes:
            for waiting in self.submitted.values():
                waiting.outlived_leader = True
        elif self.leader:
            self.lose_submitted()
        self.leader = leader
        self.read_retry_at = None
        self.hold_until = 0

    # Methods for the requests of a leader that has ended.

    def orphan_submitted(self, epoch: int, expires: Instant, may_return: bool) -> None:
        """Forget the leader of this epoch, but let its batches wait for their outcome until `expires`."""
        if self.changes:
            self.effects.append(Lost(tuple([change.token for change in self.changes.values()])))
            self.changes.clear()
        suspect = self.leader if may_return and self.orphans is None else 0  # It can't answer for an earlier leader.
        self.orphans = Orphans(tuple(self.submitted), epoch, expires, suspect) if self.submitted else None
        self.leader = 0

    def note_broken_link(self, peer: NodeId) -> None:
        """Note that messages to this peer may have been lost."""
        if self.orphans is not None and self.orphans.suspect == peer:
            self.orphans.suspect = 0

    def reclaim_orphans(self, leader: NodeId, epoch: int) -> None:
        """If the orphans' own leader is back, let them wait for it as if it had never been suspected."""
        if self.orphans is not None and leader and leader == self.orphans.suspect and epoch == self.orphans.epoch:
            self.orphans = None

    def note_snapshot(self) -> None:
        """Note that a snapshot replaces entries which `match_committed` has not seen."""
        for waiting in self.submitted.values():
            waiting.may_be_in_snapshot = True

    def resubmit_orphans(self, epoch: int, now: Instant) -> None:
        """Give orphans to the new leader, once the log is matched up to an entry of a later `epoch` than theirs.

        This is only for Raft, where no entry follows one of a later term. So the old batches will never be committed.
        """
        if self.orphans is not None and epoch > self.orphans.epoch:
            self.hold_until = max(self.hold_until, now)
            for waiting in self._take_orphans(self.orphans):
                if waiting.may_be_in_snapshot:
                    self._lose(waiting)
                else:
                    self._hold_again(waiting, now, waiting.refused)

    def _take_orphans(self, orphans: Orphans) -> list[PendingBatch]:
        self.orphans = None
        return [self.submitted.pop(number) for number in orphans.numbers if number in self.submitted]

    # Methods for membership changes.

    def add_change(self, token: Token, now: Instant) -> int:
        """Register a membership change, and return the number for the message that requests it."""
        self.last_number += 1
        self.changes[self.last_number] = PendingChange(token, now + self.timeouts(CHANGE_TIMEOUTS))
        return self.last_number

    def change_done(self, number: int) -> bool:
        """Report a completed membership change. Return False if no caller waited for it."""
        change = self.changes.pop(number, None)
        if change is not None:
            self.effects.append(Done((change.token,)))
        return change is not None

    # Methods for reads.

    def request_reads(self, now: Instant, ask: Callable[[int], None]) -> None:
        """Request a read index from the leader. Repeat that after a change of leader, or if no response comes."""
        while self.reads and self.reads[0].expires <= now:
            self.effects.append(Rejected(self.reads.popleft().tokens, Why.NO_LEADER, self.leader))
        fresh = bool(self.new_reads)
        if fresh:
            self.last_read_number += 1
            self.reads.append(
                PendingRead(self.last_read_number, tuple(self.new_reads), now + self.timeouts(READ_TIMEOUTS))
            )
            self.new_reads = []
        if not self.reads or not self.leader:
            return
        late = self.read_retry_at is None or now >= self.read_retry_at
        if late and not fresh:
            self.last_read_number += 1  # With a new number, the response covers all earlier reads.
            self.reads[-1].number = self.last_read_number
        if late or fresh:
            self.read_retry_at = now + self.settings.election_timeout // 2
            ask(self.last_read_number)

    def reads_answered(self, number: int, index: Index) -> bool:
        """Answer reads up to this number: they are linearizable at this index. Return False if no read waited."""
        tokens: list[Token] = []
        while self.reads and self.reads[0].number <= number:
            tokens += self.reads.popleft().tokens
        if tokens:
            self.effects.append(ReadAt(tuple(tokens), index))
        return bool(tokens)

    # Methods for deadlines, and for the end of this replica.

    def extend_deadlines(self, by: Duration) -> None:
        """Allow `by` more time for all answers, because this replica could not receive any during that time."""
        waiting: list[PendingBatch | PendingChange | PendingRead] = [*self.held.values(), *self.submitted.values()]
        for request in [*waiting, *self.changes.values(), *self.reads]:
            request.expires += by
        if self.orphans is not None:
            self.orphans.expires += by

    def expire(self, now: Instant) -> None:
        """End requests that waited too long. Reject those that no leader received. Report the others as lost."""
        while self.held and (first := next(iter(self.held.values()))).expires <= now:
            del self.held[first.batch.number]
            self.own_bytes -= len(first.batch.requests)
            self.effects.append(Rejected(first.tokens, Why.NO_LEADER))
        while self.submitted and (first := next(iter(self.submitted.values()))).expires <= now:
            self._lose(self.submitted.pop(first.batch.number))
        if self.orphans is not None and self.orphans.expires <= now:
            for waiting in self._take_orphans(self.orphans):
                self._lose(waiting)
        while self.changes and (change := next(iter(self.changes.values()))).expires <= now:
            del self.changes[next(iter(self.changes))]
            self.effects.append(Lost((change.token,)))

    def deadlines(self) -> list[Instant]:
        """Return the times of the next expiry, submission and read request."""
        # The first batch of each dict expires first.
        due = [next(iter(waiting.values())).expires for waiting in (self.held, self.submitted) if waiting]
        if self.changes:
            due.append(next(iter(self.changes.values())).expires)
        if self.orphans is not None:
            due.append(self.orphans.expires)
        if self.held and self.leader:
            due.append(self.hold_until)
        if self.reads:
            due.append(self.reads[0].expires)
            if self.leader and self.read_retry_at is not None:
                due.append(self.read_retry_at)
        return due

    def stop(self) -> None:
        """End all requests, because the replica has stopped."""
        self.stopped = True
        self.lose_submitted()
        self.reject_unsent(Why.FINISHED)

    def reject_unsent(self, why: Why) -> None:
        """Reject all requests that no leader received, and all reads."""
        if not (self.held or self.reads or self.new_requests or self.new_reads):
            return
        tokens = [token for waiting in self.held.values() for token in waiting.tokens]
        tokens += [token for asked in self.reads for token in asked.tokens]
        tokens += [token for token, _ in self.new_requests] + self.new_reads
        self.own_bytes -= sum(len(waiting.batch.requests) for waiting in self.held.values())
        self.held, self.reads, self.new_requests, self.new_reads = {}, deque(), [], []
        self.effects.append(Rejected(tuple(tokens), why, self.leader))


class ServingReplica(Protocol):
    """A replica of any engine, as the following handlers see it."""

    pending: PendingRequests
    recovery: Any  # None, unless the replica recovers its log.


def on_propose(replica: ServingReplica, event: Propose) -> None:
    """Keep new requests until `submit` gives them to the leader."""
    if (why := refusal_reason(replica)) is not None:
        tokens = tuple([token for token, _ in event.requests])
        replica.pending.effects.append(Rejected(tokens, why, replica.pending.leader))
    else:
        replica.pending.new_requests.extend(event.requests)


def on_withdraw(replica: ServingReplica, event: Withdraw) -> None:
    """Drop held requests whose callers have left."""
    replica.pending.withdraw(event.tokens)


def on_read(replica: ServingReplica, event: Read) -> None:
    """Keep new reads until `request_reads` requests a read index for them."""
    if (why := refusal_reason(replica)) is not None:
        replica.pending.effects.append(Rejected(event.tokens, why, replica.pending.leader))
    else:
        replica.pending.new_reads.extend(event.tokens)


def refusal_reason(replica: ServingReplica) -> Why | None:
    """Return the reason why this replica does not serve clients now; None: it serves them."""
    if replica.pending.stopped:
        return Why.FINISHED
    return Why.RECOVERING_LOG if replica.recovery is not None else None
