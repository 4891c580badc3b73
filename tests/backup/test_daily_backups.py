"""A shortage of space costs at most one daily backup a day, and does not go on deleting backups in vain."""

import shutil
import time
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.admin import Catalog
from ostraka.admin.backup import scheduled
from ostraka.backup.complete.series_time import DAY, HOUR
from ostraka.backup.keeping.held_files import EVICTION_PAUSE
from ostraka.backup.keeping.rules import Point, Rule, protected
from ostraka.database.commands import Compact, Put
from ostraka.server.backup.schedule import failure_problem
from tests.backup.chain_saver import ChainSaver
from tests.backup.saver import MIDNIGHT, Cluster, usage

WEEK = Rule(1, 7 * DAY)


def protected_days(files_of_days, volume):
    sizes = {Point("", day * DAY + hour * HOUR): files for day, files in enumerate(files_of_days) for hour in (0, 12)}
    return sorted(point.time / DAY for point in protected(sizes, WEEK, volume))


@pytest.mark.parametrize(("volume", "days"), [(5000, range(8)), (400, range(8)), (200, [0, 2, 4, 6]), (49, [])])
def test_the_first_backup_of_each_day_is_protected_within_a_fifth_of_the_volume(volume, days):
    assert protected_days([{f"{day}": 10} for day in range(8)], volume) == list(days)


@pytest.mark.parametrize(("volume", "days"), [(50, [6]), (100, [6, 7]), (150, [0, 6, 7])])
def test_yesterday_is_protected_first_then_today_and_then_the_oldest_day(volume, days):
    sizes = {Point("", day * DAY, date=day): {f"{day}": 10} for day in range(8)}
    assert sorted(point.date for point in protected(sizes, WEEK, volume)) == days


def test_a_day_that_is_too_large_costs_no_other_day_its_protection():
    assert protected_days([{f"{day}": 500 if day == 4 else 10} for day in range(5)], 200) == [0, 1, 2, 3]


def test_a_chain_counts_once_for_all_days_that_share_it():
    assert protected_days([{"chain": 10 + day} for day in range(8)], 85) == list(range(8))


@pytest.mark.medium
@pytest.mark.parametrize("period", [0, WEEK.period])
def test_growing_data_stops_the_saves_before_it_takes_a_daily_backup(tmp_path, monkeypatch, period):
    def disk_usage(path):
        return usage(total=volume, free=volume - sum(link.stat().st_size for link in path.glob("*.zst")))

    def save(size, minutes):
        saver.database.do(Put(b"key", rng.randbytes(size)))
        return saver.save(minutes=minutes).path

    rng, volume = Random(0), 500_000
    saver = ChainSaver(tmp_path, monkeypatch)
    saver.period, saver.interval = period, DAY
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    week = {save(10_000, 24 * 60) for _ in range(7)}
    with pytest.raises(OSError, match="the daily ones stay"):
        for size in range(10_000, volume, 10_000):
            save(size, 1)
    assert "lack of space" in saver.text
    assert week < {backup.path for backup in Catalog(saver.place).backups}
    volume *= 2
    save(size, 1)


@pytest.fixture
def tight(tmp_path, monkeypatch):
    """Five daily backups fill what other data has left of their volume. `save` returns the dates of all."""

    def disk_usage(path):
        return usage(10**6, saver.room - sum(link.stat().st_size for link in path.glob("*.zst")))

    def save(days, midnights, size=10_000):
        saver.database.do(Put(b"key", rng.randbytes(size)))
        saver.database.do(Compact(saver.database.read(key=b"key").revision))  # So the backup is a full one.
        saver.midnights = midnights
        saver.save(minutes=int(days * 24 * 60))
        return dates()

    def dates():
        return [(backup.began - MIDNIGHT).days for backup in Catalog(saver.place).backups]

    rng, saver = Random(0), ChainSaver(tmp_path, monkeypatch)
    saver.period, saver.interval, saver.room = WEEK.period, DAY, 55_000
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    for _ in range(5):
        save(1, 1)
    return SimpleNamespace(saver=saver, save=save, dates=dates)


