"""The rules of incremental backups, one by one, and their whole path through real members."""

import asyncio
import shutil
from functools import partialmethod
from queue import Queue
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ostraka.admin import Catalog, reporter, retire_series
from ostraka.admin.backup.saving import ClusterSave
from ostraka.admin.reporter import LOG
from ostraka.admin.undo.backups import SavedKeys
from ostraka.admin.undo.differences import differences
from ostraka.backup.chains import writer
from ostraka.backup.complete.links import position_of
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import MemberSpace
from ostraka.backup.etcd_file.contents import lease_ttls, newest_pairs
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.database.commands import Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put, Series
from ostraka.errors import Corruption, Refused
from ostraka.model.ids import SECOND
from ostraka.server.basics.config import BackupSettings
from tests.backup.chain_saver import ChainSaver, file_of
from tests.backup.saver import Cluster, Saver, save_zeros, usage
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.server.machines import Machines, ostraka, start, until
from tests.sharding.local_keyspace import LocalKeyspace

BALLAST = Put(b"z", Random(0).randbytes(10_000))


@pytest.fixture
def saver(tmp_path, monkeypatch):
    saver = ChainSaver(tmp_path, monkeypatch)
    saver.database.do(BALLAST)
    saver.save()
    return saver


def save(saver, *commands, **options):
    for each in commands:
        saver.database.do(each)
    return saver.save(**options)


def link(backup):
    return backup._manifest.parts[0].file


def keys(backup):
    return {each.key for each in newest_pairs(file_of(backup))} - {BALLAST.key}


def test_an_idle_backup_adds_only_its_manifest_and_reads_no_earlier_file(saver, monkeypatch):
    saver.keyspace, saver.bucket = LocalKeyspace(), [b"settings", b"key"]
    saver.save()
    before, read = set(saver.place.iterdir()), []
    monkeypatch.setattr(writer, "SCRUB_BYTES", 0)
    monkeypatch.setattr(Directory, "download", None)
    monkeypatch.setattr(Directory, "read", lambda place, name: read.append(name) or (place.path / name).read_bytes())
    assert saver.save().added == 0
    [added] = set(saver.place.iterdir()) - before
    assert added.stat().st_size < 2000 and not [name for name in read if "T0001" in name]


def test_only_changed_leases_and_the_last_version_of_a_key_are_written(saver):
    save(saver, *[LeaseGrant(number, 60) for number in range(1, 300)])
    backup = save(saver, LeaseRevoke(7), *[Put(b"a", Random(number).randbytes(20)) for number in range(50)])
    assert backup.added < 200 and len(lease_ttls(file_of(backup))) == 298


def test_the_reasons_for_a_full_link(saver):
    assert position_of(link(save(saver, Put(b"a"), Compact(2)))) == 1
    assert position_of(link(save(saver, DeleteRange(b"a"), Put(b"b"), Compact(5)))) == 0
    assert position_of(link(save(saver, BALLAST, member="b"))) == 1
    assert position_of(link(save(saver, BALLAST))) == 2
    assert position_of(link(save(saver, Put(b"c")))) == 0, "the changes have outgrown the full link"
    assert position_of(link(save(saver, Put(b"d"), minutes=24 * 60))) == 0
    saver.series = Series(number=saver.series.number)
    assert position_of(link(save(saver, Put(b"e")))) == 0


def test_volumes_that_were_copied_during_a_save_do_not_build_on_it(saver):
    newest = saver.series.newest
    save(saver, Put(b"original"))
    saver.series, saver.database = replace(saver.series, newest=newest), LocalDatabase(DictTable())
    saver.restart()
    assert keys(save(saver, BALLAST, Put(b"copy"))) == {b"copy"}


def test_a_chain_goes_with_its_last_manifest(saver):
    saver.keep = 2
    for key in (b"a", b"b", b"c"):
        backup = save(saver, Put(key))
    saver.save(minutes=24 * 60)
    assert keys(backup) == {b"a", b"b", b"c"} and "never deletes" not in saver.text
    last = saver.save()
    assert [each.name for each in saver.place.glob("*.zst")] == [link(last)]
    saver.series = Series()
    saver.restart()
    other = saver.save()
    retire_series(saver.place, last.series, delete=True, force=True)
    assert {each.name for each in saver.place.iterdir()} == {link(other), other._file}


