"""The write-ahead log keeps all acknowledged records and invents none, whenever it crashes."""

from __future__ import annotations

from random import Random
from typing import get_args

import pytest

from ostraka.errors import Corruption
from ostraka.storage.log.wal import SYNC_POINTS
from tests.seeds import share

from .log_user import LogUser
from .memory_disk import Crash, Crashed, MemoryDisk

CRASHES: tuple[Crash, ...] = get_args(Crash)


def script(host: LogUser, disk: MemoryDisk, rng: Random, turns: int = 14) -> None:
    """Some turns of work: records of two groups, batched syncs, and new and removed segments."""
    for turn in range(turns):
        for _ in range(rng.getrandbits(2)):
            host.put(1 + rng.getrandbits(1), size=rng.getrandbits(7))
        if rng.getrandbits(1):
            host.vote(1 + rng.getrandbits(1))
        if turn % 5 == 2:
            host.replace(2)
        host.wal.sync(host.synced)
        if turn % 3:
            disk.run()
        if turn % 5 == 4:
            host.release(1)
            host.release(2)
    disk.run()


def live(seed: int, crash_at: int, omitted: str = "") -> tuple[LogUser, MemoryDisk]:
    """Work to the end, or crash at the given step."""
    host, disk = LogUser(), MemoryDisk(omitted, crash_at)
    try:
        host.start(disk)
        script(host, disk, Random(f"life {seed}"))
    except Crashed:
        assert len(disk.steps) == crash_at
    return host, disk


def steps_of(seed: int) -> int:
    return len(live(seed, 0)[1].steps)


def survive(host: LogUser, disk: MemoryDisk, crash: Crash, rng: Random, then: int) -> None:
    """Restart after the crash, crash again at step `then` by a power cut, restart, and continue."""
    disk = disk.after(crash, rng)
    disk.crash_at = then
    try:
        host.start(disk)
        script(host, disk, rng, turns=3)
    except Crashed:
        pass
    disk = disk.after("power cut", rng)
    host.start(disk)
    host.put(1)
    host.wal.sync(host.synced)
    disk.run()
    host.start(disk.after("power cut", rng))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(share(4)))
def test_acknowledged_records_survive_a_crash_at_any_step(seed: int) -> None:
    for crash_at in range(1, steps_of(seed) + 1):
        for crash in CRASHES:
            for then in range(0, 12, 2):
                host, disk = live(seed, crash_at)
                survive(host, disk, crash, Random(f"{seed} {crash_at} {crash} {then}"), then)


@pytest.mark.parametrize("seed", range(share(150)))
def test_acknowledged_records_survive_many_crashes(seed: int) -> None:
    rng = Random(f"lives {seed}")
    host, disk = LogUser(), MemoryDisk()
    for _ in range(12):
        disk.crash_at = rng.randrange(1, 40)
        try:
            host.start(disk)
            script(host, disk, rng, turns=6)
        except Crashed:
            pass
        disk = disk.after(CRASHES[rng.getrandbits(1)], rng)
    host.start(disk)


@pytest.mark.parametrize("point", SYNC_POINTS)
def test_every_sync_is_necessary(point: str) -> None:
    """Without one of the syncs, at least one schedule of crashes loses records, or the log is refused."""

    def holds(seed: int, crash_at: int, crash: Crash, omitted: str) -> bool:
        host, disk = live(seed, crash_at, omitted)
        try:
            survive(host, disk, crash, Random(f"{seed} {crash_at} {crash}"), crash_at % 12)
        except (AssertionError, Corruption):
            return False
        return True

    for seed in range(20):
        for crash_at in range(1, steps_of(seed) + 1):
            for crash in CRASHES:
                if not holds(seed, crash_at, crash, omitted=point):
                    assert holds(seed, crash_at, crash, omitted=""), "the schedule itself is at fault"
                    return
    raise AssertionError(f"nothing shows that {point} is needed")


def test_the_crash_tests_reach_every_sync_point_and_torn_tails() -> None:
    seen: set[str] = set()
    torn = 0
    for seed in range(100):
        rng = Random(f"tails {seed}")
        host, disk = live(seed, rng.randrange(20, 60))
        seen.update(disk.synced)
        disk = disk.after("power cut", rng)
        host.start(disk)
        seen.update(disk.synced)
        torn += host.wal.torn > 0
    assert seen == set(SYNC_POINTS)
    assert torn > 3
