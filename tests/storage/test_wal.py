"""The format of the write-ahead log: damaged records are distinguished from torn ones, and damaged files are kept."""

from __future__ import annotations

import errno
import re
from random import Random

import google_crc32c
import pytest

from ostraka.errors import Corruption, NewerFormat, StorageError, WrongIdentity
from ostraka.storage.disk import BLOCK
from ostraka.storage.identity import read_identity
from ostraka.storage.log import segment
from ostraka.storage.log.segment import BATCH_SIZE, HEADER_SIZE, RECORD_SIZE
from ostraka.storage.log.wal import Replay, Wal, read_undamaged_records, require_known_format, segment_name

from .log_user import ME, SEGMENT, LogUser
from .memory_disk import SECTOR, Crashed, MemoryDisk

FIRST = "wal-0000000000000001"


def small_log(batches: int = 3, mark: bool = True) -> tuple[MemoryDisk, Replay]:
    disk = MemoryDisk()
    wal, replay = Wal.open(disk, ME, lambda group: [])
    assert replay == {}
    for number in range(1, batches + 1):
        wal.append(7, b"entry %d" % number, number)
        wal.append(8, b"vote %d" % number)
        wal.sync(lambda durable, error: None)
        disk.run()
    if mark:
        wal.sync(lambda durable, error: None)
        disk.run()
    return disk, {
        7: [(b"entry %d" % number, number) for number in range(1, batches + 1)],
        8: [(b"vote %d" % number, 0) for number in range(1, batches + 1)],
    }


def large_log() -> tuple[MemoryDisk, Replay]:
    """A log that takes several blocks."""
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: [])
    entries = [(b"%d" % number * 700, number) for number in range(1, 21)]
    for payload, mark in entries:
        wal.append(7, payload, mark)
        wal.sync(lambda durable, error: None)
        disk.run()
    return disk, {7: entries}


def reopen(disk: MemoryDisk) -> Replay:
    return Wal.open(disk, ME, lambda group: [])[1]


def contents(disk: MemoryDisk) -> dict[str, bytes]:
    return {name: disk.read(name) for name in disk.names()}


def test_closing_drops_waiting_records_and_their_callbacks() -> None:
    disk, whole = small_log()
    wal, _ = Wal.open(disk, ME, lambda group: [])
    told: list[int] = []
    for number in (4, 5):
        wal.append(7, b"entry %d" % number, number)
        wal.sync(lambda durable, error: told.append(durable))
    wal.close()  # The first batch is being synced, and the second waits for it.
    disk.run()
    assert not told
    assert reopen(disk)[7] == [*whole[7], (b"entry 4", 4)]


@pytest.mark.parametrize("bit", [0x01, 0x80])
def test_every_flipped_bit_of_durable_data_is_noticed(bit: int) -> None:
    disk, whole = small_log()
    data = disk.read(FIRST)
    mark = len(data) - BATCH_SIZE
    for offset in range(len(data)):
        damaged = disk.copy()
        damaged.files[FIRST].cache = data[:offset] + bytes([data[offset] ^ bit]) + data[offset + 1 :]
        before = contents(damaged)
        if offset < mark:
            with pytest.raises(Corruption, match=f"{FIRST}, offset "):
                reopen(damaged)
            assert contents(damaged) == before, "damaged files must not be changed"
        else:
            assert reopen(damaged) == whole, "the closing mark has no records"


def test_damage_in_an_older_segment_is_noticed() -> None:
    disk = MemoryDisk()
    host = LogUser()
    host.start(disk)
    for _ in range(12):
        host.put(1, 50)
        host.wal.sync(host.synced)
        disk.run()
    old = disk.names()[1]
    assert old == FIRST and len(disk.names()) > 3
    data = disk.read(old)
    for offset in range(len(data)):
        damaged = disk.copy()
        damaged.files[old].cache = data[:offset] + bytes([data[offset] ^ 0x40]) + data[offset + 1 :]
        with pytest.raises((Corruption, NewerFormat), match=f"{FIRST}"):
            reopen(damaged)
    for length in range(len(data)):
        damaged = disk.copy()
        damaged.files[old].cache = data[:length]
        with pytest.raises(Corruption, match=f"{FIRST}"):
            reopen(damaged)


