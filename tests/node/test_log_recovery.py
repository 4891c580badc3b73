"""Log recovery of a host: what it does with a damaged log, and when it refuses to start."""

from __future__ import annotations

import pytest

from ostraka.errors import Corruption, MissingEntries, RecoveringLog
from ostraka.model import effects, events
from ostraka.model.ids import BUCKETS
from ostraka.model.requests import Entry, Kind, Members, Request
from ostraka.storage.log.hard_state import FILE, HardStates, Kept
from ostraka.storage.table.memory_store import MemoryStore
from tests.node.scripted import MEMBERS, ManualDisk, Note, Scene, Word
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

SEGMENT = "wal-0000000000000001"


def settled(scene: Scene) -> None:
    """Finish all syncs, and those that follow from them."""
    while scene.disk.waiting:
        scene.disk.finish()
        scene.clock.run()


def with_a_past() -> Scene:
    """A scene whose log has two entries and a vote."""
    scene = Scene()
    scene.engine.hard = Note("vote")
    scene.does(effects.Save(1, (Note("vote"), Note("one", 1))))
    settled(scene)
    scene.does(effects.Save(2, (Note("two", 2),)))
    settled(scene)
    return scene


def damaged(disk: ManualDisk, name: str = SEGMENT, at: int = 100) -> ManualDisk:
    disk.files[name][at] ^= 1
    return disk


def test_a_vote_is_sent_after_both_copies_are_saved() -> None:
    scene = Scene()
    scene.engine.hard = Note("vote")
    scene.does(effects.Save(1, (Note("vote"),)), effects.Send((2,), Word("yes"), 1))
    assert len(scene.disk.waiting) == 2, "both copies are written in parallel"
    log, copy = scene.disk.waiting
    scene.disk.waiting = []
    log(None)
    scene.clock.run()
    assert scene.network.words() == [] and not scene.happened(events.Saved)
    copy(None)
    settled(scene)
    assert scene.network.words() == [(2, "yes")] and scene.happened(events.Saved) == [events.Saved(1)]
    assert HardStates(scene.disk).groups[1].records


def test_entries_do_not_wait_for_the_second_copy() -> None:
    scene = with_a_past()
    scene.does(effects.Save(3, (Note("three", 3),)), effects.Send((2,), Word("held"), 3))
    scene.disk.waiting.pop(0)(None)
    scene.clock.run()
    assert scene.network.words() == [(2, "held")]


def test_a_failed_second_copy_stops_the_host() -> None:
    scene = Scene()
    scene.engine.hard = Note("vote")
    scene.does(effects.Save(1, (Note("vote"),)))
    scene.disk.waiting.pop()(OSError(5, "broken"))
    assert "second copy of the hard state" in str(scene.failures[0])


def test_a_damaged_log_is_set_aside_and_only_the_hard_state_is_left() -> None:
    scene = Scene(damaged(with_a_past().disk))
    assert scene.engine.recovering_log and scene.engine.records == [Note("vote")]
    assert scene.group.log_damage.startswith(f"{SEGMENT}, offset ") and f"damaged-{SEGMENT}" in scene.disk.files
    assert "neither votes nor serves" in scene.said[0]


def test_log_recovery_continues_after_a_crash() -> None:
    disk = damaged(with_a_past().disk)
    scene = Scene(Scene(disk).disk)
    assert scene.engine.recovering_log and SEGMENT in scene.group.log_damage
    scene.engine.still_recovering_log = False
    scene.engine.hard = Note("whole")
    scene.does(effects.Save(1, (Note("whole"),)), effects.Save(2, (Note("three", 3),)))
    settled(scene)
    scene.does(effects.LogRecovered(3))
    assert not scene.group.log_damage
    again = Scene(disk)
    assert not again.engine.recovering_log and Note("three", 3) in again.engine.records


def test_requests_are_refused_during_log_recovery() -> None:
    scene = Scene(damaged(with_a_past().disk))
    told: list[object] = []
    scene.group.propose(Request(b"x"), lambda reply, error: told.append(error))
    scene.clock.run()
    scene.does(effects.Rejected((1,), effects.Why.RECOVERING_LOG))
    assert isinstance(told[0], RecoveringLog) and "ask another member" in str(told[0])


def test_log_recovery_needs_the_second_copy_of_the_hard_state() -> None:
    disk = damaged(damaged(with_a_past().disk), FILE, 10)
    before = {name: bytes(data) for name, data in disk.files.items()}
    with pytest.raises(Corruption, match=f"{SEGMENT}, offset .*{FILE}, offset 0: damaged.*add it anew"):
        Scene(disk)
    del disk.files[FILE]
    with pytest.raises(Corruption, match=f"{SEGMENT}, offset .*{FILE} is missing.*add it anew"):
        Scene(disk)
    assert {**disk.files, FILE: before[FILE]} == before, "damaged files are not changed"


