"""The contract between an engine and its driver, one rule in each test. (model/effects.py)"""

from __future__ import annotations

from unittest.mock import ANY

import msgspec
import pytest

from ostraka.errors import (
    Corruption,
    NotExecuted,
    NotLeader,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    StorageError,
)
from ostraka.model import effects, events
from ostraka.model.effects import Named, Why
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members, Request, SnapshotMeta
from ostraka.node.basics.state_location import APPLIED, Descriptor
from ostraka.node.snapshots.transfer import HeldSnapshot
from ostraka.server.basics.config import MAX_REQUEST_BYTES
from ostraka.server.rpc.calls import MESSAGE_OVERHEAD_BYTES
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel
from tests.node.scripted import MEMBERS, Note, Scene, Word, entry


class Answers:
    def __init__(self) -> None:
        self.got: list[tuple[bytes | None, OstrakaError | None]] = []

    def __call__(self, reply: bytes | None, error: OstrakaError | None) -> None:
        self.got.append((reply, error))


def test_a_message_waits_for_the_save_it_names() -> None:
    scene = Scene()
    scene.does(
        effects.Send((2,), Word("at once"), 0),
        effects.Save(1, (Note("vote"),)),
        effects.Send((2, 3), Word("promise"), 1),
        effects.Send((3,), Word("heartbeat"), 0),
    )
    assert scene.network.words() == [(2, "at once"), (3, "heartbeat")]
    scene.disk.finish()
    assert scene.network.words()[2:] == [(2, "promise"), (3, "promise")]
    scene.clock.run()
    assert scene.happened(events.Saved) == [events.Saved(1)]


def test_a_sync_of_other_records_repeats_the_last_token() -> None:
    """The repeated token tells a leader that its disk works, while its own save waits for the next sync."""
    scene = Scene()
    scene.does(effects.Save(1, (Note("entry", 1, entry(1, b"1")),)))
    scene.disk.finish()
    scene.clock.advance(SECOND)  # The host begins a sync that only marks the log as durable.
    scene.does(effects.Save(2, (Note("entry", 2, entry(2, b"2")),)))
    for _ in range(2):
        scene.disk.finish()
        scene.clock.run()
    assert scene.happened(events.Saved) == [events.Saved(1), events.Saved(1), events.Saved(2)]


def test_a_message_after_a_durable_save_is_sent_at_once() -> None:
    scene = Scene()
    scene.does(effects.Save(1, (Note("vote"),)))
    scene.disk.finish()
    scene.does(effects.Send((2,), Word("promise"), 1))
    assert scene.network.words() == [(2, "promise")]


def test_a_message_may_wait_for_an_earlier_save_than_those_before_it() -> None:
    scene = Scene()
    scene.does(effects.Save(1, (Note("term"),)))
    scene.does(
        effects.Save(2, (Note("entries"),)),
        effects.Send((2,), Word("entries are here"), 2),
        effects.Send((3,), Word("this is my term"), 1),
    )
    scene.disk.finish()
    assert scene.network.words() == [(3, "this is my term")]
    scene.disk.finish()
    assert scene.network.words() == [(3, "this is my term"), (2, "entries are here")]


def test_one_sync_covers_many_saves() -> None:
    scene = Scene()
    scene.does(effects.Save(1, (Note("a"), Note("b"))), effects.Save(2, (Note("c"),)))
    assert len(scene.disk.waiting) == 1
    scene.does(effects.Save(3, (Note("d"),)), effects.Send((2,), Word("third"), 3))
    scene.disk.finish()  # This ends the first batch. The third save is in the next one.
    scene.clock.run()
    assert scene.happened(events.Saved) == [events.Saved(2)] and scene.network.words() == []
    scene.disk.finish()
    scene.clock.run()
    assert scene.happened(events.Saved) == [events.Saved(2), events.Saved(3)]
    assert scene.network.words() == [(2, "third")]


def test_a_failed_save_stops_the_group_and_its_messages() -> None:
    scene = Scene()
    answers = Answers()
    scene.group.propose(Request(b"x"), answers)
    scene.does(effects.Save(1, (Note("vote"),)), effects.Send((2,), Word("promise"), 1))
    scene.disk.finish(OSError(5, "the disk is gone"))
    scene.clock.run()
    assert scene.network.words() == []
    assert [type(event) for event in scene.engine.happened][-1] is events.SaveFailed
    assert len(scene.failures) == 1 and "the disk is gone" in str(scene.failures[0])
    [(reply, error)] = answers.got
    assert reply is None and isinstance(error, OutcomeUnknown)
    later = Answers()
    scene.group.propose(Request(b"y"), later)
    assert later.got == []
    scene.clock.run()
    assert isinstance(later.got[0][1], NotExecuted)


