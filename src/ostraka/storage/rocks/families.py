"""A RocksDB database that keeps the history of keys and the logs of indexes apart from all other rows.

The history has its own column family, which is a separate set of files. The rows of the history are written in the
order of their keys, and are never overwritten. So only deletions need a rewrite (`history_files`). If these files had
other rows, each compaction would rewrite them. (The keys of hints in buckets look like those of the history, so these
few rows are in this family, too.) The log of a table's index (`storage.index`) has a family for a similar reason: its
many short-lived rows would cause compactions that rewrite other rows. All other rows are in the common family.

After a crash, all families must show the same commit, so they are always flushed together. rocksdict can't flush two
families with one call. But with the option `atomic_flush`, RocksDB flushes all families before it compacts one of them.
So `flush` compacts an extra family, which is always empty.

A new database has only the common family, because the first release of Ostraka knows no other. `begin_history` and
`begin_index_log` create a family for all later rows of their kind. Older rows stay in the common family until they are
deleted. In each table, their keys are lower than those of the later rows, so each key belongs to one family.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from pathlib import Path
from threading import Lock
from typing import Any, Final

from ostraka.errors import StorageError
from ostraka.storage.index.key_index import INDEX_LOG
from ostraka.storage.rocks.library import let_forks_exit, rocksdict
from ostraka.storage.table.backing import COMMON_FAMILY, HISTORY_FAMILY, INDEX_LOG_FAMILY, PREFIX_BYTES, successor

_GROUP: Final = ord("g")  # The first byte of this prefix.
_HISTORY_START: Final = b"h"  # The first byte after the prefix: see `database.mvcc`.
_EMPTY_FAMILY: Final = "empty"


class Families:
    """An open database and its column families."""

    _is_open = False  # True while `__del__` must close the database.

    def __init__(self, path: Path, common: Any, history: Any, index_log: Any, access: Any = None) -> None:
        """Open the database with these options for each family. Raises RocksDB's errors, or StorageError.

        `access`: RocksDB's mode for reading a database while another process may be writing to it.
        """
        let_forks_exit()
        names = rocksdict.Rdict.list_cf(str(path)) if (path / "CURRENT").exists() else [COMMON_FAMILY]
        self._options: Final = defaultdict(lambda: history, {COMMON_FAMILY: common, INDEX_LOG_FAMILY: index_log})
        options = {name: self._options[name] for name in names}
        mode = access or rocksdict.AccessType.read_write()
        self.common: Final[Any] = rocksdict.Rdict(str(path), common, column_families=options, access_type=mode)
        self.history: Any = None  # None until `begin_history`.
        self.index_log: Any = None  # None until `begin_index_log`.
        self._own_history: _OwnFamily | None = None
        self._own_index_log: _OwnFamily | None = None
        self._empty: Any = None
        self._flushes_common: Final = Lock()
        self._is_open = True
        if access is not None and rocksdict.Rdict.list_cf(str(path)) != names:
            raise StorageError(f"the table in {path} changed its format while it was being opened: open it again")
        if HISTORY_FAMILY in names:
            self._use_history()
        if INDEX_LOG_FAMILY in names:
            self._use_index_log()

    def __del__(self) -> None:
        """Close the database if the process ends without `close`.

        rocksdict itself would flush one family after the other. If only the first flush succeeded, half of a commit
        would be missing.
        """
        if self._is_open:  # If `__init__` failed, attributes may be missing, and compiled code doesn't check this.
            self.close()

    def begin_history(self) -> bool:
        """Store all later rows of the history in its own family. Raises RocksDB's errors.

        Returns False, and changes nothing, if a flush is running. This flush writes only the common family. So if the
        history had its own family now, the flush could write half of a commit.
        """
        if not self._flushes_common.acquire(blocking=False):
            return False
        try:
            for name in (_EMPTY_FAMILY, HISTORY_FAMILY):
                self._create(name)
            self._use_history()
        finally:
            self._flushes_common.release()
        return True

    def begin_index_log(self) -> None:
        """Store all later rows of the indexes' logs in their own family. Raises RocksDB's errors."""
        assert self.history is not None, "before `begin_history`, a flush writes only the common family"
        self._create(INDEX_LOG_FAMILY)
        self._use_index_log()

    def _create(self, name: str) -> None:
        """Create a family, unless an earlier attempt has created it. Raises RocksDB's errors.

        If an earlier attempt failed after the creation, rocksdict may find the family only after the next start.
        """
        try:
            self.common.create_column_family(name, self._options[name])
        except Exception as error:
            with contextlib.suppress(Exception):
                self.common.get_column_family(name)
                return
            raise error

    def handle_of(self, key: bytes) -> Any:
        """The family to which this key belongs, for a batch of writes. None stands for the common family."""
        own = self._own_family(key)
        return None if own is None else own.handle

    def family_of(self, key: bytes) -> Any:
        """The family to which this key belongs."""
        own = self._own_family(key)
        return self.common if own is None else own.family

    def _own_family(self, key: bytes) -> _OwnFamily | None:
        """The family to which this key belongs; None for the common family."""
        if len(key) <= PREFIX_BYTES or key[0] != _GROUP:
            return None
        if key[PREFIX_BYTES] == _HISTORY_START[0]:
            own = self._own_history
        elif key[PREFIX_BYTES] == INDEX_LOG[0] and key.startswith(INDEX_LOG, PREFIX_BYTES):
            own = self._own_index_log
        else:
            return None
        return own if own is not None and own.owns(key) else None

    def between(self, start: bytes, stop: bytes) -> list[Any]:
        """The families that can have rows between these keys."""
        own = self._own_family(start)
        if own is not None and stop <= start[:PREFIX_BYTES] + own.stop:
            return [own.family]
        return self.all() if self.may_be_apart(start, stop) else [self.common]

    def may_be_apart(self, start: bytes, stop: bytes) -> bool:
        """True if keys between these two may belong to a family other than the common one."""
        if self._own_history is None:
            return False
        prefix = start[:PREFIX_BYTES]
        if len(prefix) < PREFIX_BYTES or not stop.startswith(prefix):
            return True
        start, stop, log = start[PREFIX_BYTES:], stop[PREFIX_BYTES:], self._own_index_log
        return self._own_history.overlaps(start, stop) or (log is not None and log.overlaps(start, stop))

    def all(self) -> list[Any]:
        """The families that can have rows. The common family is first, and the history's family is last."""
        return [family for family in (self.common, self.index_log, self.history) if family is not None]

    def files(self, family: Any) -> list[dict[str, Any]]:
        """RocksDB's descriptions of this family's files.

        Use the result only for estimates. rocksdict doesn't report a file's family, so this method infers it from the
        file's first key. If a file of the common family begins with a deleted older row, the inferred family is wrong
        until a compaction removes that row.
        """
        return [file for file in self.common.live_files() if self.family_of(file["start_key"]) is family]

    def flush(self) -> None:
        """Write all rows in memory to files. Raises RocksDB's errors."""
        with self._flushes_common:
            if self._empty is None:
                self.common.flush(True)
                return
        options = rocksdict.CompactOptions()
        options.set_exclusive_manual_compaction(False)
        is_done = False
        while not is_done:
            self._empty.compact_range(None, None, options)
            self._empty.flush(True)  # The compaction reports no errors, but this flush does.
            # If another flush is running, RocksDB may begin the compaction before all rows are in files.
            is_done = not any(family.property_int_value("rocksdb.num-immutable-mem-table") for family in self.all())

    def close(self) -> None:
        """Interrupt all compactions, and close the database. Errors are ignored: call `flush` first to see them."""
        self._is_open = False
        self.common.cancel_all_background(True)  # Otherwise each `close` below would flush only its own family.
        for own in (self._own_history, self._own_index_log):
            if own is not None:
                own.handle = None  # The handle would keep the database open.
        for family in (self._empty, self.index_log, self.history, self.common):
            if family is not None:
                with contextlib.suppress(Exception):
                    family.close()

    def _use_history(self) -> None:
        self._empty = self.common.get_column_family(_EMPTY_FAMILY)
        self._own_history = _OwnFamily(self.common, HISTORY_FAMILY, _HISTORY_START)
        self.history = self._own_history.family

    def _use_index_log(self) -> None:
        self._own_index_log = _OwnFamily(self.common, INDEX_LOG_FAMILY, INDEX_LOG)
        self.index_log = self._own_index_log.family


