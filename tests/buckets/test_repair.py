"""Anti-entropy, tombstones, sessions, and changes of the ring."""

from __future__ import annotations

import os
from collections.abc import Iterable

import msgspec
import pytest
from msgspec.structs import replace

from ostraka.buckets.background import hints
from ostraka.buckets.background import repair as repair_of_buckets
from ostraka.buckets.messages import Beat, Compared, NewerRing, Row, Store, Write
from ostraka.buckets.operations import Assign, ChangeSet, Delete
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Get, Scan, Scanned, Session
from ostraka.buckets.serving.catching_up import MAX_PARTITIONS
from ostraka.buckets.state import kept_hints, peers
from ostraka.buckets.state.recent_writes import RecentWrites
from ostraka.buckets.state.store import row_key
from ostraka.buckets.values import Cell
from ostraka.errors import Corruption, OutcomeUnknown, Refused, TooFewReplicas
from ostraka.model.buckets import Ring, ValueType
from ostraka.model.events import Receive, SaveFailed
from ostraka.model.ids import SECOND
from ostraka.simulation.oracles.buckets import differences

from .cluster import Cluster, decode
from .replicas import SET, add, are_equal, bucket, owners, ready, rows

REGISTER = ValueType.MULTI_VALUE_REGISTER
CHANGED = min(10_000, 4 * int(os.environ.get("OSTRAKA_SEEDS", "50")))
"""The number of keys that each side of a partition changes; 10,000 in `make soak`."""


def put(cluster: Cluster, member: int, key: bytes, value: bytes = b"value") -> None:
    done = cluster.ask(member, Change(1, key, Assign(value)))
    assert isinstance(done, Changed), done


# ---- Anti-entropy ----------------------------------------------------------------------------------------------------


def fill(cluster: Cluster, members: Iterable[int], keys: Iterable[bytes], actor: int) -> None:
    """Store rows directly at these members."""
    for number, key in enumerate(keys, 1):
        row = Row(Cell({actor: number}, (((), (actor, number), b"value" * 20),)))
        for member in members:
            cluster.members[member].replica.data.put(1, key, row)


def observe_rows(cluster: Cluster) -> list[tuple[int, bytes]]:
    """The rows that repairs will send from now on, with their receivers."""
    sent, send = [], cluster.send

    def observed(sender: int, receiver: int, data: bytes) -> None:
        if isinstance(message := decode(data), Store | Compared):
            sent.extend((receiver, key) for key, _ in message.rows)
        send(sender, receiver, data)

    cluster.send = observed
    return sent


@pytest.mark.medium
@pytest.mark.parametrize("source", [1, 2])
def test_a_repair_over_a_thin_link_repeats_little(source):
    """Each message takes longer than the time after which a small one is sent again."""
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    cluster.bandwidth = 100_000
    for number in range(1, 101):
        row = Row(Cell({7: number}, (((), (7, number), bytes(50_000)),)))
        cluster.members[source].replica.data.put(1, b"%d" % number, row)
    cluster.bytes.clear()
    while not are_equal(cluster):
        assert cluster.now < 100 * SECOND, cluster.bytes
        cluster.run(1)
    assert cluster.bytes.total() < 7_500_000


def test_hints_over_a_thin_link_are_sent_once():
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    cluster.divide([1], [2])
    for number in range(40):
        put(cluster, 1, b"%d" % number, bytes(50_000))
    cluster.bandwidth = 56_000  # A message takes longer than the time after which a small one is sent again.
    cluster.bytes.clear()
    cluster.heal()
    cluster.run(50)
    assert are_equal(cluster) and cluster.bytes.total() < 2_200_000