def test_a_missing_segment_is_noticed() -> None:
    disk = MemoryDisk()
    host = LogUser()
    host.start(disk)
    for _ in range(12):
        host.put(1, 50)
        host.wal.sync(host.synced)
        disk.run()
    names = [name for name in disk.names() if name.startswith("wal-")]
    for name in names[1:-1]:
        damaged = disk.copy()
        del damaged.files[name]
        with pytest.raises(Corruption, match=f"{name} is missing"):
            reopen(damaged)
    damaged = disk.copy()
    damaged.files = {"identity": disk.files["identity"]}
    with pytest.raises(Corruption, match="log is missing"):
        reopen(damaged)
    damaged = disk.copy()
    damaged.files[names[1]], damaged.files[names[2]] = disk.files[names[2]], disk.files[names[1]]
    with pytest.raises(Corruption, match=f"{names[1]}, offset 0: this is {names[2]} under another name"):
        reopen(damaged)


@pytest.mark.parametrize("filler", [b"", b"\0", b"\xa5"])
def test_a_torn_tail_is_cut_at_each_length(filler: bytes) -> None:
    disk, _ = small_log(batches=3, mark=False)
    _, shorter = small_log(batches=2, mark=False)
    data = disk.read(FIRST)
    start = len(data) - BATCH_SIZE - 2 * RECORD_SIZE - len(b"entry 3vote 3")
    for length in range(start, len(data)):
        if filler and data[length:] == filler * (len(data) - length):
            continue
        torn = disk.copy()
        torn.files[FIRST].cache = data[:length] + filler * (len(data) - length)
        assert reopen(torn) == shorter
        assert torn.read(FIRST) == torn.files[FIRST].durable == data[:start]
        assert torn.read(FIRST) == data[:start]