def test_a_save_replaces_the_oldest_daily_backup_only_after_both_a_midnight_and_a_new_date(tight):
    for days, midnights in [(0.1, 1), (400, 0), (-800, 0), (400, 0)]:  # A restart, and jumps of the clock.
        with pytest.raises(OSError, match="the daily ones stay"):
            tight.save(days, midnights)
    assert tight.dates() == [1, 2, 3, 4, 5]
    assert tight.save(1, 1) == [2, 3, 4, 5, 6]
    assert not list(tight.saver.place.glob("replaced-*"))


def test_a_clock_that_was_far_ahead_does_not_stop_the_saves(tight):
    tight.save(400, 1)
    assert sorted(tight.save(-398, 1)) == [3, 4, 5, 7, 405]


def test_a_larger_backup_waits_one_day_for_each_daily_backup_that_it_replaces(tight):
    for midnights in (1, 2):
        with pytest.raises(OSError, match="the daily ones stay"):
            tight.save(1, midnights, size=30_000)
        assert tight.dates() == [1, 2, 3, 4, 5]
    assert tight.save(1, 3, size=30_000) == [4, 5, 8]


def test_the_retries_of_a_failing_save_replace_only_one_daily_backup(tight, monkeypatch):
    def lose_files(*_):
        raise OSError("the save has failed at its end")

    monkeypatch.setattr(scheduled, "_require_files", lose_files)
    for days in (1, 0.01, 0.01):
        with pytest.raises(OSError):
            tight.save(days, 1)
        tight.saver.room -= 10_000  # A runaway takes the freed space.
    assert tight.dates() == [2, 3, 4, 5]


@pytest.mark.medium
def test_the_missing_space_that_doctor_names_is_enough_and_needed(tight):
    with pytest.raises(OSError) as failure:
        tight.save(0.1, 0, size=5 << 19)
    assert "lacks at least 3 MiB of space, so the newest" in failure_problem(str(failure.value), HOUR).what
    tight.saver.room += 2 << 20
    with pytest.raises(OSError, match="lacks 1 MiB"):
        tight.save(0.1, 0, size=5 << 19)
    tight.saver.room += 1 << 20
    tight.save(0.1, 0, size=5 << 19)


def test_each_calendar_day_keeps_a_backup_although_the_machine_is_mostly_off(saver):
    """Series time then advances by only two hours a day."""
    saver.keep, saver.size, saver.room = 24, 30, 460
    Cluster(saver).save(1, 24 + 2, 48 + 3, *range(48 + 4, 48 + 10))
    assert saver.hours() == [1, 2, 3, 7, 8, 9]


@pytest.fixture
def full(saver):
    """A cluster whose eight backups fill their volume."""
    saver.keep, saver.size, saver.room = 24, 50, 900
    cluster = Cluster(saver)
    saver.is_empty = True
    cluster.save(0)
    saver.is_empty = False
    cluster.save(*range(1, 8))
    return cluster


def test_an_empty_or_broken_backup_leaves_its_day_to_the_next_one(saver, full):
    next(saver.place.glob("*T01*.db")).unlink()
    full.save(*range(8, 12))
    assert saver.hours() == [2, *range(5, 12)]


def test_backups_with_hard_links_stay_and_the_others_yield(saver, full, tmp_path):
    for file in saver.place.glob("*T0[0-4]*.db"):
        (tmp_path / file.name).hardlink_to(file)
    full.save(8, 9)
    assert saver.hours() == [0, 1, 2, 3, 4, 7, 8, 9]


@pytest.mark.parametrize("is_space_taken", [False, True])
def test_all_members_stop_deleting_while_a_snapshot_holds_the_files(saver, full, monkeypatch, is_space_taken):
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: usage(total=1000, free=100))
        for hour, member in enumerate("abc", 8):
            with pytest.raises(OSError, match="has freed nothing"):
                full.save(hour, member=member)
    assert saver.hours() == list(range(1, 8))
    if is_space_taken:  # Then nothing shows that the snapshot is gone.
        saver.room -= 100
        later = time.time() + EVICTION_PAUSE
        monkeypatch.setattr(time, "time", lambda: later)
    full.save(11, 12)
    assert not list(saver.place.glob("eviction-*"))
