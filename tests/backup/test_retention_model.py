"""Retention by age: its rules minute by minute, and real chains through generated months."""

import os
import shutil
from contextlib import suppress
from datetime import timedelta
from itertools import pairwise
from random import Random

import pytest

from ostraka.admin import Catalog
from ostraka.admin.backup import scheduled_saves
from ostraka.backup.chains import writer
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import BackupRecord, read_record
from ostraka.backup.complete.series_time import DAY, HOUR
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.backup.keeping.rules import Point, Rule, eviction_order, kept
from ostraka.cli.serve.command import configure
from ostraka.database.commands import DeleteRange, LeaseGrant, LeaseRevoke, Put
from ostraka.errors import ConfigurationError
from tests.backup.chain_saver import ChainSaver, file_of
from tests.backup.saver import usage
from tests.seeds import IS_SOAK

WEEK = 7 * DAY
COPY = 10_000  # The bytes of the data.


@pytest.fixture
def saver(tmp_path, monkeypatch):
    """It saves to a disk of its own, with `room` for links."""

    def disk_usage(_):
        used = sum(each.stat().st_size for each in os.scandir(saver.place) if ".zst" in each.name)
        return usage(total=saver.room, free=saver.room - used)

    saver = ChainSaver(tmp_path, monkeypatch)
    saver.period, saver.room = WEEK, 10**9
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    monkeypatch.setattr(writer, "SCRUB_BYTES", 0)
    rewrite(saver)
    return saver


def rewrite(saver):
    saver.database.do(Put(b"z", Random(saver.series.number).randbytes(COPY)))


def run(saver, count, minutes, change=rewrite, member="a"):
    saver.interval = 60 * minutes
    for _ in range(count):
        change(saver)
        last = saver.save(member, minutes)
    return last


def ages(saver):
    return [(saver.time - each.began).total_seconds() for each in Catalog(saver.place).backups]


@pytest.mark.medium
def test_each_minute_stays_for_an_hour_each_hour_for_four_days_and_each_day_for_the_period():
    points = []
    for now in range(1000, 8 * DAY, 301):
        points = sorted(kept([*points, Point("", now)], Rule(1, 6 * DAY)))
        assert len(points) <= 13 + 97 + 3 and min(now - 1000, 6 * DAY) <= now - points[0].time <= 7 * DAY + 301
        for before, after in pairwise(points):
            age = now - after.time
            assert after.time - before.time <= 301 + (0 if age < HOUR - 301 else HOUR if age < 4 * DAY - 301 else DAY)


def test_a_period_of_two_days_keeps_the_first_backup_of_the_day_before_it():
    points = [Point("", hour * HOUR) for hour in range(4 * 24 + 12)]
    assert sorted(kept(points, Rule(1, 2 * DAY))) == [points[48], *points[-49:]]


def test_the_hours_before_the_last_day_go_first_if_space_is_short():
    points = sorted(kept([Point("", now) for now in range(0, 9 * DAY + 1, 60)], Rule(1, WEEK)))
    old_hours = {each for each in points if each.time % DAY and each.time <= 8 * DAY - HOUR}
    assert len(old_hours) > 60 and set(eviction_order(points, Rule(1, WEEK))[: len(old_hours)]) == old_hours


def test_incomplete_backups_make_room_before_whole_ones():
    points = [Point("", hour * HOUR, is_complete=hour < 3) for hour in range(5)]
    assert eviction_order(points, Rule(24)) == [*points[3:], *points[:3]]