def test_remains_full_of_the_mark_of_batches_are_searched_without_computing_checksums(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, whole = small_log()
    disk.files[FIRST].cache += b"BTCH" * 10_000
    checked: list[int] = []
    check = segment._has_batch_header
    monkeypatch.setattr(
        segment, "_has_batch_header", lambda data, at, seed: checked.append(at) or check(data, at, seed)
    )
    assert reopen(disk) == whole
    assert len(checked) < 10


@pytest.mark.parametrize("name", [f"{FIRST}.bak", f"{FIRST}.gz", "wal-notes", "wal-1"])
def test_a_users_copy_of_a_segment_is_ignored(name: str) -> None:
    disk, whole = small_log()
    disk.files[name] = disk.files[FIRST]
    assert reopen(disk) == whole
    assert read_undamaged_records(disk, ME)[1] == []


def test_zeros_after_the_last_batch_are_a_clean_end() -> None:
    disk, whole = small_log()
    data = disk.read(FIRST)
    disk.files[FIRST].cache += bytes(5000)
    wal, replay = Wal.open(disk, ME, lambda group: [])
    assert (replay, wal.torn, disk.read(FIRST)) == (whole, 0, data)


def test_bytes_of_another_segment_or_disk_are_not_valid() -> None:
    """A batch that an earlier file left on the disk must not be replayed."""
    disk, whole = small_log()
    data = disk.read(FIRST)
    other = MemoryDisk()
    Wal.open(other, ME._replace(disk=0xD2), lambda group: [])
    start = len(other.read(FIRST))
    other.files[FIRST].cache += data[start:]
    assert reopen(other) == {}
    twice = disk.copy()
    twice.files[FIRST].cache = data[:-BATCH_SIZE] + data[start:-BATCH_SIZE]
    assert reopen(twice) == whole, "a batch is valid only after its predecessor"


def test_a_batch_after_another_predecessor_is_not_valid() -> None:
    """The batch has the right position and sequence numbers, but followed another batch."""
    disk, whole = small_log(batches=2, mark=False)
    other = MemoryDisk()
    wal, _ = Wal.open(other, ME, lambda group: [])
    for number in range(1, 3):
        wal.append(7, b"other %d" % number, number)
        wal.append(8, b"vote %d" % number)
        wal.sync(lambda durable, error: None)
        other.run()
    data, theirs = disk.read(FIRST), other.read(FIRST)
    assert len(data) == len(theirs)
    last = BATCH_SIZE + 2 * RECORD_SIZE + len(b"entry 2vote 2")
    disk.files[FIRST].cache = data[:-last] + theirs[-last:]
    assert reopen(disk) == {group: records[:1] for group, records in whole.items()}


def test_a_damaged_mark_is_noticed_once_a_batch_follows() -> None:
    disk, _ = small_log()
    mark = len(disk.read(FIRST)) - BATCH_SIZE
    wal, _ = Wal.open(disk, ME, lambda group: [])
    wal.append(7, b"entry 4", 4)
    wal.sync(lambda durable, error: None)
    disk.run()
    data = bytearray(disk.read(FIRST))
    data[mark] ^= 1
    disk.files[FIRST].cache = bytes(data)
    with pytest.raises(Corruption, match=f"{FIRST}, offset {mark}, sequence 7"):
        reopen(disk)


# Identity and versions.


def test_another_cluster_or_member_is_refused() -> None:
    disk, whole = small_log()
    before = contents(disk)
    for wrong in (ME._replace(cluster=0xC2), ME._replace(member=0xA2)):
        with pytest.raises(WrongIdentity, match=r"identity belongs to .* 00000000000000.1, and this is"):
            Wal.open(disk, wrong, lambda group: [])
    assert contents(disk) == before
    wal, replay = Wal.open(disk, ME._replace(disk=0xD2), lambda group: [])
    assert wal.identity == ME, "the disk keeps its first id"
    assert replay == whole


def test_a_segment_of_another_disk_is_refused() -> None:
    disk, _ = small_log()
    other = MemoryDisk()
    Wal.open(other, ME._replace(disk=0xD2), lambda group: [])
    other.files[FIRST] = disk.files[FIRST]
    with pytest.raises(WrongIdentity, match=f"{FIRST} belongs to disk 00000000000000d1"):
        Wal.open(other, ME, lambda group: [])


def test_a_log_without_its_identity_is_refused() -> None:
    disk, _ = small_log()
    del disk.files["identity"]
    before = contents(disk)
    with pytest.raises(Corruption, match=r"identity is missing.*add it anew"):
        reopen(disk)
    assert contents(disk) == before


def test_each_flipped_bit_of_the_identity_is_noticed() -> None:
    disk, _ = small_log()
    data = disk.read("identity")
    for offset in range(len(data)):
        damaged = disk.copy()
        damaged.files["identity"].cache = data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
        with pytest.raises(Corruption, match="identity, offset 0"):
            read_identity(damaged)


def test_a_newer_log_is_refused_untouched(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr(segment, "FORMAT", 2)
        disk, _ = small_log()
    before = contents(disk)
    with pytest.raises(
        NewerFormat, match=f"{FIRST} has format 2, and this version of Ostraka knows 1: start the newer"
    ):
        reopen(disk)
    assert contents(disk) == before


def test_a_newer_identity_is_refused_untouched(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr("ostraka.storage.identity.FORMAT", 2)
        disk, _ = small_log()
    before = contents(disk)
    with pytest.raises(NewerFormat, match="identity has format 2, and this version of Ostraka knows 1"):
        reopen(disk)
    assert contents(disk) == before


# Failures, release, group commit.


@pytest.mark.parametrize("point", ["wal.batch", "wal.segment", "wal.name"])
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
def test_a_failed_sync_stops_the_log(point: str, number: int) -> None:
    host, disk = LogUser(), MemoryDisk()
    host.start(disk)
    while len(disk.read(FIRST)) < SEGMENT:
        host.put(1)
        host.wal.sync(host.synced)
        disk.run()
    promised = dict(host.promised_entries)
    disk.failing[point] = OSError(number, "the disk says no")
    told: list[tuple[int, OSError | None]] = []
    host.put(1)
    host.wal.sync(lambda durable, error: told.append((durable, error)))
    host.put(2)
    host.wal.sync(lambda durable, error: told.append((durable, error)))
    disk.run()
    assert [error.errno if error else 0 for _, error in told] == [number, number]
    assert told[0][0] == promised[1]
    disk.failing.clear()
    with pytest.raises(StorageError, match="the disk says no"):
        host.wal.append(1, b"more")
    with pytest.raises(StorageError, match="the disk says no"):
        host.wal.sync(host.synced)
    host.start(disk.after("power cut", Random(1)))
    assert host.promised_entries[1] >= promised[1]


def test_a_failed_removal_stops_the_log_too() -> None:
    host, disk = LogUser(), MemoryDisk()
    host.start(disk)
    disk.failing["wal.removal"] = OSError(errno.EIO, "the disk says no")
    for _ in range(12):
        host.put(1, 60)
        host.wal.sync(host.synced)
        disk.run()
    host.release(1)
    disk.run()
    with pytest.raises(StorageError, match="the disk says no"):
        host.wal.append(1, b"more")


def test_one_sync_covers_all_waiting_records() -> None:
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: [])
    told: list[int] = []
    before = len(disk.synced)
    for number in range(1, 6):
        assert wal.append(1, b"x", number) == number
        wal.sync(lambda durable, error: told.append(durable))
        assert told == [], "never from inside"
    disk.run()
    assert told == [1, 5, 5, 5, 5]
    assert disk.synced[before:] == ["wal.batch", "wal.batch"]
    wal.sync(lambda durable, error: told.append(durable))
    disk.run()
    assert told[5:] == [5], "an empty sync is answered, too"


def test_segments_are_removed_after_every_group_has_released_them() -> None:
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: [b"vote of %d" % group], SEGMENT)

    def fill(group: int, marks: range) -> None:
        for mark in marks:
            wal.append(group, b"x" * 100, mark)
            wal.sync(lambda durable, error: None)
            disk.run()

    def segments() -> list[int]:
        return [int(name[4:]) for name in disk.names() if name.startswith("wal-")]

    wal.append(2, b"vote of 2")
    fill(2, range(1, 2))
    fill(1, range(1, 8))
    assert segments() == [1, 2, 3, 4]
    assert disk.open_files == 1, "the current segment"
    wal.release(1, 100)
    disk.run()
    assert segments() == [1, 2, 3, 4], "group 2 needs an entry in the first segment"
    wal.release(2, 1)
    disk.run()
    assert segments() == [1, 2, 3, 4]
    wal.release(2, 2)
    disk.run()
    assert segments() == [4], "the current segment stays"
    assert [point for point in disk.synced if point == "wal.removal"] == ["wal.removal"] * 3, (
        "segments are removed one at a time"
    )
    replay = reopen(disk.after("power cut", Random(1)))
    assert replay[2] == [(b"vote of 2", 0)], "the hard state is carried forward"


def test_a_new_segment_overwrites_the_file_of_a_deleted_one() -> None:
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: [], SEGMENT)
    first, mark = disk.files[FIRST], 0
    while segment_name(3) not in disk.files:
        mark += 1
        wal.append(1, b"x" * 100, mark)
        wal.sync(lambda durable, error: None)
        disk.run()
        wal.release(1, mark)
        disk.run()
    assert disk.files[segment_name(3)] is first
    assert len(first.cache) > SEGMENT, "remains of the deleted segment follow the new batches"
    wal, replay = Wal.open(disk.after("power cut", Random(1)), ME, lambda group: [])
    assert (replay, wal.torn) == ({1: [(b"x" * 100, mark)]}, 0)


