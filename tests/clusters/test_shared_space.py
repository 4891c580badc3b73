"""No shortage of space costs yesterday's data. Backups between the daily ones go first, then history, then puts.

The first member has a small disk, and a week of backups. The test knows only what an operator sees, so it runs with
earlier releases, too.
"""

import json
import os
import tempfile
import time
from collections import deque
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from ostraka.admin import Backup, Catalog
from ostraka.errors import Compacted, NoSpace
from ostraka.model.ids import SECOND
from tests.seeds import IS_SOAK
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.machines import Volume, bytes_in
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.slow

MIB = 1 << 20
VALUES_PER_DISK = 400
DAY = 86_400
TICK = 0.5  # Seconds between two rounds of puts.
BACKUP_INTERVAL = 2  # Seconds.
MARGIN = 1 / 8  # The part of a small disk that must be free for puts.
PROTECTED_SHARE = 1 / 5  # The part of their volume in which daily backups stay.
RUNAWAYS = ("overwrites", "new keys", "another program's file")


@pytest.fixture(autouse=True)
def in_virtual_time(monkeypatch):
    """The test starts its own world."""
    monkeypatch.setattr(tempfile, "TemporaryFile", tempfile.NamedTemporaryFile)  # A volume counts only named files.
    # Fifty checks of the disk each second would take most of the test's time.
    monkeypatch.setattr("ostraka.server.tasks.disk_space.MIN_CHECK_INTERVAL", SECOND // 4)


@dataclass(frozen=True)
class Case:
    """Sizes are parts of the member's disk."""

    disk: int = 32 * MIB
    members: int = 3
    layout: str = "one device"  # Or "two devices" with one free space, or "own volume".
    backup_volume: float = 0.3  # Only for "own volume".
    values: float = 0.06  # The present values at the start.
    puts: int = 2  # In each tick.
    overwrites: bool = True  # False: each put adds a key.
    history: int = DAY  # --keep-history in seconds. 0: no setting.
    is_incremental: bool = False  # True: also with --backup-retention, as after `ostraka init`.
    seconds: int = 40
    saves_stop_at: float = 1.0  # The part of the time after which the next backup is an hour away.
    other_files: float = 0.0  # Another program writes these in the second half of the time.
    other_step: float = 0.02  # In each tick.
    runaway: str = ""  # One of `RUNAWAYS`. It never stops.


def drawn(seed):
    rng = Random(seed)
    case = Case(
        disk=rng.randrange(24, 65) * MIB,
        members=rng.choice([1, 1, 1, 3]),
        layout=["one device", "two devices", "own volume"][seed % 3],
        backup_volume=rng.uniform(0.3, 0.8),
        values=rng.uniform(0.02, 0.12),
        puts=rng.choice([1, 1, 2, 3]),
        overwrites=rng.random() < 0.8,
        history=rng.choice([DAY, DAY, 10, 0]),
        is_incremental=rng.random() < 0.5,
        saves_stop_at=rng.choice([0.5, 1.0]),
        other_files=rng.choice([0, 0, rng.uniform(0.1, 0.5), 1]),
        other_step=rng.uniform(0.01, 0.04),
    )
    if seed % 4 == len(RUNAWAYS):
        return case
    # The whole week fits into its part of the volume.
    values = rng.uniform(0.012, 0.019) * (case.backup_volume if case.layout == "own volume" else 1)
    case = replace(case, runaway=RUNAWAYS[seed % 4], values=values, seconds=16, other_files=0, saves_stop_at=1.0)
    match case.runaway:
        case "overwrites":
            return replace(case, overwrites=True, puts=rng.randrange(5, 9))
        case "new keys":
            return replace(case, overwrites=False, puts=rng.randrange(8, 12))
        case _:
            return replace(case, other_files=1, other_step=rng.uniform(0.03, 0.08))


class Day(NamedTuple):
    """The first backup of a day."""

    backup: Backup
    data: dict[bytes, bytes]
    end: datetime  # No other backup is saved before this time.


class Sizes(NamedTuple):
    """The bytes at one time."""

    free: int
    table: int
    backups: int
    daily: int  # The most that the daily backups may keep.
    newest: int  # The files that the newest backup needs.
    names: set[str]  # Of the whole backups.

    @property
    def spare(self):
        """The backups that may go. One is not counted, since a save may just have replaced it."""
        return max(self.backups - self.daily - 2 * self.newest, 0)


class Operator:
    """Loads a cluster, and checks each loss of a put, of history and of backups against the sizes around it."""

    def __init__(self, cluster, case):
        self.cluster, self.case, self.place = cluster, case, cluster.directory / "backups"
        self.seen = set()
        self.most_backups = 0  # Bytes.
        self._rng = Random(0)
        self._week = []
        self._knows_of_loss = False  # After a restart, only its next save tells a member of lost backups.
        self._revisions = deque()  # Those that should be readable, with their times.
        self._keys = int(case.values * VALUES_PER_DISK)
        self._count = 0
        self._recent = deque(maxlen=6)  # The sizes in the last ticks.
        self._found()

    def _found(self):
        case, cluster = self.case, self.cluster
        self.place.mkdir()
        members = [cluster.add(*[f"--keep-history={case.history}s"] * bool(case.history)) for _ in range(case.members)]
        for each in members:
            each.flags.append("--initial-cluster=" + ",".join(f"{other}={other.peer_url}" for other in members))
        self.member = members[0]
        kept = ["--backup-incremental", "--backup-retention=7d"] if case.is_incremental else ["--backup-keep=1000"]
        self.member.flags += [f"--backup-dir={self.place}", *kept]
        self.disk = self.backup_disk = Volume(case.disk, [self.member.data])
        if case.layout == "own volume":
            self.backup_disk = Volume(int(case.backup_volume * case.disk), [])
        self.backup_disk.directories.append(self.place)
        self.member.machine.volumes = [self.disk, self.backup_disk]
        self.member.start("--backup-interval=23h")
        cluster.start()
        self.client = cluster.client()

    def run(self):
        case, ticks = self.case, int(self.case.seconds / TICK)
        self._save_week()
        self._restart(f"--backup-interval={BACKUP_INTERVAL}s")
        for tick in range(ticks):
            if tick == int(case.saves_stop_at * ticks):
                self._restart("--backup-interval=1h")
            if tick >= ticks // 2:
                self._write_other_files()
            self._tick(case.puts)
        for _ in range(int(12 / TICK)):  # The time for a full member to decide, and for `doctor` to hear of it.
            if case.runaway:
                self._write_other_files()
            self._tick(case.puts if case.runaway else 0)
        self._check_week()
        self._check_findings()
        self._check_recovery()
        return self.seen

    def _save_week(self):
        """The clocks jump from one day to the next. Keys are only added, so the week leaves no history to drop."""
        until(self._names)
        for _ in range(self._keys):
            self._put()
        self._revisions.clear()
        for day in range(7):
            self.client.put(f"order of day {day}", "paid")
            before = self._names()
            for address in [OWN_ADDRESS, *[node.address for node in self.cluster.nodes]]:
                self.cluster.platform.world.machine(address).clock_error += DAY
            until(lambda before=before: self._names() - before)
            time.sleep(TICK)
            self._week.append(Day(Catalog(self.place).choose(), data_of(self.client), datetime.now(UTC)))

    def _restart(self, flag):
        self._knows_of_loss = False
        self.member.stop()
        self.member.start(flag)
        until(self.member.is_ready)

    def _write_other_files(self):
        case = self.case
        fills_both = case.runaway and case.layout == "own volume"
        for volume in [self.disk, self.backup_disk] if fills_both else [self.disk]:
            if volume.other_bytes < case.other_files * volume.size:
                volume.other_bytes += min(int(case.other_step * volume.size), volume.free())

    def _tick(self, puts):
        time.sleep(TICK)
        self._recent.append(self._measure())
        for _ in range(puts):
            try:
                self._put()
            except NoSpace:
                self._check_refusal()
        self._check_history()
        self._check_backups()

    def _put(self):
        key = self._count % self._keys if self.case.overwrites else self._count
        self._count += 1
        revision = self.client.put(f"{key}", self._rng.randbytes(self.case.disk // VALUES_PER_DISK)).revision
        self._revisions.append((revision, time.monotonic()))

    def _names(self):
        return {manifest.name for manifest in self.place.glob("*.manifest.json")}

    def _measure(self):
        names = self._names()
        newest = self._recent[-1].newest if self._recent else 0
        if names and not (self._recent and names == self._recent[-1].names):
            newest = Catalog(self.place).choose().size
        daily = min(sum(day.backup.added for day in self._week), int(PROTECTED_SHARE * self.backup_disk.size))
        table = bytes_in(self.member.data / "table")
        return Sizes(self.disk.free(), table, bytes_in(self.place), daily, newest, names)

    def _could_thin(self, sizes):
        """True if the older backups would give the member a noticeable room."""
        margin = MARGIN * self.case.disk
        is_shared = self.disk is self.backup_disk
        return (
            is_shared and sizes.spare > max(sizes.free - margin, margin) / 4 and sizes.free + sizes.spare > 2 * margin
        )

    def _check_refusal(self):
        self.seen.add("puts refused")
        assert not self._could_thin(self._recent[-1]), "a put fails for the room of backups"
        assert self.disk.other_bytes or not self.case.overwrites, "overwrites have filled the disk"

    def _check_history(self):
        revisions, now = self._revisions, time.monotonic()
        while revisions and now - revisions[0][1] > (self.case.history or DAY) - 1:
            revisions.popleft()
        lost_at = None
        while revisions and not self._has(revisions[0][0]):
            _, lost_at = revisions.popleft()
        if lost_at is None:
            return
        self.seen.add("history dropped")
        # A member thins just before it compacts, so the sizes from before this tick's puts may be too old.
        assert not self._could_thin(self._measure()), "history goes for the room of backups"
        assert self.case.overwrites, "history goes although that frees nothing"
        assert now - lost_at >= 5, "the last seconds of the history go"
        margin = MARGIN * self.case.disk
        assert any(each.free < 2 * margin + 2 * each.table for each in self._recent), "history goes on a roomy disk"
        is_needed = any(each.table > 0.7 * margin or each.free < 1.5 * margin for each in self._recent)
        assert is_needed, "a small history goes before the disk is full"

    def _has(self, revision):
        try:
            self.client.get("none", revision=revision)
        except Compacted:
            return False
        return True

    def _check_backups(self):
        now = self._recent[-1]
        self.most_backups = max(self.most_backups, now.backups)
        if len(self._recent) < 2 or self._recent[-2].names <= now.names:
            return
        self.seen.add("backups thinned")
        self._knows_of_loss = True
        assert now.names, "the newest backup goes"
        # A deletion frees up to one backup too much, and the next one may need twice the size of the last.
        step = 3 * max(each.newest for each in self._recent)
        if self.disk is self.backup_disk:
            keeps_snapshot_headroom = self.case.members > 1 and self.case.history and self.case.overwrites
            data = max(each.table for each in self._recent)
            needed = 2 * MARGIN * self.case.disk + (2.1 if keeps_snapshot_headroom else 1.25) * data
            assert min(each.free for each in self._recent) < needed + step, "backups go on a roomy disk"
        else:
            # Backups may fill all but a tenth, or all but a MiB of a volume that is as small as these.
            assert self.backup_disk.free() < MIB + step, "backups go although their own volume has room"

    def _check_week(self):
        """As many days stay as fit into their part of the volume. Yesterday is restored, or else the oldest of them."""
        left = [day for day in self._week if Path(day.backup.path).exists()]
        fitting = int(PROTECTED_SHARE * self.backup_disk.size / max(day.backup.size for day in self._week))
        assert len(left) >= min(fitting, len(self._week)), "a daily backup goes"
        if not left:
            return
        day = self._week[-2] if left == self._week else left[0]
        with self._new_cluster() as node:
            self.cluster.run("backup", "restore", self.place, f"--to={day.end}", f"--endpoints={node.endpoint}")
            assert data_of(self.cluster.client(node)) == day.data
        if day is self._week[-2]:
            self.seen.add("yesterday restored")

    @contextmanager
    def _new_cluster(self):
        node = self.cluster.add()
        node.machine.clock_error = self.member.machine.clock_error
        node.start(f"--initial-cluster={node}={node.peer_url}")
        until(node.is_ready)
        yield node
        node.kill()
        self.cluster.nodes.remove(node)

    def findings(self):
        report = json.loads(self.cluster.run("doctor", "-o", "json", code=None))
        return {each["kind"] for each in report["findings"]}

    def _check_findings(self):
        kinds = self.findings()
        assert "space" not in kinds or not self._could_thin(self._measure()), "doctor blames the data for backups"
        if self.case.history in (0, DAY):
            assert ("short_history" in kinds) == ("history dropped" in self.seen), "doctor is wrong about the history"
        if self._knows_of_loss:
            assert kinds & {"backup_retention", "backup_failed"}, "doctor hides the loss of backups"
        if self.case.layout == "two devices":
            assert "backup_disk" in kinds, "doctor misses that the backups share the disk"

    def _check_recovery(self):
        """Puts and saves resume once the other program's files are gone. New keys need a larger disk."""
        self.disk.other_bytes = self.backup_disk.other_bytes = 0
        if not self.case.overwrites:
            self.disk.size *= 4
        sizes = self._measure()
        data = sizes.newest if self.case.overwrites else sizes.table
        self.backup_disk.size = max(self.backup_disk.size, sizes.daily + 3 * data + MIB)
        until(lambda: self.client.put("last", ""), 30)
        if self.case.saves_stop_at < 1:
            self._restart(f"--backup-interval={BACKUP_INTERVAL}s")
        put_at = datetime.now(UTC)
        until(lambda: Catalog(self.place).choose().began > put_at, 30)


def data_of(client):
    return {pair.key: pair.value for pair in client.get_prefix("").kvs}


@contextmanager
def operated(directory, case, monkeypatch, seed=0):
    def stat(path, usual=Path.stat, **options):
        found = usual(path, **options)
        return os.stat_result((*found[:2], found.st_dev + 1, *found[3:])) if path == directory / "backups" else found

    if case.layout != "one device":
        monkeypatch.setattr(Path, "stat", stat)
    with virtual_cluster(directory, seed) as cluster:
        yield Operator(cluster, case)


@pytest.mark.parametrize("seed", range(60) if IS_SOAK else (0, 1, 6))  # These have each runaway, on a shared disk.
def test_yesterdays_data_outlasts_any_shortage_and_saves_resume(tmp_path, monkeypatch, seed):
    print(case := drawn(seed))
    with operated(tmp_path, case, monkeypatch, seed) as operator:
        print(sorted(seen := operator.run()))
    if case.runaway:
        assert "yesterday restored" in seen
        assert seen & {"history dropped", "puts refused"} or case.history != DAY, "the runaway has caused no shortage"


def test_backups_on_the_members_disk_cost_no_history(tmp_path, monkeypatch):
    with operated(tmp_path, Case(values=0.06, puts=1, seconds=16), monkeypatch) as operator:
        assert operator.run() - {"yesterday restored"} == {"backups thinned"}


def test_backups_under_another_device_number_cost_no_puts(tmp_path, monkeypatch):
    case = Case(members=1, layout="two devices", values=0.08, puts=1, seconds=24)
    with operated(tmp_path, case, monkeypatch) as operator:
        assert operator.run() - {"yesterday restored"} == {"backups thinned"}


def test_backups_yield_to_another_program_between_two_saves(tmp_path, monkeypatch):
    case = Case(members=1, values=0.04, puts=1, history=10, saves_stop_at=0.5, other_files=0.42)
    with operated(tmp_path, case, monkeypatch) as operator:
        assert operator.run() - {"yesterday restored"} == {"backups thinned"}


def test_a_small_volume_stays_full_and_gets_new_backups_although_the_member_lacks_room(tmp_path, monkeypatch):
    case = Case(members=1, layout="own volume", backup_volume=0.4, values=0.02, puts=1, history=10, other_files=1)
    with operated(tmp_path, replace(case, other_step=0.03), monkeypatch) as operator:
        assert {"backups thinned", "puts refused"} <= operator.run()
        assert "the scheduled backup failed" not in operator.member.output()
        assert operator.most_backups >= 0.9 * operator.backup_disk.size - Catalog(operator.place).choose().size
