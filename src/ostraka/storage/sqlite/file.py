"""The files of a SQLite store, and connections to them.

SQLite keeps numbered records, and changes them atomically. Each record begins with its checksum. Record 0 is the
`Head`, and all others are nodes of the tree. docs/internals/storage.md has the format.

Follows:  sqlite.org/howtocorrupt.html, §2.6 (forks).
"""

from __future__ import annotations

import ctypes
import errno
import os
import sqlite3
import weakref
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from threading import RLock
from typing import Any, Final
from urllib.parse import quote
from zlib import crc32

import msgspec

from ostraka.errors import Corruption, NewerFormat, StorageError
from ostraka.storage.sqlite import environment
from ostraka.storage.sqlite.tree import Node, Ref
from ostraka.storage.table.damage import SQLITE_FILE, EnvironmentFailure
from ostraka.system.files import delete, replace, sync_directory

FORMAT = 1
HEAD_ID: Final = 0
PAGE_BYTES: Final = 4096
BUSY_MILLISECONDS: Final = 60_000  # A reader may hold a lock for a moment, even that of writers.
WAL_FILE: Final = f"{SQLITE_FILE}-wal"

FLUSH_MARKS: Final = "CURRENT"
"""A directory with one file, whose name is the number of the last durable save.

SQLite takes a damaged frame of its WAL for the end, and silently drops all later commits. This number shows that loss.
RocksDB has a file of the same name. So releases that know only RocksDB fail here, and don't begin an empty store.
"""

_CHECKSUM_BYTES: Final = 4
_SCHEMA: Final = f"""
    pragma page_size = {PAGE_BYTES};
    pragma auto_vacuum = incremental;
    create table records (id integer primary key, data blob);
    create table garbage (died integer primary key, data blob);
"""
_SETTINGS: Final = """
    pragma synchronous = full; pragma fullfsync = on; pragma wal_autocheckpoint = 0;
    pragma secure_delete = off; pragma temp_store = memory; pragma cell_size_check = on;
"""
# All statements are fixed. So if one is invalid, or violates a constraint, the file's schema is damaged.
_DAMAGE: Final = sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_TOOBIG
_UNREADABLE: Final = sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB
_FAILED_READS: Final = sqlite3.SQLITE_IOERR_READ, 8458  # The latter is SQLITE_IOERR_CORRUPTFS, since 3.34.
_WRITE_VERSION_OFFSET: Final = 18
_decode_node: Final = msgspec.msgpack.Decoder(tuple[int, int, tuple[bytes, ...], tuple[bytes | Ref, ...]]).decode


class Head(msgspec.Struct, array_like=True, frozen=True):
    """The state of a store after a save."""

    format: int
    number: int = 0  # Of the save.
    last_id: int = HEAD_ID
    root: Ref | None = None
    allows_stubs: bool = False


class SuspectedDamage(Corruption):
    """SQLite can't read its file. It reports a disk that has failed for a moment in the same way as damage."""


class FailedRead(SuspectedDamage):
    """The system has refused a read: for a bad sector, or for a passing cause such as a network's timeout."""


class DiskFull(EnvironmentFailure):
    """A write of SQLite has found no space."""


def encode(value: object) -> bytes:
    """A record: the checksum, and the value in MessagePack."""
    data = msgspec.msgpack.encode(value)
    return crc32(data).to_bytes(_CHECKSUM_BYTES) + data


def encode_node(node: Node, born: int) -> bytes:
    return encode((born, node.height, node.keys, node.values))


def decode_node(ref: Ref, record: Any) -> Node | None:
    """None if the record is damaged, or is not the one that `ref` means."""
    content = content_of(record)
    if content is None or checksum_of(record) != ref.checksum:
        return None
    _, _, keys, values = _decode_node(content)
    return Node(ref.height, ref.length, ref.size, keys, values)


def decode_head(path: Path, record: object) -> Head | None:
    """None unless the record is a whole head. Raises NewerFormat."""
    content = content_of(record)
    if content is None:
        return None
    fields = msgspec.msgpack.decode(content)
    if isinstance(fields[-1], list):  # All other records end so. Damage has given this one the id of the head.
        return None
    if fields[0] > FORMAT:
        raise NewerFormat(
            f"the table in {path} has SQLite format {fields[0]}, and this version of Ostraka knows {FORMAT}: "
            "start the newer version that wrote it; nothing was changed"
        )
    return msgspec.convert(fields, Head)


