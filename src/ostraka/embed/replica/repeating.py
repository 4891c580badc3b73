"""Repeating the journal's calls after the checkpoint is loaded.

If the last clean stop has saved another state than the repeated calls give, the saved one counts. A member that was
passive writes the checkpoints that it has missed.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database.call_journal import ENVELOPE, SAVE
from ostraka.database.objects.methods import UnknownMethods
from ostraka.embed.pbft.confirmed_checkpoints import ConfirmedCheckpoints
from ostraka.embed.replica.clean_stops import NO_POSITION, StopRows
from ostraka.embed.replica.executor import Executor
from ostraka.embed.replica.journal import Journal
from ostraka.embed.replica.mode import Mode, Rules
from ostraka.embed.replica.recovery import FoundStop, Recovery
from ostraka.embed.replica.saving import CheckpointWriter


class JournalRepeater:
    """Takes an executor from the checkpoint to the end of the journal."""

    def __init__(
        self,
        mode: Mode,
        executor: Executor,
        journal: Journal,
        writer: CheckpointWriter,
        confirmed: ConfirmedCheckpoints,
    ) -> None:
        assert not journal.keys, "the journal is new"
        self._mode: Final = mode
        self._executor: Final = executor
        self._journal: Final = journal
        self._writer: Final = writer
        self._confirmed: Final = confirmed
        self._last_replies: list[bytes] = []

    def run(self, recovery: Recovery, stops: StopRows) -> list[bytes]:
        """Repeat all rows. Returns the replies to the last one, if it has no envelopes."""
        rows = list(self._journal.rows.journal())
        last_stop = recovery.last_stop(stops, self._journal) if self._executor.executes else None
        if last_stop is not None:
            self._reach_stop(recovery, last_stop, rows[: last_stop.stop.rows])
            rows = rows[last_stop.stop.rows :]
        for key, row in rows:
            requests = self._repeat(key, row)
            self._executor.check_outcome(key)
            if self._has_missed_checkpoint(requests):
                self._writer.write(is_exact=True)
        if self._executor.failure is not None and (self._mode.replays or self._mode.rules is Rules.OWN_CODE):
            raise self._executor.failure
        return self._last_replies

    def _reach_stop(self, recovery: Recovery, last_stop: FoundStop, rows: list[tuple[bytes, bytes]]) -> None:
        """Reach the state of the last clean stop, whatever this code does with the calls before it."""
        key = b""
        for key, row in rows:
            self._repeat(key, row)
        if last_stop.stop.position != NO_POSITION:
            self._journal.note_stop(last_stop.checkpoint.size())

        keeps_repeated = recovery.may_keep_repeated(last_stop, self._executor, self._journal)
        if keeps_repeated or not recovery.is_alone():  # Code with other effects must not run beside the earlier one.
            self._executor.check_outcome(key)
        if not keeps_repeated:
            self._journal.continue_from_stop()
            self._confirmed.discard()
            self._executor.continue_from_stop(last_stop.stop, last_stop.checkpoint)

    def _has_missed_checkpoint(self, requests: list[bytes]) -> bool:
        if self._mode.rules is not Rules.ACTIVE_CODE or self._mode.replays or not self._executor.executes:
            return False
        is_due = self._journal.is_checkpoint_due(requests)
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
                self._journal.count_envelope()
                executor.execute_envelope(request)
            elif request != SAVE and executor.executes:
                try:
                    self._last_replies.append(executor.repeat_bare(request))
                except UnknownMethods as error:
                    executor.fail(error)
        if self._mode.rules is Rules.CONFIRMED and executor.executes and SAVE in requests:
            self._confirmed.prepare()
        return requests
