"""Alarms of members with a full disk. While one is set, writes that need space are refused at once."""

from __future__ import annotations

import errno
import logging
import os
from pathlib import Path
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import VERSION_12, ClusterVersion, Put, SetAlarm, encode
from ostraka.errors import OutcomeUnknown, Overloaded
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.flush_policy import MIN_GROWTH_BYTES
from ostraka.server.tasks import disk_space
from ostraka.server.tasks.disk_space import (
    MIN_FREE_BYTES,
    RECOVERED_FREE_BYTES,
    RESERVE_BYTES,
    DiskSpaceMonitor,
    Reserves,
)
from ostraka.sharding.commands import Drop, Freeze, KeyRange
from ostraka.sharding.recovery import propose
from tests.server.scripted import ME, World
from tests.server.sharded import ShardedWorld
from tests.sharding.local_keyspace import LEFT, LocalKeyspace

PUT, DELETE, TXN, COMPACT = (f"/etcdserverpb.KV/{name}" for name in ("Put", "DeleteRange", "Txn", "Compact"))
ALARM, STATUS = "/etcdserverpb.Maintenance/Alarm", "/etcdserverpb.Maintenance/Status"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
SET = etcd.PutRequest(key=b"k", value=b"v")
NO_SPACE = (8, "etcdserver: mvcc: database space exceeded")


class Scene:
    """A member on a disk with this much free space."""

    def __init__(self, free: int = 1 << 40, quota: int = 0) -> None:
        self.world = World(quota=quota)
        self.free = free
        self.used = 0
        self.has_reserve = False
        self.world.store.live_size = lambda prefix: self.used
        self.world.clock.timers.clear()  # Only those of the task remain.
        DiskSpaceMonitor(self.world.member, lambda: self.free, self).start()
        self.settle()

    def exist(self) -> bool:
        return self.has_reserve

    def keep(self, replay_size: int) -> None:
        self.has_reserve = True

    def hold_until_done(self, hold: Any) -> None:
        pass

    def release(self) -> None:
        self.has_reserve = False

    def settle(self) -> None:
        self.world.engine.decide()
        self.world.clock.pass_time(SECOND)

    def cleared(self, disarm: Any) -> list[Any]:
        """The alarms that this request clears."""
        outcomes = self.world.call(ALARM, disarm)
        for _ in range(2):  # First the read index for its permission, and then its proposal.
            self.world.engine.decide()
        self.world.deliver()
        return list(etcd.AlarmResponse.FromString(outcomes[0].body).alarms)

    @property
    def alarms(self) -> list[int]:
        return [each.memberID for each in self.world.decided(ALARM, b"").alarms]


def test_a_full_disk_sets_an_alarm_until_space_is_free_again():
    scene = Scene()
    world = scene.world
    assert scene.alarms == [] and scene.has_reserve
    scene.free = MIN_FREE_BYTES - 1
    scene.settle()
    scene.settle()
    assert scene.alarms == [ME]
    assert f"memberID:{ME} alarm:NOSPACE " in world.decided(STATUS, b"").errors
    before = len(world.engine.proposed)
    assert world.refused(PUT, SET) == NO_SPACE
    txn = etcd.TxnRequest(success=[etcd.RequestOp(request_put=SET)])
    assert world.refused(TXN, txn) == NO_SPACE
    assert len(world.engine.proposed) == before, "refused requests are not logged"
    assert world.refused(GRANT, etcd.LeaseGrantRequest(TTL=60)) == NO_SPACE
    world.decided(DELETE, etcd.DeleteRangeRequest(key=b"k"))
    scene.free = RECOVERED_FREE_BYTES - 1
    scene.settle()
    assert scene.alarms == [ME], "the alarm stays until enough space is free"
    scene.free = RECOVERED_FREE_BYTES
    scene.settle()
    scene.settle()
    assert scene.alarms == []
    world.decided(PUT, SET)


def test_a_fast_client_can_not_fill_the_disk_between_two_checks():
    scene = Scene()
    scene.free = MIN_FREE_BYTES - 1
    written = 0
    while scene.world.member.space.full_members == ():
        assert written < MIN_FREE_BYTES // 4
        scene.world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(1 << 20)))
        scene.world.clock.turn()  # No time passes.
        written += 1 << 20
    assert scene.world.refused(PUT, SET) == NO_SPACE, "this member refuses puts before the alarm is in the log"