def test_a_commit_is_applied_and_its_own_callers_are_answered_once() -> None:
    scene = Scene()
    first, second = Answers(), Answers()
    scene.group.propose(Request(b"x"), first)
    scene.group.propose(Request(b"y"), second)
    scene.clock.run()
    [proposed] = scene.happened(events.Propose)
    assert [request.payload for _, request in proposed.requests] == [b"x", b"y"]
    tokens = tuple(token for token, _ in proposed.requests)
    scene.does(effects.Commit((entry(1, b"other", origin=2), entry(2, b"x", b"y")), (Named(2, 0, tokens),)))
    assert first.got == [(b"did x", None)] and second.got == [(b"did y", None)]
    assert scene.group.applied == 2 and scene.group.query(b"other") == b"1" and scene.group.query(b"y") == b"2"


def test_committed_entries_must_have_no_gaps() -> None:
    scene = Scene()
    with pytest.raises(AssertionError, match="entry 2 committed after 0"):
        scene.does(effects.Commit((entry(2, b"x"),)))


@pytest.mark.parametrize(
    ("effect", "kind"),
    [
        (lambda tokens: effects.Rejected(tokens, Why.NO_LEADER), NotLeader),
        (lambda tokens: effects.Rejected(tokens, Why.OVERLOADED), Overloaded),
        (lambda tokens: effects.Rejected(tokens, Why.TRANSFERRING), NotExecuted),
        (effects.Lost, OutcomeUnknown),
    ],
)
def test_errors_tell_whether_a_request_was_executed(effect, kind) -> None:  # type: ignore[no-untyped-def]
    scene = Scene()
    answers, reads = Answers(), []
    scene.group.propose(Request(b"x"), answers)
    scene.group.read_index(reads.append)
    scene.clock.run()
    proposed, read = scene.happened(events.Propose)[0], scene.happened(events.Read)[0]
    scene.does(effect(tuple(token for token, _ in proposed.requests) + read.tokens))
    assert [type(error) for _, error in answers.got] == [kind] and [type(error) for error in reads] == [kind]


def test_reads_of_a_turn_share_a_token_and_wait_for_their_index() -> None:
    scene = Scene()
    ready: list[OstrakaError | None] = []
    scene.group.read_index(ready.append)
    scene.group.read_index(ready.append)
    scene.clock.run()
    [read] = scene.happened(events.Read)
    assert len(read.tokens) == 1
    scene.does(effects.ReadAt(read.tokens, 2))
    scene.does(effects.Commit((entry(1, b"x"),)))
    assert ready == []
    scene.does(effects.Commit((entry(2, b"y"),)))
    assert ready == [None, None]


def test_an_engine_is_woken_at_its_deadline() -> None:
    scene = Scene()
    scene.engine.deadline = 5 * SECOND
    scene.does()
    scene.clock.advance(5 * SECOND - 1)
    assert scene.happened(events.Wake) == []
    scene.clock.advance(5 * SECOND)
    assert scene.happened(events.Wake) == [events.Wake()]


def test_a_crash_reverts_the_table_to_its_flush_and_records_come_back_in_order() -> None:
    scene = Scene(flush_interval=SECOND, check_interval=SECOND)
    scene.does(effects.Save(1, (Note("a", 1),)), effects.Commit((entry(1, b"x"),)))
    scene.disk.finish()
    scene.clock.advance(2 * SECOND)  # By now the table is flushed.
    scene.disk.finish()
    assert scene.group.flushed == 1
    scene.does(effects.Save(2, (Note("b", 2), Note("c"))), effects.Commit((entry(2, b"y"),)))
    scene.disk.finish()
    scene.store.crash()
    again = Scene(scene.disk, scene.store)
    assert again.engine.records == [Note("a", 1), Note("b", 2), Note("c")]
    assert again.engine.applied_at_start == 1 and again.group.query(b"x") == b"1" and again.group.query(b"y") is None


def frames(scene: Scene, kind: type) -> list[wire.AnyFrame]:
    return [frame for _, frame, channel in scene.network.sent if isinstance(frame, kind) and channel == Channel.BULK]