class _OwnFamily:
    """The family for one kind of rows: those whose keys begin with `start` after the prefix of their table."""

    def __init__(self, common: Any, name: str, start: bytes) -> None:
        """Open the family, and find each table's last row of this kind in the common family."""
        self._start: Final = start
        self.stop: Final = successor(start)
        self._last_common: Final[dict[bytes, bytes]] = {}  # Maps a table's prefix to the key of that last row.
        rows = common.iter()
        rows.seek(bytes([_GROUP]))
        while rows.valid() and rows.key()[0] == _GROUP:
            prefix = rows.key()[:PREFIX_BYTES]
            end = prefix + self.stop
            rows.seek_for_prev(end)
            if rows.valid() and rows.key() == end:
                rows.prev()
            if rows.valid() and rows.key().startswith(prefix + start):
                self._last_common[prefix] = rows.key()
            rows.status()  # Raises an error if this row is in a damaged block.
            rows.seek((int.from_bytes(prefix, "big") + 1).to_bytes(PREFIX_BYTES, "big"))
        rows.status()
        self.family: Final[Any] = common.get_column_family(name)
        self.handle: Any = common.get_column_family_handle(name)  # The same family, for a batch of writes.

    def owns(self, key: bytes) -> bool:
        """True if this key comes after the older rows in the common family. The key must be of this family's kind."""
        return not self._last_common or key > self._last_common.get(key[:PREFIX_BYTES], b"")

    def overlaps(self, start: bytes, stop: bytes) -> bool:
        """True if rows of this kind may be between these two keys. The keys don't include the table's prefix."""
        return start < self.stop and stop > self._start
