"""Snapshot transfer between hosts, piece by piece, with lost messages, restarts and damaged pieces."""

from __future__ import annotations

from collections.abc import Callable

import google_crc32c
import msgspec
import pytest

from ostraka.database import commands, digest
from ostraka.database.machine import Database
from ostraka.model import effects, events
from ostraka.model.ids import SECOND
from ostraka.model.pieces import digest_of_pieces
from ostraka.model.requests import SnapshotMeta
from ostraka.node.basics.state_location import APPLIED
from ostraka.node.snapshots.transfer import MAX_CHUNK_ROWS, HeldSnapshot
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from tests.conftest import replaces_compiled_code
from tests.database.local_database import LocalDatabase
from tests.node.scripted import MEMBERS, Scene, entry
from tests.node.snapshot_hosts import META, asked, holding, question


def pulling(*sources: int) -> Scene:
    follower = Scene()
    follower.does(effects.FetchSnapshot(META, sources or (1,)))
    return follower


def answer(source: Scene, follower: Scene) -> wire.Chunk | wire.NoChunk:
    """The reply to that request by a source of release 0.4.0, which sends one piece at a time."""
    source.host.links.received(2, wire.encode(msgspec.structs.replace(question(follower), pieces=1)))
    source.clock.run()
    frame = source.network.sent[-1][1]
    assert isinstance(frame, wire.Chunk | wire.NoChunk)
    return frame


def hear(follower: Scene, frame: wire.Chunk | wire.NoChunk, sender: int = 1) -> None:
    follower.host.links.received(sender, wire.encode(frame))
    follower.clock.run()


def damaged(frame: wire.Chunk | wire.NoChunk) -> wire.Chunk:
    assert isinstance(frame, wire.Chunk)
    return msgspec.structs.replace(frame, pairs=frame.pairs[:-1] + bytes([frame.pairs[-1] ^ 1]))


def fetched(follower: Scene) -> list[bool]:
    """The results of all ended pulls."""
    return [
        event.ok for event in follower.happened(events.SnapshotFetched) if isinstance(event, events.SnapshotFetched)
    ]


def pull(source: Scene, follower: Scene) -> int:
    """Continue until the pull has ended, and return the number of pieces."""
    pieces = 0
    while not fetched(follower):
        hear(follower, answer(source, follower))
        pieces += 1
    return pieces


@pytest.mark.parametrize("is_newest", [False, True])
def test_the_first_piece_gives_a_new_table_the_format_of_its_source(is_newest: bool) -> None:
    """Otherwise the whole history would lie between the other rows, and each compaction would rewrite it."""
    source, follower = holding(), pulling()
    source.host.store.use_newest_format(with_stubs=is_newest)
    hear(follower, answer(source, follower))
    assert follower.host.store.allows_stubs() == is_newest


def test_a_damaged_piece_is_refused() -> None:
    """The follower requests it again at once, and after some attempts from another source."""
    source, follower = holding(), pulling(1, 3)
    hear(follower, answer(source, follower))
    known = question(follower).after
    assert known is not None
    for attempt in range(2):
        hear(follower, damaged(answer(source, follower)))
        assert question(follower).after == known and len(follower.network.sent) == attempt + 3
    assert follower.network.sent[-1][0] == 3, "a source without a link gets only two attempts"
    hear(follower, answer(source, follower), sender=3)
    assert question(follower).after != known, "the pull continues at the same position"


def test_an_interrupted_transfer_continues_at_its_position() -> None:
    source, follower = holding(), pulling()
    follower.host.connected.add(1)
    whole = pull(holding(), pulling())
    hear(follower, answer(source, follower))
    hear(follower, answer(source, follower))
    known = question(follower).after
    follower.host.links.link_down(1)
    answer(source, follower)  # This reply is lost.
    follower.host.links.link_up(1)
    follower.clock.advance(follower.clock.time + SECOND)
    assert question(follower).after == known and known is not None
    assert 2 + pull(source, follower) == whole and fetched(follower) == [True]


def answers(source: Scene, ask: wire.ChunkRequest) -> list[wire.Chunk]:
    source.network.sent.clear()
    source.host.links.received(2, wire.encode(ask))
    source.clock.run()
    return [frame for _, frame, *_ in source.network.sent]  # type: ignore[misc]


@pytest.mark.parametrize("order", [1, -1])
def test_each_request_gets_more_pieces_and_they_may_overtake_each_other(order: int) -> None:
    source, follower, counts = holding(chunk_bytes=1), pulling(), []
    while not fetched(follower):
        pieces = answers(source, question(follower))
        counts.append(len(pieces))
        for piece in pieces[::order]:
            hear(follower, piece)
    assert counts[:2] == [1, 2] and len(follower.network.sent) == len(counts) and fetched(follower) == [True]
    assert sum(counts) == pull(holding(chunk_bytes=1), pulling())


def test_a_source_limits_the_pieces_of_a_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ostraka.node.snapshots.transfer.MAX_CHUNKS_PER_REQUEST", 3)
    source, ask = holding(chunk_bytes=1), question(pulling())
    assert [each.more for each in answers(source, msgspec.structs.replace(ask, pieces=10**9))] == [True, True, False]
    assert [each.more for each in answers(source, msgspec.structs.replace(ask, pieces=-1))] == [False]


