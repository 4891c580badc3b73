"""No request needs unbounded memory, or work that grows faster than the request and the data that it uses."""

from __future__ import annotations

import gc
import sys
import tracemalloc
from itertools import chain
from random import Random

import pytest

from ostraka.database import mvcc, results
from ostraka.database.commands import Compare, DeleteRange, Put, Range, Txn
from ostraka.database.error_messages import RESULTS_TOO_LARGE, TOO_MANY_REQUESTS
from ostraka.errors import Overloaded, Refused
from ostraka.model.ids import SECOND
from ostraka.model.machine import Change
from ostraka.sharding import balancing, read_memory
from ostraka.sharding.commands import (
    OMITTED,
    Busy,
    Execute,
    ExecuteWithinLimits,
    KeyRange,
    Prepare,
    Prepared,
    ReadAt,
    Resolve,
    Write,
    encode,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.groups import earlier_commands, overlay, shard, sorted_keys
from ostraka.sharding.groups.locks import Locks, contains, overlap
from ostraka.sharding.groups.overlay import DELETION_TOO_LARGE
from ostraka.sharding.groups.rows import PreparedTxn
from ostraka.sharding.reads import RANGE_TOO_LARGE
from tests.database.dict_table import DictTable

from .filled_group import do, group_with
from .local_group import LocalGroup, make_ledger_shard, txn
from .local_keyspace import LEDGER, RIGHT, LocalKeyspace

ALL = Range(b"\0", b"\0")
LARGE = bytes(100_000)


@pytest.fixture(params=[11, 12, 13])
def keyspace(request):
    """A keyspace in a cluster that is being upgraded, or has been."""
    keyspace = LocalKeyspace()
    keyspace.coordinator = Coordinator(LEDGER, (LEDGER, RIGHT), 1, 1, lambda: request.param)
    return keyspace


def count(keyspace):
    return keyspace.run(keyspace.coordinator.read(Range(b"\0", b"\0", count_only=True))).count


def peak_of(action):
    """The result of an action, and the most bytes that it has allocated."""
    tracemalloc.start()
    try:
        return action(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def calls_of(action):
    """The number of function calls of an action, as a measure of its work."""
    calls = []
    gc.disable()  # A collection would run the finalizers of earlier tests.
    sys.setprofile(lambda frame, event, value: calls.append(None))
    try:
        action()
    finally:
        sys.setprofile(None)
        gc.enable()
    return len(calls)


def many_reads(*first):
    """A transaction that reads the key `a` 4,032 times."""
    return Txn((), (*first, *[Txn((), (Range(b"a"),) * 64)] * 63))


# ---- Results ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("writes", [(), (Put(b"b"),), (Put(b"z"),), (Put(b"z"), Put(b"a", LARGE))], ids=len)
def test_too_large_results_are_refused_before_they_are_built(keyspace, writes, monkeypatch):
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 1 << 20)
    do(keyspace, Put(b"a", LARGE))
    reply, peak = peak_of(lambda: do(keyspace, many_reads(*writes)))
    assert reply == RESULTS_TOO_LARGE and peak < 8 << 20
    keyspace.advance(SECOND)
    assert count(keyspace) == 1 and not any(keyspace.locks().values())


@pytest.mark.medium
def test_an_entry_of_an_older_member_gets_its_locks_without_its_results():
    """Older members have executed it. So it must have the same effect."""
    group = group_with([(b"a", LARGE)])
    command = many_reads(Put(b"b", b"1"), Txn((), (*[Range(b"a")] * 2000, Range(b"c", b"e"))))
    reply, peak = peak_of(lambda: group.do(Execute(txn(2), 2, command)))
    assert reply.response == OMITTED and peak < 8 << 20
    assert group.do(Prepare(txn(2, 2), 2, (), (Write(b"d", b"", 0),))) == Busy(txn(2), 2)
    group.do(Resolve(((txn(2), 3),)))
    assert group.get(b"b", 3) == b"1"


def test_only_the_coordinator_builds_large_results(keyspace):
    replies = []
    keyspace.groups[LEDGER].observers.append(lambda entry, outcome: replies.extend(chain(*outcome.replies)))
    first = do(keyspace, Put(b"a", LARGE)).revision
    done = do(keyspace, Txn((), (Range(b"a"), Put(b"a", LARGE + b"!", prev_kv=True), Range(b"a"))))
    before, put, after = done.responses
    assert before.kvs == (put.previous,) and (put.previous.value, put.previous.mod_revision) == (LARGE, first)
    assert (after.kvs[0].value, after.kvs[0].mod_revision) == (LARGE + b"!", done.revision)
    assert do(keyspace, DeleteRange(b"a", b"b", prev_kv=True)).previous == after.kvs
    assert max(map(len, replies)) < 100


@pytest.mark.medium
def test_results_that_grow_after_the_check_of_an_upgrading_cluster_are_refused(keyspace, monkeypatch):
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 1 << 20)
    works = keyspace.coordinator.execute(Put(b"a", LARGE)), keyspace.coordinator.execute(many_reads(Put(b"b")))
    assert keyspace.finish(*map(keyspace.start, works))[1] == RESULTS_TOO_LARGE
    keyspace.advance(SECOND)
    assert count(keyspace) == 1 and not any(keyspace.locks().values())


