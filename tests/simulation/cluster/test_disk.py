"""Tests of the simulated disk: synced data survives a crash, and any part of the unsynced data may survive."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from ostraka.errors import Corruption, StorageError
from ostraka.simulation.cluster.computer import Crashed
from ostraka.simulation.cluster.disk import SECTOR, SimulatedDisk
from ostraka.storage.identity import Identity
from ostraka.storage.log.wal import SYNC_POINTS, Wal
from tests.simulation.lying_disk import skip_sync


class FakeComputer:
    """A computer for the disk. It runs the disk's callbacks when the test calls `settle`."""

    def __init__(self) -> None:
        self.waiting: list[Callable[[], None]] = []
        self.seen: list[str] = []
        self.effects_until_crash = 0  # The process crashes at this effect, counted from now.

    def effect(self, name: str) -> None:
        self.effects_until_crash -= 1
        if self.effects_until_crash == 0:
            raise Crashed

    def after(self, delay: int, callback: Callable[[], None]) -> None:
        assert delay > 0, "a sync takes time"
        self.waiting.append(callback)

    def count(self, event: str) -> None:
        self.seen.append(event)

    def settle(self) -> None:
        while self.waiting:
            self.waiting.pop(0)()


def disk_with(torn: bool, seed: int = 0) -> tuple[FakeComputer, SimulatedDisk]:
    computer = FakeComputer()
    disk = SimulatedDisk(computer, Random(f"{seed}"))
    disk.faults.torn = torn
    return computer, disk


def test_without_torn_writes_a_crash_keeps_exactly_the_synced_data() -> None:
    computer, disk = disk_with(torn=False)
    file = disk.create("a")
    disk.flush_dir("name")
    file.append(b"kept")
    errors: list[OSError | None] = []
    file.sync(errors.append, "point")
    assert errors == [], "a sync never calls back before it returns"
    computer.settle()
    file.append(b" lost")
    disk.create("b")
    disk.crash()
    assert errors == [None]
    assert disk.names() == ["a"]
    assert disk.read("a") == b"kept"


def test_a_crash_during_a_sync_may_lose_its_data() -> None:
    computer, disk = disk_with(torn=False)
    file = disk.create("a")
    disk.flush_dir("name")
    file.append(b"under way")
    file.sync(lambda error: pytest.fail("called after the crash"), "point")
    computer.waiting.clear()
    disk.crash()
    assert disk.read("a") == b""


def test_a_sync_does_not_include_later_appends() -> None:
    computer, disk = disk_with(torn=False)
    file = disk.create("a")
    disk.flush_dir("name")
    file.append(b"before")
    file.sync(lambda error: None, "point")
    file.append(b", after")
    computer.settle()
    disk.crash()
    assert disk.read("a") == b"before"


def test_a_torn_write_never_changes_synced_data() -> None:
    kinds = set()
    old, new = b"o" * (SECTOR + 100), b"n" * (4 * SECTOR)
    for seed in range(200):
        _, disk = disk_with(torn=True, seed=seed)
        file = disk.create("a")
        disk.flush_dir("name")
        file.append(old)
        file.flush("point")
        file.append(new)
        disk.crash()
        found = disk.read("a")
        assert found.startswith(old), f"seed {seed}: durable bytes changed"
        rest = found[len(old) :]
        first = SECTOR - len(old) % SECTOR
        sectors = [rest[:first], *(rest[at : at + SECTOR] for at in range(first, len(rest), SECTOR))]
        assert all(len(set(sector)) <= 1 for sector in sectors), f"seed {seed}: a single sector has old and new data"
        kinds.add("".join("0" if sector.strip(b"\0") == b"" else "n" for sector in sectors).rstrip("0"))
    assert {"", "nnnnn", "n", "nn"} <= kinds, f"some outcomes never happen: {sorted(kinds)}"
    assert any("0n" in kind for kind in kinds), f"there is never a gap: {sorted(kinds)}"


def test_a_crash_may_lose_unsynced_names() -> None:
    outcomes = set()
    for seed in range(100):
        _, disk = disk_with(torn=True, seed=seed)
        disk.create("old").flush("point")
        disk.flush_dir("name")
        disk.create("new").flush("point")
        disk.rename("old", "renamed")
        disk.crash()
        outcomes.add(tuple(disk.names()))
    assert outcomes == {("old",), ("renamed",), ("new", "old"), ("new", "renamed")}


def test_later_syncs_of_a_file_fail_after_a_failed_one() -> None:
    computer, disk = disk_with(torn=False)
    file = disk.create("a")
    disk.flush_dir("name")
    disk.faults.failing_permille = 1000
    errors: list[OSError | None] = []
    file.append(b"x")
    file.sync(errors.append, "point")
    computer.settle()
    disk.faults.failing_permille = 0
    file.sync(errors.append, "point")
    computer.settle()
    assert [type(error) for error in errors] == [OSError, OSError]
    disk.crash()
    assert disk.read("a") in (b"", b"x")


