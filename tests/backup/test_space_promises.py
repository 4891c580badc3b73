"""The four promises of docs/reference/backups.md, over the whole range of volumes and histories.

Saves, chains, deletions, the count of midnights and the texts of findings are the product's. The volume and the
member's use of it are a model, so that two weeks are cheap. tests/clusters/test_shared_space.py has whole members.

`Promises` judges by sizes and dates alone. It imports no rule of the product.
"""

import errno
import os
import re
import shutil
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from ostraka.admin import Catalog
from ostraka.backup.chains import writer
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import MemberSpace
from ostraka.backup.complete.survey import survey
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.backup.keeping import space
from ostraka.backup.keeping.retention import Retention
from ostraka.backup.keeping.rules import Rule
from ostraka.database.commands import DeleteRange, Put
from ostraka.model.ids import SECOND
from ostraka.server.backup.midnights import MidnightCounter
from ostraka.server.backup.schedule import failure_problem
from tests.backup.chain_saver import ChainSaver, file_of
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.medium

DAY = timedelta(days=1)
STEP = timedelta(hours=4)  # Between two saves, except during a bad deploy.
KEYS = 10  # At the start.
KEY_OVERHEAD = 40  # Bytes in a backup, at most.
FILE_OVERHEAD = 150
RUNAWAYS = ("bad deploy", "overwrites", "new keys", "growing file", "root's file")
HISTORIES = ("steady", "import", "purge", "downtime", *RUNAWAYS)


@dataclass(frozen=True)
class Case:
    """Shares are parts of the backups' volume."""

    history: str = "steady"
    volume: int = 500_000  # Bytes.
    is_shared: bool = False  # True if the member's data is on it.
    others: float = 0.0  # The share of other programs.
    data: float = 0.02  # The share of a full backup.
    reserve: float = 0.0  # The share that only root may use.
    changes: int = 1  # The keys that are overwritten in each step.
    begins: timedelta = 9 * DAY + 2 * STEP  # The time of the history's event.
    factor: int = 3  # Of the data after an import or before a purge, or the days of downtime.


