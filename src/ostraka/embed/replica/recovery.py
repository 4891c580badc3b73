"""Loading the objects: restore the checkpoint, and repeat the journal.

If the last clean stop has saved another state than the repeated calls give, the saved one counts. A member that was
passive writes the checkpoints that it has missed.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database.call_journal import ENVELOPE, SAVE
from ostraka.database.digest import TrackedTable
from ostraka.database.features import Feature
from ostraka.database.objects.code import member_ids
from ostraka.database.objects.methods import UnknownMethods
from ostraka.embed.classes.program import Program
from ostraka.embed.pbft.confirmed_checkpoints import ConfirmedCheckpoints
from ostraka.embed.replica.checkpoints import (
    Checkpoint,
    Header,
    with_foreign_fields,
)
from ostraka.embed.replica.clean_stops import NO_POSITION, Stop, StopRows
from ostraka.embed.replica.executor import Executor, Role
from ostraka.embed.replica.journal import Journal
from ostraka.embed.replica.mode import Mode, Rules
from ostraka.embed.replica.results import KeptResults
from ostraka.embed.replica.saving import CheckpointWriter
from ostraka.embed.replica.witness import Witness
from ostraka.embed.state.snapshots import Snapshot
from ostraka.embed.upgrading.earlier_replies import contradicts_earlier_release
from ostraka.errors import ConfigurationError, NewerFormat


class Recovery:
    """Fills a new executor and a new journal from the table."""

    def __init__(
        self,
        program: Program,
        mode: Mode,
        table: TrackedTable,
        witness: Witness | None,
        executor: Executor,
        journal: Journal,
        writer: CheckpointWriter,
        confirmed: ConfirmedCheckpoints,
    ) -> None:
        assert executor.role is Role.PASSIVE and not journal.keys, "both are new"
        self._program: Final = program
        self._mode: Final = mode
        self._table: Final = table
        self._witness: Final = witness
        self._executor: Final = executor
        self._journal: Final = journal
        self._writer: Final = writer
        self._confirmed: Final = confirmed
        self._last_replies: list[bytes] = []  # The replies to the last repeated row, if it has no envelopes.

    def load_checkpoint(self, first_checksum: int) -> None:
        """`first_checksum`: of all replies from before the first active code."""
        checkpoint = Checkpoint.decode(self._journal.rows.checkpoint())
        self._journal.checkpoint_size = checkpoint.size()
        self._executor.checksum = first_checksum
        if checkpoint.header is not None and self._mode.active_code:
            self._journal.checkpoint_code = checkpoint.header.code
            self._executor.checksum = checkpoint.header.checksum
            self._executor.kept = KeptResults(checkpoint.header.results)
        if not self._mode.may_execute:
            return
        try:
            self._executor.take_objects(checkpoint)
        except (NewerFormat, ConfigurationError) as error:
            if not self._mode.excluded:  # Otherwise only members that differ in them may have tried the checkpoint.
                raise
            self._executor.fail(error)

    def repeat_journal(self, stops: StopRows) -> None:
        rows = list(self._journal.rows.journal())
        for key, row in rows[self._repeat_until_stop(stops, rows) :]:
            requests = self._repeat(key, row)
            self._executor.ask_witness(key)
            if self._has_missed_checkpoint(requests):
                self._writer.write(is_exact=True)
        if self._executor.failure is not None and (self._mode.replays or self._mode.rules is Rules.OWN_CODE):
            raise self._executor.failure

    def tell_witness(self) -> None:
        """Record the outcome of the repeated journal."""
        witness, executor, journal = self._witness, self._executor, self._journal
        if witness is None or not executor.executes or self._mode.replays or not journal.keys:
            return
        checksum = executor.journal_checksum
        is_upgrade = self._mode.rules is Rules.OWN_CODE and witness.is_blank
        if is_upgrade and contradicts_earlier_release(self._table, journal, checksum, self._last_replies):
            executor.note_other_outcome()
        witness.note(journal.keys[-1], checksum)

    def _has_missed_checkpoint(self, requests: list[bytes]) -> bool:
        if self._mode.rules is not Rules.ACTIVE_CODE or self._mode.replays or not self._executor.executes:
            return False
        is_due = self._journal.is_checkpoint_due(Feature.OBJECT_DEPLOYS.version, requests)
        return is_due and requests[-1].startswith((ENVELOPE, SAVE))

    def _repeat(self, key: bytes, row: bytes) -> list[bytes]:
        """Execute a row of the journal again, and return its requests."""
        executor = self._executor
        self._journal.add(key, row)
        executor.kept.trim()
        self._last_replies = []
        requests = msgspec.msgpack.decode(row, type=list[bytes])
        for request in requests:
            if request.startswith(ENVELOPE):
                self._journal.envelopes += 1
                executor.execute_envelope(request)
            elif request != SAVE and executor.executes:
                try:
                    self._last_replies.append(executor.repeat_bare(request))
                except UnknownMethods as error:
                    executor.fail(error)
        if self._mode.rules is Rules.CONFIRMED and executor.executes and SAVE in requests:
            self._confirmed.prepare()
        return requests

    # After a clean stop.

    def _repeat_until_stop(self, stops: StopRows, rows: list[tuple[bytes, bytes]]) -> int:
        """Reach the state of the last clean stop, whatever this code does with its calls. Returns `Stop.rows`, or 0."""
        stop = stops.last()
        stored = stops.checkpoint() if self._executor.executes else b""
        # A snapshot, or a release that doesn't know these rows, may have replaced the journal since that stop.
        if not stored or stop.rows_checksum != self._journal.rows_checksum(stop.rows):
            return 0
        key = b""
        for key, row in rows[: stop.rows]:
            self._repeat(key, row)
        checkpoint = Checkpoint.decode(stored)
        assert checkpoint.header is not None, "`exported` writes one"
        if stop.position != NO_POSITION:
            self._journal.stop_size = checkpoint.size()
        is_alone = len(member_ids(self._table.table)) <= 1
        is_edited = checkpoint.header.code != self._mode.code
        # Only a header tells which attributes and fields are new.
        needs_header = is_alone and is_edited and self._journal.checkpoint_size and not self._journal.checkpoint_code
        saved = checkpoint.snapshots
        if is_edited and self._mode.rules is Rules.OWN_CODE:
            saved = self._with_foreign_fields(saved)
        # Otherwise the repeated state is preferred, since its sets have the same order as on the other members.
        keeps_repeated = not needs_header and self._has_reached(stop, saved)
        if keeps_repeated or not is_alone:  # Code with other effects must not run beside the earlier one.
            self._executor.ask_witness(key)
        if not keeps_repeated:
            self._continue_from_stop(stop, checkpoint, checkpoint.header)
        return stop.rows

    def _continue_from_stop(self, stop: Stop, checkpoint: Checkpoint, header: Header) -> None:
        self._journal.depends_on_stop = True
        self._confirmed.discard()
        self._executor.take_objects(checkpoint)
        self._executor.journal_checksum = stop.journal_checksum
        if stop.position != NO_POSITION:
            self._executor.checksum = stop.checksum
            self._executor.kept = KeptResults(header.results)

    def _with_foreign_fields(self, saved: dict[str, Snapshot]) -> dict[str, Snapshot]:
        """The states at another code's stop. The repeated calls have skipped the fields that this code lacks."""
        own = [each for each in self._program.definitions if each.name in saved]
        return {
            each.name: with_foreign_fields(each, saved[each.name], self._mode.byzantine, self._witness) for each in own
        }

    def _has_reached(self, stop: Stop, saved: dict[str, Snapshot]) -> bool:
        if not self._executor.executes or self._executor.journal_checksum != stop.journal_checksum:
            return False
        objects = self._executor.instances.objects
        return all(each.agrees_with(saved[name]) for name, each in objects.items() if name in saved)