def deliver(source: Scene, to: Scene) -> None:
    """Deliver the bulk messages that one host has sent to the other."""
    sent, source.network.sent = source.network.sent, []
    for _, frame, _ in sent:
        to.host.links.received(1, wire.encode(frame))
    to.clock.run()


def test_a_snapshot_is_pulled_piece_by_piece_and_installed_at_once() -> None:
    source = Scene(chunk_bytes=8)
    source.does(effects.Commit(tuple(entry(index, b"x%d" % index) for index in range(1, 8))))
    source.does(effects.TakeSnapshot(7))
    [taken] = source.happened(events.SnapshotTaken)
    source.does(effects.Commit((entry(8, b"later"),)))  # A later entry does not change the held snapshot.

    follower = Scene()
    follower.does(effects.Commit((entry(1, b"old"),)))
    follower.does(effects.FetchSnapshot(taken.meta, (1,)))
    pieces = 0
    while not follower.happened(events.SnapshotFetched):
        ask = follower.network.sent[-1][1]
        deliver(follower, source)
        pieces += len(frames(source, wire.Chunk))
        source.host.links.received(1, wire.encode(ask))  # The question is duplicated, and its second reply comes late.
        deliver(source, follower)
    assert pieces > 2 and follower.happened(events.SnapshotFetched) == [events.SnapshotFetched(taken.meta, True)]
    assert follower.group.query(b"x3") is None, "the state changes only at the installation"

    follower.does(effects.InstallSnapshot(taken.meta))
    assert follower.happened(events.SnapshotInstalled) == [events.SnapshotInstalled(taken.meta)]
    assert follower.group.applied == 7 == follower.group.flushed
    assert follower.group.query(b"x3") == b"3" and follower.group.query(b"old") is None
    assert follower.group.query(b"later") is None
    follower.does(effects.Commit((entry(8, b"later"),)))
    assert follower.group.query(b"later") == b"8"
    follower.store.crash()
    again = Scene(follower.disk, follower.store)
    assert again.engine.applied_at_start == 7 and again.group.query(b"x3") == b"3"


@pytest.mark.medium
def test_the_largest_row_fits_into_a_frame_with_others() -> None:
    scene = Scene()
    for key, size in (
        (b"a", scene.host.flush_policy.chunk_bytes - 2),
        (b"b", MAX_REQUEST_BYTES + MESSAGE_OVERHEAD_BYTES),
    ):
        scene.group.table.put(key, bytes(size))
    scene.group.table.commit()
    held = HeldSnapshot(
        scene.group.meta, scene.host.store.pin(Descriptor().prefix(1)), scene.host.flush_policy.chunk_bytes, 0
    )
    frame = wire.encode(held.chunk(wire.ChunkRequest(1, 1, 0, 0, None), 0))
    assert MAX_REQUEST_BYTES + scene.host.flush_policy.chunk_bytes < len(frame) < wire.MAX_FRAME


def test_a_crash_before_the_install_leaves_the_old_state() -> None:
    source = Scene()
    source.does(effects.Commit((entry(1, b"x"),)), effects.TakeSnapshot(1))
    meta = source.happened(events.SnapshotTaken)[0].meta
    follower = Scene()
    follower.does(effects.FetchSnapshot(meta, (1,)))
    deliver(follower, source)
    deliver(source, follower)
    assert follower.happened(events.SnapshotFetched) == [events.SnapshotFetched(meta, True)]
    follower.store.crash()
    again = Scene(follower.disk, follower.store)
    assert again.engine.applied_at_start == 0 and again.group.query(b"x") is None


def test_the_next_source_replaces_one_without_the_snapshot() -> None:
    follower = Scene()
    meta = SnapshotMeta(1, 7, 70, MEMBERS)
    follower.does(effects.FetchSnapshot(meta, (1, 3)))
    ask = follower.network.sent[-1][1]
    assert isinstance(ask, wire.ChunkRequest)
    follower.host.links.received(2, wire.encode(wire.NoChunk(1, ask.pull)))  # This member was not asked.
    assert len(follower.network.sent) == 1
    follower.host.links.received(1, wire.encode(wire.NoChunk(1, ask.pull)))
    assert [to for to, _, _ in follower.network.sent] == [1, 3]
    follower.clock.advance(30 * SECOND)  # The other source does not answer.
    assert follower.happened(events.SnapshotFetched) == [events.SnapshotFetched(meta, False)]
    assert 2 < len(follower.network.sent) < 10


