"""The journal of calls to the replicated objects of an embedding program.

`embed.objects` writes the same rows, and executes the journal when it starts.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database.digest import TrackedTable
from ostraka.model.ids import Index

OBJECT_ROWS: Final = b"\0w", b"\0x"
"""The rows with the state of all objects. Comparisons of members leave them out."""
OWN_ROWS: Final = b"\0own/", b"\0own0"
"""Rows about the objects that no digest covers. A member keeps them when it installs a certified snapshot."""
CHECKSUM: Final = b"w"
"""Key of the checksum of all replies. It is outdated on a member that doesn't run the active code."""
CHECKPOINT: Final = b"\0wc"
"""This and a number are the key of a part of the checkpoint."""
JOURNAL: Final = b"\0wj"
"""This and the index of a log entry are the key of a row with the entry's calls."""
PLAIN_CALLS: Final = b"\0wu"
"""Key of a row that exists if the objects are older than `Feature.TYPED_CALLS`.

Their state has the plain forms of arguments without annotation, such as the text of a UUID, so later calls must bring
the same forms.
"""
EXACT: Final = b"\xc1"
"""The prefix of lists of calls with `Feature.EXACT_OBJECTS`, so that each call is repeated by its own rules."""
SAVE: Final = EXACT + b"save"
"""Stands in the journal, in place of calls, where members have written a checkpoint before it was due."""

_encode: Final = msgspec.msgpack.Encoder().encode


class CallRecorder:
    """Adds calls to the journal without executing them, for `ostraka recover`, which does not have their classes.

    Implements `model.machine.Application`.
    """

    def __init__(self, table: TrackedTable, byzantine: bool) -> None:
        self._journal: Final = JOURNAL[1:] if byzantine else JOURNAL  # With PBFT, the digest covers these rows.
        self._table: Final = table.table
        self._calls: list[bytes] = []

    @property
    def executes(self) -> bool:
        return False

    def load(self) -> None:
        self._calls = []

    def execute(self, calls: bytes) -> bytes:
        self._calls.append(calls)
        return b""  # The program that waited for the reply has ended.

    def end_entry(self, index: Index, version: int) -> None:
        if self._calls:
            self._table.put(self._journal + index.to_bytes(8, "big"), _encode(self._calls))
            self._calls = []
