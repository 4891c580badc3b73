"""Data directories of stopped members, written without a server."""

from __future__ import annotations

from pathlib import Path

from ostraka.backup.restoring.new_directory import write_directory
from ostraka.model.ids import SECOND
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import Identity
from tests.backup.random_databases import EVERYTHING
from tests.database.local_database import LocalDatabase


def write(directory: Path, database: LocalDatabase, cluster: int = 1, member: int = 1, consensus: str = "raft") -> str:
    """Write the data directory of one of two members. Its log is empty."""

    def fill(table, commit):
        for key, value in database.table.scan(b"", None):
            table.put(key, value)

    urls = {1: ("http://127.0.0.1:1",), 2: ("http://127.0.0.1:2",)}
    birth = Birth("token", (1, 2), urls, f"n{member}", consensus)
    write_directory(directory, Identity(cluster, member, member), birth, fill, 700, 5 * SECOND)
    return str(directory)


NEWEST = [(b"again", b"3"), (b"changed", b"2")]


def values(database: LocalDatabase) -> list[tuple[bytes, bytes]]:
    return [(pair.key, pair.value) for pair in database.read(**EVERYTHING).kvs]