def test_a_transaction_loads_only_what_it_needs(keyspace, monkeypatch):
    for name in b"abcxyz":
        do(keyspace, Put(bytes([name]), LARGE))
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 150_000)
    assert do(keyspace, Txn((), (Range(b"\0", b"\0", count_only=True), Range(b"z")))).responses[0].count == 6
    assert do(keyspace, Txn((Compare(b"a", b"\0", relation=1),), (Put(b"a"), Put(b"z")))).succeeded
    assert do(keyspace, DeleteRange(b"a", b"\0")).deleted == 6


# ---- Deletions -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("end", [b"b", b"\0"], ids=["one group", "two groups"])
def test_a_too_large_deletion_is_refused_and_smaller_ones_work(keyspace, end, monkeypatch):
    monkeypatch.setattr(overlay, "MAX_DELETED_BYTES", 500_000)
    for number in range(8):
        do(keyspace, Put(b"a%d" % number + LARGE))
    assert (
        do(keyspace, DeleteRange(b"a", end)) == do(keyspace, Txn((), (DeleteRange(b"a", end),))) == DELETION_TOO_LARGE
    )
    with pytest.raises(Refused, match="delete smaller ranges"):
        keyspace.run(keyspace.coordinator.commit(0, (), (DeleteRange(b"a", end),), b"request"))
    assert max(len(encode(command)) for command in keyspace.proposed) < 150_000 and count(keyspace) == 8
    assert do(keyspace, DeleteRange(b"a4", end)).deleted == do(keyspace, DeleteRange(b"a", end)).deleted == 4


def test_the_deletions_of_one_entry_are_limited_together(monkeypatch):
    monkeypatch.setattr(earlier_commands, "MAX_ENTRY_DELETED_BYTES", 150_000)
    group = group_with([(name + LARGE, b"") for name in (b"a", b"b", b"c")])
    commands = [ExecuteWithinLimits(txn(2, name), 2, DeleteRange(bytes([name]), bytes([name + 1]))) for name in b"abc"]
    assert [reply == TOO_MANY_REQUESTS for reply in group.submit(*commands)] == [False, False, True]
    group.do(Resolve(tuple((command.txn, 3) for command in commands[:2])))
    assert group.do(commands[2]).response.deleted == 1


def test_large_deletions_wait_for_the_end_of_earlier_ones(monkeypatch):
    monkeypatch.setattr(earlier_commands, "MAX_ENTRY_DELETED_BYTES", 150_000)
    group = group_with([(b"a" + LARGE, b""), (b"b" + LARGE, b""), (b"c" + LARGE, b""), (b"d", b"")])
    commands = [ExecuteWithinLimits(txn(2, name), 2, DeleteRange(bytes([name]), bytes([name + 1]))) for name in b"abcd"]
    assert [group.do(command) == TOO_MANY_REQUESTS for command in commands] == [False, False, True, False]
    group.do(Resolve(((commands[0].txn, 3),)))
    assert group.do(commands[2]).response.deleted == 1