def test_a_damaged_second_copy_is_restored_from_the_log() -> None:
    disk = damaged(with_a_past().disk, FILE, 10)
    scene = Scene(disk)
    assert not scene.engine.recovering_log and not HardStates(disk).damage


def test_without_a_quorum_of_others_the_damaged_log_is_kept() -> None:
    disk = damaged(Scene(members=Members((1, 2))).disk)
    before = {name: bytes(data) for name, data in disk.files.items()}
    with pytest.raises(Corruption, match=f"{SEGMENT}, offset .*from a backup.*`ostraka recover`"):
        Scene(disk, members=Members((1, 2)))
    assert disk.files == before


def test_the_stored_configuration_overrides_the_flags() -> None:
    scene = with_a_past()
    scene.does(effects.Commit((Entry(1, 1, 10, Kind.MEMBERS, (), Members((1,))),)))
    scene.host.flusher.flush(lambda: None)
    scene.clock.run()
    with pytest.raises(Corruption, match=f"{SEGMENT}, offset .*from a backup.*`ostraka recover`"):
        Scene(damaged(scene.disk), scene.store)


def test_buckets_do_not_prevent_log_recovery_in_a_cluster_that_has_grown() -> None:
    """They have no configuration of their own, and this cluster began with one member."""
    scene = with_a_past()
    scene.does(effects.Commit((Entry(1, 1, 10, Kind.MEMBERS, (), MEMBERS),)))
    scene.host.flusher.flush(lambda: None)
    scene.host.log.hard_states.keep(BUCKETS, Kept())
    scene.host.log.hard_states.flush()
    scene.clock.run()
    again = Scene(damaged(scene.disk), scene.store, members=Members((1,)))
    assert again.engine.recovering_log


def test_a_lost_state_needs_log_recovery_if_the_log_is_compacted(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = with_a_past().disk
    restore = Scene._restore

    def choosy(self, *given):  # type: ignore[no-untyped-def]
        if not given[-1]:
            raise MissingEntries("the log begins at index 5, but the state ends at 0")
        return restore(self, *given)

    monkeypatch.setattr(Scene, "_restore", choosy)
    with pytest.raises(Corruption, match=r"begins at index 5.*from a backup"):
        Scene(disk, MemoryStore(lambda callback: None), members=Members((1,)))
    scene = Scene(disk, MemoryStore(lambda callback: None))
    assert scene.engine.recovering_log and "begins at index 5" in scene.group.log_damage


def test_members_stop_if_too_many_need_log_recovery() -> None:
    scene = Scene(damaged(with_a_past().disk))
    scene.does(effects.Stranded((1, 2)))
    failure = str(scene.failures[0])
    assert f"{SEGMENT}, offset " in failure and "2 must recover their logs, too" in failure


def test_an_engine_without_log_recovery_refuses_a_damaged_log() -> None:
    disk = damaged(Scene(can_recover_log=False).disk)
    before = {name: bytes(data) for name, data in disk.files.items()}
    with pytest.raises(Corruption, match=f"{SEGMENT}, offset .*add it anew"):
        Scene(disk, can_recover_log=False)
    assert disk.files == before


@pytest.mark.slow
def test_a_group_whose_log_is_empty_recovers_after_the_loss_of_the_table() -> None:
    cluster = InspectedCluster(tail=0, segment_size=4096, flush_interval=0)
    cluster.create()
    for number in range(40):  # The default group is idle, so the segments with its entries are deleted.
        cluster.put(1, b"a", bytes(500))
        cluster.wait(number % 10 // 9 * 2)
    down = cluster.kill(1)
    assert down.segments()[0].name > SEGMENT
    down.lose_table()
    node = cluster.start(1)
    assert node.default.status().last == 0, "the log has no entry that would show the gap"
    assert node.default.status().recovering_log
    cluster.until(lambda: node.keyspaces.get("orders") and not any(g.log_damage for g in node.host.groups.values()))
    assert cluster.get(1, b"a") == bytes(500)


def test_a_member_that_has_only_voted_does_not_take_its_empty_table_for_a_lost_one() -> None:
    scene = Scene(segment_size=200)
    for number in range(1, 20):
        scene.engine.hard = Note(f"vote {number}")
        scene.does(effects.Save(number, (scene.engine.hard,)))
        settled(scene)
    assert max(scene.disk.files) > SEGMENT, "the votes fill more than one segment"
    assert not Scene(scene.disk).group.log_damage