def decode_leaf(number: int, record: bytes) -> tuple[Ref, tuple[bytes, ...]] | None:
    """A reference to the record with this id, and its keys; None unless it is a whole leaf."""
    if (content := content_of(record)) is not None:
        with suppress(msgspec.ValidationError):  # It is no node.
            born, height, keys, _ = _decode_node(content)
            return None if height else (Ref(number, checksum_of(record), born, 0, 0, 0), keys)
    return None


def checksum_of(record: bytes) -> int:
    return int.from_bytes(record[:_CHECKSUM_BYTES])


def content_of(record: object) -> memoryview | None:
    """The encoded value of a record; None if it is damaged."""
    if type(record) is not bytes or len(record) <= _CHECKSUM_BYTES:
        return None
    content = memoryview(record)[_CHECKSUM_BYTES:]
    return content if crc32(content) == checksum_of(record) else None


def create(path: Path) -> None:
    """Create an empty store. After a crash, it exists as a whole, or not at all. Raises StorageError, OSError."""
    new = path / "new.sqlite"
    for leftover in path.glob(f"{new.name}*"):
        delete(leftover)
    with closing(Connection(path, "mode=rwc", new)) as connection:
        connection.run_script(_SCHEMA)
        connection.run("insert into records values (?, ?)", (HEAD_ID, encode(Head(FORMAT))))
        connection.run("pragma journal_mode = wal")
    replace(new, path / SQLITE_FILE)
    sync_directory(path)


def last_flush(path: Path) -> int | None:
    """See `FLUSH_MARKS`; None if there is no mark. Raises OSError."""
    return max([int(mark.name) for mark in (path / FLUSH_MARKS).glob("*") if mark.name.isdecimal()], default=None)


def mark_flush(path: Path, number: int) -> None:
    """Record that this save is durable. Raises OSError."""
    marks, last = path / FLUSH_MARKS, last_flush(path)
    if last is None:
        (marks / str(number)).write_text("The name is that of the last flush.\n")  # Some copies skip empty files.
    else:
        replace(marks / str(last), marks / str(number))
    sync_directory(marks)


