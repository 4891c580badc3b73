"""This node's replica of a keyspace's group. It carries out the steps of this node's works, and those of others."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import Any, Final

from msgspec import DecodeError
from msgspec.structs import replace

from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, Overloaded, StorageError
from ostraka.model.ids import Duration, Index, Instant
from ostraka.model.machine import Outcome, TableView
from ostraka.model.requesters import SendDeadline
from ostraka.model.requests import Entry, Members
from ostraka.node.group import Group
from ostraka.node.group_parts.waiting_reads import Ready
from ostraka.node.host import Host
from ostraka.node.reads.cold import KeyLoader
from ostraka.node.reads.page_loads import plan_load
from ostraka.node.remote_calls import NO_REPLICA, Respond
from ostraka.node.scheduling.scheduler import ROWS_PER_CALL, ROWS_PER_TURN, SLICE_TIME, Scheduler
from ostraka.node.sharding.backup_holds import BackupHolds
from ostraka.node.sharding.group_checks import GroupChecks
from ostraka.node.sharding.reservations import Reservations
from ostraka.sharding.balancing import MAX_SAMPLE_BYTES, READ_WEIGHT, SCAN_WEIGHT, Sampler
from ostraka.sharding.commands import (
    FoundAt,
    FoundPacked,
    GroupLoad,
    IsQueued,
    OwnedRange,
    ReadAt,
    ReadKeys,
    ReadLoad,
    ReadProgress,
    ReadSize,
    Snapshot,
    encode,
)
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.remote_steps import QUERY_DECODERS, Action, Fate, RemoteResult, RemoteStep, decode_step

BUSY_PAGE_FACTOR: Final = 16  # A replica is busy with pages if one follows another within this multiple of its time.


class _EntriesLost(NotExecuted):
    """The group lacks an entry that the caller knows as committed."""


class LocalReplica:
    """A replica, from its opening until `end`."""

    def __init__(self, host: Host, group: Group, is_ledger: bool, checks: GroupChecks) -> None:
        self.group: Final = group
        self.has_ended = False
        self.holds: Final = BackupHolds(host, group)
        self._host: Final = host
        self._is_ledger: Final = is_ledger
        self._checks: Final = checks
        self._sampler: Final = Sampler(host.clock.now())
        self._reads: Final = Sampler(host.clock.now())
        self._waiting: Final[dict[Any, dict[Ready, None]]] = {}  # By the query whose result must become False.
        self._voter_in: Members | None = None  # The last applied configuration at which this replica was a voter.
        self._ranges: tuple[OwnedRange, ...] = ()
        self._digest = b""  # That of `_ranges`.
        self._snapshot: Snapshot | None = None
        self._without_ranges = b""  # `_snapshot`, encoded.
        self._busy_until = 0
        self._page_time: Duration = 0  # The time of the last page for another node.
        self._reservations: Final = Reservations(host.clock)
        group.notice_observers.append(self._reservations.applied)
        group.observers.append(self._applied)
        group.on_installed.append(self._end_waits)
        host.links.calls.servers[group.id] = self._serve

    def end(self) -> None:
        """Read the replica no more."""
        self.has_ended = True
        self.holds.end()
        self._host.links.calls.servers.pop(self.group.id, None)
        self._end_waits()

    @property
    def is_voter(self) -> bool:
        """False for a replica that is still being filled, or that knows of its removal."""
        if self.group.meta.members is not self._voter_in:
            members, own = self.group.engine.status().members, self.group.ids.own  # Its node may be an initial member.
            if own not in members.voters and own not in members.outgoing:
                return False
            self._voter_in = self.group.meta.members
        return True

    def query(self, query: Any) -> Any:
        """Answer a query from the applied state."""
        if type(query) is IsQueued:
            return self._reservations.is_queued(query.reservation)
        if type(query) is ReadSize:
            return self.group.live_size() + min(self.group.unflushed_bytes, self._host.store.unflushed_size())
        if type(query) is ReadKeys:
            self._reads.observe_reads(query.keys, READ_WEIGHT)
        elif type(query) is ReadAt:
            self._reads.observe_reads([query.query.key], SCAN_WEIGHT if query.query.range_end else READ_WEIGHT)
            if query.max_rows:
                return self._read_short_page(query)
        result = self.group.query(query)
        if type(query) is not ReadLoad:
            return result
        size = self.group.live_size() if query.stored else 0
        stored, now = [key[:MAX_SAMPLE_BYTES] for key in result.stored], self._host.clock.now()
        return GroupLoad(stored, size, self._sampler.take(now), self._reads.take(now), self._host.headroom())

    def _read_short_page(self, query: ReadAt) -> Any:
        began = self._host.clock.now()
        page = self.group.query(query)
        if isinstance(page, FoundAt) and page.next and not 0 < query.query.limit < page.count:
            self._host.scheduler.note_full_page(self._host.clock.now() - began)
        return page

    def load_page(self, query: ReadAt, done: Callable[[ReadAt], None]) -> bool:
        """Begin to load a page's large values. Returns False if it needs no load, or has had one.

        `done` gets the query for the loaded page.
        """
        host, prefetcher = self._host, self._host.store.prefetcher
        if query.max_rows or query.outcomes or self.has_ended or host.stopped:
            return False
        if prefetcher is None or not prefetcher.is_cold_for_lists(host.clock.now()):
            return False
        load = plan_load(prefetcher, self.group.table, query.query, query.timestamp, query.backwards)
        if load is None or not load.is_needed:
            return False
        rows = load.rows if query.packs else 2 * load.rows  # A page of decoded keys gets half of its rows.
        load.begin(partial(host.attempt, partial(done, replace(query, max_rows=rows))))
        return True

    def prepare(self, seen: Index, query: Any, wait: Duration, ready: Ready) -> None:
        """Call `ready` when the entry `seen` is applied, and then the query's result is False or `wait` has passed."""
        if self.has_ended:
            ready(NotExecuted("the replica has left this node"))
        elif type(query) is ReadProgress:
            self.group.read_index(ready)
        elif self.group.applied < seen:
            # This makes the leader announce the commit index at once, instead of with its next heartbeat.
            self.group.read_index(partial(self._caught_up, seen, query, wait, ready))
        elif type(query) is IsQueued:  # The reservation has its own time limit.
            self._reservations.when_granted(query.reservation, partial(self._host.attempt, partial(ready, None)))
        elif wait and self.group.query(query):
            self._waiting.setdefault(query, {})[ready] = None
            self._host.clock.call_at(self._host.clock.now() + wait, partial(self._end_wait, query, ready))
        elif (prefetcher := self._host.store.prefetcher) is not None and prefetcher.is_cold(self._host.clock.now()):
            loaded = partial(self._host.attempt, partial(ready, None))
            KeyLoader(prefetcher, self._table_of).load(_single_keys(query), loaded)
        else:
            ready(None)

    def _caught_up(self, seen: Index, query: Any, wait: Duration, ready: Ready, error: OstrakaError | None) -> None:
        if error is not None:
            ready(error)
        elif self.group.applied < seen:
            ready(_EntriesLost(f"the group {self.group.id} has lost entries, so its disks are older copies"))
        else:
            self.prepare(seen, query, wait, ready)

    def _table_of(self, key: bytes) -> TableView | None:
        return None if self.has_ended or self._host.stopped else self.group.table

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        self._sampler.observe(outcome.changes)
        if self._waiting:
            self._end_waits()

    def _end_waits(self) -> None:
        for query in [query for query in self._waiting if self.has_ended or not self.group.query(query)]:
            for ready in self._waiting.pop(query):
                ready(None)

    def _end_wait(self, query: Any, ready: Ready) -> None:
        waiting = self._waiting.get(query)
        if waiting is not None and ready in waiting and not self._host.stopped:
            del waiting[ready]
            if not waiting:
                del self._waiting[query]
            ready(None)

    # Steps of other nodes.

    def _serve(self, request: bytes, respond: Respond) -> None:
        try:
            step = decode_step(request)
            query = QUERY_DECODERS[step.query](step.body) if step.action is Action.ASK else None
        except (DecodeError, KeyError):  # The caller may have another version.
            respond(lambda: NO_REPLICA)
            return
        self._carry_out(step, query, respond, self._host.clock.now(), None)

    def _carry_out(
        self, step: RemoteStep, query: Any, respond: Respond, arrived: Instant, refusal: OstrakaError | None
    ) -> None:
        if self.has_ended or not self.is_voter:
            respond(lambda: NO_REPLICA)
        elif refusal is not None:
            respond(partial(self._result, step, b"", refusal))
        elif self.group.id not in self._checks.passed and type(query) is not ReadProgress:
            self._checks.wait(self.group.id, partial(self._carry_out, step, query, respond, arrived))
        elif step.action is Action.PROPOSE:
            requester = SendDeadline(arrived + step.wait) if step.wait else None
            self.holds.propose(step.body, partial(self._on_applied, step, respond), requester)
        else:

            def ready(error: OstrakaError | None) -> None:
                if error is None and type(query) is ReadAt and query.query.range_end:
                    self._schedule_page(step, respond, query)
                else:
                    respond(partial(self._answer, step, query, error))

            if step.action is Action.READ_INDEX:
                self.group.read_index(ready)
            else:
                self.prepare(step.seen, query, step.wait, ready)

    def _on_applied(self, step: RemoteStep, respond: Respond, reply: bytes | None, error: OstrakaError | None) -> None:
        cost = self._host.apply_costs.take_current()
        respond(partial(self._result, step, reply or b"", error, cost))

    def _schedule_page(self, step: RemoteStep, respond: Respond, query: ReadAt) -> None:
        scheduler = self._host.scheduler
        scheduler.run(scheduler.peers, partial(self._offer_page, step, query, respond))

    def _offer_page(self, step: RemoteStep, query: ReadAt, respond: Respond) -> None:
        """The page is read only when it can be sent. So this turn counts the time of the last one."""
        if self.load_page(query, partial(self._schedule_page, step, respond)):
            return
        self._host.scheduler.count_rows(ROWS_PER_TURN * self._page_time // SLICE_TIME)
        respond(partial(self._page, step, query))

    def _page(self, step: RemoteStep, query: ReadAt) -> bytes:
        scheduler = self._host.scheduler
        began = scheduler.begin()
        # Short pages need more round trips, so they are used only if this node is busy with them.
        is_busy = self._host.clock.now() < self._busy_until
        page = self._answer(step, shortened(query, scheduler) if is_busy else query, None)
        self._page_time = scheduler.finish(scheduler.peers, began)
        self._busy_until = self._host.clock.now() + BUSY_PAGE_FACTOR * self._page_time
        return page

    def _answer(self, step: RemoteStep, query: Any, error: OstrakaError | None) -> bytes:
        if self.has_ended:
            return NO_REPLICA
        if step.era_at:
            return self._result(step, encode(self.group.eras.era_at(step.era_at)), error)
        try:
            return self._result(step, b"" if error or query is None else encode(self.query(query)), error)
        except StorageError:
            raise
        except Exception as unexpected:  # noqa: BLE001  As on the caller's node, it must end only this request.
            self._host.say(f"an internal error has ended a query of another node: {unexpected!r}")
            return self._result(step, b"", OutcomeUnknown("an internal error has ended the request"))

    def _result(self, step: RemoteStep, body: bytes, error: OstrakaError | None, cost: Duration = 0) -> bytes:
        group, torn = self.group, self._checks.torn_groups
        suspect = group.id if isinstance(error, _EntriesLost) else min(torn) if torn else 0
        if error is not None:
            text = str(error).encode()
            return encode(RemoteResult(_fate_of(error), text, 0, group.epoch, group.leader, suspect=suspect))
        incarnation = self._host.log.own.life if self._is_ledger else 0
        snapshot = self._snapshot_for(step) if self._is_ledger and not self.has_ended else b""
        clock = 0 if self._snapshot is None else self._snapshot.timestamp
        return encode(
            RemoteResult(
                Fate.DONE,
                body,
                group.applied,
                group.epoch,
                group.leader,
                snapshot,
                self._digest,
                clock,
                incarnation,
                suspect,
                cost,
            )
        )

    def _snapshot_for(self, step: RemoteStep) -> bytes:
        """The encoded snapshot. A new range map may be large, so only a step that all works of a turn share gets it."""
        snapshot: Snapshot = self.group.query(READ_CLOCK)
        if snapshot is not self._snapshot:
            self._snapshot, self._without_ranges = snapshot, encode(replace(snapshot, ranges=()))
            if snapshot.ranges != self._ranges:
                self._ranges, self._digest = snapshot.ranges, sha256(encode(snapshot.ranges)).digest()[:16]
        if step.ranges == self._digest:
            return self._without_ranges
        return encode(snapshot) if step.action in (Action.READ_INDEX, Action.READ_CLOCK) else b""


def shortened(query: ReadAt, scheduler: Scheduler) -> ReadAt:
    """The same query, for a page that fits into a turn. One with `outcomes` or `max_rows` is small already."""
    return query if query.outcomes or query.max_rows else replace(query, max_rows=scheduler.page_rows)


def rows_in(page: FoundAt) -> int:
    """The cost of a page for `Scheduler.count_rows`. A page with only a count has read few of its keys."""
    return ROWS_PER_CALL + (page.count if page.kvs or isinstance(page, FoundPacked) else 0)


def _single_keys(query: Any) -> list[tuple[bytes, int]]:
    if type(query) is ReadKeys:
        return list(zip(query.keys, query.timestamps, strict=False))
    return [(query.query.key, query.timestamp)] if type(query) is ReadAt and not query.query.range_end else []


def _fate_of(error: OstrakaError) -> Fate:
    if isinstance(error, Overloaded):
        return Fate.OVERLOADED
    return Fate.REFUSED if isinstance(error, NotExecuted) else Fate.UNKNOWN