@pytest.mark.parametrize("is_commit", [False, True])
def test_large_deletions_in_several_groups_share_the_memory_of_their_member(keyspace, is_commit, monkeypatch):
    for name in b"abxy":
        do(keyspace, Put(bytes([name]) + LARGE))
    monkeypatch.setattr(read_memory, "SMALL_READ_BYTES", 500_000)
    coordinator, deletion = keyspace.coordinator, DeleteRange(b"a", b"z")
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 5_000_000)
    other = coordinator.commit(0, (), (deletion,), b"request") if is_commit else coordinator.execute(deletion)
    with pytest.raises(Overloaded):
        keyspace.finish(keyspace.start(coordinator.execute(DeleteRange(b"0", b"z"))), keyspace.start(other))
    keyspace.advance(SECOND)
    assert count(keyspace) == 0


@pytest.mark.parametrize("last", [b"d", b"z"], ids=["one group", "two groups"])
def test_the_values_that_puts_keep_are_limited_like_deleted_keys(keyspace, last, monkeypatch):
    monkeypatch.setattr(overlay, "MAX_DELETED_BYTES", 50_000)
    puts = [Put(key, ignore_value=True) for key in (b"a", last)]
    for put in puts:
        do(keyspace, Put(put.key, LARGE))
    assert "ignore_value" in do(keyspace, Txn((), tuple(puts))).message
    assert do(keyspace, Txn((), (puts[0], Put(last, LARGE)))).succeeded


def test_a_deletion_does_not_hold_all_deleted_values():
    group = group_with([(b"a%d" % number, LARGE) for number in range(50)])
    commands = Execute(txn(2), 2, DeleteRange(b"a", b"b")), Resolve(((txn(2), 3),))
    assert peak_of(lambda: group.submit(*commands))[1] < 1_000_000
    assert [change.old is mvcc.UNREAD for change in group.changes] == [True] * 50


def test_the_samples_of_long_keys_are_short():
    sampler = balancing.Sampler(0)
    changes = ([Change(1, b"%d" % number + LARGE, None, None)] for number in range(1600))
    assert peak_of(lambda: [sampler.observe(each) for each in changes])[1] < 1_000_000


# ---- Ranges ----------------------------------------------------------------------------------------------------------


def test_a_range_of_the_past_is_read_in_parts(monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 100)
    group = group_with([(b"a%d" % number, LARGE) for number in range(9)])
    group.submit(Execute(txn(2), 2, DeleteRange(b"a", b"b")), Resolve(((txn(2), 3),)))
    found = group.read(ReadAt(Range(b"a", b"b"), 2))
    assert (len(found.kvs), found.next) == (2, b"a1\0")


def test_keys_count_for_the_size_of_a_range_and_ranges_share_their_memory(keyspace, monkeypatch):
    for name in b"abxy":
        do(keyspace, Put(bytes([name]) + LARGE))
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    monkeypatch.setattr(read_memory, "SMALL_READ_BYTES", 150_000)
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 500_000)
    started = [keyspace.start(keyspace.coordinator.read(ALL)) for _ in range(3)]
    with pytest.raises(Overloaded):
        keyspace.finish(*started)
    assert any(getattr(found, "count", 0) == 4 for [found] in started)
    assert keyspace.run(keyspace.coordinator.read(ALL)).count == 4, "the memory is free again"
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 350_000)
    assert keyspace.run(keyspace.coordinator.read(ALL)) == RANGE_TOO_LARGE


# ---- Work ------------------------------------------------------------------------------------------------------------


def spans(size, letter=b"a"):
    return tuple(KeyRange(letter + b"%05d" % number, letter + b"%05dz" % number) for number in range(size))


def puts(size, letter=b"b"):
    return tuple(Write(letter + b"%05d" % number, b"", number) for number in range(size))


def writes_beside_ranges(size):
    return [Prepare(txn(1), 1, spans(size), ()), Prepare(txn(1, 2), 1, (), puts(size))]


