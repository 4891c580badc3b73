"""When regular backups are saved."""

from __future__ import annotations

import time
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from ostraka.backup.directory import BackupReport
from ostraka.database.mirror.actions import MirrorState, Phase
from ostraka.errors import NotLeader
from ostraka.model.ids import SECOND
from ostraka.node.timeline import Timeline
from ostraka.server.tasks import regular_backups
from ostraka.server.tasks.backup_schedule import BackupSchedule
from ostraka.server.tasks.regular_backups import RegularBackups
from tests.server.scripted import SteppedClock


@pytest.fixture
def world(monkeypatch):
    """A member with the keyspace `orders`, and backups each hour. `results` has those of the next processes."""
    found = SimpleNamespace(results=[], started=[], timers=[], problems={})

    def process(module, arguments, on_data, on_end):
        found.started.append(arguments)
        result = found.results.pop(0)
        if isinstance(result, BackupReport):
            on_data(msgspec.json.encode(result))
        on_end(result if isinstance(result, str) else "")

    monkeypatch.setattr(regular_backups, "BackupProcess", process)
    orders = SimpleNamespace(
        keyspace=SimpleNamespace(name="orders", ledger=2, number=1),
        coordinator=SimpleNamespace(complete_snapshot=lambda: None),
        holds=lambda snapshot: True,
        run=lambda work, done: done(SimpleNamespace(timestamp=7), None),
    )
    host = SimpleNamespace(
        stopped=False,
        identity=SimpleNamespace(disk=1),
        timeline=Timeline(),
        report=found.problems.__setitem__,
        flush=lambda done: done(),
        attempt=lambda act: act(),
        metrics=SimpleNamespace(backups_failed=0, backups_saved=0),
        clock=SimpleNamespace(
            now=lambda: 0, call_soon=lambda act: act(), call_at=lambda at, act: found.timers.append(at // SECOND)
        ),
    )
    found.keyspaces = {"orders": orders}
    keyspaces = SimpleNamespace(
        known=lambda: [SimpleNamespace(name=name) for name in found.keyspaces], get=found.keyspaces.get
    )
    settings = SimpleNamespace(directory=Path("backups"), interval=3600 * SECOND, keep=24)
    config = SimpleNamespace(data_dir=Path("data"), backups=settings, name="a")
    host.flusher = host
    found.mirror = MirrorState()
    group = SimpleNamespace(read_index=lambda ready: ready(None), query=lambda query: found.mirror)
    found.member = SimpleNamespace(id=1, host=host, group=group, keyspaces=keyspaces, buckets=None)
    found.member.fence, found.member.request_timeout = SimpleNamespace(alarms=()), 7 * SECOND
    found.backups = BackupSchedule(
        found.member, settings.interval, time.time_ns, RegularBackups(found.member, config).save
    )
    return found


def test_a_failed_backup_of_a_keyspace_is_repeated_soon(world):
    world.results = [BackupReport(3600, "a.db"), "no majority"]
    world.backups.start()
    assert world.timers == [360] and world.problems["backup_failed"]
    world.results = [BackupReport(3240), BackupReport(3600, "a@orders.db")]
    world.backups.start()
    assert not world.results, "the keyspace has a backup, though that of the default one was not due"
    assert world.timers == [360, 3240]
    assert [float(arguments[3]) for arguments in world.started] == [3600, 1800, 3600, 3600]


def test_a_deleted_keyspace_does_not_prevent_the_backups_of_the_others(world):
    world.results = [BackupReport(3600, "a.db"), BackupReport(3600, "a@last.db"), BackupReport(3600, "a@orders.db")]
    orders = world.keyspaces["orders"]

    def delete_another(work, done):
        del world.keyspaces["deleted"]
        orders.run(work, done)

    world.keyspaces["deleted"] = orders
    world.keyspaces["last"] = SimpleNamespace(
        keyspace=orders.keyspace, coordinator=orders.coordinator, holds=orders.holds, run=delete_another
    )
    world.backups.start()
    assert not world.results, "orders has a backup"


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_member_that_is_cut_off_saves_nothing_until_it_is_current(world, is_silent, caplog):
    def wait(seconds):
        clock.pass_time(seconds * SECOND)
        clock.turn()

    world.member.host.clock = clock = SteppedClock()
    world.member.group.read_index = lambda ready: is_silent or ready(NotLeader("no leader"))
    world.backups.start()
    wait(7)
    assert not world.started and world.member.host.metrics.backups_failed == 1 and "majority" in caplog.text
    world.results, answers = [BackupReport(3600, "a.db"), BackupReport(3600, "a@orders.db")], [None, NotLeader("")]
    world.member.group.read_index = lambda ready: ready(answers.pop())
    for seconds in (360, 1, 10):
        wait(seconds)
    assert not world.results and world.member.host.metrics.backups_failed == 1


def test_a_corrupt_member_and_a_stale_mirror_save_nothing(world):
    world.member.fence.alarms = (1,)
    world.backups.start()
    world.member.fence.alarms, world.mirror = (), MirrorState(Phase.FOLLOWING, complete_at=1)
    world.backups.start()
    assert not world.started and world.timers == [360, 360]
    world.results, world.mirror.complete_at = [BackupReport(3600), BackupReport(3600)], time.time_ns() // 1_000_000
    world.backups.start()
    assert not world.results


def test_a_keyspace_that_is_created_again_begins_another_series(world):
    for number in (1, 1, 2):
        world.results, world.keyspaces["orders"].keyspace.number = [BackupReport(3600)] * 2, number
        world.backups.start()
    first, same, other = [arguments[5] for arguments in world.started[1::2]]
    assert first == same != other
