"""Writing checkpoints. If an object can't be stored, there is none, and the journal keeps its state."""

from __future__ import annotations

from typing import Any, Final

from ostraka.embed.replica.checkpoints import (
    Checkpoint,
    Header,
    parts_of,
)
from ostraka.embed.replica.clean_stops import StopRows
from ostraka.embed.replica.executor import Executor
from ostraka.embed.replica.journal import Extent, Journal
from ostraka.embed.replica.mode import Mode, Rules
from ostraka.embed.state.snapshots import Snapshot


class CheckpointWriter:
    """Makes checkpoints of the objects in memory."""

    def __init__(self, mode: Mode, executor: Executor, journal: Journal, stops: StopRows) -> None:
        self._mode: Final = mode
        self._executor: Final = executor
        self._journal: Final = journal
        self._stops: Final = stops

    def write(self, is_exact: bool) -> None:
        """Replace the stored checkpoint and the journal."""
        assert self._mode.rules is not Rules.CONFIRMED, "the database stores PBFT's checkpoints"
        assert not self._mode.replays, "a replay leaves the table unchanged"
        checkpoint, journal = self.continue_from_checkpoint(is_exact), self._journal
        if checkpoint is None:
            return
        if self._mode.rules is Rules.OWN_CODE:  # An old log must give the rows of its release, which had no header.
            checkpoint.header = None
        for key in journal.keys:
            journal.rows.delete(key)
        journal.rows.replace_checkpoint(parts_of(checkpoint.encode()))
        self.note_stored(journal.extent(), checkpoint.size())

    def continue_from_checkpoint(self, is_exact: bool) -> Checkpoint | None:
        """Store the objects, and replace them by restored ones, as a start does. None: one can't be stored."""
        stored = self._executor.instances.stored(is_exact)
        if stored is None:
            self._journal.postpone(2 * self._journal.size)
            return None
        if self._journal.postponed_until:
            self._journal.postpone(0)
        self._executor.instances.continue_with(stored)
        self._executor.journal_checksum = 0
        return self._checkpoint_of(stored)

    def note_stored(self, replaced: Extent, size: int) -> None:
        self._journal.shorten(replaced, size)
        self._stops.delete()

    def exported(self) -> bytes | None:
        """A checkpoint of the current objects, which stay as they are. None: one can't be stored."""
        stored = self._executor.instances.stored(is_exact=True)
        return None if stored is None else self._checkpoint_of(stored).encode()

    def _checkpoint_of(self, stored: dict[str, tuple[Snapshot, Any]]) -> Checkpoint:
        executor = self._executor
        assert executor.executes, "a checkpoint without the objects would lose them"
        snapshots = {name: snapshot for name, (snapshot, _) in stored.items()}
        header = Header(self._mode.code, executor.checksum, {}, executor.kept.newest())
        for name, obj in executor.instances.objects.items():
            header.attributes[name] = obj.definition.initial_attributes
            header.layouts[name] = obj.definition.layout(obj.value, snapshots[name])
            header.methods[name] = list(obj.definition.methods)
            header.unchanged[name] = obj.definition.unchanged_attributes(snapshots[name])
        return Checkpoint(executor.unused | snapshots, header)