@pytest.mark.slow
@pytest.mark.parametrize("hours", [6, 24, 30, 48, 7 * 24])
def test_no_backup_needs_a_file_that_is_twice_as_old_as_the_period(saver, hours):
    saver.period = hours * HOUR
    saver.bucket = [b"settings", b"key"]
    step = 12 * 60 if hours > 48 else 3 * 60 if hours > 6 else 60
    written = {}
    for _ in range(3 * hours * 60 // step):
        run(saver, 1, step, lambda _: None)
        written = {each: written.get(each, saver.time) for each in saver.place.iterdir()}
        assert (saver.time - min(written.values())).total_seconds() < 2 * saver.period
        assert len(list(saver.place.glob("*.zst"))) <= 2 * 6
    assert ages(saver)[0] >= saver.period and not Catalog(saver.place).broken


def test_the_first_backup_after_a_long_outage_needs_no_older_file(saver):
    run(saver, 2, 1, lambda _: None)
    saver.time += timedelta(days=13)
    assert run(saver, 1, 1, lambda _: None).added >= COPY


@pytest.mark.medium
@pytest.mark.parametrize(("room", "gap"), [(4, 4), (7, 2), (10, 1)])
def test_few_points_still_cover_the_period_evenly(room, gap):
    points = []
    for now in range(0, 60 * DAY, 1800):
        points = sorted(kept([*points, Point("", now)], Rule(1, WEEK)))
        if len(points) > room:
            points.remove(next(each for each in eviction_order(points, Rule(1, WEEK)) if each.time < now))
        assert now - points[0].time >= min(now, WEEK)
        assert all(after.time - before.time <= gap * DAY for before, after in pairwise(points))


def test_a_month_of_incomplete_backups_replaces_no_whole_one():
    points = [Point("", day * DAY, is_complete=day < 5) for day in range(35)]
    assert kept(points, Rule(1, WEEK)) == {*points[:5], *points[-8:]}


@pytest.mark.medium
def test_room_for_seven_copies_covers_the_week_and_is_reported(saver):
    saver.room = 7.5 * COPY
    run(saver, 40, 6 * 60)
    run(saver, 15, 1)
    assert ages(saver)[0] >= WEEK and "thinned" in saver.record.shortfall
    saver.room = 10**9
    run(saver, 3, 60)
    assert "thinned" in saver.record.shortfall
    run(saver, 16, 12 * 60)
    assert not saver.record.shortfall


@pytest.mark.parametrize("jump", [0, -400, 400])
def test_an_emptied_location_is_reported_until_the_period_is_covered_again(saver, jump):
    run(saver, 4, 24 * 60)
    saver.time += timedelta(days=jump)
    run(saver, 1, 24 * 60)
    shutil.rmtree(saver.place)
    saver.restart()
    run(saver, 1, 24 * 60)
    assert saver.record.shortfall.startswith("no backup of the day before is left, which takes 1 MiB more; ")
    assert saver.record.shortfall.endswith("the backups reach back only 0 min of 7 days")
    run(saver, 6, 24 * 60)
    assert saver.record.shortfall == "the backups reach back only 6 days of 7 days"
    run(saver, 2, 24 * 60)
    assert not saver.record.shortfall


@pytest.mark.medium
@pytest.mark.parametrize("jump", [0, -400, 400])
def test_an_emptied_location_is_reported_by_a_member_that_never_saw_its_backups(saver, jump):
    run(saver, 2, 24 * 60)
    saver.time += timedelta(days=jump)
    shutil.rmtree(saver.place)
    run(saver, 1, 24 * 60)
    run(saver, 1, 24 * 60, member="b")
    assert saver.record.shortfall == "the backups reach back only 24 hours of 7 days"
    run(saver, 7, 24 * 60, member="b")
    assert not saver.record.shortfall


def test_backups_that_are_put_back_end_the_finding(saver):
    run(saver, 2, 24 * 60)
    aside = saver.place.rename(saver.place.with_name("aside"))
    run(saver, 1, 60)
    assert saver.record.shortfall
    shutil.copytree(aside, saver.place, dirs_exist_ok=True)
    run(saver, 1, 60)
    assert not saver.record.shortfall


@pytest.mark.parametrize(
    "spelling", ["{}/backups/", "{}//backups/.", "backups", "{}/backups/../backups", "link", "new"]
)
def test_an_emptied_location_is_reported_under_each_spelling_but_a_new_one_is_not(saver, monkeypatch, spelling):
    run(saver, 2, 24 * 60)
    shutil.rmtree(saver.place)
    saver.place.mkdir()
    monkeypatch.chdir(saver.place.parent)
    os.symlink(saver.place, "link")
    saver.location = spelling.format(saver.place.parent)
    run(saver, 1, 60)
    assert bool(saver.record.shortfall) == (spelling != "new")


@pytest.mark.parametrize(("location", "is_same"), [("S3://b/p/", True), ("s3://b//p", True), ("s3://b/q", False)])
def test_a_member_keeps_its_record_under_each_spelling_of_a_url(tmp_path, location, is_same):
    BackupRecord("s3://b/p", shortfall="thinned").write(tmp_path / "record")
    record = read_record(tmp_path / "record", location)
    assert record.location == location and bool(record.shortfall) == is_same


@pytest.mark.parametrize(("period", "text"), [(0, "only 5 of 6 backups"), (WEEK, "thinned from 6 to 5")])
def test_a_backup_that_somebody_deletes_is_reported(saver, period, text):
    saver.period = period
    run(saver, 5, 24 * 60)
    os.unlink(Catalog(saver.place).backups[2].path)
    run(saver, 1, 24 * 60)
    assert text in saver.record.shortfall


@pytest.mark.medium
@pytest.mark.parametrize("periods", [(0, 0), (0, WEEK), (WEEK, 0), (HOUR, WEEK), (2 * DAY, WEEK)])
def test_neither_the_deletions_of_another_member_nor_larger_settings_are_reported(saver, periods):
    for saver.period, saver.keep in zip(periods, (2, 10), strict=True):
        for member in "abbab":
            run(saver, 2, 9 * 60, member=member)
            assert not saver.record.shortfall


@pytest.mark.medium
@pytest.mark.parametrize("period", [0, WEEK])
@pytest.mark.parametrize("read_ahead", [0, 1 << 20])
def test_a_save_that_cannot_fit_deletes_no_backup(saver, monkeypatch, period, read_ahead):
    def in_small_pieces(content, compressed=writer.compressed):
        file = b"".join(compressed(content))
        return (file[start : start + COPY] for start in range(0, len(file), COPY))

    monkeypatch.setattr(writer, "compressed", in_small_pieces)
    monkeypatch.setattr(scheduled_saves, "READ_AHEAD_BYTES", read_ahead)
    saver.period = period
    run(saver, 8, 2 * 60)
    before = set(saver.place.iterdir())
    saver.database.do(Put(b"import", Random(-99).randbytes(40 * COPY)))
    for saver.room in (10 * COPY, 38 * COPY):
        with pytest.raises(OSError, match="make room"):
            saver.save()
        assert set(saver.place.iterdir()) == before
    saver.room = 45 * COPY
    assert {each.key for each in newest_pairs(file_of(saver.save()))} == {b"import", b"z"}
    assert len(ages(saver)) > 2 and "lack of space" in saver.text and saver.record.shortfall


def test_a_count_that_does_not_fit_is_reported(saver):
    saver.period, saver.keep, saver.room = 0, 10, 7.5 * COPY
    run(saver, 12, 1)
    assert f"only {len(ages(saver))} of 10 backups" in saver.record.shortfall
    saver.room = 10**9
    run(saver, 6, 1)
    assert not saver.record.shortfall


def test_a_lost_end_of_the_period_is_reported_but_not_a_longer_period(saver):
    run(saver, 10, 24 * 60)
    saver.period = 2 * WEEK
    run(saver, 1, 24 * 60)
    assert not saver.record.shortfall
    os.unlink(Catalog(saver.place).backups[0].path)
    saver.save("b")
    assert saver.record.shortfall == "the backups reach back only 7 days of 14 days"


@pytest.mark.parametrize("days", [-4000, -1, 10, 4000])
def test_an_outage_or_a_wrong_clock_expires_no_day(saver, days):
    run(saver, 8, 24 * 60)
    before = set(saver.place.iterdir())
    run(saver, 1, 1)
    for jump in (days, -days):
        saver.time += timedelta(days=jump)
        run(saver, 2, 1)
    assert before < set(saver.place.iterdir()) and not saver.record.shortfall


def test_a_member_without_the_period_does_not_shorten_it(saver):
    run(saver, 5, 24 * 60)
    saver.period, saver.keep = 0, 2
    run(saver, 4, 1)
    assert len(ages(saver)) == 5 + 2
    run(saver, 8, 24 * 60)
    assert len(ages(saver)) == 2


@pytest.mark.medium
def test_a_shorter_period_waits_a_day_so_that_a_wrong_one_can_be_corrected(saver):
    run(saver, 8, 24 * 60)
    saver.period = 6 * 60  # "6m", meant as months.
    run(saver, 22, 60, member="b")
    assert ages(saver)[0] >= WEEK and "shortened from 7 days to 6 min" in saver.text
    run(saver, 3, 60, member="b")
    assert ages(saver) == [HOUR, 0] and "shortened" not in saver.text and not saver.record.shortfall


def test_an_unchanged_cluster_adds_no_link_whoever_saves_it(saver):
    saver.database.do(LeaseGrant(1, 60))
    saver.bucket = [b"settings", b"key"]
    saver.save()
    run(saver, 3, 24 * 60, ChainSaver.restart)
    assert [each.added for each in Catalog(saver.place).backups][1:] == [0, 0, 0]
    saver.database.do(LeaseRevoke(1))
    assert saver.save("b").added


def test_no_link_goes_that_an_unreadable_manifest_may_need(saver):
    run(saver, 3, 1, lambda _: saver.database.do(Put(b"a")))
    hidden = saver.place / saver.save()._file
    content = hidden.read_bytes()
    hidden.write_bytes(b"damaged")
    run(saver, 12, 24 * 60)
    hidden.write_bytes(content)
    Catalog(hidden).choose().verify()


def test_the_flags():
    assert configure(["--backup-retention=7d"], {})[0].backups.period == WEEK * 10**9
    config, warnings = configure(["--backup-keep=3"], {"OSTRAKA_BACKUP_RETENTION": "7d"})
    assert not config.backups.period and any("--backup-retention has no effect" in each for each in warnings)
    for wrong in ("7", "-1d", "1ms", "week"):
        with pytest.raises(ConfigurationError, match="backup-retention"):
            configure([f"--backup-retention={wrong}"], {})


def test_a_period_of_minutes_gets_a_warning():
    for period, is_doubtful in ("6m", True), ("1h", False), ("0", False):
        assert ("not months" in str(configure([f"--backup-retention={period}"], {})[1])) == is_doubtful


@pytest.mark.parametrize("flag", ["backup-retention", "keep-history", "auto-compaction-retention"])
def test_a_period_that_cannot_be_encoded_is_refused(flag):
    configure([f"--{flag}=213503d"], {})
    with pytest.raises(ConfigurationError, match=f"--{flag} is too long: give at most 213503d"):
        configure([f"--{flag}=213504d"], {})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40 if IS_SOAK else 1))