@pytest.mark.medium
@pytest.mark.parametrize("source", [1, 2])
def test_the_messages_of_a_repair_grow_on_a_fast_link(source):
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    for number in range(1, 201):
        row = Row(Cell({7: number}, (((), (7, number), bytes(50_000)),)))
        cluster.members[source].replica.data.put(1, b"%d" % number, row)
    sizes, send = [], cluster.send
    cluster.send = lambda sender, receiver, data: (sizes.append(len(data)), send(sender, receiver, data))
    cluster.run(10)
    assert are_equal(cluster) and next(each for each in sizes if each > 50_000) < 350_000 and max(sizes) > 1_000_000


def test_a_comparison_ends_with_its_ring():
    """Its clocks would count rows that the replica has dropped since."""
    cluster = ready(3, bucket(REGISTER, 1, 1, 1, replicas=3))
    put(cluster, 2, b"key")
    replica, partition = cluster.members[1].replica, partition_of(b"key")
    cluster.run(1)
    cluster.members[2].replica.knowledge(1, partition).adopt({7: 1}, {})
    cluster.members[2].replica.data.changed(1, partition)
    cluster.members[2].step()
    repair_of_buckets.compare(replica, replica.buckets[1], 2, [partition])
    cluster.members[1].step()
    members = cluster.ring.members
    cluster.members[1].step(Receive(3, NewerRing(0, Ring(cluster.ring.epoch + 3, members, members[1:]))))
    cluster.divide([1, 2], [3])
    cluster.run(0.05)
    seen = replica.knowledge(1, partition).seen
    assert not seen or replica.data.row(1, b"key") is not None


def repair(unchanged: int, changed: int, is_new: bool) -> tuple[int, int]:
    """Repair this number of keys on each side, beside unchanged ones. Returns the bytes and the rows sent for it."""
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    fill(cluster, (1, 2), (b"old%d" % number for number in range(unchanged)), 1)
    for member in (1, 2):
        for number in range(member * changed, (member + 1) * changed):
            context = {member + 1: number} if is_new else {1: number + 1, member + 1: number}
            row = Row(Cell(context, (((), (member + 1, number), b"value" * 20),)))
            cluster.members[member].replica.data.put(1, b"%s%d" % (b"new" if is_new else b"old", number), row)
    sent = observe_rows(cluster)
    cluster.bytes.clear()
    assert not are_equal(cluster)
    cluster.run(10)
    assert are_equal(cluster), "the replicas are not equal after 10 seconds"
    return cluster.bytes.total(), len(sent)


@pytest.mark.medium
@pytest.mark.parametrize("is_new", [True, False])
def test_the_traffic_of_a_repair_depends_on_the_difference_alone(is_new):
    """Cassandra's trees have a fixed number of leaves. So one difference among many rows sends hundreds of them."""
    few, _ = repair(1000, 100, is_new)
    many, sent = repair(10_000, 100, is_new)
    assert many < 1.1 * few, f"{few} bytes beside 1,000 unchanged keys, {many} beside 10,000"
    assert sent < 1.2 * 200, "most rows should be sent once, though both replicas compare their data"


@pytest.mark.parametrize("noticed", [True, False])
def test_each_missed_write_is_sent_once_after_a_partition(noticed):
    """Each owner that has it could send it. Only its coordinator does."""
    cluster = ready(3, bucket(REGISTER, 1, 1, 1))
    cluster.divide([1], [2, 3], noticed=noticed)
    cluster.run(4)
    for number in range(120):
        put(cluster, 1 + number % 3, b"%d" % number)
    sent = observe_rows(cluster)
    cluster.heal()
    cluster.run(3)
    assert are_equal(cluster), "the owners that have the writes should send them at once"
    cluster.run(7)
    assert len(sent) == len(set(sent)) == 40 * 2 + 80
    for member in cluster.members.values():
        assert member.replica.status().repair_lag < 10 * SECOND, "the replicas should compare their data again"