def single_writes_beside_single_ranges(size):
    parts = [((keys,), ()) for keys in spans(size)] + [((), (write,)) for write in puts(size)]
    return [Prepare(txn(1, number), 1, *part) for number, part in enumerate(parts)]


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1], ids=["ranges first", "writes first"])
@pytest.mark.parametrize("commands", [writes_beside_ranges, single_writes_beside_single_ranges])
def test_the_work_for_locks_grows_like_their_number(commands, order):
    def work(size):
        group = LocalGroup(make_ledger_shard)
        return calls_of(lambda: {*map(type, group.submit(*commands(size)[::order]))} == {Prepared} or pytest.fail())

    assert work(800) < 6 * work(200)


def deletions_and_puts(coordinator, size):
    return coordinator.commit(0, (), [*puts(size), *[DeleteRange(*keys) for keys in spans(size)]], b"request")


def overlapping_reads(coordinator, size):
    for letter in (b"a", b"c"):  # Keys in the ranges, and as many later changes.
        yield from coordinator.commit(0, (), puts(size, letter), letter)
    return (yield from coordinator.commit(2, [KeyRange(keys.start, b"b") for keys in spans(size)], puts(1), b"request"))


def puts_and_ranges(coordinator, size):
    operations = [each for start, end in spans(size) for each in (Put(start), Range(start, end))]
    return coordinator.execute(Txn((), (*operations, Put(b"z"))))


@pytest.mark.slow
@pytest.mark.parametrize("request_of", [deletions_and_puts, overlapping_reads, puts_and_ranges])
def test_the_work_for_a_request_grows_like_its_size(request_of):
    def work(size):
        keyspace = LocalKeyspace()
        return calls_of(lambda: keyspace.run(request_of(keyspace.coordinator, size)))

    assert work(800) < 6 * work(200)


def test_a_large_later_change_is_not_read_again_for_each_range(monkeypatch):
    group = group_with([(keys.start, b"") for keys in spans(100)])
    group.submit(Execute(txn(2), 2, Put(b"b", LARGE)), Resolve(((txn(2), 3),)))
    decode, sizes = mvcc.decode_pair, []
    monkeypatch.setattr(mvcc, "decode_pair", lambda row: sizes.append(len(row)) or decode(row))
    assert isinstance(group.do(Prepare(txn(2, 2), 2, spans(100), ())), Prepared)
    assert sum(sizes) < 2 * len(LARGE)


def test_puts_of_an_etcd_transaction_read_nothing_and_cost_about_as_much_as_a_commit():
    writes = (*puts(500), *puts(500, b"z"))
    one, other = LocalKeyspace(), LocalKeyspace()
    commit = calls_of(lambda: one.run(one.coordinator.commit(0, (), writes, b"request")))
    assert calls_of(lambda: do(other, Txn((), tuple(Put(write.key) for write in writes)))) < 1.7 * commit
    assert [command.reads for command in other.proposed if isinstance(command, Prepare)] == [()]


@pytest.mark.parametrize("seed", range(5))
def test_the_indexes_of_locks_find_the_same_conflicts_as_a_comparison_of_all(seed, monkeypatch):
    rng, locks, held = Random(seed), Locks(DictTable()), {}
    monkeypatch.setattr(sorted_keys, "MAX_INSERTED_KEYS", 1 + seed)

    def name():
        return b"%02d" % rng.randrange(60)

    for number in range(400):
        reads = [KeyRange(key, rng.choice((key + b"\0", key + b"z", name(), b""))) for key in (name(), name())]
        reads = tuple(keys for keys in reads[: rng.randrange(3)] if overlap(keys, keys))
        writes = tuple(Write(name(), b"", 0) for _ in range(rng.randrange(3)))
        blockers = [
            holder
            for holder, other in held.items()
            if any(contains(keys, write.key) for keys in reads for write in other.writes)
            or any(contains(keys, write.key) for keys in other.reads for write in writes)
            or {write.key for write in writes} & {write.key for write in other.writes}
        ]
        assert locks.conflict(reads, writes) == min(blockers, default=None)
        if not blockers:
            held[txn(1, number)] = PreparedTxn(1, reads, writes, Prepared(1))
            locks.add(txn(1, number), held[txn(1, number)])
        if held and rng.random() < 0.4:
            assert held.pop(holder := rng.choice(list(held))) == locks.remove(holder)