def test_each_kept_point_restores_through_months_of_faults(saver, monkeypatch, seed):
    def delete(place, name):
        if is_failing and rng.random() < 0.3:
            raise OSError("refused")
        (place.path / name).unlink(missing_ok=True)

    rng, values, is_failing, member = Random(seed), {b"z": Random(0).randbytes(COPY)}, False, "a"
    monkeypatch.setattr(Directory, "delete", delete)
    newest = saver.save()
    expected, findings = {newest.path: dict(values)}, set()
    is_interrupted = False  # A deletion may be half done. The next save must end it.
    for step in range(200):
        match rng.randrange(25):
            case 0:  # An outage, or a jump of the clock.
                saver.time += timedelta(days=rng.choice([-400, -1, 3, 30, 400]))
            case 1:
                saver.restart()
                member = rng.choice("ab")
        if step % 20 == 0:
            saver.room = COPY * rng.choice([2, 5, 7] if step % 40 else [20, 1000])
        key = rng.choice([b"a", b"b", b"c", b"d", b"z"])
        if rng.random() < 0.7:
            values[key] = rng.randbytes(COPY if key == b"z" else 200)
            saver.database.do(Put(key, values[key]))
        elif key != b"z" and values.pop(key, None):
            saver.database.do(DeleteRange(key))
        is_failing = rng.random() < 0.1
        is_interrupted = is_interrupted or is_failing
        with suppress(OSError):
            newest = run(saver, 1, rng.choice([1, 1, 20, 60, 720, 1440, 1440]), lambda _: None, member)
            expected[newest.path] = dict(values)
            is_interrupted = is_failing
            findings.add(bool(saver.record.shortfall))
        catalog = Catalog(saver.place)
        assert catalog.choose().path == newest.path and (is_interrupted or not catalog.broken)
        for each in [newest] if step % 10 or is_interrupted else catalog.backups:
            assert {pair.key: pair.value for pair in newest_pairs(file_of(each))} == expected[each.path]
    assert findings == {False, True}
    saver.room, is_failing = 10**9, False
    run(saver, 20, 24 * 60)
    assert len(ages(saver)) == 8 and not saver.record.shortfall
    names, backups = os.listdir(saver.place), Catalog(saver.place).backups
    needed = {name for each in backups for name in [each._file, *Chains(names).up_to(each._manifest.parts[0].file)]}
    assert set(names) == needed


def test_the_next_save_ends_an_interrupted_deletion_for_space(saver, monkeypatch):
    def delete(place, name):
        if name.endswith(".json"):
            raise OSError("interrupted")
        (place.path / name).unlink()

    run(saver, 6, 24 * 60)
    saver.room = 6.5 * COPY
    with monkeypatch.context() as patch, pytest.raises(OSError, match="interrupted"):
        patch.setattr(Directory, "delete", delete)
        run(saver, 1, 24 * 60)
    assert Catalog(saver.place).broken
    saver.room = 10**9
    run(saver, 1, 1)
    assert not Catalog(saver.place).broken and not list(saver.place.glob("*.evicted"))