def test_missed_writes_of_two_buckets_share_messages():
    first = bucket(REGISTER, 1, 1, 1, replicas=2)
    cluster = ready(2, first, replace(first, number=2))
    cluster.divide([1], [2])
    for number in range(100):
        cluster.ask(1, Change(1 + number % 2, b"%d" % number, Assign(b"")))
    sent = []
    cluster.is_lost = sent.append
    cluster.heal()
    cluster.run(3)
    assert are_equal(cluster) and [len(each.rows) for each in sent if isinstance(each, Store)] == [50, 50]


def test_an_interrupted_delivery_of_missed_writes_continues(monkeypatch):
    """Otherwise, an owner whose link often breaks would get the same writes again and again."""
    for module in (hints, kept_hints):
        monkeypatch.setattr(module, "BATCH_ROWS", 10)
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    cluster.divide([1], [2])
    for number in range(100):
        put(cluster, 1, b"%d" % number)
    cluster.run(5)
    sent = observe_rows(cluster)
    cluster.heal()
    assert cluster.run(5, lambda: len(sent) >= 60)
    cluster.divide([1], [2])
    cluster.run(2)
    cluster.heal()
    cluster.run(10)
    assert are_equal(cluster) and len(sent) <= 110


def receive_hints(cluster: Cluster, member: int, seconds: int) -> None:
    """Let a member get hints without a pause."""
    for _ in range(2 * seconds):
        cluster.members[member].step(Receive(3, Store(1, cluster.ring.epoch, 1, ())))
        cluster.run(0.5)


def test_long_keys_do_not_fill_the_memory_with_recent_writes():
    recent = RecentWrites()
    for key in (b"short", b"long" * 1000):
        recent.add(1, key, 0)
    assert [place for place, _ in recent.since(0)[1]] == [row_key(1, b"short")]


def test_replicas_converge_while_one_always_gets_hints():
    """Members whose requests always reach it too late leave hints for it all the time."""
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    receive_hints(cluster, 2, 1)
    fill(cluster, [1], [b"key"], 1)
    receive_hints(cluster, 2, 60)
    assert are_equal(cluster)


def test_both_replicas_complete_their_comparisons_while_clients_write():
    """One of them gives way to the other. If it always did, it would never know that it has the other's writes."""
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    send = cluster.send
    cluster.send = lambda *sent: None if isinstance(decode(sent[2]), Write) else send(*sent)  # Only repair brings them.
    for number in range(300):
        put(cluster, 1 + number % 2, b"%d" % number)
        cluster.run(0.1)
    for member in cluster.members.values():
        assert member.replica.status().repair_lag < 10 * SECOND


@pytest.mark.medium
@pytest.mark.parametrize("kind", [Store, Compared])
def test_a_repair_sends_large_values_in_small_messages(monkeypatch, kind):
    """Hundreds of values of 1 MiB in one message would exceed the largest frame, which closes the connection."""
    cluster = ready(2, bucket(REGISTER, 1, 1, 1, replicas=2))
    sizes, send = [], cluster.send

    def observed(sender: int, receiver: int, data: bytes) -> None:
        if isinstance(decode(data), kind):
            sizes.append(len(data))
        send(sender, receiver, data)

    monkeypatch.setattr(cluster, "send", observed)
    monkeypatch.setattr(peers, "MAX_MESSAGE_BYTES", 512 << 10)
    fill(cluster, (1, 2), (b"old%d" % number for number in range(200)), 1)
    keys = [key for key in (b"%d" % number for number in range(3000)) if partition_of(key) < 6]
    for number, key in enumerate(keys, 1):
        row = Row(Cell({2: number}, (((), (2, number), bytes(20_000)),)))
        cluster.members[1].replica.data.put(1, key, row)
    cluster.run(10)
    assert are_equal(cluster) and 0 < max(sizes) < 600_000