def test_a_lost_alarm_is_raised_again():
    scene = Scene(free=0)
    scene.world.engine.refuse(OutcomeUnknown("lost"))
    scene.world.clock.pass_time(SECOND)
    scene.settle()
    assert scene.alarms == [ME] and not scene.has_reserve


def test_a_disarmed_alarm_is_raised_again_while_the_disk_is_full():
    scene = Scene(free=0)
    scene.settle()
    disarm = etcd.AlarmRequest(action="DEACTIVATE", memberID=ME, alarm="NOSPACE")
    assert [each.memberID for each in scene.cleared(disarm)] == [ME]
    assert scene.alarms == [] and scene.cleared(disarm) == []
    scene.settle()
    scene.settle()
    assert scene.alarms == [ME]


def test_an_alarm_that_was_cleared_at_another_member_ends_before_the_next_check():
    scene = Scene()
    scene.world.execute(ClusterVersion(VERSION_12))
    for is_raised in (True, False):
        scene.world.execute(SetAlarm(5, AlarmKind.NOSPACE, is_raised))
        scene.world.clock.pass_time(SECOND if is_raised else 0)
        assert scene.world.member.space.full_members == (5,) * is_raised


def test_a_put_that_does_not_fit_raises_the_alarm_until_room_is_made():
    scene = Scene(quota=1000)
    scene.used = 500
    scene.settle()
    assert scene.world.refused(PUT, etcd.PutRequest(key=b"k", value=bytes(600))) == NO_SPACE
    scene.settle()
    scene.world.clock.pass_time(disk_space.MIN_QUOTA_ALARM_TIME)
    for used, alarms in ((500, [ME]), (400, [])):
        scene.used = used
        scene.settle()
        scene.settle()
        assert scene.alarms == alarms


@pytest.mark.medium
@pytest.mark.parametrize("used", [950, 1100])
def test_the_alarm_outlasts_a_flush_that_merges_overwritten_rows(used):
    scene = Scene(quota=1000)
    scene.used = used
    scene.settle()
    assert scene.world.refused(PUT, etcd.PutRequest(key=b"k", value=bytes(100))) == NO_SPACE
    scene.used = 700
    scene.settle()
    scene.settle()
    assert scene.alarms == [ME] and scene.world.refused(PUT, SET) == NO_SPACE
    scene.world.clock.pass_time(disk_space.MIN_QUOTA_ALARM_TIME)
    scene.settle()
    assert scene.alarms == []


def test_only_unanswered_requests_count_beside_the_data():
    """Failing transactions add nothing, also if another call is open whenever the member looks."""
    scene = Scene(quota=1000)
    world, put = scene.world, etcd.PutRequest(key=b"k", value=bytes(300))
    failing = etcd.TxnRequest(compare=[etcd.Compare(key=b"k", version=1)], success=[etcd.RequestOp(request_put=put)])
    for _ in range(5):
        calls = [world.call(TXN, failing), world.call(TXN, failing)]
        world.engine.decide()
        world.deliver()
        assert [outcomes[0].status for outcomes in calls] == [0, 0]
    assert [world.call(PUT, put) for _ in range(3)] == [[], [], []]
    world.clock.pass_time(SECOND)
    assert world.refused(PUT, put) == NO_SPACE


@pytest.mark.parametrize("put", [Put(b"k", bytes(5000)), Put(b"k", b"", ignore_value=True)], ids=["large", "repeating"])
def test_writes_that_were_not_counted_here_raise_the_alarm_before_the_next_regular_check(put):
    """Other members admit writes, too. And a put with `ignore_value` is much smaller than its change."""
    scene = Scene(quota=50_000)
    world = scene.world
    world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(5000)))
    scene.settle()
    scene.used = 50_001
    world.group.propose(Request(encode(put)), lambda reply, error: None)
    world.engine.decide()
    world.clock.turn()
    assert scene.alarms == [ME]


