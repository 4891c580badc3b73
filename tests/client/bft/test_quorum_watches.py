"""Watches of a PBFT cluster with a faulty member. `checkers.watch` checks the delivered events."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import Mock

import pytest

from ostraka.api import etcd
from ostraka.api.services import SIGNED_WATCH
from ostraka.checkers.watch import OPEN_END, Event, Pair, Request, Response, Watch, check
from ostraka.client import AsyncClient, Bookmark
from ostraka.client.bft import quorum_watches
from ostraka.client.bft.quorum_watches import NextEvents, QuorumWatch, next_confirmed
from ostraka.database.commands import Command, Range, RangeDone
from ostraka.errors import EventsLost, NotExecuted
from ostraka.model.signing import Transcript, domain
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.server import ServerCall
from ostraka.transport.keys import CLUSTER_KEYS_FILE, NodeKey, make_keys, read_node_key
from tests.client.scripted import header

from .signing_members import CLUSTER, NAMES, SigningMember, correct

Fault = Callable[[Any], Iterator[Any]]
"""The messages that a faulty member sends in the place of a correct one."""


class Store:
    """The changes of all keys. Correct members report exactly these, but at different times."""

    def __init__(self, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.history: list[Event] = []
        self.revision = 1
        self.compacted = -1
        self.pairs: dict[bytes, Pair] = {}

    def change(self, *keys: bytes) -> None:
        """Add a revision, in which each of these keys is put or deleted."""
        self.revision += 1
        for key in keys:
            old = self.pairs.pop(key, None)
            if old is None or self.rng.random() < 0.7:
                created, version = (old.create_revision, old.version) if old else (self.revision, 0)
                value = b"%d" % self.rng.randrange(1000)
                self.pairs[key] = Pair(key, value, created, self.revision, version + 1)
            self.history.append(Event(self.revision, key, self.pairs.get(key), old))

    def change_random_keys(self, times: int) -> None:
        """Add random revisions."""
        for _ in range(times):
            self.change(*self.rng.sample([b"a", b"b", b"c", b"d"], self.rng.randint(1, 3)))


class WatchedMember(SigningMember):
    """A member that serves watches. `fault`: replaces each correct message; None: the member is correct."""

    def __init__(self, key: NodeKey, store: Store, fault: Fault | None = None) -> None:
        super().__init__(key, self.answer)
        self.store, self.fault = store, fault
        self.watches: list[MemberWatch] = []
        self.router.stream(SIGNED_WATCH, self.open)

    def answer(self, command: Command, request: Any) -> Any:
        if not isinstance(command, Range):
            return correct(command, request)
        return RangeDone(self.store.revision, (), False, 0)

    def open(self, call: ServerCall) -> MemberWatch:
        self.watches.append(MemberWatch(self, call))
        return self.watches[-1]

    def report(self) -> None:
        """Report a random number of further revisions on each watch."""
        for watch in self.watches:
            watch.report_some()
        for connection in self.connections:
            connection.flush()


class MemberWatch:
    """A watch at one member: a `Receiver`."""

    def __init__(self, member: WatchedMember, call: ServerCall) -> None:
        self.member, self.call = member, call
        self.transcript, self.next = Transcript(), 0
        self.request = Request(b"")

    def on_message(self, message: bytes) -> None:
        ask = etcd.WatchRequest.FromString(message)
        if not self.next:
            self.transcript.add(message)
            create = ask.create_request
            self.next = create.start_revision
            self.request = Request(create.key, create.range_end, self.next, prev_kv=create.prev_kv)
            self.send(created=True)
        else:
            self.catch_up()
            self.send(watch_id=-1)

    def catch_up(self) -> None:
        """Report all revisions."""
        while self.next <= self.member.store.revision and not self.call.over:
            self.report_some()

    def report_some(self) -> None:
        """Report a random number of further revisions."""
        store = self.member.store
        if not self.next or self.call.over or self.call.unsent:
            return
        if self.next < store.compacted:
            self.send(canceled=True, compact_revision=store.compacted)
            self.next = 1 << 62
            return
        last = min(self.next + store.rng.randrange(5), store.revision)
        events = [each for each in store.history if self.next <= each.revision <= last and self.request.wants(each)]
        self.next = max(self.next, last + 1)
        if events:
            self.send(events=[message_of(each, self.request.prev_kv) for each in events])

    def send(self, **fields: Any) -> None:
        """Sign and send a response."""
        revision = self.member.store.revision if "created" in fields else self.next - 1
        response = etcd.WatchResponse(header=header(revision), **fields)
        fault = self.member.fault
        for message in [response] if fault is None else fault(response):
            reply = message if isinstance(message, bytes) else message.SerializeToString()
            signature = self.member.key.sign(domain(CLUSTER, 1) + self.transcript.add(reply))
            self.call.send(etcd.SignedReply(reply=reply, signature=signature).SerializeToString())

    def on_half_close(self) -> None: ...
    def on_cancel(self) -> None: ...
    def on_drained(self) -> None: ...


def message_of(event: Event, prev_kv: bool) -> Any:
    def pair_of(pair: Pair) -> Any:
        return etcd.KeyValue(
            key=pair.key,
            value=pair.value,
            create_revision=pair.create_revision,
            mod_revision=pair.mod_revision,
            version=pair.version,
        )

    kv = etcd.KeyValue(key=event.key, mod_revision=event.revision) if event.pair is None else pair_of(event.pair)
    previous = pair_of(event.previous) if prev_kv and event.previous else None
    return etcd.Event(type=int(event.pair is None), kv=kv, prev_kv=previous)


class Listener:
    """The `Caller` of a watch. It records all responses."""

    def __init__(self) -> None:
        self.responses: list[Any] = []
        self.outcome: Outcome | None = None

    def on_message(self, message: bytes) -> None:
        self.responses.append(etcd.WatchResponse.FromString(message))

    def on_end(self, outcome: Outcome) -> None:
        self.outcome = outcome

    def on_drained(self) -> None: ...

    def recorded(self, request: Request) -> Watch:
        return Watch(request, [response_of(each) for each in self.responses])


def response_of(found: Any) -> Response:
    def pair_of(pair: Any) -> Pair:
        return Pair(pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version, pair.lease)

    events = tuple(
        Event(
            each.kv.mod_revision,
            each.kv.key,
            None if each.type else pair_of(each.kv),
            pair_of(each.prev_kv) if each.HasField("prev_kv") else None,
        )
        for each in found.events
    )
    return Response(
        found.header.revision, events, found.created, found.canceled, found.compact_revision, found.fragment
    )


class FaultyCluster:
    """Four members, of which the first may be faulty, and a client."""

    def __init__(self, tmp_path: Any, store: Store, fault: Fault | None = None, timeout: float = 30.0) -> None:
        make_keys(tmp_path / "keys", NAMES)
        keys = [read_node_key(tmp_path / "keys" / f"{name}.key") for name in NAMES]
        self.members = [WatchedMember(key, store, fault if at == 0 else None) for at, key in enumerate(keys)]
        self.public, self.timeout = tmp_path / "keys" / CLUSTER_KEYS_FILE, timeout

    async def __aenter__(self) -> AsyncClient:
        self._stack = AsyncExitStack()
        for member in self.members:
            await self._stack.enter_async_context(member)
        endpoints = [member.endpoint for member in self.members]
        client = AsyncClient(endpoints, timeout=self.timeout, cluster_keys=self.public)
        return await self._stack.enter_async_context(client)

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def report_until(self, condition: Callable[[], bool]) -> None:
        """Let all members report events until the condition is true."""
        async with asyncio.timeout(60):
            while not condition():
                for member in self.members:
                    member.report()
                await asyncio.sleep(0.001)


def omits_first_event(message: Any) -> Iterator[Any]:
    """Omit the first event of each message."""
    if message.events:
        del message.events[0]
    yield message


def invents_event(message: Any) -> Iterator[Any]:
    yield message
    kv = etcd.KeyValue(key=b"a", value=b"never", create_revision=2, mod_revision=message.header.revision + 1, version=9)
    yield etcd.WatchResponse(header=message.header, events=[etcd.Event(kv=kv)])


def reverses_events(message: Any) -> Iterator[Any]:
    events = list(reversed(message.events))
    del message.events[:]
    message.events.extend(events)
    yield message


def splits_revisions(message: Any) -> Iterator[Any]:
    events = list(message.events)
    if not events:
        yield message
    for event in events:
        yield etcd.WatchResponse(header=message.header, events=[event])


def changes_previous_values(message: Any) -> Iterator[Any]:
    for event in message.events:
        event.prev_kv.value = b"never"
    yield message


def reports_future_revision(message: Any) -> Iterator[Any]:
    yield message
    yield etcd.WatchResponse(header=header(1 << 60))
    kv = etcd.KeyValue(key=b"a", value=b"never", create_revision=2, mod_revision=(1 << 60) + 1, version=9)
    yield etcd.WatchResponse(header=header(1 << 60), events=[etcd.Event(kv=kv)])


def invents_compaction(message: Any) -> Iterator[Any]:
    yield message
    yield etcd.WatchResponse(header=header(0), canceled=True, compact_revision=1 << 60)


def cancels_watch(message: Any) -> Iterator[Any]:
    yield message
    yield etcd.WatchResponse(header=message.header, canceled=True, cancel_reason="no more")


def reports_no_events(message: Any) -> Iterator[Any]:
    if message.created:
        yield message


def sends_nothing(message: Any) -> Iterator[Any]:
    return iter(())


def sends_malformed_messages(message: Any) -> Iterator[Any]:
    yield b"\xff\xff"


def sends_too_much(message: Any) -> Iterator[Any]:
    yield message
    for _ in range(150):  # More data than the flow control window of a stream.
        yield etcd.WatchResponse(header=message.header, cancel_reason="x" * 10_000)


FAULTS = (
    omits_first_event,
    invents_event,
    reverses_events,
    splits_revisions,
    changes_previous_values,
    reports_future_revision,
    invents_compaction,
    cancels_watch,
    reports_no_events,
    sends_nothing,
    sends_malformed_messages,
    sends_too_much,
)


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
async def test_a_watch_is_correct_with_one_faulty_member(tmp_path, fault: Fault) -> None:
    """During the watch, keys change, and connections to correct members are lost."""
    store = Store()
    store.change_random_keys(20)
    cluster = FaultyCluster(tmp_path, store, fault)
    requests = [Request(b"a", b"d", 1, prev_kv=True), Request(b"b", start=7), Request(b"", OPEN_END)]
    async with cluster as client:
        watches = []
        for request in requests:
            listener = Listener()
            watch = QuorumWatch(client._calls, listener)
            create = etcd.WatchCreateRequest(
                key=request.key, range_end=request.range_end, start_revision=request.start, prev_kv=request.prev_kv
            )
            watch.send(etcd.WatchRequest(create_request=create).SerializeToString())
            watches.append((request, listener, watch))
        await cluster.report_until(lambda: all(listener.responses for _, listener, _ in watches))
        for _ in range(10):
            for held in client._calls.unconfirmed_bytes.values():
                assert len(held) <= len(watches) and sum(held.values()) < 40_000, "at most one message for each watch"
            store.change_random_keys(10)
            for member in store.rng.sample(cluster.members, 2):
                member.report()
            if store.rng.random() < 0.3:
                await store.rng.choice(cluster.members[1:]).hang_up()
            await asyncio.sleep(0.005)
        store.change(b"a", b"b", b"c")  # With this change, all watches get an event of the last revision.
        await cluster.report_until(lambda: all(watch.confirmed_to >= store.revision for _, _, watch in watches))
        for request, listener, watch in watches:
            violation = check(listener.recorded(request), store.history, complete_to=store.revision)
            assert violation is None, violation
            watch.cancel()
        assert client._calls.open_watches == 0 and not any(client._calls.unconfirmed_bytes.values())


@pytest.mark.medium
def test_a_lying_member_is_never_believed_in_any_order_of_reports() -> None:
    """Thousands of random orders of reports: three members are correct, and the fourth reports anything."""
    for seed in range(2000):
        rng = random.Random(seed)
        store = Store(seed)
        store.change_random_keys(rng.randint(1, 8))
        truth = [message_of(event, True) for event in store.history]
        reports = [quorum_watches.Unconfirmed(1) for _ in NAMES]
        left = {}
        for at, each in enumerate(reports):
            each.key = b"%d" % at
            left[at] = list(truth)
        faulty, reached, events = rng.randrange(4), 1, []
        while reached < store.revision:
            at = rng.randrange(4)
            if at == faulty:
                one = rng.choice(truth)
                invented = etcd.Event(kv=etcd.KeyValue(key=b"a", mod_revision=reached + rng.randrange(-1, 5)))
                reports[at].add(rng.sample([one, invented, truth[-1]], rng.randint(1, 3)))
                reports[at].complete_to = rng.choice([reports[at].complete_to, 1 << 60])
            elif left[at] and not reports[at].next:
                last = rng.choice(left[at]).kv.mod_revision
                reports[at].add([event for event in left[at] if event.kv.mod_revision <= last])
                left[at] = [event for event in left[at] if event.kv.mod_revision > last]
            while (found := next_confirmed(reports, reached, 1)) is not None:
                assert found.revision > reached
                reached = found.revision
                events += found.events
        assert b"".join(events) == etcd.WatchResponse(events=truth).SerializeToString(), f"seed {seed}"


def test_one_member_with_two_addresses_counts_once() -> None:
    """The member listens at two addresses, and signs with the same key."""
    reports = [quorum_watches.Unconfirmed(1) for _ in range(3)]
    event = etcd.Event(kv=etcd.KeyValue(key=b"k", mod_revision=5))
    for each, key in zip(reports, (b"faulty", b"faulty", b"other"), strict=True):
        each.key = key
    reports[0].add([event])
    reports[1].add([event])
    assert next_confirmed(reports, 1, 1) is None
    reports[2].add([event])
    assert next_confirmed(reports, 1, 1) == NextEvents(5, reports[2].next[0].events)


async def test_a_watch_goes_on_after_a_compaction_that_f_plus_1_members_report(tmp_path) -> None:
    store = Store()
    store.change_random_keys(20)
    cluster = FaultyCluster(tmp_path, store)
    async with cluster as client:
        store.compacted = 9
        reporting = asyncio.create_task(cluster.report_until(lambda: False))
        async with client.watch(prefix="", start_revision=3, prev_kv=True) as changes:
            with pytest.raises(EventsLost) as raised:
                await anext(changes)
            assert (raised.value.first, raised.value.last) == (3, 8)
            left = [event for event in store.history if event.revision >= 9]
            assert [(await anext(changes)).revision for _ in left] == [event.revision for event in left]
        reporting.cancel()


async def test_progress_can_be_requested(tmp_path) -> None:
    """A faulty member reports a future revision, which no other member confirms."""
    store = Store()
    cluster = FaultyCluster(tmp_path, store, reports_future_revision)
    async with cluster as client, client.watch("nothing", bookmarks=True) as changes:
        store.change_random_keys(5)
        await changes.request_progress()
        reporting = asyncio.create_task(cluster.report_until(lambda: False))
        assert await anext(changes) == Bookmark(store.revision)
        reporting.cancel()


async def test_a_further_progress_request_keeps_the_answers_to_the_first(tmp_path, monkeypatch) -> None:
    """Only one member answers between two requests. As at a gateway, the watch wants no other notifications."""
    store, heard, unanswered = Store(), [], {}
    cluster = FaultyCluster(tmp_path, store)
    async with cluster as client:
        watch = QuorumWatch(client._calls, Mock(on_message=heard.append))
        watch.send(etcd.WatchRequest(create_request={"key": b"nothing"}).SerializeToString())
        await cluster.report_until(lambda: heard)
        await asyncio.sleep(1)
        answer = MemberWatch.on_message
        monkeypatch.setattr(MemberWatch, "on_message", lambda each, message: unanswered.update({each.member: message}))
        revisions = []
        for _ in range(2):
            store.change_random_keys(5)
            revisions.append(store.revision)
            for member in cluster.members[:3]:
                watch.send(etcd.WatchRequest(progress_request={}).SerializeToString())
                await asyncio.sleep(0.1)
                answer(member.watches[-1], unanswered.pop(member))
                member.report()
                await asyncio.sleep(0.1)
            assert [etcd.WatchResponse.FromString(each).header.revision for each in heard[1:]] == revisions
            assert member in unanswered, "the later requests need an answer, too"
        watch.cancel()


@pytest.mark.medium
async def test_a_paused_watch_stops_reading_from_all_members(tmp_path) -> None:
    store = Store()
    cluster = FaultyCluster(tmp_path, store)
    async with cluster as client:
        listener = Listener()
        watch = QuorumWatch(client._calls, listener)
        create = etcd.WatchCreateRequest(key=b"a", range_end=b"z")
        watch.send(etcd.WatchRequest(create_request=create).SerializeToString())
        await cluster.report_until(lambda: bool(listener.responses))
        watch.pause()
        for _ in range(100):
            store.change_random_keys(1)
            for member in cluster.members:
                member.report()
            await asyncio.sleep(0)
        await asyncio.sleep(0.05)
        assert len(listener.responses) == 1
        assert all(len(each.unconfirmed.next) <= 5 for each in watch._members), "one message of each member is read"
        watch.resume()
        await cluster.report_until(lambda: watch.confirmed_to == store.revision)
        assert check(listener.recorded(Request(b"a", b"z")), store.history, complete_to=store.revision) is None
        watch.cancel()


async def test_one_members_unconfirmed_messages_are_bounded(tmp_path, monkeypatch) -> None:
    """All watches get all events, even if there is room for only one message of each member."""
    monkeypatch.setattr(quorum_watches, "MAX_UNCONFIRMED_BYTES", 1)
    store = Store()
    store.change_random_keys(5)
    cluster = FaultyCluster(tmp_path, store)
    async with cluster as client:
        listeners = [Listener() for _ in range(5)]
        watches = [QuorumWatch(client._calls, listener) for listener in listeners]
        create = etcd.WatchCreateRequest(key=b"a", range_end=b"z", start_revision=1)
        for watch in watches:
            watch.send(etcd.WatchRequest(create_request=create).SerializeToString())
        await cluster.report_until(lambda: all(watch.confirmed_to == store.revision for watch in watches))
        for listener, watch in zip(listeners, watches, strict=True):
            recorded = listener.recorded(Request(b"a", b"z", 1))
            assert check(recorded, store.history, complete_to=store.revision) is None
            watch.cancel()


async def test_a_watch_that_can_not_begin_gives_the_reason(tmp_path, monkeypatch) -> None:
    cluster = FaultyCluster(tmp_path, Store(), timeout=0.5)
    for member in cluster.members[:3]:
        member.fault = sends_nothing
    async with cluster as client:
        listener = Listener()
        watch = QuorumWatch(client._calls, listener)
        watch.send(etcd.WatchRequest(create_request={"key": b"k"}).SerializeToString())
        await cluster.report_until(lambda: listener.outcome is not None)
        assert listener.outcome is not None and "no 2 members have begun the watch" in listener.outcome.message
        with pytest.raises(NotExecuted):
            await client.watch("k").__aenter__()
        monkeypatch.setattr(quorum_watches, "MAX_WATCHES", 0)
        with pytest.raises(NotExecuted, match="watch ranges"):
            await client.watch("k").__aenter__()
        assert client._calls.open_watches == 0


async def test_a_closed_client_ends_its_watches(tmp_path) -> None:
    cluster = FaultyCluster(tmp_path, Store())
    async with cluster as client:
        orphan = client.watch("k")
        await orphan.__aenter__()
        waiting = asyncio.create_task(anext(orphan))
        await asyncio.sleep(0.02)
        await client.close()
        with pytest.raises(NotExecuted):
            await waiting
