"""The schedule of scheduled backups, and their process."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ostraka.backup.complete.manifest import Manifest, Part
from ostraka.backup.complete.schedule import BackupRecord
from ostraka.backup.complete.series import Writer, after_restore, next_save
from ostraka.backup.complete.series_time import DAY
from ostraka.backup.complete.survey import Survey
from ostraka.database.cluster import backup_series
from ostraka.database.commands import Series, decode_command, encode
from ostraka.database.digest import TrackedTable
from ostraka.database.mirror.actions import MirrorState, Phase
from ostraka.errors import NotLeader
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.server.backup import midnights, schedule
from ostraka.server.backup.schedule import BackupSchedule
from ostraka.server.basics.config import BackupSettings
from ostraka.server.basics.records import Report
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from tests.backup.saver import MIDNIGHT
from tests.database.dict_table import DictTable
from tests.node.in_memory import make_node
from tests.node.scripted import ManualDisk, ManualNetwork
from tests.server.machines import Machines, ostraka, start, until
from tests.server.scripted import SteppedClock

EPOCH = 10**9  # The members' time at the start, in seconds.


class Scheduled:
    """A member with a backup every 100 s, as far as the schedule sees it."""

    shares_disk = False
    cluster_id = 7

    def __init__(self, cluster, number):
        self.id, self.cluster, self.failure = number, cluster, ""
        self.mirror, self.saved, self.request_timeout = MirrorState(), BackupRecord(""), 7 * SECOND
        parts = cluster.clock, ManualDisk(), MemoryStore(cluster.clock.call_soon), ManualNetwork()
        self.host = make_node(Identity(7, 1, 100), Members((1,)), {1: "http://1"}, *parts).host
        self.problems = self.host.problems
        self.group = SimpleNamespace(read_index=lambda ready: ready(None), query=self.query, byzantine=False)
        self.group.supports, self.group.propose = lambda feature: feature.is_in(cluster.version), self.propose
        self.group.meta = SimpleNamespace(
            members=SimpleNamespace(everyone=lambda: [each.id for each in cluster.members])
        )
        self.fence, self.records = SimpleNamespace(alarms=()), SimpleNamespace(of={}, backups=None)

    def query(self, query):
        return self.cluster.series if isinstance(query, backup_series.ReadSeries) else self.mirror

    def propose(self, request, answer):
        answer(encode(backup_series.change(TrackedTable(self.cluster.table), decode_command(request.payload))))

    def writer(self):
        return Writer(f"w{self.id}", self.id, 10 * self.id, 24, 100)

    def survey(self, done):
        done(self.cluster.survey())

    def record(self):
        return self.saved

    def save(self, time, heard, series, is_settled, midnights, done):
        self.cluster.attempts.append(self.id)
        self.heard, self.is_settled, self.midnights = heard, is_settled, midnights
        if not self.failure:
            self.saved = BackupRecord("", newest=f"of {self.id}", saved_at=time, shares_disk=self.shares_disk)
            if series:
                self.saved.series = replace(series, newest=self.cluster.add(series))
        done(self.failure, "")


class Cluster:
    def __init__(self, size, saved_at=0, version=16, is_incremental=False):
        self.table, self.manifests, self.version = DictTable(), {}, version
        if saved_at:
            backup_series.begin_restored(TrackedTable(self.table), Series("x", newest="earlier"))
        self.clock, self.attempts = SteppedClock(), []
        self.members = [Scheduled(self, number + 1) for number in range(size)]
        self.members[-1].saved.saved_at, self.offset = saved_at, EPOCH * SECOND - self.clock.now()
        for each in self.members:
            BackupSchedule(
                each,
                BackupSettings("", 100 * SECOND, 240, is_incremental),
                lambda: self.offset + self.clock.now(),
                each,
            ).start()

    @property
    def series(self):
        return backup_series.known(self.table)

    def survey(self):
        return Survey(set(self.manifests), dict(self.manifests), {})

    def add(self, series):
        """Put a backup into the location."""
        name = f"{series.writer}-{series.number}"
        self.manifests[name] = Manifest(3, MIDNIGHT, MIDNIGHT, [Part("default", "default", "")], series=series)
        return name

    def run(self, seconds):
        """Returns the member of each attempt in this time."""
        self.attempts = []
        for _ in range(seconds):
            running = [each for each in self.members if not each.host.stopped]
            for member in running:
                member.records.of = {each.id: SimpleNamespace(details=each.records) for each in running}
            self.clock.pass_time(SECOND)
            for _ in range(10):  # A save has several steps.
                self.clock.turn()
        return self.attempts


@pytest.mark.parametrize("version", [15, 16])
def test_one_member_saves_and_another_continues_when_it_dies(version):
    cluster = Cluster(3, version=version)
    assert cluster.run(150) == [1, 1]
    cluster.members[0].host.stopped = True
    assert cluster.run(40) == [] and cluster.run(150) == [2, 2]
    assert "of 1" in cluster.members[1].heard
    assert cluster.members[2].host.metrics.last_backup == cluster.members[1].saved.saved_at


def test_only_the_running_time_brings_midnights_and_a_start_counts_as_one(monkeypatch):
    monkeypatch.setattr(midnights, "DAY", 1000)
    cluster = Cluster(1)
    [member] = cluster.members
    assert cluster.run(20) == [1] and member.midnights == 1
    member.failure = "/backups lacks 7 MiB for the backup"
    cluster.offset += 400 * DAY * SECOND
    assert cluster.run(900) and member.midnights == 0
    assert "at least 7 MiB of space, so there is no backup of the last day" in member.problems["backup_failed"].what
    assert cluster.run(200) and member.midnights == 1
    member.failure = ""
    assert cluster.run(300) and member.midnights == 0


def test_a_series_begins_with_the_upgrade_and_records_its_newest_backup():
    cluster = Cluster(1, version=15)
    assert cluster.run(20) == [1] and cluster.series == Series()
    cluster.version = 16
    assert cluster.run(20) == [1] and not cluster.members[0].is_settled
    assert cluster.run(100) == [1] and cluster.members[0].is_settled
    assert cluster.series.newest == "w1-2"


def test_the_first_backup_of_a_new_cluster_begins_its_series_and_knows_all_directories():
    cluster = Cluster(2, version=0)
    assert cluster.run(6) == []
    cluster.version = 16
    assert cluster.run(20) == [1] and cluster.series.inodes == {1: 10, 2: 20}


def test_production_answers_a_drill_at_once_and_reports_it_until_its_backups_are_gone():
    cluster = Cluster(2)
    first, second = cluster.members
    assert cluster.run(20) == [1]
    [newest] = cluster.manifests.items()
    drill = next_save(after_restore(*newest, newest), Writer("drill", 1, 0, 24, 10), cluster.survey(), {})
    name = cluster.add(drill)
    assert len(cluster.survey().branches()) == 1
    assert cluster.run(10) == [1] and len(cluster.survey().branches()) == 2
    assert drill.id in first.problems["backup_writer"].what and "backup_writer" not in second.problems
    assert cluster.run(80) == []
    assert "backup_writer" not in first.problems and drill.id in first.problems["backup_branches"].what
    del cluster.manifests[name]
    assert cluster.run(5) == [] and "backup_branches" not in first.problems


def test_no_save_begins_unless_it_is_recorded(caplog):
    cluster = Cluster(1)
    [member] = cluster.members
    member.group.propose = lambda request, answer: member.propose(request, lambda reply: None)
    assert cluster.run(30) == [] and "has not recorded" in caplog.text
    member.group.propose = member.propose
    assert cluster.run(30) == [1] and cluster.series.parent is None


def test_a_late_record_does_not_replace_a_newer_one():
    cluster, requests = Cluster(1), []
    [member] = cluster.members
    member.group.propose = lambda request, answer: (requests.append(request), member.propose(request, answer))
    assert cluster.run(150) == [1, 1]
    for each in requests[:3]:
        member.propose(each, lambda reply: None)
        assert cluster.series.newest == "w1-2"


def test_another_member_saves_if_the_location_hangs(caplog):
    cluster = Cluster(2)
    cluster.members[0].survey = lambda done: None
    assert cluster.run(150) == [2] and "has not answered" in caplog.text


def test_the_next_member_repeats_a_failed_backup_soon():
    cluster = Cluster(2)
    first, second = cluster.members
    first.failure = second.failure = "no room"
    assert cluster.run(30) == [1, 2, 1] and first.problems["backup_failed"]
    second.failure = ""
    assert cluster.run(150) == [2, 2] and "backup_failed" not in first.problems


def test_a_shared_disk_is_a_finding_until_another_member_saves():
    cluster = Cluster(2)
    first, second = cluster.members
    first.shares_disk = True
    assert cluster.run(10) == [1] and first.problems["backup_disk"] and "backup_disk" not in second.problems
    first.failure = "no room"
    assert cluster.run(120) == [1, 2] and "backup_disk" not in first.problems


@pytest.mark.parametrize(("saved_at", "expected"), [(EPOCH - 50, []), (EPOCH - 90, [1]), (EPOCH + 999, [1])])
def test_the_interval_continues_after_a_restart_unless_a_clock_was_wrong(saved_at, expected):
    assert Cluster(2, saved_at).run(40) == expected


def test_with_pbft_no_member_relies_on_the_backups_of_another():
    cluster = Cluster(2)
    for each in cluster.members:
        each.group.byzantine = True
    assert sorted(cluster.run(50)) == [1, 2]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_member_that_is_cut_off_saves_nothing_until_it_is_current(is_silent, caplog):
    cluster = Cluster(1)
    [member], answers = cluster.members, [None, NotLeader("")]
    member.group.read_index = lambda ready: is_silent or ready(NotLeader("no leader"))
    assert cluster.run(12) == [] and "majority" in caplog.text
    member.group.read_index = lambda ready: ready(answers.pop())
    assert cluster.run(20) == [1] and member.host.metrics.backups_failed == 1


def test_a_corrupt_member_a_stale_mirror_and_a_restore_save_nothing():
    cluster = Cluster(1)
    [member] = cluster.members
    for alarms, mirror in (
        ((1,), MirrorState()),
        ((), MirrorState(Phase.FOLLOWING, complete_at=1)),
        ((), MirrorState(Phase.LOADING, restores=True)),
    ):
        member.fence.alarms, member.mirror = alarms, mirror
        assert cluster.run(15) == []
    member.mirror = MirrorState(Phase.FOLLOWING, complete_at=EPOCH * 1000)
    assert cluster.run(15) == [1]


@pytest.mark.parametrize(("seconds", "fails"), [(5, False), (130, True)])
def test_a_new_mirror_gets_time_to_report_its_lag(seconds, fails):
    cluster = Cluster(1)
    [member] = cluster.members
    member.mirror = MirrorState(Phase.FOLLOWING)
    assert cluster.run(seconds) == [] and ("backup_failed" in member.problems) == fails
    member.mirror = MirrorState(Phase.FOLLOWING, complete_at=(EPOCH + seconds) * 1000)
    assert cluster.run(15) == [1]


def test_a_backup_that_a_restore_has_overtaken_is_repeated_and_is_no_finding():
    def overtaken(time, heard, series, is_settled, midnights, done):
        del member.save
        member.mirror = MirrorState(Phase.FAILED_OVER, epoch=1)
        done("the restore is incomplete", "")

    cluster = Cluster(1)
    [member] = cluster.members
    member.save = overtaken
    assert cluster.run(3) == [1] and member.host.metrics.backups_failed == 0


def test_incremental_backups_have_events_only_for_news_and_report_damage():
    cluster, events = Cluster(1, is_incremental=True), []
    [member] = cluster.members
    member.host.timeline.observers.append(lambda kind, text, warning: kind == "backup" and events.append(warning))
    assert len(cluster.run(290)) == 3
    member.failure = member.saved.damage = "a file is missing"
    assert len(cluster.run(60)) == 3 and member.problems["backup_damaged"].what == "a file is missing"
    member.failure = ""
    assert len(cluster.run(150)) == 2 and "backup_damaged" not in member.problems
    assert events == [False, True, False]


def test_a_held_cluster_saves_its_full_backups_less_often():
    assert len(Cluster(1, version=15, is_incremental=True).run(290)) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("size", "flag"), [(1, "--consensus=raft"), (4, "--consensus=pbft")])
async def test_the_process_needs_no_login_and_saves_an_ordinary_backup(tmp_path, monkeypatch, size, flag):
    monkeypatch.setattr(schedule, "START_DELAY", 0)
    async with Machines(tmp_path, flag) as machines:
        first, *_ = await machines.found(size)
        if size == 1:
            await first.command("user", "add", "root", "--no-password")
            await first.command("auth", "enable")
        await first.kill()
        first.flags += [f"--backup-dir={tmp_path}/saved", "--backup-interval=30s"]
        await start(first)
        await until(lambda: first.server.host.metrics.backups_saved)
        assert not first.server.member.access.backup_token
        await until(lambda: "backup_disk" in first.server.host.problems)
    assert len(list(tmp_path.glob("saved/m0-*Z-2.db"))) == 1
    assert "can be restored" in await ostraka("backup", "verify", tmp_path / "saved")


@pytest.mark.medium
async def test_a_late_report_of_a_removed_member_is_forgotten(tmp_path):
    """Otherwise the schedule would wait for this member's backup for ever."""
    async with Machines(tmp_path) as machines:
        first, second = await machines.found(2)
        records = first.server.member.records.of
        await until(lambda: records[second.id].details)
        records[99].add(Report(records[second.id].health, details=records[second.id].details))
        assert records[99].details
        await until(lambda: records[99].details is None)
        assert records[first.id].details and records[second.id].details
