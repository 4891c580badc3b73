"""Deletion of a group: nothing of it is left, whatever the group was doing."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.errors import OstrakaError
from ostraka.model import effects, events
from ostraka.model.engine import Consensus, Settings
from ostraka.node.basics.state_location import group_prefix
from ostraka.transport.peers import wire
from tests.node.scripted import MEMBERS, Echo, Note, Scene, ScriptedEngine, Word
from tests.node.snapshot_hosts import META, asked, holding, question

GROUP = 2


class SecondGroup:
    """A scene with a second group, which can be deleted."""

    def __init__(self) -> None:
        self.scene, self.engine = Scene(), ScriptedEngine()
        consensus = Consensus("scripted", Word, Note, lambda *given: self.engine, True)
        self.group = self.scene.host.open_group(GROUP, consensus, Echo, MEMBERS, Settings())
        self.scene.clock.run()

    def begins(self, *wanted: effects.Effect) -> None:
        """Let the engine's next step return these effects, and run only this turn."""
        self.engine.script.append(list(wanted))
        self.scene.host.turns.schedule(self.group)
        callbacks, self.scene.clock.soon = self.scene.clock.soon, []
        for callback in callbacks:
            callback()

    def hear_piece(self, source: Scene) -> None:
        """Get the next piece from a source that holds the snapshot for its own group."""
        source.host.links.received(2, wire.encode(msgspec.structs.replace(question(self.scene), group=1, pieces=1)))
        source.clock.run()  # The piece is background work.
        piece = source.network.sent[-1][1]
        assert isinstance(piece, wire.Chunk)
        self.scene.host.links.received(1, wire.encode(msgspec.structs.replace(piece, group=GROUP)))
        self.scene.clock.run()

    def size(self) -> int:
        return self.scene.store.live_size(group_prefix(GROUP))


@pytest.mark.parametrize("installs", [False, True])
def test_a_deleted_group_leaves_nothing_of_a_snapshot(installs: bool) -> None:
    source, second = holding(), SecondGroup()
    second.begins(effects.FetchSnapshot(META, (1,)))
    second.hear_piece(source)
    while installs and not any(isinstance(event, events.SnapshotFetched) for event in second.engine.happened):
        second.hear_piece(source)
    if installs:
        second.begins(effects.InstallSnapshot(META))  # The flush has begun.
    assert second.size()
    assert second.scene.host.delete_group(GROUP)
    second.scene.clock.run()
    assert not second.size() and asked(second.scene, 3) == [] and not second.scene.failures


def test_a_deletion_after_a_crash_removes_a_snapshot_that_was_not_complete() -> None:
    source, second = holding(), SecondGroup()
    second.begins(effects.FetchSnapshot(META, (1,)))
    second.hear_piece(source)
    second.scene.host.flusher.flush(lambda: None)
    second.scene.clock.run()
    again = Scene(second.scene.disk, second.scene.store)
    assert again.host.delete_group(GROUP)
    assert not second.size() and not again.host.delete_group(GROUP)


def test_a_deleted_group_gets_no_entries_that_it_has_requested_from_the_log() -> None:
    """It would write them to its table again."""
    second = SecondGroup()
    second.begins(effects.Save(1, (Note("one", 1),)))
    second.scene.disk.finish()
    second.scene.clock.run()
    second.begins(effects.Load(7, 1, 1, 100))
    second.scene.host.delete_group(GROUP)
    for read in second.scene.disk.reading:
        read()
    second.scene.clock.run()
    assert not [event for event in second.engine.happened if isinstance(event, events.Loaded)]


def test_a_read_that_waits_for_a_snapshot_is_answered_once() -> None:
    """The group is deleted while the snapshot is being installed."""
    source, second = holding(), SecondGroup()
    answers: list[object] = []
    second.group.read_index(answers.append)
    second.begins(effects.ReadAt((1,), 5), effects.FetchSnapshot(META, (1,)))
    while not any(isinstance(event, events.SnapshotFetched) for event in second.engine.happened):
        second.hear_piece(source)
    second.begins(effects.InstallSnapshot(META))
    second.scene.host.delete_group(GROUP)
    second.scene.clock.run()
    [error] = answers
    assert isinstance(error, OstrakaError)
