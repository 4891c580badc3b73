"""Interactive transactions, against scripted members of a sharded cluster."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Get, Order, SortBy
from ostraka.client.attempts import MAX_ATTEMPTS
from ostraka.client.kv import RANGE
from ostraka.client.own_writes import UNCOMMITTED
from ostraka.client.results import key_value
from ostraka.client.transactions import RESERVE_AFTER
from ostraka.errors import (
    Compacted,
    Conflict,
    KeyNotFound,
    NotExecuted,
    NotSupported,
    OutcomeUnknown,
    Refused,
    TooLarge,
)
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import ServerCall
from tests.client.scripted import Server, after, fails, header

from .keyspace import Keyspace, answer, within

SEEDS = 150
KEYS = [f"k/{number}" for number in range(8)]


def connect(*members: Server, **arguments: Any) -> AsyncClient:
    return AsyncClient([member.endpoint for member in members], keyspace="orders", **arguments)


def execute_then_hang_up(keyspace: Keyspace, call: ServerCall, message: bytes) -> None:
    """Commit the transaction, and close the connection without a reply."""
    keyspace.commit(type("Call", (), {"reply": lambda *_: None, "fail": lambda *_: None})(), message)
    call.connection.close(ErrorCode.INTERNAL_ERROR, "dies")


async def move(t: Any, source: str, target: str, amount: int) -> None:
    """Transfer money between two accounts."""
    for account, change in ((source, -amount), (target, amount)):
        await t.put(account, str(int((await t.get(account)).value) + change))


# ---- Reads and writes ------------------------------------------------------------------------------------------------


async def test_a_transfer_is_one_commit_with_all_that_was_read() -> None:
    keyspace = Keyspace(alice="100", bob="50")
    async with keyspace.server() as member, connect(member) as client:
        async with client.transaction() as t:
            await move(t, "alice", "bob", 30)
            assert keyspace.values == {"alice": "100", "bob": "50"}, "nothing is written before the end"
        assert keyspace.values == {"alice": "70", "bob": "80"}
        assert t.revision == keyspace.revision == 2
        (commit,) = keyspace.commits
        assert (commit.revision, commit.first_revision, len(commit.request)) == (1, 1, 16)
        assert [read.key for read in commit.reads] == [b"alice", b"bob"]
        assert all(call.metadata["ostraka-keyspace"] == "orders" for call in member.calls)


async def test_a_transaction_that_only_reads_sends_no_commit() -> None:
    keyspace = Keyspace(alice="100")
    async with keyspace.server() as member, connect(member) as client:
        async with client.transaction() as t:
            assert (await t.get("alice")).value == b"100"
            keyspace.write({b"alice": b"0"})
            assert (await t.get("alice")).value == b"100"
        assert not keyspace.commits and t.revision == 0


async def test_concurrent_first_reads_see_one_snapshot() -> None:
    keyspace = Keyspace(a="0", b="0")

    def read_then_write(call: ServerCall, message: bytes) -> None:
        keyspace.range(call, message)
        keyspace.write({b"a": b"1", b"b": b"1"})

    async with (
        Server(range=read_then_write, commit=keyspace.commit) as member,
        connect(member) as client,
        client.transaction() as t,
    ):
        assert {pair.value for pair in await asyncio.gather(*map(t.get, "abab"))} == {b"0"}


async def test_an_exception_discards_the_transaction() -> None:
    keyspace = Keyspace(alice="100")
    async with keyspace.server() as member, connect(member) as client:
        with pytest.raises(KeyError):
            async with client.transaction() as t:
                await t.put("alice", "0")
                raise KeyError
        assert not keyspace.commits
        for call in (t.get("alice"), t.put("alice"), t.delete("alice")):
            with pytest.raises(NotExecuted, match="within its own"):
                await call
        with pytest.raises(NotExecuted, match="only once"):
            async with t:
                pass


async def test_a_scan_conflicts_only_with_changes_in_its_pages() -> None:
    """Two workers take jobs from the beginning of a queue, while others add jobs at its end."""
    keyspace = Keyspace(job1="", job2="", job3="")
    async with keyspace.server() as member, connect(member) as client:
        async with client.transaction() as t:
            async for job in t.scan(prefix="job", page=1):
                await t.delete(job.key)
                break
            keyspace.write({b"job4": b""})
        assert list(keyspace.values) == ["job2", "job3", "job4"]
        with pytest.raises(Conflict):
            async with client.transaction() as t:
                assert len([job async for job in t.scan(prefix="job", page=1)]) == 3
                await t.put("jobs", "3")
                keyspace.write({b"job5": b""})


async def test_former_pairs_of_many_written_keys_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ostraka.client.transaction_view.MAX_CONCURRENT_READS", 10)
    keyspace = Keyspace(**{f"old{number}": "" for number in range(30)})
    async with keyspace.server() as member, connect(member) as client, client.transaction() as t:
        for number in range(25):
            await t.put(f"new{number}")
        for _ in range(2):
            assert (await t.range(prefix="", count_only=True)).count == 55
        assert (await t.delete("\0", "\0")).deleted == 55
        assert (await t.range(prefix="", limit=1)).count == 0
        assert len(member.calls) == 4 + 25, "one for each query, and one for each new key"


async def test_puts_that_need_the_former_value() -> None:
    keyspace = Keyspace(a="old")
    async with keyspace.server() as member, connect(member) as client, client.transaction() as t:
        assert (await t.put("a", "new", prev_kv=True)).previous.value == b"old"
        await t.put("a", ignore_value=True)
        assert (await t.get("a")).value == b"new"
        with pytest.raises(KeyNotFound):
            await t.put("missing", ignore_value=True)
        with pytest.raises(Refused, match="omit"):
            await t.put("a", "x", ignore_value=True)


async def test_a_sum_in_a_sharded_keyspace_is_a_read_and_a_put() -> None:
    keyspace = Keyspace(n="1")
    async with keyspace.server() as member, connect(member) as client, client.transaction() as t:
        await t.add("n", 2)
    assert keyspace.values == {"n": "3"} and keyspace.commits[0].reads[0].key == b"n"


# ---- Random transactions, compared with a dict -----------------------------------------------------------------------


def visible(snapshot: dict[bytes, Any], own: dict[bytes, bytes | None]) -> dict[bytes, Any]:
    """The pairs that a transaction should see."""
    pairs = {key: pair for key, pair in snapshot.items() if key not in own}
    for key, value in own.items():
        if value is not None:
            old = snapshot.get(key)
            created, version = (old.create_revision, old.version) if old else (UNCOMMITTED, 0)
            pairs[key] = etcd.KeyValue(
                key=key, value=value, create_revision=created, mod_revision=UNCOMMITTED, version=version + 1
            )
    return pairs


def random_range(rng: Random) -> dict[str, Any]:
    """A key, a range or a prefix."""
    first, last = sorted(rng.choices(KEYS, k=2))
    return rng.choice([{"key": first}, {"key": first, "end": last}, {"prefix": "k/"}, {"prefix": ""}])


def random_options(rng: Random, revision: int) -> dict[str, Any]:
    """Options of a read, each in some reads only. `revision`: the latest one."""
    options = {
        "limit": rng.randrange(1, 6),
        "order": rng.choice([*Order]),
        "sort_by": rng.choice([*SortBy]),
        "keys_only": True,
        "count_only": True,
        "min_mod_revision": revision - rng.randrange(8),
        "max_mod_revision": revision - rng.randrange(8),
        "min_create_revision": revision - rng.randrange(8),
        "max_create_revision": revision - rng.randrange(8),
    }
    return {
        name: value
        for name, value in options.items()
        if rng.random() < (0.1 if "revision" in name or name == "count_only" else 0.4)
    }


async def random_transaction(rng: Random, client: AsyncClient, keyspace: Keyspace) -> tuple[bool, bool]:
    """Compare each answer with a dict. Returns if the transaction wrote anything, and if it had a conflict."""
    own: dict[bytes, bytes | None] = {}
    reads: list[dict[str, Any]] = []
    changed: dict[bytes, Any] = {}
    try:
        async with client.transaction() as t:
            await t.get("first")
            snapshot = keyspace.snapshots[-1]
            for number in range(rng.randrange(1, 12)):
                expected = partial(answer, visible(snapshot, own), revision=0)
                what = rng.choice(("range", "range", "range", "scan", "delete", "put", "put"))
                where = random_range(rng)
                if what == "range":
                    options = random_options(rng, keyspace.revision)
                    reads.append(where)
                    found, model = await t.range(**where, **options), expected(Get(**where, **options).message())
                    assert list(found.kvs) == list(map(key_value, model.kvs)), (where, options)
                    assert (found.more, found.count) == (model.more, model.count), (where, options)
                elif what == "scan":
                    reads.append(where)
                    page = rng.randrange(1, 4)
                    model = expected(Get(**where).message())
                    assert [pair async for pair in t.scan(**where, page=page)] == list(map(key_value, model.kvs))
                elif what == "delete":
                    reads.append(where)
                    model = expected(Get(**where).message())
                    where = {"key": "\0", "end": "\0"} if where == {"prefix": ""} else where
                    assert (await t.delete(**where)).deleted == model.count
                    own.update((pair.key, None) for pair in model.kvs)
                else:
                    target = rng.choice(KEYS)
                    await t.put(target, str(number))
                    own[target.encode()] = str(number).encode()
            if rng.random() < 0.3:
                changed = {rng.choice(KEYS).encode(): b"by another"}
                keyspace.write(changed)
    except Conflict:
        conflict = True
    else:
        conflict = False
        values = {key: pair.value for key, pair in snapshot.items()} | changed | own
        assert {key: pair.value for key, pair in keyspace.snapshots[-1].items()} == {
            key: value for key, value in values.items() if value is not None
        }
    was_read = any(within(changed, Get(**read).message()) for read in reads)
    assert conflict == (was_read and bool(own)), (reads, changed, own)
    return bool(own), conflict


@pytest.mark.medium
async def test_random_transactions_give_the_same_answers_as_a_dict() -> None:
    keyspace = Keyspace(first="")
    for number in range(8):
        keyspace.write({KEYS[number].encode(): b""})
    writes = conflicts = 0
    async with keyspace.server() as one, keyspace.server() as other, connect(one, other) as client:
        for seed in range(SEEDS):
            wrote, conflict = await random_transaction(Random(seed), client, keyspace)
            writes += wrote
            conflicts += conflict
    assert writes > SEEDS / 2 and conflicts > SEEDS / 20, (writes, conflicts)


# ---- Failures --------------------------------------------------------------------------------------------------------


async def test_a_lost_reply_never_repeats_a_transfer() -> None:
    """The first member commits and dies. The second one gets the same request, whose reads have changed by then."""
    keyspace = Keyspace(alice="100", bob="50")
    dies = partial(execute_then_hang_up, keyspace)
    async with (
        Server(range=keyspace.range, commit=dies) as one,
        Server(range=keyspace.range, commit=after(1, dies, keyspace.commit)) as other,
        connect(one, other) as client,
    ):
        async with client.transaction() as t:
            await move(t, "alice", "bob", 30)
        assert keyspace.values == {"alice": "70", "bob": "80"}
        assert t.revision == keyspace.revision == 2
        assert len(keyspace.commits) > 1 and len({commit.request for commit in keyspace.commits}) == 1


async def test_the_outcome_is_unknown_only_if_no_member_answers_in_time() -> None:
    keyspace = Keyspace(alice="100", bob="50")
    silent = Server(range=keyspace.range, commit=lambda *_: None)
    async with silent as member, connect(member, timeout=0.3) as client:
        with pytest.raises(OutcomeUnknown):
            async with client.transaction() as t:
                await move(t, "alice", "bob", 30)


async def test_the_outcome_stays_unknown_if_a_repeated_commit_is_refused() -> None:
    """The first call may have been executed, although the second one is refused, for example by other limits."""
    keyspace = Keyspace(alice="100")
    refuse = fails(Status.INVALID_ARGUMENT, "etcdserver: request is too large")
    handler = after(1, partial(execute_then_hang_up, keyspace), refuse)
    async with Server(range=keyspace.range, commit=handler) as member, connect(member) as client:
        with pytest.raises(OutcomeUnknown):
            async with client.transaction() as t:
                await t.put("alice", "0")
        with pytest.raises(TooLarge):
            async with client.transaction() as t:
                await t.put("alice", "1")
    assert keyspace.values == {"alice": "0"}


async def test_a_snapshot_that_is_gone_is_a_clear_error() -> None:
    keyspace = Keyspace(alice="100")
    async with keyspace.server() as member, connect(member) as client:
        with pytest.raises(Compacted, match="taken too long, so its snapshot is gone, and nothing was written"):
            async with client.transaction() as t:
                await t.get("alice")
                keyspace.write({b"bob": b""})
                keyspace.compacted = keyspace.revision
                await t.get("alice")


async def test_a_server_without_sharded_keyspaces_is_not_used_for_one() -> None:
    async with Server() as member, connect(member) as client:
        for call in (client.put("k"), client.watch("k").begin(), client.get("k")):
            with pytest.raises(NotSupported, match="no sharded keyspaces"):
                await call
    assert not member.calls, "a server that ignores the keyspace gets no request"
    with pytest.raises(ValueError, match="invalid characters"):
        AsyncClient("127.0.0.1:1", keyspace="a\n")


@pytest.mark.parametrize("keyspace", [None, b"orders", 7])
def test_the_name_of_a_keyspace_must_be_text(keyspace) -> None:
    with pytest.raises(TypeError, match="omit it for the default keyspace"):
        AsyncClient("127.0.0.1:1", keyspace=keyspace)


# ---- Repeated functions ----------------------------------------------------------------------------------------------


async def test_a_function_runs_again_until_it_has_no_conflict() -> None:
    keyspace = Keyspace(counter="0")
    async with keyspace.server() as member, connect(member) as client:

        @client.transactional
        async def increment(t: Any, key: str) -> int:
            """Increment a counter."""
            value = int((await t.get(key)).value) + 1
            await t.put(key, str(value))
            return value

        results = await asyncio.gather(*(increment("counter") for _ in range(30)))
        assert sorted(results) == list(range(1, 31)) and keyspace.values == {"counter": "30"}
        assert increment.__doc__ == "Increment a counter."
        requests: dict[bytes, set[int]] = {}
        for commit in keyspace.commits:
            requests.setdefault(commit.request, set()).add(commit.first_revision)
        assert len(keyspace.commits) > len(requests) == 30
        assert all(len(ages) == 1 for ages in requests.values()), "all attempts of a function have the same age"


async def test_a_function_with_several_conflicts_locks_its_keys_before_it_reads_them() -> None:
    keyspace = Keyspace(a="0")
    reserved: list[Any] = []

    def reserve(call: ServerCall, message: bytes) -> None:
        reserved.append(etcd.ReserveRequest.FromString(message))
        call.reply(etcd.ReserveResponse(header=header(keyspace.revision), reservation=7).SerializeToString())

    async with (
        Server(range=keyspace.range, commit=keyspace.commit, reserve=reserve) as member,
        connect(member) as client,
    ):

        @client.transactional
        async def loses(t: Any) -> None:
            await t.put("sum", str((await t.get_prefix("a")).count))
            if all(each.without_locks for each in reserved):
                keyspace.write({b"a": b""})

        await loses()
    request = reserved[-1]
    assert len(reserved) == RESERVE_AFTER, "it waits in order from its first conflict on"
    assert len(keyspace.commits) == RESERVE_AFTER + 1 and keyspace.commits[-1].reservation == 7
    assert (request.reads[0].key, request.writes, request.first_revision) == (b"a", [b"sum"], 1)


async def test_a_function_ends_after_the_last_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ostraka.client.attempts.MAX_RETRY_PAUSE", 0)
    keyspace = Keyspace(a="0")
    async with keyspace.server() as member, connect(member) as client:

        async def loses(t: Any) -> None:
            await t.put("a", (await t.get("a")).value)
            keyspace.write({b"a": b""})

        with pytest.raises(Conflict, match=f"all {MAX_ATTEMPTS} attempts"):
            await client.transactional(loses)()
        assert len(keyspace.commits) == MAX_ATTEMPTS


async def test_threads_have_the_same_transactions() -> None:
    keyspace = Keyspace(alice="100", bob="50")
    async with keyspace.server() as member:

        def use() -> None:
            with Client([member.endpoint], keyspace="orders") as client:
                with client.transaction() as t:
                    assert [pair.key for pair in t.scan(prefix="")] == [b"alice", b"bob"]
                    t.put("carol", "1")
                    assert t.range(prefix="", count_only=True).count == 3
                assert t.revision == keyspace.revision
                attempts = []

                @client.transactional
                def take(t: Any, amount: int) -> int:
                    left = int(t.get("alice").value) - amount
                    t.put("alice", str(left))
                    if not attempts:
                        keyspace.write({b"alice": b"90"})
                    attempts.append(left)
                    return left

                assert take(30) == 60 and attempts == [70, 60]
                with pytest.raises(KeyError), client.transaction() as t:
                    t.delete("\0", "\0")
                    raise KeyError

        await asyncio.to_thread(use)
        assert keyspace.values == {"alice": "60", "bob": "50", "carol": "1"}
        assert RANGE in {call.path for call in member.calls}