def test_a_large_row_has_a_longer_timeout() -> None:
    """With a fixed timeout it would be requested again and again, and never arrive completely."""
    follower = Scene(largest_row=MAX_REQUEST_BYTES)
    follower.does(effects.FetchSnapshot(SnapshotMeta(1, 7, 70, MEMBERS), (1,)))
    follower.clock.advance(15 * SECOND)
    assert len(follower.network.sent) == 1
    follower.clock.advance(16 * SECOND)
    assert len(follower.network.sent) == 2


def test_a_disconnected_source_is_given_up_sooner() -> None:
    asked = []
    for linked in (True, False):
        follower = Scene()
        follower.host.connected.update({2} if linked else ())
        follower.does(effects.FetchSnapshot(SnapshotMeta(1, 7, 70, MEMBERS), (2,)))
        follower.clock.advance(30 * SECOND)
        assert len(follower.happened(events.SnapshotFetched)) == 1
        asked.append(len(follower.network.sent))
    assert asked == [5, 2]


def test_an_unused_snapshot_is_released_and_taken_again_on_request() -> None:
    source = Scene()
    source.does(effects.Commit((entry(1, b"x"),)), effects.TakeSnapshot(1))
    old = source.happened(events.SnapshotTaken)[0].meta
    source.does(effects.Commit((entry(2, b"y"),)))
    source.clock.advance(200 * SECOND)
    source.host.links.received(2, wire.encode(wire.ChunkRequest(1, 9, old.index, old.epoch, None)))
    source.clock.run()
    assert source.network.sent[-1][1] == wire.NoChunk(1, 9)
    assert [event.meta.index for event in source.happened(events.SnapshotTaken)] == [1, 2]


def test_an_engine_with_certified_snapshots_learns_of_their_release() -> None:
    """PBFT can't replace a certified snapshot by a new one at any time."""
    source = Scene()
    source.group.snapshots._certified = True  # type: ignore[misc]
    source.does(effects.Commit((entry(1, b"x"),)), effects.TakeSnapshot(1))
    source.clock.advance(200 * SECOND)
    source.does()
    assert source.happened(events.SnapshotReleased) == [events.SnapshotReleased(1)]


@pytest.mark.parametrize("frame", [b"", b"\xc1", b"\x93\x01\x01\xa1x", b"\x93\x01\x01\x90", b"\x93\x01\x09\x90"])
def test_invalid_frames_are_counted_and_dropped(frame: bytes) -> None:
    scene = Scene()
    scene.host.links.received(2, frame)
    scene.clock.run()
    assert scene.happened(events.Receive) == []
    assert scene.host.metrics.frames_undecodable + scene.host.metrics.messages_discarded == 1


def test_a_log_segment_goes_when_it_is_released_and_the_hard_state_is_carried() -> None:
    scene = Scene(segment_size=300)
    for number in range(1, 30):
        scene.does(effects.Save(number, (Note("n" * 40, number),)))
        while scene.disk.waiting:
            scene.disk.finish()
    before = [name for name in scene.disk.names() if name.startswith("wal-")]
    scene.does(effects.Compact(25))
    while scene.disk.waiting:
        scene.disk.finish()
    after = [name for name in scene.disk.names() if name.startswith("wal-")]
    assert len(after) < len(before) > 3
    again = Scene(scene.disk, scene.store)
    notes = [record for record in again.engine.records if isinstance(record, Note)]
    assert notes[0] == Note("carried") and [note.index for note in notes if note.index][-5:] == [25, 26, 27, 28, 29]