def test_a_group_whose_entries_were_appended_again_keeps_no_old_segments() -> None:
    disk = MemoryDisk()
    wal, _ = Wal.open(disk, ME, lambda group: [], SEGMENT)
    wal.append(2, b"old", 1)
    for mark in range(1, 9):
        wal.append(1, b"x" * 100, mark)
        wal.sync(lambda durable, error: None)
        disk.run()
    wal.release(1, 100)
    assert wal.holders(1) == [2] and wal.holders(50) == []
    before = len(disk.names())
    wal.replace(2, [(b"old", 1)])
    assert len(disk.names()) == before, "the new record is not durable yet"
    wal.sync(lambda durable, error: None)
    disk.run()
    assert wal.holders(1) == [] and len([name for name in disk.names() if name.startswith("wal-")]) == 1
    assert reopen(disk.after("power cut", Random(1)))[2] == [(b"old", 1)]


def test_the_format_of_a_log_has_not_changed() -> None:
    """If the format changes on purpose, FORMAT must change, too."""
    disk, _ = small_log(batches=1, mark=False)
    assert disk.read(FIRST).hex() == "".join(GOLDEN_LOG).replace(" ", ""), disk.read(FIRST).hex(" ", 8)
    assert disk.read("identity") == (
        b"ostraka identity 1\ncluster 00000000000000c1\nmember 00000000000000a1\ndisk 00000000000000d1\n"
        b"crc32c 1f1ad1a0\n"
    )
    assert len(disk.read(FIRST)) == HEADER_SIZE + 2 * BATCH_SIZE + 2 * RECORD_SIZE + len(b"entry 1vote 1")