def test_pieces_are_charged_as_background_work() -> None:
    source = holding(chunk_bytes=1)

    def send_slowly(*_: object) -> None:
        source.clock.time += 1000

    source.network.send = send_slowly  # type: ignore[method-assign, assignment]
    answers(source, msgspec.structs.replace(question(pulling()), pieces=3))
    assert source.host.scheduler.background.account.time == 3000


def test_a_snapshot_may_be_released_while_its_piece_waits() -> None:
    source = holding(chunk_bytes=1)
    scheduler = source.host.scheduler
    scheduler.run_later(scheduler.background, source.group.snapshots.release)
    assert [type(each) for each in answers(source, question(pulling()))] == [wire.NoChunk]


def test_useless_bytes_delay_a_repetition_only_for_a_limited_time() -> None:
    follower = pulling()
    follower.host.connected.add(1)
    follower.network.bulk_bytes_from = lambda peer: follower.clock.time  # type: ignore[method-assign]
    assert asked(follower, 14) == [] and asked(follower, 2) == [1]


def test_other_sources_replace_one_that_never_answers() -> None:
    """The source may be dead without anybody having noticed. A cluster that needs this follower waits for it."""
    source, follower = holding(), pulling(1, 3, 4)
    follower.host.connected.update((1, 3, 4))
    assert asked(follower, 1) == [1, 3, 4]
    hear(follower, answer(source, follower), sender=3)
    assert follower.network.sent[-1][0] == 3, "the first source that answers is asked for the rest"
    assert asked(follower, 5) == [3, 3, 3, 3, 1], "a source that has answered before gets more time"


def test_a_pull_fails_if_the_snapshot_was_released() -> None:
    """The sources hold a newer snapshot."""
    follower = pulling(1, 3, 4)
    follower.host.connected.update((1, 3, 4))
    hear(follower, wire.NoChunk(1, question(follower).pull), sender=1)
    assert [to for to, *_ in follower.network.sent[-2:]] == [3, 4]
    assert asked(follower, 2) == [3, 4] and fetched(follower) == [False]


def test_a_restarted_source_no_longer_has_its_snapshot() -> None:
    """Snapshots are held in memory. The engine then names another one, and the follower pulls that from the start."""
    source, follower = holding(), pulling()
    hear(follower, answer(source, follower))
    again = Scene(source.disk, source.store, chunk_bytes=8)
    hear(follower, answer(again, follower))
    assert fetched(follower) == [False]
    again.does(effects.Commit((entry(6, b"x6"),)))
    again.does(effects.TakeSnapshot(6))
    meta = SnapshotMeta(1, 6, 60, MEMBERS)
    follower.does(effects.FetchSnapshot(meta, (1,)))
    assert question(follower).after is None
    while len(fetched(follower)) < 2:
        hear(follower, answer(again, follower))
    assert fetched(follower) == [False, True]
    follower.does(effects.InstallSnapshot(meta))
    assert follower.group.applied == 6 and follower.group.query(b"x6") == b"6"


def test_a_restarted_follower_begins_its_pull_again() -> None:
    """Rows of the earlier pull are removed, because the new snapshot might not have them."""
    source, follower = holding(), pulling()
    hear(follower, answer(source, follower))
    hear(follower, answer(source, follower))
    follower.host.flusher.flush(lambda: None)
    follower.clock.run()
    follower.store.crash()
    again = Scene(follower.disk, follower.store)
    prefix = again.group.snapshots._descriptor.next().prefix(1)
    assert list(follower.store.table(prefix).scan(b"", None)) == []
    again.does(effects.FetchSnapshot(META, (1,)))
    pull(source, again)
    assert fetched(again) == [True]


def test_a_piece_is_bounded_in_bytes_and_in_rows() -> None:
    store = MemoryStore(lambda callback: None)
    table = store.table(b"p")
    for number in range(2 * MAX_CHUNK_ROWS + 1):
        table.put(b"%06d" % number, b"v")
    table.commit()
    held = HeldSnapshot(META, store.pin(b"p"), 1 << 30, 0)
    after, sizes = None, []
    while True:
        piece = held.chunk(wire.ChunkRequest(1, 1, 5, 1, after), 0)
        pairs = msgspec.msgpack.decode(piece.pairs, type=tuple[tuple[bytes, bytes], ...])
        sizes.append(len(pairs))
        after = pairs[-1][0]
        if piece.last:
            break
    assert sizes == [MAX_CHUNK_ROWS, MAX_CHUNK_ROWS, 1]


def test_only_two_unused_snapshots_are_held() -> None:
    """Checkpoints may be taken many times a second."""
    source = Scene()
    snapshots, source.group.flushed = source.group.snapshots, 9
    for index in range(1, 6):
        snapshots.hold(SnapshotMeta(1, index, 1, MEMBERS), b"")
        if index == 2:
            answers(source, wire.ChunkRequest(1, 1, 2, 1, None))
    assert [index for index in range(1, 6) if snapshots.held_at(index)] == [2, 4, 5]
    assert snapshots.in_use() == [2]