def test_a_lagging_store_delays_saves_like_a_slow_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Saves and loads wait, because they lead to more writes. Other messages are sent."""
    scene, source = stored(), Scene(chunk_bytes=1)
    source.does(effects.Commit((entry(1, b"x"), entry(2, b"y"))), effects.TakeSnapshot(2))
    [taken] = source.happened(events.SnapshotTaken)
    scene.does(effects.FetchSnapshot(taken.meta, (1,)))
    monkeypatch.setattr(scene.store, "stalled", lambda: True)
    asked = len(scene.network.sent)
    deliver(scene, source)
    deliver(source, scene)
    scene.disk.reading.clear()
    scene.does(effects.Save(2, (Note("entry", 4, entry(4, b"4")),)), effects.Load(10, 1, 1, 1))
    scene.does(effects.Send((2,), Word("heartbeat"), 1))
    scene.disk.finish()
    scene.clock.advance(SECOND // 2)
    assert scene.network.words() == [(2, "heartbeat")]
    assert scene.happened(events.Saved) == [events.Saved(1)]
    assert asked == 1 and len(frames(scene, wire.ChunkRequest)) == 0 and not scene.disk.reading

    monkeypatch.undo()
    scene.clock.advance(SECOND * 3 // 4)
    assert scene.happened(events.Saved) == [events.Saved(1), events.Saved(2)]
    assert len(frames(scene, wire.ChunkRequest)) == 1 and len(scene.disk.reading) == 1


def test_a_compaction_includes_the_latest_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The table's rows are written a little later than entries are applied."""
    scene, written = Scene(), []
    prefix = Descriptor().prefix(1)
    monkeypatch.setattr(scene.store, "compact", lambda done: written.append(scene.store.read(prefix + b"kx")))
    scene.does(effects.Commit((entry(1, b"x"),)))
    assert scene.store.read(prefix + b"kx") is None
    scene.host.flusher.compact(lambda error: None)
    assert written == [b"1"]


def stored() -> Scene:
    """A scene with three durable entries. The engine has requested two of them."""
    scene = Scene()
    scene.does(effects.Save(1, tuple(Note("entry", index, entry(index, b"%d" % index)) for index in (1, 2, 3))))
    scene.disk.finish()
    scene.does(effects.Load(9, 2, 3, 1 << 20))
    assert not scene.happened(events.Loaded)
    return scene


def test_entries_are_read_back_from_the_log() -> None:
    scene = stored()
    scene.disk.reading.pop()()
    scene.clock.run()
    assert scene.happened(events.Loaded) == [events.Loaded(9, (entry(2, b"2"), entry(3, b"3")))]


def test_a_damaged_entry_stops_the_node() -> None:
    scene = stored()
    data = scene.disk.files["wal-0000000000000001"]
    data[data.index(b"entry")] ^= 1
    scene.disk.reading.pop()()
    scene.clock.run()
    (failure,) = scene.failures
    assert isinstance(failure, Corruption) and "wal-0000000000000001, offset " in str(failure)
    assert not scene.happened(events.Loaded) and scene.happened(events.SaveFailed)


def test_entries_loaded_after_the_end_are_ignored() -> None:
    scene = stored()
    scene.host.stop()
    scene.disk.reading.pop()()
    scene.clock.run()
    assert not scene.happened(events.Loaded) and not scene.failures


def test_the_table_stores_its_position_in_the_log() -> None:
    scene = Scene()
    scene.does(effects.Commit((entry(1, b"x"), entry(2, b"y", epoch=4))))
    scene.clock.advance(SECOND)
    stored = scene.group.table.get(APPLIED)
    assert stored is not None and msgspec.msgpack.decode(stored, type=SnapshotMeta) == SnapshotMeta(4, 2, 20, MEMBERS)


def test_a_replaced_state_is_removed_even_after_a_crash() -> None:
    """The new state is durable with the descriptor, but the removal of the old one only after another flush."""
    source = Scene()
    source.does(effects.Commit((entry(1, b"x"),)), effects.TakeSnapshot(1))
    meta = source.happened(events.SnapshotTaken)[0].meta
    follower = Scene()
    follower.does(effects.FetchSnapshot(meta, (1,)))
    deliver(follower, source)
    deliver(source, follower)
    old = Descriptor(0).prefix(1)
    table = follower.store.table(old)
    table.put(b"left", b"behind")
    table.commit()
    follower.does(effects.InstallSnapshot(meta))
    assert list(follower.store.table(old).scan(b"", None)) == []
    follower.store.crash()
    assert list(follower.store.table(old).scan(b"", None)) != [], "the removal was not flushed"
    again = Scene(follower.disk, follower.store)
    assert again.group.query(b"x") == b"1"
    assert list(follower.store.table(old).scan(b"", None)) == []