GOLDEN_LOG = (
    "4f5354524157414c 01000000 c1a60899",  # The magic, the version and their checksum,
    "c100000000000000 a100000000000000 d100000000000000",  # cluster, member, disk,
    "0100000000000000 0100000000000000",  # segment number, first sequence number,
    "0000000000000000 00000000 4e63f175",  # end and checksum of the segment before; checksum.
    "42544348 00000000 0000000000000000",  # An empty batch: no hard state was carried forward.
    "0100000000000000 0000000000000000 4e63f175 775f8074",  # First, durable; checksum before; checksum.
    "42544348 02000000 4500000000000000",  # A batch of two records, 69 bytes long.
    "0100000000000000 0000000000000000 775f8074 15af6045",
    "c95d1cee 07000000 07000000 0100000000000000 0100000000000000",  # Checksum, group, length, mark, sequence.
    "656e7472792031",  # "entry 1"
    "5c9840f7 08000000 06000000 0000000000000000 0200000000000000",
    "766f74652031",  # "vote 1"
)


def test_a_damaged_log_is_renamed_and_replaced() -> None:
    disk, _ = small_log()
    data = disk.read(FIRST)
    for round_ in range(2):
        disk.files[FIRST].cache = damaged = data[:200] + bytes([data[200] ^ 1]) + data[201:]
        with pytest.raises(Corruption):
            reopen(disk)
        Wal.renew(disk, lambda group: []).close()
        assert reopen(disk) == {}
        assert disk.read("damaged-" + FIRST) == damaged, f"round {round_}"
        assert [name for name in disk.names() if name.startswith("damaged-")] == ["damaged-" + FIRST]


def test_a_crash_while_a_log_is_replaced_invents_no_records() -> None:
    """The end of the old log looks like a log whose first segments were released."""
    disk = MemoryDisk()
    host = LogUser()
    host.start(disk)
    for _ in range(12):
        host.put(1, 50)
        host.wal.sync(host.synced)
        disk.run()
    whole = reopen(disk.copy())[1]
    runs = refused = 0
    for seed in range(200):
        other = disk.copy()
        other.crash_at = seed % 25
        try:
            Wal.renew(other, lambda group: [], again=True)
        except Crashed:
            other = other.after("power cut" if seed % 2 else "kill", Random(seed))
        other.crash_at = 0
        try:
            found = reopen(other).get(1, [])
        except Corruption:
            refused += 1
        else:
            assert any(found == whole[at : at + len(found)] for at in range(len(whole) + 1)), f"seed {seed}"
            runs += 1
    assert runs and refused


