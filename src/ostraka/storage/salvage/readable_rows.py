"""The readable rows of a damaged store, and its *holes*: the ranges of keys in which a file can't be read.

Outside the holes, the rows are right. Within a hole, they are those of the other files. So a row may be missing there,
or be an older one that the lost part has replaced or deleted.

RocksDB does all reading, and verifies all checksums. Its iterators end at the first bad block of any file. So each
range between the borders of holes is read through a temporary store, with links to the files that are whole there.

Evidence: tests/backup/test_salvage.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from heapq import merge
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from ostraka.errors import StorageError
from ostraka.model.machine import TableView
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.salvage.manifest import TableFile, Version, read_versions, write_manifest
from ostraka.storage.table.backing import COMMON_FAMILY, Pair, successor, without_prefix
from ostraka.storage.table.damage import require_no_fault_of_the_process
from ostraka.system.files import link_for_reading

_MAX_BORDER_BYTES: Final = 128  # The end of a hole is rounded up to a key of at most this length.


class Hole(NamedTuple):
    """A range of keys in which a file is missing or damaged."""

    start: bytes
    stop: bytes
    file: TableFile

    def overlaps(self, start: bytes, stop: bytes) -> bool:
        return self.start < stop and start < self.stop

    def within(self, prefix: bytes, start: bytes, stop: bytes) -> tuple[bytes, bytes]:
        """The part between two rows of a table that it overlaps. These keys are without the table's prefix."""
        return max(self.start, prefix + start)[len(prefix) :], min(self.stop, prefix + stop)[len(prefix) :]


class DamagedFiles:
    """The files of a store. They are only read. All methods raise StorageError, OSError."""

    def __init__(self, directory: Path, scratch: Path) -> None:
        self._directory: Final = directory.absolute()
        self._scratch: Final = scratch
        self._holes: Final[dict[TableFile, list[Hole]]] = {}

    def exists(self, file: TableFile) -> bool:
        """True if the file has its full size."""
        path = self._directory / file.name
        return path.exists() and path.stat().st_size == file.size

    def holes(self, file: TableFile) -> list[Hole]:
        """The holes of a file. The first call reads all of it."""
        if file not in self._holes:
            self._holes[file] = [Hole(start, stop, file) for start, stop in self._unreadable_ranges(file)]
        return self._holes[file]

    def _unreadable_ranges(self, file: TableFile) -> Iterator[tuple[bytes, bytes]]:
        with ExitStack() as stack:
            try:
                store = stack.enter_context(self.opened([file]))
            except Exception as error:  # noqa: BLE001 - RocksDB has no classes of errors.
                _require_damage(error)
                yield file.start, file.stop
                return
            start = file.start
            while start < file.stop and (failed := _first_unreadable(store, start)) is not None:
                start = _next_readable(store, failed, file.stop)
                yield min(failed, file.stop[:-1]), start

    @contextmanager
    def opened(self, files: Sequence[TableFile]) -> Iterator[Any]:
        """A store of RocksDB that has only these files. Raises RocksDB's errors."""
        with TemporaryDirectory(dir=self._scratch, ignore_cleanup_errors=True) as links:
            for file in files:
                link_for_reading(self._directory / file.name, Path(links, file.name))
            write_manifest(Path(links), files)
            store = rocksdict.Rdict(links, _options(), access_type=rocksdict.AccessType.read_only(False))
            try:
                yield store
            finally:
                store.close()

    def without_manifest(self) -> tuple[DamagedFiles, Version]:
        """All whole files, as it orders them by itself. Nothing tells which are missing or obsolete."""
        links = self._scratch / "repaired"
        links.mkdir()
        for path in self._directory.glob("*.sst"):
            link_for_reading(path, links / path.name)
        try:
            rocksdict.Rdict.repair(str(links), _options())
        except Exception as error:  # noqa: BLE001 - RocksDB has no classes of errors.
            _require_damage(error)
        versions = read_versions(links)
        return DamagedFiles(links, self._scratch), versions[-1] if versions else ()