@pytest.mark.parametrize("frame", [wire.ChunkRequest(1, 3, 1, 1, None), "chunk"])
def test_a_table_error_during_a_snapshot_stops_the_node(frame: wire.ChunkRequest | str) -> None:
    """The error must not be taken for a connection error, which would be retried forever."""
    source = Scene()
    source.does(effects.Commit((entry(1, b"x"),)), effects.TakeSnapshot(1))
    meta = source.happened(events.SnapshotTaken)[0].meta

    def broken(*_: object) -> None:
        raise StorageError("IO error: No space left on device")

    if isinstance(frame, wire.ChunkRequest):
        scene = source
        source.group.snapshots._held[-1]._pinned.scan = broken  # type: ignore[method-assign]
        data = wire.encode(wire.ChunkRequest(1, 3, meta.index, meta.epoch, None))
    else:
        scene = follower = Scene()
        follower.does(effects.FetchSnapshot(meta, (1,)))
        deliver(follower, source)
        assert follower.group.snapshots._pull is not None
        follower.group.snapshots._pull.table._write_pending = broken  # type: ignore[misc]
        data = wire.encode(frames(source, wire.Chunk)[0])
    scene.host.links.received(1, data)
    scene.clock.run()
    assert scene.failures == [scene.host.failed] and scene.host.failed is not None


def test_an_operation_ends_once_with_the_engines_result() -> None:
    scene = Scene()
    ends: list[OstrakaError | None] = []
    for _ in range(4):
        scene.group.transfer_leadership(2, ends.append)
    scene.group.change_members(Members((1, 2)), ends.append)
    scene.clock.run()
    orders = scene.happened(events.TransferLeadership)
    assert [order.to for order in orders] == [2] * 4
    [change] = scene.happened(events.ChangeMembers)
    assert (change.members, change.base) == (Members((1, 2)), scene.engine.status().members)
    scene.does(
        effects.Done((orders[0].token,)),
        effects.Rejected((orders[1].token,), Why.NOT_LEADER, 3),
        effects.Rejected((orders[2].token,), Why.NO_CONFIGURATION),
        effects.Lost((orders[3].token,)),
        effects.Done((change.token,)),
    )
    assert [type(end) for end in ends] == [type(None), NotLeader, Refused, OutcomeUnknown, type(None)]


def test_a_failed_disk_ends_every_operation() -> None:
    scene = Scene()
    ends: list[OstrakaError | None] = []
    scene.does(effects.Save(1, (Note("vote"),)))
    scene.group.transfer_leadership(2, ends.append)
    scene.clock.run()
    scene.disk.finish(OSError(5, "the disk is gone"))
    scene.clock.run()
    scene.group.transfer_leadership(3, ends.append)
    scene.clock.run()
    assert [type(end) for end in ends] == [OutcomeUnknown, NotExecuted]


def test_the_engine_learns_which_entries_are_flushed() -> None:
    """The engine compacts its log up to there. After a crash it needs all entries that were not flushed. (Raft §7)"""
    scene = Scene(flush_interval=20 * SECOND, check_interval=SECOND)
    scene.does(effects.Commit((entry(1, b"x"), entry(2, b"y"))))
    scene.does()
    assert scene.happened(events.Applied) == [events.Applied(2, 0, ANY)]
    scene.host.flusher.flush(lambda: None)
    scene.does(effects.Commit((entry(3, b"z"),)))
    scene.does()
    assert scene.happened(events.Applied)[-1] == events.Applied(3, 2, ANY)


def test_changes_that_took_long_are_flushed_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a crash, the member does all work since the last flush again before it serves clients."""
    scene = Scene(flush_interval=60 * SECOND, check_interval=SECOND)
    apply = scene.group.machine.apply

    def apply_slowly(*args):  # type: ignore[no-untyped-def]
        scene.clock.time += 2 * SECOND
        return apply(*args)

    monkeypatch.setattr(scene.group.machine, "apply", apply_slowly)
    scene.does(effects.Commit((entry(1, b"x"),)))
    scene.clock.advance(4 * SECOND)
    assert scene.group.flushed == 0
    scene.does(effects.Commit((entry(2, b"y"),)))
    scene.clock.advance(8 * SECOND)
    assert scene.group.flushed == 2


@pytest.mark.medium
def test_a_long_log_is_written_to_the_store_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Scans of a table take longer with more pending rows."""
    sizes, write = [], MemoryStore.write
    monkeypatch.setattr(MemoryStore, "write", lambda *args: (sizes.append(sum(map(len, args[1:]))), write(*args)))
    scene = Scene()
    scene.does(effects.Commit(tuple([entry(index, b"%d" % index) for index in range(1, 10_001)])))
    scene.clock.advance(SECOND)
    assert sum(sizes) >= 10_000 and max(sizes) < 2_100
