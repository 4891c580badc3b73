"""The calls of the mix to the default keyspace and to sharded ones. `oracles.keyspaces` checks their replies."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.checkers import watch
from ostraka.client import (
    AsyncTransaction,
    AsyncWatch,
    Bookmark,
    CreateRevision,
    Delete,
    Event,
    Get,
    KeyValue,
    ModRevision,
    Put,
    Txn,
)
from ostraka.client.kv import AsyncKV
from ostraka.errors import Conflict, EventsLost, NotExecuted, OstrakaError, Refused
from ostraka.model.ids import Rng, roll
from ostraka.node.sharding.read_rounds import MIN_READS_TO_WAIT
from ostraka.simulation.cluster.network import DATA_NODE_IDS
from ostraka.simulation.oracles.keyspaces import (
    PREFIX,
    KeyspaceCall,
    KeyspaceOracle,
    Span,
    creation_name,
    deletion_name,
)
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import Action, Caller, draw_weights, pick

KEYS: Final = tuple(PREFIX + b"%d" % number for number in range(5))
ALL_KEYS: Final[Span] = (KEYS[0], PREFIX + b"9")
_SERVICE: Final = "/ostraka.v1.Keyspaces"


class KeyspaceCalls:
    """The calls that all keyspaces have."""

    def __init__(self, world: Simulation, oracle: KeyspaceOracle, name: str) -> None:
        self.name: Final = name
        self._world: Final = world
        self._oracle: Final = oracle
        self._compactions: Final = oracle.compactions.setdefault(name, [])
        self._revisions: list[int] = [1]  # The revisions of all replies. Calls choose old revisions among them.

    def draw_actions(self, rng: Rng) -> list[Action]:
        """The calls of a run. Each run has puts."""
        reads = (self.read, self.read_serializable, self.read_at_level, self.read_old, self.watch_briefly)
        drawn = draw_weights(rng, (self.put, self.delete, self.txn, self.compact, *reads))
        return [self.put, *drawn, *[action for action in (self.keep_compacting, self.poll) if roll(rng, 3) == 0]]

    @contextmanager
    def _calling(self, caller: Caller, kind: str, details: object, effect: str = "") -> Iterator[KeyspaceCall]:
        """Record a call for the oracle if it succeeds. Its effect has the call's name, unless `effect` is given."""
        node = 0 if caller.node in DATA_NODE_IDS and not self.name else caller.node  # It forwards to any member.
        call = KeyspaceCall(f"call {caller.number}, {kind}", self.name, node, self._world.now)
        with caller.calling(kind, f"{details} in {self.name or 'default'}", effect or call.name):
            yield call
        call.answered = self._world.now
        self._oracle.calls.append(call)
        if call.revision:
            self._revisions.append(call.revision)

    def _old_revision(self, rng: Rng) -> int:
        """A revision of an earlier reply. Recent ones are more probable."""
        return self._revisions[-1 - roll(rng, 1 + roll(rng, len(self._revisions)))]

    def _writer(self, caller: Caller) -> AsyncKV:
        return caller.client(self.name)

    # Writes.

    async def put(self, caller: Caller) -> None:
        key, prev_kv = pick(caller.rng, KEYS), bool(roll(caller.rng, 2))
        with self._calling(caller, "put", key) as call:
            done = await self._writer(caller).put(key, call.name, prev_kv=prev_kv)
            call.revision, call.puts = done.revision, [key]
            if prev_kv:
                call.reads[_only(key)] = _pairs([done.previous] if done.previous else [])

    async def delete(self, caller: Caller) -> None:
        key = pick(caller.rng, KEYS)
        effect = deletion_name(self.name, key)
        with self._calling(caller, "delete", key, effect) as call:
            done = await self._writer(caller).delete(key, prev_kv=True)
            call.revision, call.reads[_only(key)] = done.revision, _pairs(done.previous)
            if done.deleted:
                call.deletions = [_only(key)]
            else:
                self._world.oracle.effects.failed(effect, NotExecuted("there was no such key"))

    async def txn(self, caller: Caller) -> None:
        """Read a range, and compare a key. Then put some keys and delete a range, or put only one key."""
        rng = caller.rng
        span, compared, old = _any_span(rng), pick(rng, KEYS), self._old_revision(rng)
        puts, deletions = _any_writes(rng)
        with self._calling(caller, "txn", (puts, deletions)) as call:
            reads = Get(*span), Get(compared)
            writes: list[Put | Delete] = [Put(key, call.name) for key in puts]
            writes += [Delete(*deletion) for deletion in deletions]
            txn = Txn().when(ModRevision(compared) < old).then(*reads, *writes).otherwise(*reads, writes[0])
            done: Any = await self._writer(caller).commit(txn)
            pairs, compared_found = (_pairs(response.kvs) for response in done.responses[:2])
            call.revision, call.reads = done.revision, {span: pairs, _only(compared): compared_found}
            call.puts, call.deletions = (puts, deletions) if done.succeeded else (puts[:1], [])
        assert done.succeeded == all(pair.mod_revision < old for pair in compared_found), (
            f"{call} has compared {compared_found} with revision {old}, with the result {done.succeeded}"
        )

    async def compact(self, caller: Caller) -> None:
        await self._compact(caller, self._old_revision(caller.rng))

    async def keep_compacting(self, caller: Caller) -> None:
        """Compact to the newest revision again and again for a while, as a very short retention does."""
        for _ in range(20):
            if max(self._revisions) not in self._compactions:
                with suppress(OstrakaError):
                    await self._compact(caller, max(self._revisions))
            await asyncio.sleep(0.04)

    async def _compact(self, caller: Caller, revision: int) -> None:
        self._compactions.append(revision)
        try:
            with caller.calling("compact", f"{revision} in {self.name or 'default'}"):
                await caller.client(self.name).compact(revision)
        except NotExecuted:
            self._compactions.remove(revision)
            raise

    # Reads.

    async def read(self, caller: Caller) -> None:
        await self._read(caller, "read", _any_span(caller.rng), {})

    async def read_serializable(self, caller: Caller) -> None:
        await self._read(caller, "serializable read", _any_span(caller.rng), {"serializable": True})

    async def poll(self, caller: Caller) -> None:
        """Read one member's state again and again for a while. So a read waits for the member when it restarts."""
        for _ in range(8 if caller.node else 1):
            with suppress(OstrakaError):
                await self.read_serializable(caller)
            await asyncio.sleep(0.1)

    async def read_at_level(self, caller: Caller) -> None:
        level: Any = pick(caller.rng, ({"consistency": "eventual"}, {"consistency": "bounded", "max_staleness": 0.1}))
        await self._read(caller, f"{level['consistency']} read", _any_span(caller.rng), level)

    async def read_old(self, caller: Caller) -> None:
        await self._read(caller, "old read", _any_span(caller.rng), {"revision": self._old_revision(caller.rng)})

    async def read_all(self, caller: Caller) -> None:
        await self._read(caller, "last read", ALL_KEYS, {})

    async def _read(self, caller: Caller, kind: str, span: Span, options: dict[str, Any]) -> None:
        with self._calling(caller, kind, (span, options)) as call:
            response = await caller.client(self.name).range(*_as_arguments(span), **options)
            call.revision, call.reads[span] = response.revision, _pairs(response.kvs)
            call.old_revision = options.get("revision", 0)
            call.is_linearizable = kind in ("read", "last read")
            call.may_go_back = kind == "eventual read"

    # Watches.

    async def watch_briefly(self, caller: Caller) -> None:
        """Create a watch, from an old revision or from now on. Read it for a while."""
        rng = caller.rng
        start = self._old_revision(rng) if roll(rng, 3) else 0
        span, puts = _any_span(rng) if roll(rng, 2) else ALL_KEYS, bool(roll(rng, 8))
        request = watch.Request(*span, start, puts=puts, prev_kv=bool(roll(rng, 3)))
        with suppress(TimeoutError):
            async with asyncio.timeout(roll(rng, 1500) / 1000):
                await self._watch(caller, request)

    async def watch_all(self, caller: Caller) -> None:
        """Put a key, and then watch the whole history up to this put."""
        await self.put(caller)
        last = self._revisions[-1]
        start = max([1, *[compaction for compaction in self._compactions if compaction <= last]])
        await self._watch(caller, watch.Request(*ALL_KEYS, start, prev_kv=True), last)

    async def _watch(self, caller: Caller, request: watch.Request, last: int = 0) -> None:
        with self._calling(caller, "watch", request) as call:
            call.is_linearizable, call.watch = False, watch.Watch(request, [])
            options: dict[str, Any] = {
                "start_revision": request.start,
                "prev_kv": request.prev_kv,
                "puts": request.puts,
            }
            events = caller.client(self.name).watch(request.key, request.range_end, bookmarks=True, **options)
            await events
        async with events:
            await self._receive(events, call.watch, last)

    async def _receive(self, events: AsyncWatch[Any], record: watch.Watch, last: int) -> None:
        """Record the responses of a watch, until it ends, or has reached the revision `last`."""
        try:
            async for first in events:
                items = [first, *iter(events.pop, None)]  # The client has taken all of them from one response.
                if not isinstance(first, Bookmark):
                    self._world.counts["an event received"] += len(items)
                    in_order = sorted(map(_event, items), key=lambda event: (event.revision, event.key))
                    assert [event.revision for event in items] == [event.revision for event in in_order], (
                        f"a watch got the events {items} in this order"
                    )
                    record.responses.append(watch.Response(events.revision, tuple(in_order)))
                    await events.request_progress()
                elif record.request.start:
                    record.responses.append(watch.Response(first.revision))
                if events.revision >= last > 0:
                    return
        except EventsLost as lost:
            self._world.counts["a watch that was compacted"] += 1
            # The client does not resume from bookmarks that it has requested, so it may lose revisions before them.
            is_bookmarked = any(not response.events and response.revision >= lost.last for response in record.responses)
            if record.request.start and not is_bookmarked:
                record.responses.append(watch.Response(0, canceled=True, compact_revision=lost.last + 1))
        except OstrakaError as error:
            self._world.counts[f"a watch that ended: {type(error).__name__}"] += 1