@pytest.mark.parametrize(("rewritten", "alarms"), [(100, []), (1100, [ME])])
def test_a_follower_frees_compacted_history_before_it_raises_the_alarm(rewritten, alarms):
    scene, rewrites = Scene(quota=1000), []
    scene.world.host.store.compact = rewrites.append
    scene.world.decided(COMPACT, etcd.CompactionRequest(revision=scene.world.decided(PUT, SET).header.revision))
    scene.world.group.role = "follower"
    scene.used = 1200
    for _ in range(4):
        scene.settle()
    assert scene.alarms == []
    scene.used = rewritten
    rewrites.pop()(None)
    for _ in range(3):
        scene.settle()
    assert scene.alarms == alarms


def test_the_status_shows_the_size_that_counts_for_the_quota():
    scene = Scene(quota=1000)
    scene.used = 123
    assert scene.world.decided(STATUS, b"").dbSizeInUse == 123


def test_a_commit_above_the_quota_may_only_delete():
    scene = Scene(quota=1000)
    world = scene.world
    world.group.propose(Request(encode(ClusterVersion(VERSION_12))), lambda reply, error: None)
    client = world.decided("/ostraka.v1.Sessions/Register", etcd.RegisterRequest()).client

    def commit(number, **write):
        session = {"ostraka-client": str(client), "ostraka-request": str(number), "ostraka-acked": "0"}
        ask = etcd.CommitRequest(request=bytes(16), writes=[write])
        outcomes = world.call("/ostraka.v1.Transactions/Commit", ask, **session)
        world.settle()
        return outcomes[0].status, outcomes[0].message

    assert commit(1, key=b"k", value=b"v") == (0, "")
    assert commit(2, key=b"k", value=bytes(1001)) == commit(3, key=b"k" * 1001, add=True) == NO_SPACE
    assert commit(4, key=b"k" * 1001, delete=True) == (0, "")


def test_a_quota_acts_like_a_smaller_disk(caplog):
    scene = Scene(quota=1000)
    scene.used = 1001
    with caplog.at_level(logging.WARNING):
        scene.settle()
        scene.settle()
    assert scene.alarms == [ME] and "--quota-backend-bytes is 1000" in caplog.text
    scene.used = 950
    scene.world.clock.pass_time(disk_space.MIN_QUOTA_ALARM_TIME)
    scene.settle()
    scene.settle()
    assert scene.alarms == [ME]
    scene.used = 900
    scene.settle()
    scene.settle()
    assert scene.alarms == []


def test_the_reserve_makes_room_for_a_compaction_and_not_for_puts():
    """The compaction of the files is repeated until it succeeds."""
    scene = Scene()
    store, compactions = scene.world.host.store, []
    store.compact = compactions.append
    scene.free = MIN_FREE_BYTES - 1
    scene.settle()
    scene.settle()
    done = scene.world.decided(DELETE, etcd.DeleteRangeRequest(key=b"k"))
    scene.world.decided(COMPACT, etcd.CompactionRequest(revision=done.header.revision))
    scene.settle()
    [answer] = compactions
    scene.settle()
    assert len(compactions) == 1, "one at a time"
    answer(Overloaded("the disk is full"))
    assert not scene.has_reserve
    scene.free = RECOVERED_FREE_BYTES + RESERVE_BYTES - 1
    scene.settle()
    assert scene.alarms == [ME], "the reserve comes first"
    compactions[1](None)
    scene.free += 1
    scene.settle()
    scene.settle()
    assert scene.has_reserve and scene.alarms == [] and len(compactions) == 2


def test_the_reserve_is_released_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(disk_space, "RESERVE_BYTES", 1 << 20)
    disk_space.keep_reserve(tmp_path)
    path = tmp_path / disk_space.RESERVE_FILE
    assert path.stat().st_size == 1 << 20
    disk_space.release_reserve_if_full(tmp_path)
    assert path.exists()
    monkeypatch.setattr(disk_space, "free_bytes", lambda directory: 0)
    disk_space.wait_for_space(tmp_path, sleep=lambda seconds: pytest.fail("the reserve is enough"))
    disk_space.release_reserve_if_full(tmp_path)
    assert not path.exists()
    spare = tmp_path / "wal.new"
    spare.write_bytes(bytes(1 << 20))
    disk_space.wait_for_space(tmp_path, sleep=lambda seconds: pytest.fail("the log's spare file is enough"))
    spare.unlink()
    room = iter([0, 0, RESERVE_BYTES])
    monkeypatch.setattr(disk_space, "free_bytes", lambda directory: next(room))
    waits: list[float] = []
    disk_space.wait_for_space(tmp_path, sleep=waits.append)
    assert len(waits) == 2


