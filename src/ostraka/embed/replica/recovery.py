"""The saved states from which a member loads its objects: the checkpoint, and the last clean stop.

`Recovery` returns what it finds. `repeating` executes the journal, and acts on these findings.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ostraka.database.call_journal import ObjectRows
from ostraka.database.objects.code import member_ids
from ostraka.embed.classes.program import Program
from ostraka.embed.replica.checkpoints import Checkpoint, with_foreign_fields
from ostraka.embed.replica.clean_stops import Stop, StopRows
from ostraka.embed.replica.executor import Executor
from ostraka.embed.replica.journal import Journal
from ostraka.embed.replica.mode import Mode, Rules
from ostraka.embed.replica.outcome_record import OutcomeRecord
from ostraka.embed.replica.results import KeptResults
from ostraka.embed.state.snapshots import Snapshot
from ostraka.model.machine import Table


class FoundCheckpoint(NamedTuple):
    """The state before the journal's first row."""

    checkpoint: Checkpoint
    code: str  # The active code that has written it; "" if that is not known.
    checksum: int  # Of all replies so far.
    kept: KeptResults


class FoundStop(NamedTuple):
    """The state at the last clean stop."""

    stop: Stop
    checkpoint: Checkpoint
    is_edited: bool  # True if this member had other code then.


class Recovery:
    """Finds the saved states in the table. It changes neither the executor nor the journal."""

    def __init__(self, program: Program, mode: Mode, table: Table, outcome_record: OutcomeRecord | None) -> None:
        self._program: Final = program
        self._mode: Final = mode
        self._table: Final = table
        self._outcome_record: Final = outcome_record

    def load_checkpoint(self, rows: ObjectRows, first_checksum: int) -> FoundCheckpoint:
        """Read the checkpoint. `first_checksum`: of all replies from before the first active code.

        The checksum must cover each reply once, or a restarted member would seem to differ from the others. Calls under
        an active code add their replies again when they are repeated, so the checksum goes back to the header's.
        Earlier calls add nothing then, since `first_checksum` has their replies. So without an active code, a header
        does not count: its checksum lacks the journal.
        """
        checkpoint = Checkpoint.decode(rows.checkpoint())
        header = checkpoint.header
        if header is None or not self._mode.active_code:
            return FoundCheckpoint(checkpoint, code="", checksum=first_checksum, kept=KeptResults())
        return FoundCheckpoint(checkpoint, code=header.code, checksum=header.checksum, kept=KeptResults(header.results))

    def last_stop(self, stops: StopRows, journal: Journal) -> FoundStop | None:
        """The last clean stop, if it has saved a state that belongs to this journal."""
        stop = stops.last()
        stored = stops.checkpoint()
        # A snapshot, or a release that doesn't know these rows, may have replaced the journal since that stop.
        if not stored or stop.rows_checksum != journal.rows_checksum(stop.rows):
            return None
        checkpoint = Checkpoint.decode(stored)
        assert checkpoint.header is not None, "`exported` writes one"
        return FoundStop(stop, checkpoint, is_edited=checkpoint.header.code != self._mode.code)

    def is_alone(self) -> bool:
        return len(member_ids(self._table)) <= 1

    def may_keep_repeated(self, last_stop: FoundStop, executor: Executor, journal: Journal) -> bool:
        """True if the executor, which has repeated the calls up to the stop, does not need the saved state.

        The repeated state is preferred, since its sets have the same order as on the other members. But if a fee was
        edited since the stop, the repeated calls have charged another amount than their callers were told.
        """
        saved = last_stop.checkpoint.snapshots
        if last_stop.is_edited and self._mode.rules is Rules.OWN_CODE:
            saved = self._with_foreign_fields(saved)

        # Only a header tells which attributes and fields are new, and the stop's state always has one.
        lacks_header = journal.checkpoint_size > 0 and not journal.checkpoint_code
        if last_stop.is_edited and lacks_header and self.is_alone():
            return False
        return _has_reached(executor, last_stop.stop, saved)

    def _with_foreign_fields(self, saved: dict[str, Snapshot]) -> dict[str, Snapshot]:
        """The states at another code's stop. The repeated calls have skipped the fields that this code lacks."""
        own = [definition for definition in self._program.definitions if definition.name in saved]
        return {
            definition.name: with_foreign_fields(
                definition, saved[definition.name], self._mode.byzantine, self._outcome_record
            )
            for definition in own
        }


def _has_reached(executor: Executor, stop: Stop, saved: dict[str, Snapshot]) -> bool:
    if not executor.executes or executor.journal_checksum != stop.journal_checksum:
        return False
    objects = executor.instances.objects
    return all(obj.agrees_with(saved[name]) for name, obj in objects.items() if name in saved)
