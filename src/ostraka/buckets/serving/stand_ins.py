"""Stand-ins: members that serve a key from durable hints, because they reach none of its owners.

Follows:  DeCandia et al., "Dynamo", SOSP '07, §4.6.
Departs:  the member that got the request coordinates it, so it reads its writes back whichever others it reaches.
Design:   docs/decisions/0075-stand-ins-keep-durable-hints.md.

A stand-in reads from and writes to the first members of the preference list that it reaches. So all members on one side
of a partition see each other's writes.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.buckets.background.polls import Responses, poll
from ostraka.buckets.causality import NUMBER_INTERVAL, Dot, Seen
from ostraka.buckets.contexts import seen
from ostraka.buckets.messages import KeepHint, ReadDone, ReadHint, Row
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Change, Changed, Found, Get, Session, quorum_sizes
from ostraka.buckets.serving.own_writes import (
    deferred_by,
    fits_without_expired,
    next_lifetimes,
    records_lifetimes,
    removal_of_expired,
    seen_after,
    size_refusal,
)
from ostraka.buckets.serving.quorum_reads import SLOPPY_TIMEOUT, Reply
from ostraka.buckets.serving.retries import when_new
from ostraka.buckets.serving.writing import clock_refusal
from ostraka.buckets.sessions import after_seeing
from ostraka.buckets.state.client_requests import NO_CLIENT
from ostraka.buckets.state.data import changed_by, merged, new_row
from ostraka.buckets.state.request_ids import request_key_of
from ostraka.buckets.values import Cell, Delta, change, value
from ostraka.errors import OstrakaError, OutcomeUnknown, TooFewReplicas
from ostraka.model.buckets import Bucket
from ostraka.model.ids import Count, NodeId, Token


class StandIn:
    """One request at a stand-in."""

    def __init__(
        self,
        replica: BucketReplica,
        bucket: Bucket,
        request: Get | Change,
        wall_clock: int,
        reply: Reply,
        token: Token = NO_CLIENT,
    ):
        self._token: Final = token
        self._replica: Final = replica
        self._bucket: Final = bucket
        self._request: Final = request
        self._partition: Final = partition_of(request.key)
        self._wall_clock: Final = wall_clock
        self._reply: Final = reply
        self._row = Row(Cell({}))
        self._epoch: Final = replica.epoch
        owners = replica.owners(bucket, self._partition)
        # Owners may answer, though none could coordinate the request: for example, while they fetch their data.
        fallbacks = [fallback for fallback in owners.fallbacks if replica.is_reachable(fallback)][: bucket.replicas]
        self._peers = [
            node for node in (*owners.everyone, *fallbacks) if node != replica.id and replica.is_reachable(node)
        ]

    def begin(self) -> None:
        poll(self._replica, self._peers, self._read_question, self._on_rows, SLOPPY_TIMEOUT)

    def _read_question(self, number: Count, node: NodeId) -> ReadHint:
        return ReadHint(number, self._replica.epoch, self._bucket.number, self._request.key)

    def _write_question(self, number: Count, node: NodeId) -> KeepHint:
        return KeepHint(number, self._replica.epoch, self._bucket.number, self._request.key, self._row)

    def _on_rows(self, replies: Responses) -> None:
        def proceed(outcome: OstrakaError | Dot | None) -> None:
            if isinstance(outcome, OstrakaError):
                self._reply(outcome)
            else:
                self._serve(replies, has_claim=outcome is None)

        request = self._request
        if isinstance(request, Change) and request.may_be_retry and not request.age:
            when_new(self._replica, self._bucket, request, proceed)
        else:
            self._serve(replies, has_claim=False)

    def _serve(self, replies: Responses, has_claim: bool) -> None:
        """`has_claim`: the other members have just left the request's id to this attempt."""
        replica, bucket, request = self._replica, self._bucket, self._request
        if replica.epoch != self._epoch:  # No response counts, so the key would look missing.
            StandIn(replica, bucket, request, self._wall_clock, self._reply, self._token).begin()
            return
        for row in (replica.row_with_hint(bucket, request.key), *[reply.row for reply in replies.values()]):
            if row is not None:
                self._row = merged(self._row, row)
        if isinstance(request, Get):
            cell = self._row.cell
            current = replica.value(bucket, self._row)
            replica.when_saved(partial(self._reply, Found(current, Seen(cell.context), self._session(), 0)))
            return
        if replica.client_requests.is_withdrawn(self._token):
            return
        replica.client_requests.note_sent(self._token)
        try:
            dot, delta = self._execute_once(request, has_claim)
        except OstrakaError as error:
            self._reply(error)
            return
        current = None if request.omits_value else value(bucket.type, replica.live_cell(bucket, self._row))
        changed = Changed(current, seen_after(request, dot, delta, self._row), self._session(), 0)
        acknowledge = partial(self._reply, changed)
        # Even with W = 1, the first peer gets a copy: the other members of this side read there.
        copies = max(1, quorum_sizes(bucket, request)[0] - 1)
        keepers = [peer for peer in self._peers if peer in replies and replica.is_in_ring(peer)][:copies]
        poll(replica, keepers, self._write_question, lambda _: replica.when_saved(acknowledge), SLOPPY_TIMEOUT)

    def _session(self) -> Session:
        return after_seeing(None, self._bucket.number, self._partition, self._row, self._replica.data.deleted)

    def _execute_once(self, request: Change, has_claim: bool) -> tuple[Dot, Delta | None]:
        """Make the write, unless an earlier attempt has. Raises NotExecuted and OutcomeUnknown."""
        replica, bucket = self._replica, self._bucket
        if not replica.may_stand_in(bucket):
            raise TooFewReplicas("the ring or the bucket has changed meanwhile; nothing was written; try again")
        request_key = request_key_of(bucket.number, request.key, request.request)
        earlier = replica.requests.find(request_key)
        if earlier is not None and earlier.dot is not None and seen(self._row.cell.context, earlier.dot):
            replica.durable_hints.keep(bucket.number, request.key, self._row)
            return earlier.dot, None
        is_retried = request.age or earlier is not None or replica.requests.was_retried(request_key)
        if is_retried and not has_claim:
            raise OutcomeUnknown(
                "another attempt may have made this change, and the key's owners can't be asked: repeat it later with "
                "the same request id"
            )
        if (refusal := clock_refusal(replica, bucket)) is not None:
            raise refusal
        if not records_lifetimes(replica, self._row) and replica.is_expired(bucket, self._row):
            self._write(removal_of_expired(bucket, request.key, self._row))
        delta = self._write(request)
        replica.requests.remember(request_key, delta.dot, replica.now)
        return delta.dot, delta

    def _write(self, request: Change) -> Delta:
        """Change the row, and keep it as a hint. Raises NotExecuted."""
        replica, bucket, hints = self._replica, self._bucket, self._replica.durable_hints
        actor, last = hints.last_writes.get((bucket.number, self._partition)) or (replica.new_actor(), 0)
        count = max(last, replica.peers.agreed_time(replica.now) // NUMBER_INTERVAL) + 1
        time = replica.hybrid_time(self._wall_clock)
        lifetimes = next_lifetimes(replica, replica.buckets[bucket.number], self._row, request, count)
        cell = self._row.cell
        delta = change(bucket.type, cell, request.operation, (actor, count), request.seen, time, lifetimes=lifetimes)
        row = changed_by(self._row, delta, Session(), lifetimes)
        assert row is not None, f"write {count} of {actor} does not follow from its own state"
        deferred = deferred_by(bucket, request, actor, delta.before)
        row = new_row(row.cell, row.after, [*row.deferred, *deferred], row.lifetimes)
        if not delta.only_removes() and not fits_without_expired(replica, bucket, row):
            raise size_refusal(row)
        if bucket.ttl and not lifetimes and not delta.before:
            # An owner of 0.6.0 needs the time of the first write, but the context keeps only each actor's last one.
            # So a second actor makes an empty write, once for each key.
            second_actor = actor ^ 1
            row = merged(row, Row(Cell({second_actor: count})))
            hints.note_write(bucket.number, self._partition, second_actor, count)
        self._row = row
        hints.keep(bucket.number, request.key, row)
        hints.note_write(bucket.number, self._partition, actor, count)
        return delta


def on_read_hint(replica: BucketReplica, sender: NodeId, message: ReadHint) -> None:
    if (bucket := replica.buckets.get(message.bucket)) is not None:
        replica.send(sender, ReadDone(message.number, False, False, replica.row_with_hint(bucket, message.key)))