def test_data_of_a_failed_sync_is_readable_until_a_power_cut() -> None:
    """Later syncs succeed without writing the data of a failed sync. This is also true for later processes."""
    outcomes = set()
    for seed in range(50):
        _, disk = disk_with(torn=False, seed=seed)
        file = disk.create("a")
        disk.flush_dir("name")
        file.append(b"synced")
        file.flush("point")
        disk.faults.failing_permille = 1000
        file.append(b", failed")
        disk.rename("a", "b")
        for sync in (file.flush, disk.flush_dir):
            with pytest.raises(OSError, match="Input/output"):
                sync("point")
        disk.faults.failing_permille = 0
        disk.crash()
        found = disk.names()[0], disk.read(disk.names()[0])
        disk.flush_dir("name")
        disk.crash()
        outcomes.add((found, (disk.names()[0], disk.read(disk.names()[0]))))
    cached, durable = ("b", b"synced, failed"), ("a", b"synced")
    assert {(cached, durable), (cached, cached), (durable, durable)} <= outcomes


class RecordsLost(Exception):
    """Raised if the log has lost acknowledged records, or records that an earlier process has read."""


def run_process(
    disk: SimulatedDisk, computer: FakeComputer, rng: Random, known: int, reuses: bool = False
) -> tuple[int, int]:
    """Run one process that uses the log until it crashes.

    Returns the last record that must survive, and the size of the torn tail that the process has cut off.
    """
    wal, replay = Wal.open(disk, Identity(1, 2, 3), lambda group: [b"state"], 600)
    marks = [mark for _, mark in replay.get(1, []) if mark]
    written = marks[-1] if marks else 0
    if written < known or marks != list(range(written - len(marks) + 1, written + 1)):
        raise RecordsLost(f"{known} was acknowledged, but the log has {marks}")
    known = written

    def errors(upto: int, sequence: int, error: OSError | None) -> None:
        nonlocal known
        known = max(known, upto) if error is None else known

    try:
        computer.effects_until_crash = rng.randrange(1, 80)
        while True:
            written += 1
            wal.append(1, bytes([written % 251]) * rng.randrange(1500), written)
            if rng.getrandbits(1):
                wal.sync(lambda sequence, error, upto=written: errors(upto, sequence, error))
            if computer.waiting and rng.getrandbits(1):
                computer.waiting.pop(0)()
            if written > 8 and rng.getrandbits(2) == 0:
                wal.release(1, min(known, written - 8))
            if reuses:  # Without a sync in flight, segments are removed, and the next one overwrites a removed file.
                computer.settle()
    except (Crashed, StorageError):
        return known, wal.torn


def run_processes(seed: int, count: int = 8, failing: int = 0, reuses: bool = False) -> tuple[int, int]:
    """Run several processes on one disk, whose syncs may fail.

    Returns the number of torn tails that were cut, and that of torn writes over the content of a deleted segment.
    """
    rng = Random(f"wal {seed}")
    computer, disk = disk_with(torn=True, seed=seed)
    disk.faults.failing_permille = failing
    known = torn = 0
    for _ in range(count):
        # Some processes crash while they start.
        computer.effects_until_crash = rng.randrange(1, 40) if rng.getrandbits(2) == 0 else 0
        try:
            known, cut = run_process(disk, computer, rng, known, reuses)
            torn += cut > 0
        except (Crashed, OSError):
            pass
        computer.waiting.clear()
        disk.crash()
    return torn, computer.seen.count("a torn write over old content")


@pytest.mark.medium
def test_the_log_keeps_acknowledged_records_after_any_crash() -> None:
    """Run the production log on the simulated disk, with many small segments, and crashes at any effect."""
    torn = sum(run_processes(seed)[0] for seed in range(100))
    assert torn > 20, f"only {torn} torn tails were cut"


@pytest.mark.medium
def test_remains_of_deleted_segments_are_never_read() -> None:
    """Crash while a segment overwrites the file of a deleted one."""
    overwritten = sum(run_processes(seed, reuses=True)[1] for seed in range(150))
    assert overwritten > 50, f"only {overwritten} torn writes over old content"


@pytest.mark.medium
def test_records_that_were_read_survive_crashes() -> None:
    """A record that a process has read must survive later crashes, even if it was only in the kernel's cache."""
    for seed in range(100):
        run_processes(seed, failing=100)


@pytest.mark.parametrize("point", SYNC_POINTS)
def test_a_missing_sync_of_the_log_is_found(point: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk reports the syncs at `point` as done without executing them."""
    skip_sync(monkeypatch, point)
    for seed in range(200):
        try:
            run_processes(seed)
        except (RecordsLost, Corruption):
            return
    pytest.fail(f"no test run fails although {point} is never synced")
