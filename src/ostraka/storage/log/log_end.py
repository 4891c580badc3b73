"""A note of the write-ahead log's durable end, which tells a shortened log from a torn one.

A log that has lost its end looks like one whose last write was interrupted. So the file `log-end` names a record that
was durable, and a log without this record is damaged. The file is in the data directory, also if the log is not.

The note is only a lower bound, and is written after the log's sync. So nothing waits for it, and a note that is old,
torn or missing never makes an intact log look damaged.

A renewed log numbers its records from 1 again. A version that doesn't know this file may renew the log, and leave the
note. But it raises the generation in `hard_state` first, so the note of an earlier generation does not count.

Evidence: tests/storage/test_log_end.py. Limits: docs/decisions/0006-a-damaged-log-is-recovered.md.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import google_crc32c

from ostraka.errors import Corruption, NewerFormat
from ostraka.storage.disk import BLOCK, Disk, Files, read_whole
from ostraka.storage.identity import Identity
from ostraka.storage.log.hard_state import read_hard_states

FILE: Final = "log-end"
FORMAT = 1
_HEAD: Final = re.compile(rb"ostraka log-end (\d{1,9})\n")
_FIELDS: Final = re.compile(rb"disk ([0-9a-f]{16})\ngeneration (\d+)\nsequence (\d+)\n")


class LogEnd(NamedTuple):
    """The content of the file."""

    disk: int  # See `Identity`.
    generation: int  # See `HardStates`.
    sequence: int  # All records up to this one were durable.


class LogEndWriter:
    """Keeps the file up to date. A failed write is reported, and stops nothing."""

    def __init__(self, disk: Disk, say: Callable[[str], None]) -> None:
        self._disk: Final = disk
        self._say: Final = say
        self._written: LogEnd | None = None
        self._reported: Final[set[int | None]] = set()  # Error numbers.

    def write(self, end: LogEnd) -> None:
        """Begin to write this end, if it has changed, or if the last write has failed."""
        if end != self._written:
            self._written = end
            text = b"ostraka log-end %d\ndisk %016x\ngeneration %d\nsequence %d\n" % (FORMAT, *end)
            self._disk.overwrite(FILE, text + b"crc32c %08x\n" % google_crc32c.value(text), self._failed)

    def _failed(self, error: OSError) -> None:
        self._written = None
        if error.errno not in self._reported:
            self._reported.add(error.errno)
            self._say(
                f"the file {FILE} can't be written: {error}; check the disk. This node keeps trying, and until it "
                "succeeds, a shortened log may go unnoticed"
            )


def read_log_end(files: Files) -> LogEnd | None:
    """Read the file. None: it is missing or damaged. Raises NewerFormat, OSError."""
    try:
        data = read_whole(files, FILE, BLOCK) if FILE in files.names() else b""
    except Corruption:
        return None
    text, _, checksum = data.partition(b"crc32c ")
    head = _HEAD.match(text)
    if head is None or not checksum.startswith(b"%08x\n" % google_crc32c.value(text)):
        return None
    if int(head[1]) > FORMAT:
        raise NewerFormat(
            f"{FILE} has format {int(head[1])}, and this version of Ostraka knows {FORMAT}: start the newer version "
            "that wrote it; nothing was changed"
        )
    fields = _FIELDS.fullmatch(text, head.end())
    return None if fields is None else LogEnd(int(fields[1], 16), int(fields[2]), int(fields[3]))


def noted_sequence(files: Files, identity: Identity) -> int:
    """The sequence number that this directory's log must reach. 0: unknown. Raises NewerFormat, OSError."""
    end = read_log_end(files)
    if end is None or end.disk != identity.disk:
        return 0
    with suppress(Corruption):  # Without the hard state, nothing shows that the note is outdated.
        if end.generation < read_hard_states(files).generation:
            return 0
    return end.sequence
