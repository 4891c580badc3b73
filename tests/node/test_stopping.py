"""A stopped member does no further work."""

from __future__ import annotations

from contextlib import suppress

import pytest

from ostraka.errors import StorageError
from ostraka.model import effects
from ostraka.model.ids import SECOND
from ostraka.node.basics.state_location import Descriptor
from tests.node.scripted import Note, Scene, Word, entry


def test_a_stopped_host_changes_no_table() -> None:
    """A stopped host also drops the rest of a turn that was postponed because other groups waited for the disk."""
    scene = Scene()
    scene.engine.script.append(
        [effects.Save(1, (Note("vote"),)), effects.Send((2,), Word("promise"), 1), effects.Commit((entry(1, b"x"),))]
    )
    scene.host.turns.schedule(scene.group)
    [turn] = scene.clock.soon
    scene.clock.soon = []
    turn()
    assert scene.clock.soon, "the commit is postponed"
    scene.host.stop()
    scene.clock.run()
    assert scene.group.applied == 0


@pytest.mark.parametrize("error", [StorageError("a read has failed"), AssertionError("a bug")])
@pytest.mark.parametrize("commit", ["pin", "flush", "timer"])
def test_half_an_entry_is_never_committed(error: Exception, commit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A member serves calls for a moment after such an error. After its restart, it would execute this half twice."""
    scene = Scene()
    scene.does(effects.Commit((entry(1, b"whole"),)))  # This entry waits for the timer of its commit.

    def apply_half(entry, table, awaited):
        table.put(b"half", b"")
        raise error

    monkeypatch.setattr(scene.group.machine, "apply", apply_half)
    with suppress(AssertionError):
        scene.does(effects.Commit((entry(2, b"half"),)))
    if commit == "timer":
        scene.clock.advance(SECOND)
    else:
        with pytest.raises(StorageError):
            scene.group.pin() if commit == "pin" else scene.host.flusher.flush(lambda: None)
    assert scene.store.table(Descriptor().prefix(scene.group.id)).get(b"half") is None


def test_a_failed_host_flushes_no_table() -> None:
    """The error may have interrupted any replica in the middle of a change."""
    scene = Scene()
    scene.host.fail(StorageError("a read has failed"))
    with pytest.raises(StorageError, match="a read has failed"):
        scene.host.flusher.flush(lambda: None)


def test_a_host_that_fails_before_its_first_turn_reports_the_failure() -> None:
    """A restored engine of PBFT asks for a snapshot in its first step, which is then also its last."""
    scene, failure = Scene(), StorageError("the copy of the hard state could not be written")
    scene.engine.script.append([effects.TakeSnapshot(0, exactly=True)])
    scene.host.fail(failure)
    assert scene.failures == [failure]