class DefaultCalls(KeyspaceCalls):
    """The calls to the default keyspace. It also has sessions, leases and locks."""

    def draw_actions(self, rng: Rng) -> list[Action]:
        return [*super().draw_actions(rng), *[self.lock] * (roll(rng, 4) == 0)]

    def _writer(self, caller: Caller) -> AsyncKV:
        """A client, or a session, which repeats writes with an unknown outcome."""
        return caller.client().session() if roll(caller.rng, 2) else caller.client()

    async def lock(self, caller: Caller) -> None:
        """Check that each owner of a lock has a higher fencing token than all earlier ones."""
        client = caller.client()
        with caller.calling("lock", "and write"):
            async with client.lock(pick(caller.rng, ("a", "b", "c")), ttl=1) as held:
                put = Put(b"owner of " + held.key[:1], str(held.token), prev_kv=True)
                done: Any = await client.txn().when(CreateRevision(held.key) == held.token).then(put).commit()
                before = done.responses[0].previous if done.succeeded else None
                assert before is None or int(before.value) < held.token, f"token {held.token} has followed {before}"


class ShardedCalls(KeyspaceCalls):
    """The calls to a sharded keyspace. It also has interactive transactions, and calls of an operator."""

    def draw_actions(self, rng: Rng) -> list[Action]:
        own = draw_weights(rng, (self.transact, self.transact_blindly, self.change_ranges))
        own += (self.read_in_crowd, self.put_in_crowd)
        return [*super().draw_actions(rng), *own, *[self.create_again] * (roll(rng, 3) == 0)]

    async def put_in_crowd(self, caller: Caller) -> None:
        """Put all keys at the same time at one node, which commits them together."""
        client = caller.client(self.name, pick(caller.rng, self._world.all_nodes))

        async def put(number: int) -> None:
            with suppress(OstrakaError), self._calling(caller, f"put {number} of a crowd", KEYS[number]) as call:
                call.revision, call.puts = (await client.put(KEYS[number], call.name)).revision, [KEYS[number]]

        await asyncio.gather(*map(put, range(len(KEYS))))

    async def read_in_crowd(self, caller: Caller) -> None:
        """Many tasks read single keys. They fill a node's rounds, or teach their client the keys of all its nodes."""

        async def read_twice() -> None:
            with suppress(OstrakaError):
                for _ in range(2):
                    await self._read(caller, "read", _only(pick(caller.rng, KEYS)), {})

        tasks = MIN_READS_TO_WAIT + 2 if caller.node else len(self._world.all_nodes)
        await asyncio.gather(*[read_twice() for _ in range(tasks)])

    async def transact(self, caller: Caller) -> None:
        await self._transact(caller, "transaction", [_any_span(caller.rng) for _ in range(1 + roll(caller.rng, 2))])

    async def transact_blindly(self, caller: Caller) -> None:
        try:
            await self._transact(caller, "transaction without reads", [])
        except Conflict as conflict:  # An earlier attempt could still be executed.
            raise AssertionError(f"call {caller.number} has read nothing, and has a conflict") from conflict

    async def _transact(self, caller: Caller, kind: str, spans: list[Span]) -> None:
        """Run an interactive transaction: once, or again after each conflict."""
        puts, deletions = _any_writes(caller.rng)
        client = caller.client(self.name)

        async def run(transaction: AsyncTransaction) -> AsyncTransaction:
            call.reads = {span: _pairs((await transaction.range(*_as_arguments(span))).kvs) for span in spans}
            for span in call.deletions:
                await transaction.delete(*span)
            for key in call.puts:
                await transaction.put(key, call.name)
            return transaction

        with self._calling(caller, kind, (spans, puts, deletions)) as call:
            call.puts, call.deletions = puts, deletions if spans else []
            if not spans:
                self._oracle.unbound.add(call.name)
            if roll(caller.rng, 4) == 0:
                call.revision = (await client.transactional(run)()).revision
            else:
                async with client.transaction() as transaction:
                    await run(transaction)
                call.revision = transaction.revision

    async def watch_all(self, caller: Caller) -> None:
        with suppress(Refused):  # Usually it exists.
            await self.create(caller)
        await super().watch_all(caller)

    # The operator.

    async def create(self, caller: Caller) -> None:
        splits = sorted({pick(caller.rng, KEYS) for _ in range(roll(caller.rng, 4))})
        groups = pick(caller.rng, (1, 2, 2, 2, 3))
        request = etcd.KeyspaceCreateRequest(name=self.name, sharded=True, data_groups=groups, splits=splits)
        await self._replace(caller, "Create", request)

    async def create_again(self, caller: Caller) -> None:
        """Delete the keyspace, and create another one with its name. Only some calls do: each ends all other work."""
        if roll(caller.rng, 3) == 0:
            with suppress(NotExecuted):
                await self._replace(caller, "Delete", etcd.KeyspaceDeleteRequest(name=self.name))
            await self.create(caller)

    async def _replace(self, caller: Caller, method: str, request: Any) -> None:
        called = self._world.now
        with caller.calling(f"{method.lower()} keyspace", self.name, creation_name(self.name, method == "Delete")):
            await caller.client().call(f"{_SERVICE}/{method}", request)
        self._oracle.replaced(self.name, called)

    async def change_ranges(self, caller: Caller) -> None:
        """Split, merge or move any range."""
        client, rng, name = caller.client(), caller.rng, self.name
        description = await client.call(f"{_SERVICE}/Describe", etcd.KeyspaceDescribeRequest(name=name))
        owned = pick(rng, description.ranges)
        key, group = owned.key, pick(rng, [group.id for group in description.groups if group.id != owned.group] or [0])
        request: Any
        method, request = pick(
            rng,
            (
                ("Split", etcd.KeyspaceSplitRequest(name=name, key=pick(rng, KEYS))),
                ("Merge", etcd.KeyspaceMergeRequest(name=name, key=key)),
                *[("Move", etcd.KeyspaceMoveRequest(name=name, key=key, group=group))] * 3,
            ),
        )
        with caller.calling(method.lower(), f"{request.key!r} in {name}"):
            await client.call(f"{_SERVICE}/{method}", request)