def drawn(seed):
    rng = Random(seed)
    case = Case(
        history=HISTORIES[seed % len(HISTORIES)],
        volume=rng.randrange(300_000, 1_000_000),
        is_shared=rng.random() < 0.5,
        others=rng.choice([0, rng.uniform(0, 0.95), rng.uniform(0.7, 0.95)]),
        data=0.005 * 60 ** rng.random(),
        reserve=rng.choice([0, 0.05]),
        changes=rng.choice([0, 1, 1, 1, 3, KEYS]),
        begins=rng.randrange(3 * DAY // STEP, 10 * DAY // STEP) * STEP,
        factor=rng.randrange(2, 5),
    )
    # The cluster must be able to start, and to save its first backup.
    taken = case.others + case.reserve + 1.2 * case.data + case.is_shared * (case.data + 0.03)
    return case if taken < 1 else drawn(seed + 1000 * len(HISTORIES))


class Volume:
    """The backups' volume. Manifests take no space: beside such small links, they would outweigh them."""

    def __init__(self, case, place, monkeypatch):
        self.size, self.place, self.is_shared = case.volume, place, case.is_shared
        self.reserve, self.others = int(case.reserve * self.size), int(case.others * self.size)
        self.data = self.history = 0  # The member's bytes.
        self.margin = self.size // 50 if self.is_shared else self.size // 1000  # Must stay free for puts or manifests.
        self._links = {}
        self._replace_system(monkeypatch)

    def _replace_system(self, monkeypatch):
        def upload(directory, name, chunks, usual=Directory.upload):
            def counted():
                for chunk in chunks:
                    self._require(len(chunk))
                    self._links[name] = self._links.get(name, 0) + len(chunk)
                    yield chunk

            try:
                usual(directory, name, counted())
            except Exception:
                self._links.pop(name, None)
                raise

        def create(directory, name, content, usual=Directory.create):
            self._require(min(len(content), 1))
            usual(directory, name, content)

        def delete(directory, name, usual=Directory.delete):
            usual(directory, name)
            self._links.pop(name, None)

        def disk_usage(path):
            if path != self.place and not self.is_shared:
                return SimpleNamespace(total=1 << 40, used=0, free=1 << 40)
            return SimpleNamespace(total=self.size, used=self.size - self.reserve - self.left, free=max(self.left, 0))

        for method in (upload, create, delete):
            monkeypatch.setattr(Directory, method.__name__, method)
        monkeypatch.setattr(shutil, "disk_usage", disk_usage)
        monkeypatch.setattr(space, "MIN_FREE_BYTES", self.size // 1000)
        monkeypatch.setattr(space, "PROBE_BYTES", 0)

    def _require(self, size):
        if size > max(self.left, 0):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    @property
    def backups(self):
        return sum(self._links.values())

    @property
    def left(self):
        """The free bytes. Negative if root has used its reserve."""
        return self.size - self.reserve - self.others - self.backups - self.is_shared * (self.data + self.history)

    @property
    def headroom(self):
        """The bytes that the member wants beyond its margin."""
        return self.is_shared * int(1.25 * (self.data + self.history))


class Sizes(NamedTuple):
    """The bytes at one time."""

    time: datetime
    capacity: int  # For all backups.
    headroom: int
    data: int  # A full backup has at least this size,
    full: int  # and at most this one.
    changes: int  # Since the last save.


class Promises:
    """The checker. Its `seen` has the number of each promise that was due, and of each finding that was."""

    def __init__(self, volume):
        self.volume, self.fifth = volume, volume.size // 5
        self.log = []
        self.seen = set()

    def _since(self, time):
        return [sizes for sizes in self.log if sizes.time >= time]

    def _largest(self, since):
        """Bounds for a full backup, and for one with its changes. A chain lasts a day, or until it has doubled."""
        recent = self._since(since - 2 * DAY)
        full, changes = max(sizes.full for sizes in recent), max(sizes.changes for sizes in recent)
        return full, full + min(full + changes, DAY // STEP * changes)

    def _has_adapted(self, since):
        """Each day frees one old daily backup. True if that has made up for any loss of space, and growth of data."""
        smallest = self._smallest()
        least = min(sizes.capacity - sizes.full for sizes in self._since(since))
        return all(
            sizes.capacity - sizes.full - least <= max((since - sizes.time).days, 0) * smallest for sizes in self.log
        )

    def _smallest(self):
        return min(sizes.data for sizes in self.log)

    def _had_space(self, needed, since):
        """True if that has fitted since then: beside a fifth for daily backups, or after the time to replace them."""
        spare = min(sizes.capacity - needed(sizes) for sizes in self._since(since))
        return spare >= self.fifth or (spare >= 0 and self._has_adapted(since))

    def check_backups(self, backups, findings):
        """`backups`: the time of each that can be restored, the oldest first."""
        now = self.log[-1].time
        full, backup = self._largest(backups[-1])
        is_fresh = now - backups[-1] <= DAY
        if self._had_space(lambda _: backup + full, now):
            self.seen.add(1)
            assert is_fresh, "promise 1: no backup of the last day"
        if not is_fresh:
            self.seen.add("doctor 1")
            assert re.search(r"lacks at least \d+ MiB.*no backup of the last day", findings), "promise 4, for 1"

        earlier = [sizes.time for sizes in self.log if sizes.time.date() < now.date()]
        if not earlier:
            return
        yesterday = earlier[-1].replace(hour=0, minute=0)  # Days of downtime don't count.
        has_yesterday = any(time.date() == yesterday.date() for time in backups)
        # Smaller daily backups keep their fifth beside one that is too large for it.
        beside = self.fifth * (self._smallest() <= self.fifth < backup)
        if self._had_space(lambda sizes: 2 * backup + full + beside + sizes.headroom, yesterday):
            self.seen.add(2)
            assert has_yesterday, "promise 2: no backup of the day before"
        return has_yesterday

    def check_runaway(self, backups, began):
        """A runaway takes any space, so the sizes before it count. Its first two days leave a backup without it."""
        now, before = self.log[-1].time, [sizes for sizes in self.log if sizes.time <= began]
        days = (now.date() - began.date()).days + 1
        full, changes = before[-1].full, max(sizes.changes for sizes in before)
        backup = full + min(full + changes, DAY // STEP * changes)
        if days <= 2 and days * backup <= self.fifth and 3 * backup + full + before[-1].headroom <= before[-1].capacity:
            self.seen.add("2 in a runaway")
            recent = [time for time in backups if time <= began and time.date() >= (now - DAY).date()]
            assert any(time.date() < now.date() for time in recent), "promise 2: a runaway has cost the day before"

    def check_price(self, before, after):
        """If the week fits into its fifth, each midnight costs at most one day."""
        now = self.log[-1].time
        _, backup = self._largest(self.log[0].time)
        if 9 * backup <= self.fifth and self.log[-1].changes > FILE_OVERHEAD:
            lost = {time.date() for time in before if now - time < 6 * DAY} - {time.date() for time in after}
            assert len(lost) <= (now.date() - before[-1].date()).days, "more than one daily backup goes in a day"

    def check_refusal(self, backups):
        self.seen.add(3)
        _, backup = self._largest(self.log[0].time)
        staying = min(self.fifth, 2 * len({time.date() for time in backups}) * backup) + backup
        may_go = max(self.volume.backups - staying, 0)
        assert self.volume.left + may_go < self.volume.margin, "promise 3: a put fails beside backups that may go"


class Cluster:
    """One member with the defaults of `ostraka init`, except for its interval."""

    def __init__(self, case, directory, monkeypatch):
        self.case, self.rng = case, Random(0)
        self.saver = saver = ChainSaver(directory, monkeypatch)
        saver.period, saver.interval = 7 * 86_400, STEP.seconds
        saver.place.mkdir()
        monkeypatch.setattr(writer, "SCRUB_BYTES", 0)
        self.volume = Volume(case, saver.place, monkeypatch)
        self.promises = Promises(self.volume)
        self.value_size = int(case.data * case.volume / KEYS)
        self.data, self.saved_data = {}, {}  # The second has a copy of the first for each backup's time.
        self.changed = set()
        self.runaway_began = None
        self._found = None
        self._pruned_at = None
        self._start()

    def _start(self):
        def now():
            return int(self.saver.time.timestamp()) * SECOND

        self.saver.restart()
        self.midnights = MidnightCounter(now, now())

    def run(self):
        start = self.saver.time
        for key in range(KEYS):
            self._write(key)
        self.changed = set()
        self._save()
        while self.saver.time < start + 14 * DAY:
            if self.saver.time == start + self.case.begins:
                self._begin_event()
            self.saver.time += STEP
            if self.runaway_began:
                self._run_away()
            for key in self.rng.sample(sorted(self.data), min(self.case.changes, len(self.data))):
                self._put(key)
            self._save()
        for backup in Catalog(self.saver.place).backups:
            assert {int(pair.key): pair.value for pair in newest_pairs(file_of(backup))} == self.saved_data[
                backup.began
            ]
        return self.promises.seen

    def _begin_event(self):
        case, volume = self.case, self.volume
        if case.history in RUNAWAYS:
            self.runaway_began = self.saver.time
        match case.history:
            case "import":
                for key in range(KEYS, case.factor * KEYS):
                    self._put(key)
            case "purge":
                for key in range(KEYS // case.factor, KEYS):
                    self.saver.database.do(DeleteRange(b"%d" % key))
                    del self.data[key]
                    self.changed.add(key)
                volume.data = len(self.data) * self.value_size
            case "downtime":
                self.saver.time += case.factor * DAY
                self._start()
            case "root's file":
                volume.others += volume.left + volume.reserve
            case "bad deploy":
                for _minute in range(6):
                    self.saver.time += timedelta(minutes=1)
                    self._overwrite_all()
                    self._save()
                self.saver.time -= timedelta(minutes=6)  # The next step is on the hour again.
                volume.history = 0

    def _run_away(self):
        volume = self.volume
        match self.case.history:
            case "overwrites":
                self._overwrite_all()
            case "new keys":
                for key in range(len(self.data), len(self.data) + KEYS // 2):
                    self._put(key)
            case "growing file":
                volume.others += min(volume.size // 10, max(volume.left, 0))

    def _overwrite_all(self):
        """The history takes what it gets. The member compacts it before it would refuse a put."""
        volume = self.volume
        for key in list(self.data):
            self._put(key)
        volume.history += max(min(volume.size // 5, volume.left - volume.margin), 0)

    def _put(self, key):
        volume = self.volume
        if volume.is_shared:
            self._prune()
            if volume.left < volume.margin:
                self.promises.check_refusal(self._backups())
                return
        self._write(key)

    def _write(self, key):
        self.data[key] = self.rng.randbytes(self.value_size)
        self.saver.database.do(Put(b"%d" % key, self.data[key]))
        self.changed.add(key)
        self.volume.data = len(self.data) * self.value_size

    def _member_space(self):
        volume = self.volume
        return MemberSpace(("data",), volume.margin, volume.margin + volume.headroom)

    def _prune(self):
        """As `DirectoryPruner`, which a member calls until it deletes nothing more."""
        volume, saver, before = self.volume, self.saver, None
        if self._pruned_at == (volume.left, volume.backups):  # The result would be the same.
            return
        while volume.left < volume.margin + volume.headroom and volume.backups != before:
            before = volume.backups
            retention = Retention(Directory(saver.place), saver.series, "", self._survey(), Rule(1, saver.period))
            space.BackupSpace(saver.place, self._member_space(), retention, bool).yield_to_member()
        self._pruned_at = volume.left, volume.backups

    def _survey(self):
        self._found = survey(Directory(self.saver.place), self._found)
        return self._found

    def _backups(self):
        found = self._survey()
        return sorted(backup.began for backup in found.manifests.values() if found.has_files(backup))

    def _save(self):
        volume, saver, promises = self.volume, self.saver, self.promises
        if volume.is_shared and self.saved_data:
            self._prune()
        key_size = self.value_size + KEY_OVERHEAD
        full, changes = [len(keys) * key_size + FILE_OVERHEAD for keys in (self.data, self.changed)]
        capacity = volume.left + volume.backups - volume.margin
        promises.log.append(Sizes(saver.time, capacity, volume.headroom, volume.data, full, changes))
        before = self._backups()
        used, failure = volume.backups, self._attempt()
        while failure and volume.backups < used:  # The schedule retries after 20 s.
            used, failure = volume.backups, self._attempt()
        backups = self._backups()
        age = (saver.time - backups[-1]).total_seconds()
        findings = failure_problem(failure, age).what if failure else saver.record.shortfall
        has_yesterday = promises.check_backups(backups, findings)
        if not (has_yesterday or failure) and any(time.date() == (saver.time - DAY).date() for time in self.saved_data):
            promises.seen.add("doctor 2")
            assert re.search(r"no backup of the day before.* \d+ MiB", findings), "promise 4, for 2"
        if before:
            promises.check_price(before, backups)
        if self.runaway_began:
            promises.check_runaway(backups, self.runaway_began)

    def _attempt(self):
        """Returns the reason of a failure, or ""."""
        saver = self.saver
        self.midnights.note(saver.series.newest, self.midnights.today())
        saver.member_space, saver.midnights = self._member_space(), self.midnights.count()
        try:
            saver.save(minutes=0)
        except OSError as error:
            return str(error)
        self.midnights.note(saver.series.newest, self.midnights.today())
        self.saved_data[saver.time] = dict(self.data)
        self.changed = set()
        return ""


# In seed 163, the oldest daily backups are from before an import, and too small to make space. In seed 257, the
# only chain that is large enough has the backups of two days.
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(300) if IS_SOAK else [*range(len(HISTORIES)), 163, 257])
def test_the_promises_hold_wherever_the_volume_has_the_space(tmp_path, monkeypatch, seed):
    print(case := drawn(seed))
    print("due:", sorted(map(str, Cluster(case, tmp_path, monkeypatch).run())))


@pytest.mark.parametrize(
    ("case", "due"),
    [
        (Case(others=0.88), {1, 2}),
        (Case("root's file", is_shared=True, reserve=0.05, others=0.3, changes=KEYS), {1, 2}),
        (Case("root's file", reserve=0.05, others=0.3, changes=KEYS), {1, 2}),
        (Case("bad deploy", is_shared=True, data=0.08), {"2 in a runaway"}),
        (Case("growing file", is_shared=True, data=0.01), {"2 in a runaway", 3}),
        (Case("import", others=0.5, data=0.15), {"doctor 1"}),
        (Case(data=0.3, changes=KEYS), {"doctor 2"}),
    ],
    ids=["others", "root_beside_the_member", "root", "bad_deploy", "growing_file", "import", "busy"],
)
def test_each_promise_is_due_in_some_case(tmp_path, monkeypatch, case, due):
    assert due <= Cluster(case, tmp_path, monkeypatch).run()
