"""Checkpoints under `Rules.CONFIRMED`.

PBFT's digests cover the rows of the objects, also on members that don't run the active code. So a member only prepares
a checkpoint, `deploying.checkpointer` sends it, and the database stores it when enough members have sent the same.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.embed.replica.executor import Executor
from ostraka.embed.replica.journal import Extent, Journal
from ostraka.embed.replica.saving import CheckpointWriter
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class PendingCheckpoint(msgspec.Struct):
    """A checkpoint that PBFT's members have yet to confirm, and the part of the journal that it will replace."""

    encoded: bytes
    size: int
    replaced: Extent


class ConfirmedCheckpoints:
    """One member's checkpoint, from the `SAVE` in the journal until the database has stored one."""

    def __init__(self, executor: Executor, journal: Journal, writer: CheckpointWriter) -> None:
        self._executor: Final = executor
        self._journal: Final = journal
        self._writer: Final = writer
        self._pending: PendingCheckpoint | None = None

    @property
    def pending(self) -> PendingCheckpoint | None:
        return self._pending if self._executor.executes else None

    def prepare(self) -> None:
        self.discard()
        if (checkpoint := self._writer.continue_from_checkpoint(is_exact=True)) is not None:
            self._executor.kept = self._executor.kept.continued()
            self._pending = PendingCheckpoint(checkpoint.encode(), checkpoint.size(), self._journal.extent())

    def discard(self) -> None:
        self._pending = None

    def accept_stored(self) -> bool:
        """Continue after the database has stored a checkpoint. False: it is not this member's, which must load it."""
        own = self.pending
        self.discard()
        if own is None:
            return False
        if own.encoded != self._journal.rows.checkpoint():
            log.error("this member had other objects than the others, and takes theirs: are all methods deterministic?")
            return False
        self._writer.note_stored(own.replaced, own.size)
        return True