def _only(key: bytes) -> Span:
    return key, key + b"\0"


def _as_arguments(span: Span) -> tuple[bytes, bytes | None]:
    """The key and the end for a read. Reads of single keys have their own path in the server."""
    return span[0], None if span == _only(span[0]) else span[1]


def _any_span(rng: Rng) -> Span:
    first, last = sorted((pick(rng, KEYS), pick(rng, KEYS)))
    return first, (first if roll(rng, 2) else last) + b"\0"


def _any_writes(rng: Rng) -> tuple[list[bytes], list[Span]]:
    """One or more keys to put, and perhaps a range without them to delete."""
    puts, deleted = sorted({pick(rng, KEYS) for _ in range(1 + roll(rng, 3))}), _any_span(rng)
    return puts, [] if roll(rng, 2) or any(deleted[0] <= key < deleted[1] for key in puts) else [deleted]


def _pair(pair: KeyValue) -> watch.Pair:
    return watch.Pair(pair.key, pair.value, pair.create_revision, pair.mod_revision, pair.version)


def _pairs(pairs: Iterable[KeyValue]) -> list[watch.Pair]:
    return [*map(_pair, pairs)]


def _event(event: Event) -> watch.Event:
    previous = None if event.previous is None else _pair(event.previous)
    return watch.Event(event.revision, event.key, _pair(event.kv) if event.is_put else None, previous)