def certified(monkeypatch: pytest.MonkeyPatch) -> tuple[HeldSnapshot, SnapshotMeta, dict[bytes, bytes]]:
    """A database snapshot of many pieces, and its digest."""
    monkeypatch.setattr(digest, "MEAN_PIECE_BYTES", 300)
    store = MemoryStore(lambda callback: None)
    table = store.table(b"p")
    driver = LocalDatabase(table)
    for number in range(60):
        driver.do(commands.LeaseGrant(number + 1, 60))
        driver.do(commands.Put(b"k%d" % (number % 40), b"v" * number, number + 1))
    pieces = driver.database.pieces(table)
    meta = msgspec.structs.replace(META, digest=digest_of_pieces(pieces))
    table.put(APPLIED, msgspec.msgpack.encode(meta))
    table.commit()
    return HeldSnapshot(meta, store.pin(b"p"), 500, 0, pieces), meta, dict(table.scan(b"", None))


def one_piece(held: HeldSnapshot, ask: wire.ChunkRequest) -> wire.Chunk:
    return held.chunk(msgspec.structs.replace(ask, pieces=1), 0)


def pulling_certified(meta: SnapshotMeta) -> Scene:
    follower = Scene(chunk_bytes=500)
    follower.group._make_machine = Database  # type: ignore[misc, assignment]
    follower.does(effects.FetchSnapshot(meta, (1, 3)))
    return follower


Pairs = list[tuple[bytes, bytes]]


def without_one(pairs: Pairs) -> Pairs:
    return pairs[:3] + pairs[4:]


def with_another_value(pairs: Pairs) -> Pairs:
    """The value has the same size."""
    return [*pairs[:-1], (pairs[-1][0], b"?" * len(pairs[-1][1]))]


def with_one_more(pairs: Pairs) -> Pairs:
    return [pairs[0], (pairs[0][0] + b"?", b"?"), *pairs[1:]]


def in_another_order(pairs: Pairs) -> Pairs:
    return pairs[::-1]


def nearly_nothing(pairs: Pairs) -> Pairs:
    return pairs[:1]


@pytest.mark.parametrize("at", [1, 4, 9])
@pytest.mark.parametrize("lie", [without_one, with_another_value, with_one_more, in_another_order, nearly_nothing])
@replaces_compiled_code
def test_a_wrong_piece_is_noticed_and_requested_elsewhere(
    lie: Callable[[Pairs], Pairs], at: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Verified pieces are not requested again, and the lying source gets no further requests."""
    held, meta, rows = certified(monkeypatch)
    follower = pulling_certified(meta)
    asked: list[tuple[int, bytes | None]] = []
    while not fetched(follower):
        to, ask, _ = follower.network.sent[-1]
        assert isinstance(ask, wire.ChunkRequest)
        asked.append((to, ask.after))
        piece = one_piece(held, ask)
        if to == 1 and len(asked) > at:
            data = msgspec.msgpack.encode(lie(msgspec.msgpack.decode(piece.pairs, type=Pairs)))
            piece = msgspec.structs.replace(piece, pairs=data, checksum=google_crc32c.value(data))
        hear(follower, piece, sender=to)
        assert len(asked) < 100
    assert fetched(follower) == [True]
    sources = [to for to, _ in asked]
    assert sources == sorted(sources) and at < sources.index(3) <= at + 3, "the wrong piece is noticed at its end"
    again, before = asked[sources.index(3)][1], asked[at - 1][1]
    assert again is not None and again >= (before or b"")
    assert "sends another state" in follower.said[-1]
    follower.does(effects.InstallSnapshot(meta))
    assert dict(follower.group.table.scan(b"", None)) == rows


@replaces_compiled_code
def test_a_source_is_not_blamed_for_pieces_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first source sends a wrong first half of a piece, and disconnects."""
    held, meta, _ = certified(monkeypatch)
    follower = pulling_certified(meta)
    hear(follower, one_piece(held, question(follower)))
    piece = one_piece(held, question(follower))
    data = msgspec.msgpack.encode(with_another_value(msgspec.msgpack.decode(piece.pairs, type=Pairs)))
    hear(follower, msgspec.structs.replace(piece, pairs=data, checksum=google_crc32c.value(data)))
    hear(follower, wire.NoChunk(1, question(follower).pull))
    while not fetched(follower):
        hear(follower, one_piece(held, question(follower)), sender=3)
    assert fetched(follower) == [True]


@replaces_compiled_code
def test_a_wrong_list_of_pieces_is_refused() -> None:
    follower = pulling_certified(msgspec.structs.replace(META, digest=bytes(32)))
    for sender in (1, 3):
        ask = question(follower)
        data = msgspec.msgpack.encode([(b"", msgspec.msgpack.encode([]))])
        hear(follower, wire.Chunk(1, ask.pull, None, data, google_crc32c.value(data), False), sender)
    assert fetched(follower) == [False]