class Connection:
    """A connection to the store in a directory. All methods raise Corruption, StorageError."""

    def __init__(self, path: Path, access: str, file: Path | None = None) -> None:
        """`access`: parameters of SQLite's URI. `file`: another file instead of the store's own, such as a copy.

        Also raises OSError.
        """
        self.path: Final = path
        self._lock: Final = RLock()
        self._db: sqlite3.Connection | None = None
        self._is_writer: Final = access.startswith("mode=rw")
        self._file: Final = file or path / SQLITE_FILE
        if access != "mode=rwc" and not self._file.stat().st_size:  # SQLite would take it for new, and delete its WAL.
            raise self.damaged("it is empty")
        try:
            self._db = sqlite3.connect(
                # With `Path.as_uri`, a share on Windows would become the URI's host, which SQLite refuses.
                f"file:{quote(os.fsencode(self._file.absolute()), safe='')}?{access}",
                uri=True,
                timeout=BUSY_MILLISECONDS / 1000,
                isolation_level=None,
                check_same_thread=False,
                cached_statements=0 if self._is_writer else 8,  # A statement keeps a copy of its last values.
            )
        except sqlite3.Error as error:
            raise self._failure(error) from error
        self._db.text_factory = bytes  # Damage can turn a blob into a text.
        self._closing: Final = weakref.finalize(self, self._db.close)
        self._closing.atexit = False  # A member may run until the very end.
        _connections.add(self)
        try:
            self.run_script(_SETTINGS)
        except StorageError:
            self.close()
            raise

    def run(self, statement: str, values: Sequence[object] = ()) -> list[Any]:
        with self._lock:
            try:
                return self._open().execute(statement, values).fetchall()
            except (sqlite3.Error, UnicodeDecodeError) as error:
                raise self._failure(error) from error

    def run_script(self, statements: str) -> None:
        with self._lock:
            try:
                self._open().executescript(statements).close()
            except (sqlite3.Error, UnicodeDecodeError) as error:
                raise self._failure(error) from error

    def record(self, number: int) -> object:
        """The record with this id, unverified; None if it is missing."""
        rows = self.run("select data from records where id = ?", (number,))
        return rows[0][0] if rows else None

    def records(self, numbers: Sequence[int]) -> list[tuple[int, object]]:
        """Those of these records that exist, unverified, with their ids."""
        return self.run(f"select id, data from records where id in ({','.join('?' * len(numbers))})", numbers)

    def head(self) -> Head:
        """Also raises NewerFormat."""
        head = decode_head(self.path, self.record(HEAD_ID))
        if head is None:
            raise self.damaged("its head is missing, or has a wrong checksum")
        return head

    def flushed_head(self) -> Head:
        """The head, unless it is older than the last flush. Call it before any other read of a transaction."""
        flushed = last_flush(self.path) or 0
        head = self.head()
        if head.number < flushed:
            raise self.damaged(f"it ends with flush {head.number} of {flushed}, so it or {WAL_FILE} has lost writes")
        return head

    def require_whole(self) -> None:
        """Let SQLite check all its pages."""
        if (finding := self.run("pragma quick_check(1)")[0][0]) != b"ok":
            raise self.damaged(" ".join(finding.decode(errors="replace").split()), SuspectedDamage)

    def node(self, ref: Ref, record: Any = None) -> Node:
        """Read a node, or decode its `record`."""
        node = decode_node(ref, record or self.record(ref.id))
        if node is None:
            raise self.damaged(f"node {ref.id} is missing, or has a wrong checksum")
        return node

    def damaged(self, reason: str, kind: type[Corruption] = Corruption) -> Corruption:
        return kind(f"the table in {self.path} is damaged: {SQLITE_FILE}: {reason}")

    def close(self) -> None:
        with self._lock:
            db, self._db = self._db, None
            self._closing.detach()
            if db is not None:
                db.close()

    def _open(self) -> sqlite3.Connection:
        if self._db is None:
            raise StorageError(f"the table in {self.path} is closed, or belongs to the parent of this process")
        return self._db

    def _failure(self, error: Exception) -> StorageError:
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)  # Or the message quotes damaged text.
        if code & 0xFF in _DAMAGE and self._db is not None:  # The opening itself runs no statement.
            return self.damaged(str(error))
        if code in _FAILED_READS:
            return self.damaged(str(error), FailedRead)
        if code & 0xFF in _UNREADABLE or (code == sqlite3.SQLITE_READONLY and _forbids_writes(self._file)):
            return self.damaged(str(error), SuspectedDamage)
        failed = f"the table in {self.path} failed: {SQLITE_FILE}"
        # Callers look for the system's own words, which SQLite does not pass on.
        if code in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE):
            return DiskFull(f"{failed}: {os.strerror(errno.ENOSPC)}")
        cause = environment.cause_of(code, self._file, self._is_writer)
        return EnvironmentFailure(f"{failed}: {cause or error} ({getattr(error, 'sqlite_errorname', '')})")


def _forbids_writes(file: Path) -> bool:
    """True if the header has a write version that no SQLite knows."""
    with suppress(OSError), file.open("rb") as opened:
        return opened.read(_WRITE_VERSION_OFFSET + 1)[_WRITE_VERSION_OFFSET:] > b"\x02"
    return False


_connections: Final[weakref.WeakSet[Connection]] = weakref.WeakSet()
_forking: Final[list[Connection]] = []


def _before_fork() -> None:
    """Wait for running statements. They may hold a mutex of SQLite, and the child may have a database of its own."""
    for connection in sorted(_connections, key=lambda other: (not other._is_writer, id(other))):  # Reads go on.
        connection._lock.acquire()
        _forking.append(connection)


def _after_fork() -> None:
    connections = _forking.copy()
    _forking.clear()
    for connection in connections:
        connection._lock.release()


def _in_child() -> None:
    """Never use or close an inherited connection, not even at exit: that could delete the WAL of the parent."""
    for connection in _connections:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(connection._db))
        connection._db = None
        connection._closing.detach()
    _after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
