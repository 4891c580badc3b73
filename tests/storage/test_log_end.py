"""A log that ends before its noted end is damaged, and no crash makes an intact log look so."""

from __future__ import annotations

import errno
from contextlib import suppress
from random import Random

import pytest

from ostraka.errors import Corruption, NewerFormat
from ostraka.storage.log import log_end
from ostraka.storage.log.hard_state import HardStates
from ostraka.storage.log.log_end import FILE, LogEnd, LogEndWriter, read_log_end
from ostraka.storage.log.segment import HEADER_SIZE
from ostraka.storage.log.wal import Wal, has_all_records, read_segments, read_undamaged_records, require_known_format

from .log_user import ME, LogUser
from .memory_disk import Crashed, MemoryDisk


def write(user, disk, entries):
    """Each note is written while the next batch is."""
    writer = LogEndWriter(disk, pytest.fail)
    for _ in range(entries):
        user.put(1)
        user.wal.sync(user.synced)
        disk.run()
        writer.write(LogEnd(ME.disk, 0, user.wal.durable))
    disk.run()


@pytest.fixture
def user():
    return LogUser()


@pytest.fixture
def disk(user):
    disk = MemoryDisk()
    user.start(disk)
    write(user, disk, 9)
    return disk


def reopen(disk):
    return Wal.open(disk, ME, lambda group: [])[0]


def assert_damaged(disk):
    with pytest.raises(Corruption, match=r"wal-\d+, offset "):
        reopen(disk)
    assert not has_all_records(disk)
    assert read_undamaged_records(disk, ME)[1]


@pytest.mark.medium
@pytest.mark.parametrize("filler", [b"", b"\0", b"\xff"])
def test_a_log_that_is_cut_at_any_byte_is_damaged(disk, filler):
    name = max(disk.files)
    data = disk.read(name)
    assert len(data) > 3 * HEADER_SIZE
    for length in range(len(data)):
        cut = disk.copy()
        cut.files[name].cache = data[:length] + filler * (len(data) - length)
        assert_damaged(cut)
        assert not cut.steps, "no file is changed"


def test_a_log_without_its_newest_segments_is_damaged(disk):
    for _ in range(2):
        disk.remove(max(disk.files))
        assert_damaged(disk)


@pytest.mark.medium
@pytest.mark.parametrize("crash", ["power cut", "kill"])
def test_a_crash_at_any_step_is_no_damage(disk, crash):
    for step in range(1, len(disk.steps) + 1):
        for seed in range(4):
            user, crashing = LogUser(), MemoryDisk(crash_at=step)
            with suppress(Crashed):
                user.start(crashing)
                write(user, crashing, 9)
            user.start(crashing.after(crash, Random(f"{step} {seed}")))


def test_a_damaged_note_is_ignored(disk):
    note = disk.read(FILE)
    for at in range(len(note)):
        for content in (note[:at], note[:at] + bytes([note[at] ^ 1]) + note[at + 1 :]):
            disk.files[FILE].cache = content
            assert read_log_end(disk) is None
    disk.files[FILE].unreadable.append(0)
    assert reopen(disk).durable == 9


def test_the_note_of_another_disk_is_ignored(disk):
    LogEndWriter(disk, pytest.fail).write(LogEnd(ME.disk + 1, 0, 100))
    assert reopen(disk).durable == 9


def test_a_renewed_log_has_no_note(disk):
    Wal.renew(disk, lambda group: [])
    assert reopen(disk).durable == 0


def test_the_note_is_outdated_if_an_older_version_has_renewed_the_log(disk):
    note, states = disk.files[FILE], HardStates(disk)
    states.keep_generation(1)
    states.flush()
    Wal.renew(disk, lambda group: [])
    disk.files[FILE] = note
    assert reopen(disk).durable == 0


def test_a_log_that_grows_while_it_is_read_is_intact(user, disk):
    segments = read_segments(disk, ME)
    next(segments)
    write(user, disk, 9)
    assert list(segments)[-1].next <= read_log_end(disk).sequence


def test_a_newer_note_is_refused(disk, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(log_end, "FORMAT", 2)
        LogEndWriter(disk, pytest.fail).write(LogEnd(ME.disk, 0, 9))
    with pytest.raises(NewerFormat, match="log-end has format 2"):
        require_known_format(disk)


def test_a_full_disk_is_reported_once_and_the_note_is_written_later():
    disk, said = MemoryDisk(), []
    writer = LogEndWriter(disk, said.append)
    for is_full in (True, True, False, False):
        disk.failing = {FILE: OSError(errno.ENOSPC, "No space left")} if is_full else {}
        writer.write(LogEnd(ME.disk, 0, 9))
        disk.run()
    assert len(said) == 1 and "No space left" in said[0]
    assert disk.synced == [FILE]
