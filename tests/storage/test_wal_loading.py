"""Reads of entries from the log return the newest entry of each mark, or an error with the position of the damage."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.errors import Corruption, StorageError
from ostraka.storage.log import segment_index
from ostraka.storage.log import wal as wals
from ostraka.storage.log.wal import Wal

from .log_user import ME
from .memory_disk import MemoryDisk

Read = tuple[list[bytes], StorageError | None]


class Logs:
    """Two groups that sometimes truncate their logs, and the entries that they expect."""

    def __init__(self, segment_size: int = 3000) -> None:
        self.disk = MemoryDisk()
        self.segment_size = segment_size
        self.entries: dict[int, list[bytes]] = {1: [], 2: []}  # From mark 1.
        self.durable = {1: 0, 2: 0}
        self.released = {1: 1, 2: 1}
        self.open()

    def open(self) -> None:
        self.wal, _ = Wal.open(self.disk, ME, lambda group: [b"hard"], self.segment_size)

    def append(self, group: int, payload: bytes) -> None:
        self.entries[group].append(payload)
        self.wal.append(group, payload, len(self.entries[group]))

    def cut(self, group: int, first: int) -> None:
        """Truncate the log: the next entry has this mark."""
        del self.entries[group][first - 1 :]
        self.durable[group] = min(self.durable[group], first - 1)

    def sync(self) -> None:
        self.wal.sync(lambda sequence, error: None)
        self.disk.run()
        self.durable = {group: len(entries) for group, entries in self.entries.items()}

    def load(self, group: int, first: int, last: int, size: int = 1 << 20) -> Read:
        told: list[Read] = []
        self.wal.load(group, first, last, size, lambda payloads, error: told.append((payloads, error)))
        self.disk.run()
        assert len(told) == 1
        return told[0]

    def check(self, group: int, first: int, last: int, size: int) -> int:
        payloads, error = self.load(group, first, last, size)
        assert error is None, error
        wanted = self.entries[group][first - 1 : last]
        assert payloads == wanted[: len(payloads)] and payloads, f"{first}..{last}: {payloads} of {wanted}"
        assert sum(map(len, payloads[:-1])) < size
        return len(payloads)


def test_appended_entries_are_read_back() -> None:
    logs = Logs()
    for number in range(50):
        logs.append(1, b"one %d" % number)
        logs.append(2, b"two %d" % number)
        logs.wal.append(1, b"hard state")
        if number % 7 == 0:
            logs.sync()
    logs.sync()
    at = 1
    while at <= 50:
        at += logs.check(1, at, 50, 1 << 20)
    assert logs.load(2, 17, 17) == ([b"two 16"], None)


def test_a_read_returns_about_the_requested_size() -> None:
    logs = Logs(1 << 20)
    for _ in range(20):
        logs.append(1, bytes(100))
    logs.sync()
    assert [len(logs.load(1, 5, 20, size)[0]) for size in (1, 100, 101, 1000)] == [1, 1, 2, 10]


def test_the_last_entry_of_a_mark_counts() -> None:
    """A new leader may truncate the log within a batch, in a later one, or in a later segment."""
    logs = Logs()
    for number in range(40):
        logs.append(1, b"old %d" % number)
        if number % 10 == 9:
            logs.sync()
    logs.cut(1, 26)
    logs.append(1, b"new 25")
    logs.sync()
    logs.append(1, b"new 26")
    logs.append(1, b"new 27")
    logs.cut(1, 27)
    logs.append(1, b"newest 26")
    logs.sync()
    assert logs.load(1, 24, 25) == ([b"old 23", b"old 24"], None)
    assert logs.load(1, 26, 27)[0][0] == b"new 25"
    assert logs.load(1, 27, 27) == ([b"newest 26"], None)


def test_a_batch_in_flight_is_not_read() -> None:
    logs = Logs()
    logs.append(1, b"durable")
    logs.sync()
    logs.append(1, b"in flight")
    logs.wal.sync(lambda sequence, error: None)
    inode = logs.disk.files[wals.segment_name(1)]
    inode.cache = inode.cache[:-3]  # The disk has written only a part of the batch.
    logs.disk.waiting.clear()
    assert logs.load(1, 1, 1) == ([b"durable"], None)


def test_released_entries_are_gone() -> None:
    logs = Logs(300)
    for number in range(40):
        logs.append(1, b"entry %d" % number)
        logs.sync()
    told: list[Read] = []
    logs.wal.load(1, 1, 40, 100, lambda payloads, error: told.append((payloads, error)))
    logs.wal.release(1, 35)
    logs.disk.run()
    logs.sync()
    assert told == [([], None)], "entries released during the read are not returned"
    assert logs.load(1, 1, 40) == ([], None)
    assert logs.check(1, 35, 40, 1)
    assert len(logs.wal._index[0].groups[1].spans()) < 10


@pytest.mark.parametrize("damage", ["rotten", "short", "unreadable"])
def test_a_damaged_entry_is_reported_and_not_returned(damage: str) -> None:
    logs = Logs(1 << 20)
    for number in range(5):
        logs.append(1, b"entry %d" % number)
        logs.sync()
    name = wals.segment_name(1)
    inode = logs.disk.files[name]
    at = inode.cache.index(b"entry 2")
    if damage == "rotten":
        inode.cache = inode.cache[:at] + b"E" + inode.cache[at + 1 :]
    elif damage == "short":
        inode.cache = inode.cache[:at]
    else:
        del logs.disk.files[name]
    payloads, error = logs.load(1, 4, 5)
    assert payloads == [] and error is not None and f"{name}, offset " in str(error)
    assert isinstance(error, Corruption) == (damage != "unreadable")


@pytest.mark.medium
@pytest.mark.parametrize("stride", [1, 200, 64 << 10])
def test_random_appends_truncations_releases_and_restarts_are_consistent(
    stride: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(segment_index, "SPAN_BYTES", stride)
    read = 0
    for seed in range(60):
        rng = Random(seed)
        logs = Logs(rng.choice((400, 3000, 1 << 20)))
        for step in range(80):
            group = 1 + rng.getrandbits(1)
            length, durable, released = len(logs.entries[group]), logs.durable[group], logs.released[group]
            what = rng.randrange(12)
            if what < 6:
                logs.append(group, b"%d.%d.%d " % (seed, step, length + 1) + bytes(rng.randrange(150)))
            elif what < 8:
                logs.sync()
            elif what == 8 and length > released:
                first = rng.randint(released + 1, length)
                logs.cut(group, first)
                logs.append(group, b"%d.%d.%d again" % (seed, step, first))
            elif what == 9 and durable > released:
                logs.released[group] = rng.randint(released, durable)
                logs.wal.release(group, logs.released[group])
            elif what == 10:
                logs.sync()
                logs.wal.close()
                logs.open()
            elif durable >= released:
                first = rng.randint(released, durable)
                read += logs.check(group, first, rng.randint(first, durable), rng.choice((1, 300, 1 << 20)))
    assert read > 500
