"""A start after an orderly stop continues in the last segment. Each other start copies it."""

from __future__ import annotations

import errno
from contextlib import suppress
from random import Random

import pytest

from ostraka.errors import Corruption
from ostraka.storage.log import segment
from ostraka.storage.log.log_end import LogEnd, LogEndWriter
from ostraka.storage.log.wal import NEW_SEGMENT, Wal, segment_name
from tests.seeds import share

from .log_user import ME, SEGMENT, LogUser
from .memory_disk import Crashed, Inode, MemoryDisk

EIO = OSError(errno.EIO, "Input/output error")


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A segment has several parts, and some batches are larger than a part."""
    monkeypatch.setattr(segment, "PART_BYTES", 150)


def write(user: LogUser, disk: MemoryDisk, size: int = 20) -> None:
    user.put(1, size)
    user.wal.sync(user.synced)
    disk.run()


def sealed(entries: int = 9) -> tuple[LogUser, MemoryDisk]:
    user, disk = LogUser(), MemoryDisk()
    user.start(disk)
    for number in range(entries):
        write(user, disk, 20 * number)
    user.wal.seal()
    LogEndWriter(disk, pytest.fail).write(LogEnd(ME.disk, 0, user.wal.durable))
    disk.run()
    return user, disk


def start_copies(user: LogUser, disk: MemoryDisk) -> bool:
    disk.synced.clear()
    user.start(disk)
    return "wal.recovery" in disk.synced


def test_only_the_first_start_after_a_seal_copies_nothing() -> None:
    user, disk = sealed()
    disk.steps.clear()
    assert not start_copies(user, disk)
    assert not [step for step in disk.steps if step.startswith(("append", "create"))]
    assert start_copies(user, disk)


def test_short_runs_share_a_segment() -> None:
    user, disk = sealed(entries=0)
    for _ in range(3):
        assert not start_copies(user, disk)
        write(user, disk, 0)
        user.wal.seal()
    assert [name for name in disk.names() if name.startswith("wal")] == [segment_name(1), NEW_SEGMENT]


@pytest.mark.parametrize("is_finished", [False, True])
def test_a_log_is_not_sealed_during_a_sync_or_after_its_failure(is_finished: bool) -> None:
    user, disk = sealed(entries=1)
    user.start(disk)
    disk.failing["wal.batch"] = EIO
    user.put(1)
    user.wal.sync(user.synced)
    if is_finished:
        disk.run()
    user.wal.seal()
    assert NEW_SEGMENT not in disk.names()
    assert start_copies(user, disk.after("kill", Random(0)))


@pytest.mark.parametrize("point", ["wal.seal", "wal.seal.name"])
def test_a_failed_seal_loses_nothing(point: str) -> None:
    user, disk = sealed()
    user.start(disk)
    disk.failing[point] = EIO
    user.wal.seal()
    user.start(disk.after("kill", Random(0)))


@pytest.mark.parametrize("has_records", [False, True])
def test_the_seal_of_an_earlier_end_does_not_count(has_records: bool) -> None:
    """A copy of the directory over an older copy keeps the older seal."""
    user, disk = sealed(entries=1)
    seal = disk.files[NEW_SEGMENT]
    user.start(disk)
    if has_records:
        user.put(1)
    user.wal.sync(user.synced)
    disk.run()
    disk.files[NEW_SEGMENT] = seal
    assert start_copies(user, disk)


def test_a_seal_hides_no_damage() -> None:
    _, disk = sealed()
    for name in [name for name in disk.names() if name.startswith("wal-")]:
        data = disk.files[name].cache
        flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(0, len(data), 3)]
        missing = [] if name == segment_name(1) else [None]  # The oldest one may have been released.
        for content in [*flipped, *[data[:at] for at in range(0, len(data), 7)], *missing]:
            damaged = disk.copy()
            del damaged.files[name]
            if content is not None:
                damaged.files[name] = Inode(content)
            with pytest.raises(Corruption):
                Wal.open(damaged, ME, lambda group: (), SEGMENT)
            assert not damaged.steps


def test_an_unreadable_seal_is_ignored() -> None:
    user, disk = sealed(entries=1)
    disk.files[NEW_SEGMENT].unreadable = [0]
    assert start_copies(user, disk)


@pytest.mark.parametrize("seed", range(share(100)))
def test_acknowledged_records_survive_any_order_of_stops_and_crashes(seed: int) -> None:
    rng = Random(seed)
    user, disk = LogUser(), MemoryDisk()
    for _ in range(20):
        disk.crash_at = rng.randrange(1, 40)
        if rng.random() < 0.3:
            disk.failing[rng.choice(["wal.batch", "wal.unseal", "wal.seal", "wal.seal.name", "wal.name"])] = EIO
        with suppress(Crashed, OSError):
            user.start(disk)
            user.failure = None
            for _ in range(rng.randrange(3)):
                if user.failure is None:
                    user.vote(1)
                    user.release(1)
                    disk.run()
                    write(user, disk, rng.randrange(200))
            user.wal.seal()
        disk = disk.after(rng.choice(["kill", "power cut"]), rng)
    user.start(disk)


def test_only_a_prefix_of_the_entries_is_skipped() -> None:
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: ())
    for group, mark in [(1, 1), (1, 0), (2, 1), (1, 2), (1, 3), (1, 2)]:
        wal.append(group, b"", mark)
    wal.sync(lambda durable, error: None)
    disk.run()
    wal, replay = Wal.open(disk, ME, lambda group: (), needed_from={1: 3})
    assert replay == {1: [(b"", 0), (b"", 3), (b"", 2)], 2: [(b"", 1)]}
    assert wal.first_mark(1) == 1
