"""Backups and the member's free space: finding out whether they share it, and how many go."""

import os
import shutil
import time
from types import SimpleNamespace

import pytest

from ostraka.backup.complete.schedule import MemberSpace
from ostraka.backup.keeping.held_files import freed_by
from ostraka.backup.keeping.space import PROBE_BYTES, BackupSpace, takes_members_space
from tests.backup.saver import usage
from tests.virtual.system.world import World

MIB = 1 << 20


class Disks:
    """The free space of a member and of its backups, which begins equal. A change shows only after a delay."""

    def __init__(self, directory, monkeypatch, is_shared, delay):
        self.place, self.space = directory, MemberSpace(("data",), 10 * MIB, 100 * MIB)
        self._is_shared, self._delay, self._changes = is_shared, delay, []
        self.spare = 500 * MIB
        self.found = SimpleNamespace(names=set())
        monkeypatch.setattr(shutil, "disk_usage", self._usage)
        monkeypatch.setattr(os, "fsync", lambda _: self._changes.append((time.monotonic(), -PROBE_BYTES)))

    def _usage(self, path):
        shown = sum(size for at, size in self._changes if time.monotonic() >= at + self._delay)
        return usage(total=1 << 40, free=50 * MIB + shown * (self._is_shared or path == self.place))

    # The part of `Retention`.

    def look(self):
        pass

    def spare_size(self, is_restorable):
        return self.spare

    def free_up(self, size, is_restorable):
        size = min(size, self.spare)
        self.spare -= size
        self._changes.append((time.monotonic(), size))
        return size


@pytest.mark.parametrize("delay", [0, 30])
@pytest.mark.parametrize("is_shared", [False, True])
def test_equal_free_space_costs_backups_only_if_it_is_shared_and_only_once(tmp_path, monkeypatch, is_shared, delay):
    with World(), monkeypatch.context() as patch:
        disks = Disks(tmp_path, patch, is_shared, delay)
        room = BackupSpace(tmp_path, disks.space, disks, bool)
        for _ in range(3):
            room.yield_to_member()
    assert disks.spare == pytest.approx((450 if is_shared else 500) * MIB, abs=MIB)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("margin", "needed", "spare", "freed"), [(10, 40, 500, 0), (10, 80, 500, 30), (60, 900, 20, 20), (80, 900, 20, 0)]
)
def test_backups_go_as_far_as_that_helps(tmp_path, monkeypatch, margin, needed, spare, freed):
    disks = Disks(tmp_path, monkeypatch, is_shared=True, delay=0)
    disks.spare = spare * MIB
    BackupSpace(tmp_path, MemberSpace(("data",), margin * MIB, needed * MIB), disks, bool).yield_to_member()
    assert disks.spare == pytest.approx((spare - freed) * MIB, abs=MIB)


def test_a_save_frees_no_space_for_files_that_appear_while_it_runs(tmp_path, monkeypatch):
    disks = Disks(tmp_path, monkeypatch, is_shared=True, delay=0)
    room = BackupSpace(tmp_path, MemberSpace(("data",), 10 * MIB, 49 * MIB), disks, bool)
    disks._changes.append((time.monotonic(), -30 * MIB))
    room.require(3 * MIB)
    assert disks.spare == pytest.approx(497 * MIB, abs=MIB)


def test_a_late_report_of_freed_space_is_noticed_beside_a_faster_writer(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage(total=1 << 40, free=1000))
    assert freed_by(lambda: 100, tmp_path, [900, 800, 700, 790]) == 100


def test_a_member_that_writes_between_two_readings_still_shares_its_disk(tmp_path, monkeypatch):
    readings = iter(range(1000 * MIB, 0, -10 * MIB))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage(total=1 << 40, free=next(readings)))
    assert takes_members_space(tmp_path, MemberSpace(("data",)))
