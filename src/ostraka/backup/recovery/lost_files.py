"""A survivor's small files. Their loss must not cost its data, so its log replaces `identity` and `birth`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from ostraka.backup.recovery.surviving_log import CONTINUE
from ostraka.consensus.engines import ENGINES
from ostraka.errors import Corruption, StorageError
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP, NodeId
from ostraka.node.basics.state_location import record_decoder
from ostraka.storage.birth_record import Birth, read_birth
from ostraka.storage.disk import Files
from ostraka.storage.identity import Identity, read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.storage.log.segment import Record
from ostraka.storage.log.wal import owner_of_log
from ostraka.storage.table.damage import is_bad_sector


class SurvivingFiles(DirectoryFiles):
    """A small file with a bad sector reads as empty, which counts as damage. The log's reader skips such sectors."""

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        try:
            return super().read(name, size, offset)
        except OSError as error:
            if "wal" in name or not is_bad_sector(error):
                raise
            return b""


def find_identity(files: Files) -> Identity | None:
    """The identity in its own file, or else in the log. Raises NewerFormat, OSError."""
    with suppress(Corruption):
        if (identity := read_identity(files)) is not None:
            return identity
    return owner_of_log(files)


def find_birth(files: Files, node: NodeId, name: str, runs: Sequence[Sequence[Record]]) -> tuple[Birth, str]:
    """The birth record, and its damage. The records show the engine, and only a member has some of the default group.

    Raises Corruption if they show neither, NewerFormat, OSError.
    """
    try:
        return read_birth(files), ""
    except Corruption:
        records = [(group, payload) for run in runs for group, payload, _ in run if group != BUCKETS]
        for is_member in (True, False):
            if engine := _engine_of([payload for group, payload in records if (group == DEFAULT_GROUP) is is_member]):
                birth = Birth("", (), {}, name, engine, machine=0 if is_member else node)
                return birth, "the file birth: give --name and --initial-cluster-token as to `ostraka serve`"
        raise


def _engine_of(payloads: Sequence[bytes]) -> str:
    """The engine that has written these records, or ""."""
    for engine in CONTINUE:
        with suppress(StorageError):
            if list(map(record_decoder(ENGINES[engine].record), payloads)):
                return engine
    return ""