class ReadableRows:
    """The readable rows of one version. All methods raise StorageError, OSError."""

    has_lost_end = False  # True if the store itself shows that it has had a later version.

    def __init__(self, files: DamagedFiles, version: Version) -> None:
        self._files: Final = files
        self.version = version
        self.holes = [hole for file in version for hole in files.holes(file)]

    def items(self, start: bytes, stop: bytes, family: str = "") -> Iterator[Pair]:
        """The rows with start ≤ key < stop, in order. `family`: only those of this column family."""
        families = [family] if family else sorted({file.family for file in self.version})
        return merge(*[self._family_items(name, start, stop) for name in families])

    def table(self, prefix: bytes, family: str = "") -> TableView:
        """The rows with this prefix. Only `scan` reads other families than the common one."""
        return _Table(self, prefix, family)

    def read(self, key: bytes) -> bytes | None:
        """A row of the common family."""
        return self._read(key, self._whole_files(COMMON_FAMILY, key, key + b"\0"))

    def is_certain(self, key: bytes) -> bool:
        """True if no hole of the common family can have replaced this row."""
        damaged = [hole.file for hole in self.holes_in(COMMON_FAMILY, key, key + b"\0")]
        files = self._whole_files(COMMON_FAMILY, key, key + b"\0")
        newer = [file for file in files if all(file.is_newer_than(other) for other in damaged)]
        return not damaged or self._read(key, newer) is not None

    def holes_in(self, family: str, start: bytes, stop: bytes) -> list[Hole]:
        return [hole for hole in self.holes if hole.file.family == family and hole.overlaps(start, stop)]

    def _whole_files(self, family: str, start: bytes, stop: bytes) -> list[TableFile]:
        damaged = {hole.file for hole in self.holes_in(family, start, stop)}
        files = [file for file in self.version if file.family == family and file not in damaged]
        return [file for file in files if file.start < stop and start < file.stop]

    def _read(self, key: bytes, files: Sequence[TableFile]) -> bytes | None:
        if not files:
            return None
        with self._reading(files) as store:
            row: bytes | None = store.get(key)
            return row

    def _family_items(self, family: str, start: bytes, stop: bytes) -> Iterator[Pair]:
        borders = {key for hole in self.holes_in(family, start, stop) for key in (hole.start, hole.stop)}
        for first, end in pairwise([start, *sorted([key for key in borders if start < key < stop]), stop]):
            if files := self._whole_files(family, first, end):
                with self._reading(files) as store:
                    yield from _rows(store, first, end)

    @contextmanager
    def _reading(self, files: Sequence[TableFile]) -> Iterator[Any]:
        try:
            with self._files.opened(files) as store:
                yield store
        except Exception as error:
            _require_damage(error)
            raise StorageError(f"{error}, though it was readable a moment ago: copy the directory first") from error


class _Table:
    """A `TableView` of readable rows."""

    def __init__(self, rows: ReadableRows, prefix: bytes, family: str) -> None:
        self._rows: Final = rows
        self._prefix: Final = prefix
        self._family: Final = family

    def get(self, key: bytes) -> bytes | None:
        return self._rows.read(self._prefix + key)

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        assert not reverse, "the search for holes knows only forward scans"
        last = successor(self._prefix) if stop is None else self._prefix + stop
        return without_prefix(len(self._prefix), self._rows.items(self._prefix + start, last, self._family))


def _rows(store: Any, start: bytes, stop: bytes) -> Iterator[Pair]:
    """The rows with start ≤ key < stop. Raises RocksDB's errors."""
    # A hole begins right after a readable row. An iterator that has passed this row would read the bad block.
    bound = stop.removesuffix(b"\0")
    if start < bound:
        options = rocksdict.ReadOptions()
        options.set_iterate_upper_bound(bound)
        rows = store.iter(options)
        rows.seek(start)
        while rows.valid():
            yield rows.key(), rows.value()
            rows.next()
        rows.status()
    if bound != stop and (row := store.get(bound)) is not None:
        yield bound, row


def _first_unreadable(store: Any, start: bytes) -> bytes | None:
    """The key at which a scan from `start` fails; None if it reaches the end."""
    rows = store.iter()
    rows.seek(start)
    while rows.valid():
        start = rows.key() + b"\0"
        rows.next()
    return start if _has_failed(rows) else None


def _next_readable(store: Any, failed: bytes, stop: bytes) -> bytes:
    """A key soon after `failed` at which a scan can begin again; at most `stop`.

    RocksDB does not tell where a block ends. So keys count as numbers, and a binary search finds the end.
    """
    width = min(2 * len(failed), _MAX_BORDER_BYTES)

    def key_at(number: int) -> bytes:
        return stop if number >> 8 * width else min(number.to_bytes(width, "big").rstrip(b"\0"), stop)

    def is_readable(number: int) -> bool:
        rows = store.iter()
        rows.seek(key_at(number))
        return key_at(number) == stop or not _has_failed(rows)

    low = int.from_bytes(failed[:width].ljust(width, b"\0"), "big")
    step = 1
    while not is_readable(low + step):  # Growing steps find the end of this hole, and not that of a later one.
        step *= 4
    high = low + step
    while high - low > 1:
        middle = (low + high) // 2
        if is_readable(middle):
            high = middle
        else:
            low = middle
    return key_at(high)


def _has_failed(rows: Any) -> bool:
    try:
        rows.status()
    except Exception as error:  # noqa: BLE001 - RocksDB has no classes of errors.
        _require_damage(error)
        return True
    return False


def _require_damage(error: Exception) -> None:
    """Raise unless this is an error of RocksDB about a file. Those are plain `Exception` objects."""
    if type(error) is not Exception:
        raise error
    require_no_fault_of_the_process(error)


def _options() -> Any:
    options = rocksdict.Options(raw_mode=True)
    options.set_advise_random_on_open(False)
    return options