@pytest.mark.medium
@pytest.mark.timeout(300 + CHANGED // 10)
def test_replicas_are_equal_30_seconds_after_a_partition():
    """Both sides have changed many keys. Half of these keys were changed on both sides."""
    cluster = ready(5, bucket(SET, 1, 1, 1, replicas=5))
    cluster.divide([1, 2], [3, 4, 5])
    done: list[Changed] = []
    for number in range(CHANGED):
        for member, first, name in ((1, 0, b"left"), (3, CHANGED // 2, b"right")):
            cluster.members[member].ask(Change(1, b"%d" % (first + number), ChangeSet((name,))), done.append)
        cluster.run(30 / CHANGED)
    cluster.run(1)
    assert len(done) == 2 * CHANGED and all(isinstance(each, Changed) for each in done)
    cluster.heal()
    replicas = {number: member.replica for number, member in cluster.members.items()}
    assert any(cluster.run(1) or not differences(replicas, cluster.buckets) for _ in range(30))
    for number in range(CHANGED + CHANGED // 2):
        value = cluster.ask(5, Get(1, b"%d" % number)).value
        assert value == (b"left",) * (number < CHANGED) + (b"right",) * (number >= CHANGED // 2)


def test_a_damaged_row_is_an_error_and_not_a_missing_key():
    """Riak took a damaged copy for a missing one, and repair then deleted the others. (riak_kv#679)"""
    cluster = ready(3, bucket(SET, 1, 3, 3))
    cluster.ask(1, add(b"x"))
    cluster.members[1].table.put(row_key(1, b"key"), b"\xc1")
    with pytest.raises(Corruption):
        cluster.ask(1, Get(1, b"key"))


def test_a_scan_reads_a_limited_number_of_rows():
    """Deleted keys count, so that many tombstones never make a request slow."""
    cluster = ready(3, bucket(REGISTER, 2, 2, 2))
    keys = [key for key in (b"%d" % number for number in range(6000)) if partition_of(key) == 0][:60]
    for number, key in enumerate(keys):
        done = cluster.ask(1 + number % 3, Change(1, key, Assign(b"value")))
        if number % 3:
            cluster.ask(1, Change(1, key, Delete(), done.seen))
    found, after, replies = [], None, 0
    while True:
        reply = cluster.ask(2, Scan(1, 0, after, limit=10))
        assert isinstance(reply, Scanned) and len(reply.rows) <= 10
        found += [key for key, _, _ in reply.rows]
        after, replies = reply.next, replies + 1
        if after is None:
            break
    assert sorted(found) == sorted(keys[::3])
    assert replies >= 6


def test_a_scan_for_a_backup_waits_for_all_owners_that_can_be_reached():
    """A request may have had a lower durable W than the bucket. Then only one of them has the write."""
    cluster = ready(3, bucket(REGISTER, 2, 2, 2))
    scan = Scan(1, partition_of(b"key"), read=2, waits=True)
    for member in (2, 3):
        fill(cluster, [member], [b"key"], member)
        assert member in cluster.ask(1, scan).rows[0][2].context
    cluster.members[3].crash()
    assert cluster.ask(1, scan).rows, "two owners are enough"


def test_a_scan_reads_a_limited_number_of_bytes():
    """Otherwise a reply with large values would be larger than the members' connections allow."""
    cluster = ready(3, bucket(REGISTER, 2, 2, 2))
    keys = [key for key in (b"%d" % number for number in range(1000)) if partition_of(key) == 0][:8]
    for key in keys:
        put(cluster, 1, key, bytes(400_000))
    found, after = [], None
    while after is not None or not found:
        reply = cluster.ask(2, Scan(1, 0, after, limit=1000))
        assert len(reply.rows) <= 3
        found += [key for key, _, _ in reply.rows]
        after = reply.next
    assert sorted(found) == sorted(keys)


def test_a_value_that_is_too_large_only_shrinks(monkeypatch):
    """Otherwise a set could become larger than a message between members, which would break their connections."""
    monkeypatch.setattr("ostraka.buckets.state.data.MAX_ROW_BYTES", 1000)
    cluster = ready(3, bucket(SET, 2, 2, 2))
    elements = [b"%d" % number * 100 for number in range(10)]
    results = [cluster.ask(1, Change(1, b"key", ChangeSet((each,), ()))) for each in elements]
    assert isinstance(results[0], Changed) and isinstance(results[-1], Refused)
    shrunk = cluster.ask(1, Change(1, b"key", ChangeSet((), (elements[0],))))
    assert isinstance(shrunk, Changed) and elements[0] not in shrunk.value and elements[1] in shrunk.value


# ---- Tombstones ------------------------------------------------------------------------------------------------------


def test_a_tombstone_remains_until_all_owners_have_it():
    """In Cassandra, deleted data returns if a replica was away for longer than `gc_grace`."""
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.ask(1, add(b"x", write=3))
    cluster.run(1)
    cluster.members[3].crash()
    cluster.ask(1, Change(1, b"key", Delete(), cluster.ask(1, Get(1, b"key")).seen))
    cluster.run(60)
    assert cluster.members[1].replica.status().tombstones == 1
    cluster.members[3].start()
    cluster.run(30)
    for member in cluster.members:
        assert cluster.members[member].replica.status().tombstones == 0, "all owners have confirmed the tombstone"
        assert not rows(cluster, member)
    assert cluster.ask(3, Get(1, b"key", read=1)).value is None


def test_late_messages_do_not_bring_back_a_key_whose_tombstone_was_removed():
    cluster = ready(3, bucket(SET, 2, 2, 2))
    late, deliver = [], cluster.send

    def keep(*sent) -> None:
        late.append(sent)
        deliver(*sent)

    cluster.send = keep
    done = cluster.ask(1, add(b"x"))
    cluster.ask(1, Change(1, b"key", Delete(), done.seen))
    cluster.run(30)
    assert not rows(cluster, 2)
    for sender, receiver, data in list(late):
        message = decode(data)
        if isinstance(message, Write) and message.delta is not None and message.delta.added:
            cluster.members[receiver].step(Receive(sender, message))
    cluster.run(1)
    for member in cluster.members:
        assert cluster.ask(member, Get(1, b"key", read=1)).value is None


def test_a_late_hint_does_not_bring_back_an_element_of_a_key_that_was_created_again():
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, second, third = owners(cluster, b"key")
    [helper] = cluster.members.keys() - {first, second, third}
    cluster.divide([first, helper], [second, third])
    done = cluster.ask(first, add(b"x"))
    assert cluster.members[helper].replica.hints.count, "the element should be on the fallback"
    cluster.divide([first, second, third], [helper])
    cluster.ask(first, Change(1, b"key", Delete(), done.seen, write=3))
    cluster.run(30)
    assert not rows(cluster, second), "the tombstone should be removed"
    cluster.ask(second, add(b"new", write=3))
    cluster.heal()
    cluster.run(10)
    assert cluster.members[helper].replica.hints.count == 0
    for member in cluster.members:
        assert cluster.ask(member, Get(1, b"key", read=1)).value == (b"new",)


def test_a_late_tombstone_does_not_delete_a_key_that_was_created_again(monkeypatch):
    """Such a tombstone from a fallback looked newer in Riak, and deleted the new value. (riak_kv#1094)"""
    cluster = ready(4, bucket(SET, 1, 2, 1))
    first, second, third = owners(cluster, b"key")
    [helper] = cluster.members.keys() - {first, second, third}
    done = cluster.ask(first, add(b"x", write=3))
    cluster.divide([first, helper], [second, third])
    assert isinstance(cluster.ask(first, Change(1, b"key", Delete(), done.seen)), Changed)
    assert cluster.members[helper].replica.hints.count, "the tombstone should be on the fallback"
    cluster.divide([first, second, third], [helper])
    cluster.run(30)
    assert not rows(cluster, second), "the tombstone should be removed"
    assert cluster.ask(second, add(b"new")).value == (b"new",)
    cluster.heal()
    cluster.run(10)
    assert cluster.members[helper].replica.hints.count == 0
    assert cluster.ask(second, Get(1, b"key", read=3)).value == (b"new",)


# ---- Sessions --------------------------------------------------------------------------------------------------------


def cut_off(session: Session | None) -> tuple[Cluster, Changed]:
    """Member 1 has a write that member 2 lacks, since all messages between them were lost."""
    cluster = ready(2, bucket(SET, 1, 1, 1, replicas=2))
    cluster.divide([1], [2], noticed=False)
    done = cluster.ask(1, add(b"x", session=session))
    cluster.run(0.1)
    return cluster, done


def test_a_session_reads_its_own_writes():
    cluster, done = cut_off(Session())
    assert cluster.ask(2, Get(1, b"key")).value is None, "without the session, the write is not seen"
    assert isinstance(cluster.ask(2, Get(1, b"key", session=done.session)), TooFewReplicas)
    cluster.heal()
    assert cluster.ask(2, Get(1, b"key", session=done.session)).value == (b"x",), "the replica fetches it first"


def test_a_scan_belongs_to_its_session():
    cluster, done = cut_off(Session())
    part = partition_of(b"key")
    assert isinstance(cluster.ask(2, Scan(1, part, session=done.session)), TooFewReplicas)
    scanned = cluster.ask(1, Scan(1, part, session=Session()))
    assert isinstance(cluster.ask(2, Get(1, b"key", session=scanned.session)), TooFewReplicas)
    cluster.heal()
    assert [row[:2] for row in cluster.ask(2, Scan(1, part, session=done.session)).rows] == [(b"key", (b"x",))]


def test_a_session_does_not_wait_while_another_member_gets_hints():
    cluster, done = cut_off(Session())
    cluster.heal()
    receive_hints(cluster, 1, 5)
    assert cluster.ask(2, Get(1, b"key", session=done.session), seconds=0.5).value == (b"x",)


def test_a_replica_recognizes_sessions_with_writes_that_it_lacks():
    """Sessions without a signature can be invented."""
    cluster, done = cut_off(Session())
    invented = [Session(((*place, {7: 1}),)) for place in ((1, 0), (1, 64), (1, -1), (1 << 40, 0))]
    first, second = (member.replica for member in cluster.members.values())
    assert first.has_seen(done.session) and not second.has_seen(done.session)
    assert not any(first.has_seen(each) for each in invented)


def test_a_session_has_a_limited_size():
    session = Session(tuple((1, partition, {1: 1}) for partition in range(MAX_PARTITIONS + 1)))
    refused = ready(1, bucket(SET, 1, 1, 1, replicas=1)).ask(1, Get(1, b"key", session=session))
    assert isinstance(refused, Refused) and "begin a new session" in str(refused)


def test_a_session_notices_a_write_that_was_lost_on_its_way():
    """The second write arrives. So the replica has the newest one of the session, and still lacks the first."""
    cluster, first = cut_off(Session())
    key = next(key for key in map(b"%d".__mod__, range(999)) if partition_of(key) == partition_of(b"key"))
    cluster.cut.clear()
    second = cluster.ask(1, Change(1, key, ChangeSet((b"y",)), session=first.session, write=2))
    cluster.divide([1], [2], noticed=False)
    assert cluster.ask(2, Get(1, key)).value == (b"y",)
    assert isinstance(cluster.ask(2, Get(1, b"key", session=second.session)), TooFewReplicas)


def test_a_session_never_reads_an_older_state():
    cluster, _ = cut_off(None)
    read = cluster.ask(1, Get(1, b"key", session=Session()))
    cluster.heal()
    assert cluster.ask(2, Get(1, b"key", session=read.session)).value == (b"x",)


def test_the_writes_of_a_session_keep_their_order():
    """The second write removes what the first one has added, at a member that has not seen it."""
    cluster, done = cut_off(Session())
    cluster.heal()
    remove = Change(1, b"key", ChangeSet((), (b"x",)), session=done.session)
    assert isinstance(cluster.ask(2, remove), Changed)
    cluster.run(5)
    assert cluster.ask(1, Get(1, b"key")).value is None


def test_a_write_brings_what_its_session_has_seen():
    """A comment is never seen before the post that it answers, not even on another key."""
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.divide([1], [2, 3], noticed=False)
    post = cluster.ask(1, Change(1, b"post", ChangeSet((b"hello",)), session=Session()))
    comment = cluster.ask(1, Change(1, b"comment", ChangeSet((b"hi",)), session=post.session))
    assert isinstance(comment, Changed)
    row = cluster.members[1].replica.data.row(1, b"comment")
    cluster.members[2].replica.data.put(1, b"comment", row)  # Only the comment has arrived there.
    reader = cluster.ask(2, Get(1, b"comment", session=Session()))
    assert reader.value == (b"hi",)
    assert cluster.ask(2, Get(1, b"post")).value is None
    cluster.heal()
    assert cluster.ask(2, Get(1, b"post", session=reader.session)).value == (b"hello",)


# ---- Members ---------------------------------------------------------------------------------------------------------


@pytest.mark.medium
def test_a_partition_that_moves_away_and_back_loses_no_write():
    """In Riak, the node coordinated writes under its old id before it had its data again. (riak_kv#127)"""
    cluster = ready(4, bucket(SET, 1, 1, 1))
    written: dict[bytes, set[bytes]] = {}
    for turn in range(4):
        cluster.change_ring([1, 2, 3, 4] if turn % 2 else [2, 3, 4])
        for number in range(40):
            key, element = b"key%d" % (number % 8), b"%d.%d" % (turn, number)
            done = cluster.ask(1 + number % 4, Change(1, key, ChangeSet((element,))))
            if turn % 2 and number == 0 and isinstance(done, OutcomeUnknown):  # Member 1 did not know that it had left.
                done = cluster.ask(2, Change(1, key, ChangeSet((element,))))
            assert isinstance(done, Changed), done
            written.setdefault(key, set()).add(element)
            cluster.run(0.05)
        assert cluster.run(30, cluster.finish_ring_change), "the ring change does not end"
    cluster.run(10)
    for key, elements in written.items():
        for member in cluster.members:
            assert set(cluster.ask(member, Get(1, key)).value) == elements


def test_a_member_that_leaves_hands_over_what_only_it_has():
    cluster = ready(4, bucket(SET, 1, 1, 1))
    first, *others = owners(cluster, b"key")
    cluster.divide([first], sorted(cluster.members.keys() - {first}), noticed=False)
    assert isinstance(cluster.ask(first, add(b"x")), Changed)
    cluster.change_ring(cluster.members.keys() - {first})
    cluster.run(10)
    assert not cluster.finish_ring_change(), "nobody has the data of the member that leaves"
    cluster.heal()
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.members[first].crash()
    cluster.run(5)
    assert cluster.ask(others[0], Get(1, b"key", read=2)).value == (b"x",)


def test_a_member_with_a_new_disk_writes_under_a_new_id():
    """A Riak node began to count at 1 again under its old id. So others took its new writes for old ones."""
    cluster = ready(3, bucket(SET, 1, 2, 2))
    for number in range(5):
        cluster.ask(1, add(b"%d" % number))
    new = cluster.replace(1)
    assert cluster.run(30, cluster.finish_ring_change)
    assert cluster.ask(new, add(b"new")).value == (b"0", b"1", b"2", b"3", b"4", b"new")
    cluster.run(5)
    assert are_equal(cluster)


@pytest.mark.parametrize("is_changing", [False, True])
def test_a_member_without_its_data_takes_no_part_in_reads(is_changing):
    """The disk is empty, but the member has its old id. Its answers would hide acknowledged writes."""
    cluster = ready(3, bucket(SET, 2, 2, 2))
    cluster.members[3].crash()
    cluster.ask(1, add(b"x"))
    cluster.members[1].crash()
    cluster.members[3].start()
    blank = cluster.members[1]
    blank.disk, blank.records, blank.flushed = 12345, [], type(blank.flushed)()
    cluster.divide([2], [1, 3], noticed=False)
    blank.start()
    if is_changing:
        cluster.change_ring([1, 2, 3])
    cluster.run(5)
    for request in (Get(1, b"key"), Scan(1, partition_of(b"key"), read=2, waits=True)):
        assert isinstance(cluster.ask(3, request), TooFewReplicas), "the only copy is on member 2"
    cluster.heal()
    cluster.run(10)
    assert cluster.ask(1, Get(1, b"key")).value == (b"x",)
    assert cluster.ask(1, add(b"y")).value == (b"x", b"y")
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key")).value == (b"x", b"y")


def test_a_crash_before_the_save_leaves_no_trace():
    """Nobody may see a write before it is saved, because its number is given to another write after the crash."""
    cluster = ready(3, bucket(SET, 1, 1, 1))
    cluster.run(3)  # The actors are confirmed.
    answers: list = []
    member = cluster.members[1]
    member.ask(add(b"x"), answers.append)
    member.ask(Get(1, b"key"), answers.append)
    member.saves.clear()  # Nothing of the save reaches the disk.
    assert not answers
    member.crash()
    member.start()
    cluster.run(1)
    assert cluster.ask(1, add(b"y")).value == (b"y",)
    cluster.run(5)
    assert cluster.ask(2, Get(1, b"key")).value == (b"y",)


def test_a_failed_disk_answers_all_requests():
    cluster = ready(3, bucket(SET, 1, 1, 1))
    answers: list = []
    member = cluster.members[1]
    member.ask(add(b"x"), answers.append)
    member.step(SaveFailed("the disk is broken"))
    assert [type(each) for each in answers] == [OutcomeUnknown]
    member.ask(add(b"y"), answers.append)
    assert [type(each) for each in answers] == [OutcomeUnknown, TooFewReplicas]


def test_members_that_left_the_ring_do_not_answer_each_other_for_ever(monkeypatch):
    """Heartbeats cross a change of the ring: then both sides know the other one as no member."""
    cluster = ready(4, bucket(SET, 1, 1, 1, replicas=2))
    cluster.change_ring([1, 2])
    assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(3)
    beat = cluster.members[3].replica.incarnation
    cluster.members[4].step(Receive(3, Beat(cluster.ring.epoch, True, 0, beat)))  # A late message.
    sent: list[tuple[int, int]] = []
    send = cluster.send
    monkeypatch.setattr(cluster, "send", lambda *message: (sent.append(message[:2]), send(*message)))
    cluster.run(5)
    assert (3, 4) not in sent and (4, 3) not in sent
    assert {(1, 3), (3, 1)} <= set(sent), "members outside the ring know which owners can be reached"


def test_the_repair_lag_is_that_of_shared_partitions():
    """After a change of the ring, a replica no longer compares some partitions. A new bucket hides no old lag."""
    cluster = ready(4, bucket(SET, 1, 1, 1, replicas=2))
    for ring in ([1, 2, 3], [1, 2, 3, 4]):
        cluster.change_ring(ring)
        assert cluster.run(30, cluster.finish_ring_change)
    cluster.run(30)
    assert max(each.replica.status().repair_lag for each in cluster.members.values()) < 10 * SECOND
    cluster.divide([1], [2, 3, 4])
    cluster.run(30)
    cluster.buckets += (msgspec.structs.replace(cluster.buckets[0], name="other", number=2),)
    cluster.tell_all()
    cluster.run(1)
    assert cluster.members[2].replica.status().repair_lag > 25 * SECOND
