"""The extent of the journal, and the rule for its next checkpoint.

A checkpoint is due when the journal is several times as large as the last checkpoint, so its cost per call is constant.
It also replaces the objects with restored ones, whose sets may have another order. So all members must write it after
the same log entry, also when they apply a stored log again. Only a new command version may change `is_checkpoint_due`.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import Final
from zlib import crc32

import msgspec

from ostraka.database import layout
from ostraka.database.call_journal import ENVELOPE, SAVE, ObjectRows
from ostraka.database.features import Feature
from ostraka.database.objects.methods import signatures_in
from ostraka.embed.classes.definition import CORRECTED
from ostraka.embed.replica.decoding import MALFORMED
from ostraka.embed.replica.envelopes import unpack
from ostraka.embed.replica.mode import Mode, Rules

LONG_JOURNAL_RATIO: Final = 8  # The size of a long journal, relative to the checkpoint.
LONG_JOURNAL_BYTES: Final = 16 << 20  # Maximum size of a long journal. A start repeats its calls in about 0.1 s.
LONG_JOURNAL_ENTRIES: Final = 1_000  # Maximum log entries in a long journal. A checkpoint deletes a row for each.
CONFIRMED_JOURNAL_FACTOR: Final = 4  # A checkpoint that travels through the log costs more, so it is this much rarer.


class Extent(msgspec.Struct, frozen=True):
    """The beginning of a journal, which a checkpoint replaces."""

    rows: int
    size: int
    envelopes: int


class Journal:
    """The rows with the calls since the last checkpoint."""

    def __init__(self, rows: ObjectRows, mode: Mode, min_bytes: int) -> None:
        """`min_bytes`: the least size at which a checkpoint is due."""
        self.rows: Final = rows
        self._mode: Final = mode
        self._min_bytes: Final = min_bytes
        self.keys: Final[list[bytes]] = []
        self.size = 0
        self.envelopes = 0  # Their number, including those of the current log entry.
        self.checkpoint_size = 0
        self.stop_size = 0  # Of the state that a clean stop has saved since the checkpoint.
        self.checkpoint_code = ""  # The code that has written the checkpoint, if that is known.
        self.depends_on_stop = False  # True if this code can't get the objects from checkpoint and journal alone.
        postponed = None if mode.rules is Rules.CONFIRMED else rows.get(layout.POSTPONED_CHECKPOINT)
        self.postponed_until = int.from_bytes(postponed or b"")

    def start_from(self, checkpoint_size: int, checkpoint_code: str) -> None:
        """Note the stored checkpoint, before any row is added."""
        self.checkpoint_size = checkpoint_size
        self.checkpoint_code = checkpoint_code

    def note_stop(self, state_size: int) -> None:
        self.stop_size = state_size

    def continue_from_stop(self) -> None:
        self.depends_on_stop = True

    def count_envelope(self) -> None:
        self.envelopes += 1

    def add(self, key: bytes, row: bytes) -> None:
        """Count a stored row."""
        self.keys.append(key)
        self.size += len(row)

    def extent(self) -> Extent:
        return Extent(len(self.keys), self.size, self.envelopes)

    def shorten(self, replaced: Extent, checkpoint_size: int) -> None:
        """Forget the rows that a stored checkpoint has replaced."""
        assert replaced.rows <= len(self.keys) and replaced.envelopes <= self.envelopes, "a journal only grows"
        del self.keys[: replaced.rows]
        self.size -= replaced.size
        self.envelopes -= replaced.envelopes
        self.checkpoint_size = checkpoint_size
        self.stop_size = 0
        self.checkpoint_code = self._mode.active_code
        self.depends_on_stop = False
        assert bool(self.keys) == (self.size > 0), "the size is that of the rows"

    @property
    def state_size(self) -> int:
        """The size of the objects when this member last saved them."""
        return self.stop_size or self.checkpoint_size

    @property
    def is_unsaved(self) -> bool:
        """True if only the active code can get the objects from the table. It may also have converted them."""
        if self._mode.rules is Rules.OWN_CODE:
            return True
        return self.envelopes > 0 or self.checkpoint_code != self._mode.active_code

    @property
    def is_postponed(self) -> bool:
        """True if the last checkpoint has failed, since an object can't be stored."""
        return self.postponed_until > 0

    @property
    def wants_checkpoint(self) -> bool:
        """True if the journal is full, and this member can't shorten it alone."""
        return self._mode.rules is Rules.CONFIRMED and self.is_checkpoint_due([])

    def is_checkpoint_due(self, last_requests: list[bytes]) -> bool:
        if SAVE in last_requests:
            return True
        if self.depends_on_stop and not (self._mode.active_code or self._mode.byzantine or self.postponed_until):
            return True  # The upgrade may be taken back, and earlier releases don't know the rows of a stop.
        ratio = 1 if self._mode.byzantine else 2  # The size of a full journal, relative to the checkpoint.
        full = max(self._min_bytes, ratio * self.checkpoint_size)
        may_be_long = self._mode.active_code or Feature.LONG_JOURNALS.works_with(self._mode.byzantine)
        if may_be_long and len(self.keys) < LONG_JOURNAL_ENTRIES:
            full = max(full, min(LONG_JOURNAL_RATIO * self.checkpoint_size, LONG_JOURNAL_BYTES))
        if self._mode.rules is Rules.CONFIRMED:
            full *= CONFIRMED_JOURNAL_FACTOR
        return self.size >= max(full, self.postponed_until)

    def postpone(self, size: int) -> None:
        """Try the next checkpoint at this size, since an object can't be stored. 0: as usual."""
        self.postponed_until = size
        if self._mode.rules is Rules.CONFIRMED:
            return  # A start finds it again when it repeats the journal.
        if size:
            self.rows.put(layout.POSTPONED_CHECKPOINT, size.to_bytes(8, "big"))
        else:
            self.rows.delete(layout.POSTPONED_CHECKPOINT)

    def called_methods(self) -> set[str]:
        """The keys of all methods in the stored rows."""
        called = set()
        for _, row in self.rows.journal():
            for request in msgspec.msgpack.decode(row, type=list[bytes]):
                with suppress(*MALFORMED):  # No member has executed it.
                    calls = unpack(request).calls if request.startswith(ENVELOPE) else request
                    called |= {key.removesuffix(CORRECTED) for key, _ in signatures_in(calls)}
        return called

    def rows_checksum(self, journal_rows: int) -> int:
        """A checksum of the stored checkpoint, and of the first rows."""
        checksum = crc32(self.rows.checkpoint())
        for _, row in islice(self.rows.journal(), journal_rows):
            checksum = crc32(row, checksum)
        return checksum