def test_the_reserve_grows_with_the_data_and_survives_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def fail(descriptor, offset, size):
        os.ftruncate(descriptor, size - 1)
        raise OSError(errno.ENOSPC, "No space left on device")

    def reserve_after(name, size):
        (tmp_path / name).write_bytes(bytes(size))
        disk_space.keep_reserve(tmp_path)
        return (tmp_path / disk_space.RESERVE_FILE).stat().st_size >> 20

    monkeypatch.setattr(disk_space, "volume_scale", lambda directory: 1 / 6)
    (tmp_path / "table").mkdir()
    assert reserve_after("other", 1 << 20) == 4
    assert reserve_after("wal-0000000000000001", 1 << 20) == 8
    with monkeypatch.context() as full:
        full.setattr(os, "posix_fallocate", fail, raising=False)
        full.setattr(disk_space, "free_bytes", lambda directory: 0)
        assert reserve_after("table/rows", 4 << 20) == 8
        disk_space.wait_for_space(tmp_path, sleep=lambda seconds: pytest.fail("a start must try the reserve"))
    assert reserve_after("table/rows", 4 << 20) == 16


@pytest.mark.parametrize(("folder", "mebibytes"), [("table", 8), ("only the log", 4)])
def test_the_reserve_counts_the_rows_that_are_only_in_memory(tmp_path: Path, folder, mebibytes):
    (tmp_path / folder).mkdir()
    disk_space.keep_reserve(tmp_path, replay_size=1 << 20)
    assert (tmp_path / disk_space.RESERVE_FILE).stat().st_size == mebibytes << 20


@pytest.mark.parametrize(("free", "grows"), [(MIN_FREE_BYTES, True), (MIN_FREE_BYTES - 1, False)])
def test_the_reserve_follows_the_log_between_two_checks(free, grows):
    scene, kept = Scene(), []
    scene.free, scene.keep = free, kept.append
    scene.world.member.host.log.on_growth()
    assert bool(kept) == grows


def test_the_log_reports_its_growth_before_the_write_is_answered():
    keyspace, reports = LocalKeyspace(), []
    keyspace.host.log.on_growth = lambda: reports.append(True)
    keyspace.run(keyspace.coordinator.execute(Put(b"k", bytes(MIN_GROWTH_BYTES))))
    assert reports


@pytest.mark.parametrize(("used", "compactions"), [(40, 0), (60, 1), (110, 1)])
def test_the_files_are_compacted_when_the_old_copy_of_a_range_is_removed(used, compactions):
    world, compacted = ShardedWorld(quota=100 << 20), []
    world.member.host.store.unflushed_size = lambda: used << 20
    world.member.host.store.compact = compacted.append
    DiskSpaceMonitor(world.member, lambda: 1 << 40, Reserves()).start()
    keys = KeyRange(b"c", b"f")
    for command in (Freeze(keys, 2), Drop(keys, 3)):
        assert not compacted
        world.local.run(propose(LEFT, command))
        for _ in range(3):
            world.clock.pass_time(SECOND)
    assert len(compacted) == compactions


def test_the_room_for_a_copy_is_compressed_like_the_data():
    scene = Scene(quota=1000)
    scene.used = 100
    scene.world.store.uncompressed_size = lambda live_size: 4 * live_size()
    assert scene.world.member.host.headroom() == (1000 - 400) // 4


def test_the_checks_end_with_the_host():
    """The data directory may no longer exist then."""
    scene = Scene()
    scene.world.host.stopped = True
    scene.settle()
    assert not scene.world.clock.timers


def test_the_reported_quota_is_the_space_that_data_can_use():
    """The quota is never 0, because alerts and dashboards divide by it."""
    scene = Scene(free=MIN_FREE_BYTES + 1000)
    assert scene.world.decided(STATUS, b"").dbSizeQuota == 4096 + 1000
    scene.free = MIN_FREE_BYTES - 1
    scene.settle()
    assert scene.world.decided(STATUS, b"").dbSizeQuota == 4096
    assert Scene(quota=5000).world.decided(STATUS, b"").dbSizeQuota == 5000