def test_a_full_disk_takes_only_backups_that_free_space(saver, monkeypatch):
    def used():
        return sum(link.stat().st_size for link in saver.place.glob("*.zst"))

    saver.database.do(Put(b"a"))
    kept = [saver.save(minutes=24 * 60), save(saver, Put(b"b"))]
    room = used() + 1000
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage(total=0, free=room - used()))  # It protects no day.
    saver.member_space = MemberSpace((str(saver.place),), needed=5000)
    kept.append(save(saver, Put(b"c")))
    assert [each.path for each in Catalog(saver.place).backups] == [each.path for each in kept]
    assert len(list(saver.place.glob("*.zst"))) == 3


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("harm", ["is missing", "is damaged", "was replaced", "can't be read"])
def test_a_broken_link_is_reported_until_it_is_back(saver, harm, restarts):
    whole, harmed, last = [save(saver, Put(key)) for key in (b"a", b"b", b"c")]
    path = saver.place / link(harmed)
    content = path.read_bytes()
    path.unlink()
    if harm == "can't be read":
        path.symlink_to(saver.place.parent)
    elif harm != "is missing":
        path.write_bytes(content[:-6] + bytes(6) if harm == "is damaged" else (saver.place / link(last)).read_bytes())
    error, advice = (OSError, "try again") if harm == "can't be read" else (Corruption, whole.path)
    with pytest.raises(error, match=f"{harm}.*{advice}$"):
        Catalog(saver.place).choose().verify()
    assert main(["backup", "list", str(saver.place)]) == (harm == "is missing")
    if restarts:
        saver.restart()
    for _ in range(2):
        assert keys(saver.save()) == {b"a", b"b", b"c"}
        assert harm in saver.record.damage and f"so 2 of the backups up to {last._name}" in saver.record.damage
    path.unlink(missing_ok=True)
    path.write_bytes(content)
    saver.save()
    assert not saver.record.damage


def test_bit_rot_is_found_within_one_round_of_the_links(saver, monkeypatch):
    monkeypatch.setattr(Directory, "stamps", lambda place, prefix="": dict.fromkeys(place.names(prefix), "same"))
    monkeypatch.setattr(writer, "SCRUB_BYTES", writer.SCRUB_FILE_BYTES)
    rotten, _ = save(saver, Put(b"a")), save(saver, Put(b"b"))
    (saver.place / link(rotten)).write_bytes(b"rotten")
    *_, last = [saver.save() for _ in range(3)]
    assert keys(last) == {b"a", b"b"} and link(rotten) in saver.record.damage


def test_a_broken_backup_replaces_no_whole_one(saver, monkeypatch):
    whole = saver.save()
    (saver.place / link(saver.save(minutes=24 * 60))).write_bytes(b"damaged")
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: usage(total=10**6, free=9000))
        with pytest.raises(OSError, match="must leave"):
            saver.save()
    saver.series = Series()
    saver.restart()
    (saver.place / link(saver.save())).write_bytes(b"damaged")
    with pytest.raises(Refused, match="move all files"):
        retire_series(saver.place, whole.series, delete=True, force=True)
    whole.verify()


def test_a_member_without_the_flag_does_not_shorten_the_period(saver, tmp_path, monkeypatch):
    hourly = Cluster(Saver(tmp_path), saver.series)
    hourly.inode, hourly.saver.keep = 1, 1
    monkeypatch.setattr(ClusterSave, "run", partialmethod(save_zeros, hourly.saver))
    hourly.save(1)
    assert hourly.saver.hours() == [0, 1], "the first one is to stay for 100 minutes"
    hourly.save(2)
    assert hourly.saver.hours() == [2] and not any(saver.place.glob("*.zst"))


def test_a_number_of_backups_alone_still_counts_hours():
    assert configure(["--backup-incremental", "--backup-keep=48"], {})[0].backups.interval == 3600 * SECOND


def test_a_mistake_of_several_minutes_begins_with_the_first(saver):
    before = save(saver, *[Put(b"a%d" % number) for number in range(9)])
    for end in (b"a1", b"a5", b"a7", b"a7"):
        save(saver, DeleteRange(b"a", end))
    saved = SavedKeys(str(saver.place), "", LOG)
    list(saved.pairs("a1", "", "", None))
    with pytest.raises(Refused, match=f"7 of 9 keys.*--to '{before._shown_end()}'"):
        saved.check_choice(b"a", False, 1)