def test_an_unreadable_segment_counts_as_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, _ = small_log()
    read = disk.read

    def failing(name: str, size: int = -1, offset: int = 0) -> bytes:
        if name == FIRST:
            raise OSError(errno.EIO, "Input/output error")
        return read(name, size, offset)

    monkeypatch.setattr(disk, "read", failing)
    with pytest.raises(Corruption, match=f"{FIRST}, offset 0: can't be read"):
        reopen(disk)
    require_known_format(disk)  # No newer format was found. The damage is handled later.


@pytest.mark.parametrize("unused", [bytes(4 * BLOCK), b"\xa5" * 4 * BLOCK], ids=["zeros", "remains"])
def test_an_unreadable_sector_behind_the_end_of_the_log_is_no_damage(unused: bytes) -> None:
    """All other unreadable sectors may have had records, so they are damage."""
    disk, whole = large_log()
    used = len(disk.read(FIRST))
    disk.files[FIRST].cache += unused
    for offset in range(0, used + len(unused), SECTOR):
        damaged = disk.copy()
        damaged.files[FIRST].unreadable = [offset]
        if offset // BLOCK * BLOCK < used + BATCH_SIZE:
            with pytest.raises(Corruption, match=f"{FIRST}, offset "):
                reopen(damaged)
        else:
            assert reopen(damaged) == whole
            assert reopen(damaged) == whole, "the log was written to a new file, without the unreadable sector"


def test_a_damaged_batch_before_an_unreadable_sector_is_not_the_end_of_the_log() -> None:
    """All batches after the damaged one are unreadable, so no valid one follows."""
    disk, _ = large_log()
    data = disk.read(FIRST)
    headers = [found.start() for found in re.finditer(b"BTCH", data)]
    sector = headers[-1] // BLOCK * BLOCK
    last_readable = max(header for header in headers if header < sector)
    for offset in range(last_readable, last_readable + BATCH_SIZE):
        damaged = disk.copy()
        damaged.files[FIRST].cache = data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :]
        damaged.files[FIRST].unreadable = [sector]
        with pytest.raises(Corruption, match=f"{FIRST}, offset {sector}: can't be read, so records from sequence "):
            reopen(damaged)


def test_a_file_with_many_unreadable_sectors_is_not_read_to_its_end() -> None:
    disk, _ = small_log()
    disk.files[FIRST].cache += bytes(1000 * BLOCK)
    disk.files[FIRST].unreadable = [number * BLOCK for number in range(1, 1000)]
    with pytest.raises(Corruption, match=f"{FIRST}, offset {BLOCK}: can't be read"):
        reopen(disk)


def test_all_records_around_an_unreadable_sector_can_be_rescued() -> None:
    disk, whole = large_log()
    disk.files[FIRST].unreadable = [2 * BLOCK]
    runs, damage = read_undamaged_records(disk, ME)
    found = [(payload, mark) for run in runs for _, payload, mark in run]
    assert len(runs) == 2 and len(damage) == 1
    assert found == [record for record in whole[7] if record in found] and len(found) > len(whole[7]) - 8


def test_a_missing_log_is_damage_when_records_are_rescued() -> None:
    disk, _ = small_log()
    del disk.files[FIRST]
    assert read_undamaged_records(disk, ME) == (
        [[]],
        [f"{FIRST}: the write-ahead log is missing, though the file identity exists"],
    )


def test_a_newer_format_is_found_before_any_file_is_opened() -> None:
    disk, _ = small_log()
    require_known_format(disk)
    data = disk.read(FIRST)
    disk.files[FIRST].cache = b"damaged" + data[7:]
    require_known_format(disk)
    head = data[:8] + (99).to_bytes(4, "little")
    disk.files[FIRST].cache = head + google_crc32c.value(head).to_bytes(4, "little") + data[16:]
    with pytest.raises(NewerFormat, match="has format 99"):
        require_known_format(disk)