def test_a_large_bucket_is_saved_less_often_and_shows_its_age(saver):
    saver.bucket = [b"settings", bytes(500_000)]
    first = saver.save()
    saver.bucket.append(b"new")
    assert saver.save(minutes=4).buckets_began == first.began
    assert saver.save().buckets_began == saver.time
    saver.bucket[0] = b"other settings"
    saver.save().extract(saver.place.with_name("plain"))
    assert (saver.place.with_name("plain") / "cart.jsonl").read_bytes() == b"".join(saver.bucket)


def test_an_undo_finds_the_minute_of_a_mistake(saver):
    save(saver, Put(b"a1"), Put(b"a2"), Put(b"a3"))
    saver.save()
    save(saver, DeleteRange(b"a1"), Put(b"a2", b"other"), Put(b"a3"))
    save(saver, DeleteRange(b"a3"), minutes=24 * 60)
    found = differences(Catalog(saver.place).backups, lambda each: each._manifest.parts[0], b"a", False, LOG)
    assert [each[:3] for each in found] == [(0, 3, 0), (0, 0, 3), (2, 0, 3), (1, 0, 2)]


def test_a_cluster_without_a_series_saves_fewer_full_backups():
    assert BackupSettings("x", 60 * SECOND, 1440, True).in_effect(False) == BackupSettings("x", 3600 * SECOND, 24)


def test_a_long_save_reports_its_wait_and_its_bytes(monkeypatch):
    monkeypatch.setattr(reporter, "WAIT_REPORT_INTERVAL", 0.01)
    said, steps = Queue(), []
    terminal = SimpleNamespace(say=said.put, progress=lambda *step: steps.append(step) or steps.append)
    with reporter.receiving(terminal) as on_data:
        assert said.get().startswith("waiting for the member")
        on_data(3, 7)
        on_data(7, 0)
    assert steps == [("received", 10, "bytes"), 3, 7]


@pytest.mark.slow
async def test_a_cluster_is_restored_from_chains_despite_automatic_compaction(tmp_path):
    async def next_backup():
        nonlocal is_due
        count, is_due = old.server.host.metrics.backups_saved, True
        await until(lambda: old.server.host.metrics.backups_saved > count)
        return Catalog(place).choose()

    def needs_backup(_):
        nonlocal is_due
        result, is_due = is_due, False
        return result

    place, is_due = tmp_path / "saved", False
    flags = f"--backup-dir={place}", "--backup-incremental", "--backup-interval=1h", "--auto-compaction-retention=1ms"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ostraka.server.backup.series_writer.SeriesWriter.needs_backup", needs_backup)
        async with Machines(tmp_path / "old", *flags) as machines:
            [old] = await machines.found(1)
            await until(lambda: old.server.host.metrics.backups_saved)
            await old.command("keyspace", "create", "orders", "--sharded", "--groups=2", "--split=m")
            await old.command("bucket", "create", "cart", "--type=set")
            async with old.client() as default, old.client(keyspace="orders") as orders:
                await orders.put("gone", BALLAST.value)
                await next_backup()
                await old.command("role", "add", "shop")
                await default.bucket("cart").set("ann").add("book")
                lease = (await old.command("lease", "grant", "600", "--keyspace=orders")).split()[1]
                await orders.delete("gone")
                await old.command("put", "x", "leased", f"--lease={lease}", "--keyspace=orders")
                saved = [(await each.range(prefix="")).kvs for each in (default, orders)]
            await asyncio.sleep(2.1)  # Two rounds of automatic compaction.
            assert [position_of(part.file) for part in (await next_backup())._manifest.parts][1:] == [1, 0]
    async with Machines(tmp_path / "new") as machines:
        new = machines.new("new")
        await start(new)
        await new.command("backup", "restore", place)
        async with new.client() as default, new.client(keyspace="orders") as orders:
            assert [(await each.range(prefix="")).kvs for each in (default, orders)] == saved
        assert "shop" in await new.command("role", "list")
        assert "book" in await new.command("bucket", "get", "cart", "ann")
        assert lease in await new.command("lease", "list", "--keyspace=orders")
    await ostraka("backup", "verify", place, f"--extract={tmp_path}/plain")
    await ostraka("snapshot", "status", tmp_path / "plain/orders.db")
