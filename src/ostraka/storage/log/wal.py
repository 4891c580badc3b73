"""The write-ahead log of a process, shared by its groups, with group commit.

A record is durable once its sync is done. Records that arrive during a sync form the next batch (group commit). Only
one batch is in flight, so a crash can tear only the last batch of the last segment. It was never acknowledged, and is
cut off. All other damage before the log's end concerns durable data, and is reported as Corruption. A member whose hard
state is safe elsewhere can then `renew` the log. The same holds for a log that has lost its end: see `log_end`.

After a failed sync, the log accepts nothing more, and the process ends. The next process may read the failed batch from
the kernel's cache, although the disk never gets it. So a start writes the last segment to a new file, syncs it, and
continues there. Earlier segments were synced before the last one began.

An orderly stop spares the next start this copy with a *seal*: the file `NEW_SEGMENT` with only the header that the next
segment would have. It names the log's end, and proves that all syncs up to there succeeded. Each start, also that of an
earlier release, removes or replaces this file before it changes the log.

The `mark` of an entry is its log index; other records (hard state) have none. The oldest segment is deleted when all
groups have released its marks. Records without marks are deleted with it, so each new segment starts with the current
hard state of each group (`carry`). A record that truncates a group's log need not be carried, because it outlives the
entries before it.

A new segment overwrites the file of a deleted one, if there is one. Its syncs then take about 40 % less time, because
the file system need not allocate blocks. One such file is kept until then. The next process deletes it, because after a
failed sync, the kernel may treat unwritten pages of the file as written.

A group with few writes would keep old segments for a few entries. So its entries can be appended again (`replace`).

Entries can be read back by their marks: see `segment_index`. A released segment that other members still need is
renamed instead of deleted, and can still be read: see `retained`.

A sync without new records marks all earlier records as durable. From then on, damage to the last batch can't be
mistaken for a torn write. Request it when the log has been quiet for a while.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ostraka.errors import Corruption, StorageError, WrongIdentity
from ostraka.storage import identity as identities
from ostraka.storage.disk import Disk, File, Files, read_around_errors, read_whole
from ostraka.storage.identity import Identity, read_identity, write_identity
from ostraka.storage.log import log_end
from ostraka.storage.log.retained import encode_index, index_name, open_retained, retained_name, retained_names
from ostraka.storage.log.segment import (
    BATCH_SIZE,
    HEADER_SIZE,
    BatchPosition,
    Contents,
    Header,
    Readable,
    Record,
    encode_batch,
    encode_header,
    read_batches,
    read_parts,
    read_segment,
    read_undamaged,
    require_known,
)
from ostraka.storage.log.segment_index import SegmentIndex, first_mark, locate

SYNC_POINTS: Final = (
    "wal.batch",  # Syncs records before they are acknowledged.
    "wal.segment",  # Syncs the header of a new segment before the segment gets its name.
    "wal.name",  # Syncs the name of a new segment before records are written to it.
    "wal.recovery",  # Syncs the copy of the last segment, without a torn tail, before its records are used.
    # Syncs the name of this copy, and all other names, since a killed process may not have synced them.
    "wal.recovery.name",
    # Syncs the removal of a segment. Afterwards, a new segment can overwrite its file, and the next segment can be
    # removed. Otherwise, a crash could leave a gap.
    "wal.removal",
    *identities.SYNC_POINTS,
)
"""The places in the code where the log waits for the disk, by the names that metrics and tests use."""
SEGMENT_SIZE: Final = 64 << 20

Replay = dict[int, list[tuple[bytes, int]]]
"""The payloads and marks of each group, in the order of appending."""

Synced = Callable[[int, OSError | None], None]
"""Called with the sequence number up to which all records are durable, and with the error if the sync failed."""

Loaded = Callable[[list[bytes], StorageError | None], None]
"""Called with the payloads, or with the error."""

NEW_SEGMENT: Final = "wal.new"
"""The file of the next segment until it gets its name. It may be a deleted segment's spare file, or the seal."""
SEGMENT_NAME: Final = re.compile(r"wal-\d{16}")  # A user's copies, such as `wal-….bak`, don't match.
_ASIDE: Final = "damaged-"
"""Prefix of the names of damaged segments that were set aside."""


def segment_name(number: int) -> str:
    return f"wal-{number:016d}"


_MISSING_LOG: Final = f"{segment_name(1)}: the write-ahead log is missing, though the file {identities.FILE} exists"


class Wal:
    """A write-ahead log. After a failed sync it accepts nothing more, because the disk's content is unknown."""

    def __init__(self, disk: Disk, identity: Identity, carry: Callable[[int], Sequence[bytes]], segment_size: int):
        """Only this class calls this. Use `open` or `renew` to get a log."""
        self.identity: Final = identity
        self.durable = 0  # Sequence number up to which all records are durable.
        self.written = 0  # Bytes of the batches since the start.
        self.torn = 0  # Size of the torn batch that was cut off at the start: see `Contents.torn`.
        self._disk: Final = disk
        self._carry: Final = carry
        self._segment_size: Final = segment_size
        # (number, highest mark of each group) of each segment.
        self._segments: deque[tuple[int, dict[int, int]]] = deque()
        self._released: dict[int, int] = {}  # For each group: entries with marks below this one are released.
        self._pending: list[Record] = []
        self._replaced: list[int] = []  # Groups whose whole logs are in `_pending`.
        self._last = 0  # The last assigned sequence number.
        self._waiting: list[Synced] = []
        self._told: list[Synced] = []  # Callbacks of the sync in flight.
        self._busy = False
        self._removing = False
        self._beginning = False  # True while a new segment is created.
        self._has_spare = False  # True if the file `NEW_SEGMENT` is that of a deleted segment, to be overwritten.
        self._marked = 0  # The durable mark in the last batch header.
        self._failure: OSError | None = None
        self._file: File
        self._number = self._end = self._seed = self._chain = 0  # Number, end and checksums of the current segment.
        self._index: list[SegmentIndex] = []  # The retained segments, and then those of `_segments`.
        self._retained_from: dict[int, int] = {}  # See `retain`.
        self._max_retained: int | None = None  # See `limit_retained`.

    @classmethod
    def open(
        cls,
        disk: Disk,
        wanted: Identity,
        carry: Callable[[int], Sequence[bytes]],
        segment_size: int = SEGMENT_SIZE,
        needed_from: Mapping[int, int] | None = None,
    ) -> tuple[Wal, Replay]:
        """Open the directory's log, and return it with its records. Blocks.

        A new directory gets the identity `wanted`. Otherwise cluster and member must be the same, and the directory's
        disk id is used (`wal.identity`). `carry(group)` returns the group's current hard state, with which a new
        segment starts. `needed_from`: for some groups, a mark; their entries before the first one that reaches it are
        checked, but not returned. Raises Corruption, NewerFormat, WrongIdentity, OSError.
        """
        identity = read_identity(disk)
        if identity is None:
            return cls._begin(disk, wanted, carry, segment_size), {}
        wanted._replace(disk=identity.disk).require(identity, identities.FILE)
        wal = cls(disk, identity, carry, segment_size)
        replay = wal._open_sealed(needed_from or {})
        if replay is None:
            wal = cls(disk, identity, carry, segment_size)
            replay = wal._recover(needed_from or {})
        return wal, replay

    @classmethod
    def renew(
        cls, disk: Disk, carry: Callable[[int], Sequence[bytes]], segment_size: int = SEGMENT_SIZE, again: bool = False
    ) -> Wal:
        """Replace a damaged log with an empty one, and rename its segments. Blocks.

        The damaged log is kept for inspection. An earlier damaged log is deleted, unless this call repeats one that a
        crash interrupted (`again`). After a crash, `open` finds a part of the old log without gaps, or damage. Raises
        OSError.
        """
        identity = read_identity(disk)
        assert identity is not None, "a directory without an identity has no log that could be damaged"
        if not again:
            for name in [name for name in disk.names() if name.startswith(_ASIDE)]:
                disk.remove(name)
            disk.flush_dir("wal.aside")
        damaged = _segment_names(disk)
        outdated = retained_names(disk)
        if log_end.FILE in disk.names():
            outdated.append(log_end.FILE)
        for name in outdated:
            disk.remove(name)
        for name in damaged:
            disk.rename(name, _ASIDE + name)
        return cls._create(disk, identity, carry, segment_size)

    def append(self, group: int, payload: bytes, mark: int = 0) -> int:
        """Add a record to the next batch, and return its sequence number. Raises StorageError after a failure."""
        if self._failure is not None:
            self._refuse()
        self._pending.append((group, payload, mark))
        self._last += 1
        return self._last

    @property
    def last(self) -> int:
        """The sequence number of the last appended record."""
        return self._last

    def sync(self, done: Synced) -> None:
        """Make all appended records durable. `done` is called later, once. Raises StorageError after a failure."""
        if self._failure is not None:
            self._refuse()
        self._waiting.append(done)
        if not self._busy:
            self._start()

    def load(self, group: int, first: int, last: int, size: int, done: Loaded, with_replaced: bool = False) -> None:
        """Read the group's newest durable record of each mark from `first` to `last`, or `with_replaced` all of them.

        `done` gets the first payloads, about `size` bytes and at least one; none if they were deleted meanwhile; or
        Corruption or another StorageError if durable records can't be read.
        """
        parts, last = locate(self._index, group, first, last, size, with_replaced)
        self._read_next(_Wanted(group, first, last, size, with_replaced, parts, [], done))

    def first_mark(self, group: int, max_size: int | None = None) -> int | None:
        """The group's lowest mark on disk, or in its newest `max_size` bytes. None: it has no records."""
        return first_mark(self._index, group, max_size)

    def retain(self, group: int, first: int | None) -> None:
        """Keep the group's records from this mark on readable after their release. None: keep none."""
        if first is None:
            self._retained_from.pop(group, None)
        else:
            self._retained_from[group] = first

    def limit_retained(self, size: int) -> None:
        """Delete the retained segments that no group needs, and the oldest ones beyond this many bytes.

        Those of the last process stay until the first call, so that all groups can `retain` them before.
        """
        self._max_retained = size
        self._remove_oldest()

    def retained_size(self) -> int:
        """Bytes of the retained segments."""
        return sum([index.size for index in self._index[: -len(self._segments)]])

    def release(self, group: int, below: int) -> None:
        """Release the group's entries with marks below `below`, so that old segments can be deleted."""
        if below > self._released.get(group, 0):
            self._released[group] = below
            self._remove_oldest()

    def holders(self, segments: int) -> list[int]:
        """The groups that keep the oldest segment, if the log has more than this number of segments."""
        if len(self._segments) <= segments:
            return []
        return [group for group, mark in self._segments[0][1].items() if mark >= self._released[group]]

    def replace(self, group: int, records: Sequence[tuple[bytes, int]]) -> None:
        """Append all records of a group that have marks and are still needed, with these marks.

        Once they are durable, no earlier segment is kept for this group. Raises StorageError after a failure.
        """
        for payload, mark in records:
            self.append(group, payload, mark)
        self._replaced.append(group)

    def is_writing(self) -> bool:
        """True while a sync or the removal of a segment is under way."""
        return self._failure is None and (self._busy or self._removing)

    def seal(self) -> None:
        """Write the seal, unless the log has failed or `is_writing`. Blocks. Afterwards, it can only be closed."""
        if self._failure is not None or self.is_writing():
            return
        self._busy = True
        with suppress(OSError):  # Then the next start copies the last segment.
            with contextlib.closing(self._disk.create(NEW_SEGMENT)) as file:
                file.append(self._next_header()[0])
                file.flush("wal.seal")
            self._disk.flush_dir("wal.seal.name")

    def close(self) -> None:
        """Close the log. Unsynced records are lost, and no callback is called."""
        self._told, self._waiting = [], []
        self._file.close()

    # Syncing: first a new segment if necessary, then the batch.

    def _start(self) -> None:
        self._busy = True
        self._told, self._waiting = self._waiting, self._told
        if self._end >= self._segment_size:
            self._begin_segment()
        else:
            self._write_batch()

    def _write_batch(self) -> None:
        pending, self._pending = self._pending, []
        replaced, self._replaced = self._replaced, []
        position = BatchPosition(self._number, self._end, self._seed, self._chain, self.durable + 1)
        if pending or self._marked < self.durable:
            data, self._chain = encode_batch(self._seed, self._chain, self.durable + 1, self.durable, pending)
            self._marked = self.durable
            self._end += len(data)
            self.written += len(data)
            self._file.append(data)
            self._note(self._segments[-1][1], pending)
        self._file.sync(partial(self._batch_written, position, pending, replaced), "wal.batch")

    def _batch_written(
        self, position: BatchPosition, records: list[Record], replaced: Sequence[int], error: OSError | None
    ) -> None:
        if error is not None:
            self._die(error)
            return
        last = self.durable + len(records)
        self.durable = last
        self._index[-1].add(position, self._end, records)
        if replaced:
            for _, marks in list(self._segments)[:-1]:
                for group in replaced:
                    marks.pop(group, None)
            self._remove_oldest()
        told, self._told = self._told, []
        self._busy = False
        if self._waiting:
            self._start()
        for done in told:
            done(last, None)

    def _begin_segment(self) -> None:
        carried = [(group, payload, 0) for group in sorted(self._released) for payload in self._carry(group)]
        head, seed, chain = self._head(carried)
        file = self._disk.create(NEW_SEGMENT, self._segment_size, reuse=self._has_spare)
        self._beginning, self._has_spare = True, False
        file.append(head)
        file.sync(partial(self._segment_written, file, seed, chain, len(head)), "wal.segment")

    def _segment_written(self, file: File, seed: int, chain: int, end: int, error: OSError | None) -> None:
        if error is not None:
            self._die(error)
            return
        self._disk.rename(NEW_SEGMENT, segment_name(self._number + 1))
        self._disk.sync_dir(partial(self._segment_named, file, seed, chain, end), "wal.name")

    def _segment_named(self, file: File, seed: int, chain: int, end: int, error: OSError | None) -> None:
        if error is not None:
            self._die(error)
            return
        self._beginning = False
        self._file.close()
        self._adopt(file, self._number + 1, seed, chain, end)
        self._write_batch()
        self._remove_oldest()

    def _head(self, carried: Sequence[Record]) -> tuple[bytes, int, int]:
        """The header of the next segment with the carried records, the header's checksum, and the last checksum."""
        header, seed = self._next_header()
        batch, chain = encode_batch(seed, seed, self.durable + 1, self.durable, carried, carried=True)
        return header + batch, seed, chain

    def _next_header(self) -> tuple[bytes, int]:
        return encode_header(Header(self.identity, self._number + 1, self.durable + 1, self._end, self._chain))

    def _adopt(self, file: File, number: int, seed: int, chain: int, end: int) -> None:
        self._segments.append((number, {}))
        self._file, self._number, self._seed, self._chain, self._end = file, number, seed, chain, end
        self._marked = self.durable
        self._index.append(SegmentIndex(number, seed))

    # Old segments are removed or retained one at a time, so that a crash leaves no gap.

    def _remove_oldest(self) -> None:
        if self._removing or self._beginning or self._failure is not None:
            return
        has_retained = len(self._index) > len(self._segments)
        if has_retained and self._max_retained is not None and not self._keeps_oldest():
            self._remove_retained()
            return
        if len(self._segments) < 2:
            return
        if not any(self._released.values()):
            return  # There may be no table yet. With the first segment, a restart can tell that from a lost table.
        number, marks = self._segments[0]
        if all(mark < self._released[group] for group, mark in marks.items()):
            self._segments.popleft()
            if has_retained or self._keeps_oldest():
                self._write_index()
                return
            del self._index[0]
            self._removing, self._has_spare = True, False
            self._disk.rename(segment_name(number), NEW_SEGMENT)
            self._disk.sync_dir(self._removed, "wal.removal")

    def _removed(self, error: OSError | None) -> None:
        self._removing = False
        if error is not None:
            self._die(error)
        else:
            self._has_spare = not self._beginning
            self._remove_oldest()

    def _keeps_oldest(self) -> bool:
        """True if a group retains records of the oldest segment on disk, and the retained segments have space."""
        groups = self._index[0].groups
        is_needed = any(
            group in groups and groups[group].highest >= mark for group, mark in self._retained_from.items()
        )
        return is_needed and (self._max_retained is None or self.retained_size() <= self._max_retained)

    def _write_index(self) -> None:
        """Begin to retain the segment that was just released."""
        segment, successor = self._index[-len(self._segments) - 1], self._index[-len(self._segments)]
        segment.pack()
        self._removing = True
        file = self._disk.create(index_name(segment.number))
        file.append(encode_index(segment, successor))
        file.sync(partial(self._index_written, file, segment.number), "wal.index")

    def _index_written(self, file: File, number: int, error: OSError | None) -> None:
        file.close()
        if error is not None:
            self._die(error)
            return
        self._disk.rename(segment_name(number), retained_name(number))
        self._disk.sync_dir(self._retained_changed, "wal.removal")

    def _remove_retained(self) -> None:
        number = self._index.pop(0).number
        self._removing = True
        self._disk.remove(retained_name(number))
        self._disk.remove(index_name(number))
        self._disk.sync_dir(self._retained_changed, "wal.removal")

    def _retained_changed(self, error: OSError | None) -> None:
        self._removing = False
        if error is not None:
            self._die(error)
        else:
            self._remove_oldest()

    def _die(self, error: OSError) -> None:
        if self._failure is None:
            self._failure = error
        told = self._told + self._waiting
        self._told, self._waiting, self._pending = [], [], []
        for done in told:
            done(self.durable, error)

    def _refuse(self) -> None:
        raise StorageError(
            f"the write-ahead log failed ({self._failure}), so what the disk holds is unknown: mend the disk, then "
            "restart this member"
        ) from self._failure

    # Reading.

    def _note(self, marks: dict[int, int], records: Sequence[Record]) -> None:
        """Add the highest mark of each group in a batch to `marks`."""
        for group, _, mark in records:
            if mark > marks.get(group, 0):
                marks[group] = mark
            if group not in self._released:
                self._released[group] = 0

    def _read_next(self, read: _Wanted) -> None:
        if read.parts:
            self._read(read, segment_name(read.parts[0][0].segment))
        else:
            read.done(_payloads(read), None)

    def _read(self, read: _Wanted, name: str) -> None:
        position, end = read.parts[0]
        self._disk.load(name, position.offset, end - position.offset, partial(self._loaded, read, name))

    def _loaded(self, read: _Wanted, name: str, data: bytes, failure: OSError | None) -> None:
        position, end = read.parts[0]
        segment, offset = position.segment, position.offset
        if self._index[0].number > segment:
            read.done([], None)  # The segment was deleted meanwhile.
            return
        if failure is not None and self._segments[0][0] > segment and name == segment_name(segment):
            # Another thread renames the file at an unknown moment. Trying the names in this order always finds it.
            self._read(read, retained_name(segment))
            return
        if failure is not None:
            read.done([], StorageError(f"{name}, offset {offset}: what is durable there can't be read: {failure}"))
            return
        try:
            records = read_batches(name, data, position)
            if offset + len(data) < end:
                raise Corruption(f"{name}, offset {offset + len(data)}: the file ends before its durable records")
        except Corruption as corruption:
            read.done([], corruption)
            return
        read.records.extend([record for record in records if record[0] == read.group])
        del read.parts[0]
        self._read_next(read)

    # Start-up.

    @classmethod
    def _begin(cls, disk: Disk, identity: Identity, carry: Callable[[int], Sequence[bytes]], segment_size: int) -> Wal:
        """Create the log and the identity of a new directory.

        The log is written first, so that an identity without a log always means damage.
        """
        for name in _segment_names(disk):
            if disk.read(name)[HEADER_SIZE + BATCH_SIZE :].strip(b"\0"):
                raise Corruption(
                    f"the file {identities.FILE} is missing, though {name} has records: {identities.RESTORE_ADVICE}"
                )
        wal = cls._create(disk, identity, carry, segment_size)
        write_identity(disk, identity)
        return wal

    @classmethod
    def _create(cls, disk: Disk, identity: Identity, carry: Callable[[int], Sequence[bytes]], segment_size: int) -> Wal:
        """Create a log without records."""
        wal = cls(disk, identity, carry, segment_size)
        head, seed, chain = wal._head(())
        file = disk.create(NEW_SEGMENT, segment_size)
        file.append(head)
        file.flush("wal.segment")
        disk.rename(NEW_SEGMENT, segment_name(1))
        disk.flush_dir("wal.name")
        wal._adopt(file, 1, seed, chain, len(head))
        return wal

    def _open_sealed(self, needed_from: Mapping[int, int]) -> Replay | None:
        """Continue in the last segment's file. None: no seal allows that, and no file was changed."""
        disk = self._disk
        try:
            seal = disk.read(NEW_SEGMENT, HEADER_SIZE + 1) if NEW_SEGMENT in disk.names() else b""
            if len(seal) != HEADER_SIZE:
                return None
            replay, _ = self._replay(read_segments(disk, self.identity, in_parts=True), needed_from)
            if seal != self._next_header()[0]:
                return None
            self._file = disk.reopen(segment_name(self._number), self._end, self._segment_size)
        except (Corruption, OSError):  # `_recover` tells damage from a torn write and from harmless bad sectors.
            return None
        self._index = open_retained(disk, self._index[0]) + self._index
        disk.remove(NEW_SEGMENT)
        disk.flush_dir("wal.unseal")
        return replay

    def _recover(self, needed_from: Mapping[int, int]) -> Replay:
        """Continue in a copy of the last segment."""
        replay, last = self._replay(read_segments(self._disk, self.identity), needed_from)
        self._index = open_retained(self._disk, self._index[0]) + self._index
        self._file = self._disk.create(NEW_SEGMENT, self._segment_size)
        # A second read could return other bytes than those that were checked.
        self._file.append(last.data[: last.end])
        self._file.flush("wal.recovery")
        self._disk.rename(NEW_SEGMENT, segment_name(self._number))
        self._disk.flush_dir("wal.recovery.name")
        return replay

    def _replay(self, parts: Iterable[Contents], needed_from: Mapping[int, int]) -> tuple[Replay, Contents]:
        """Index the log, and go to its end. Returns the needed records, and the last part."""
        replay: Replay = {}
        skipped_below = dict(needed_from)
        last: Contents | None = None
        for last in parts:
            if not self._segments or self._segments[-1][0] != last.header.number:
                self._segments.append((last.header.number, {}))
                self._index.append(SegmentIndex(last.header.number, last.seed))
            for position, end, records in last.batches:
                self._note(self._segments[-1][1], records)
                self._index[-1].add(position, end, records)
            for group, payload, mark in last.records:
                self._released.setdefault(group, 0)
                if 0 < mark < skipped_below.get(group, 0):
                    continue
                if mark:
                    skipped_below.pop(group, None)  # A later record with a lower mark may replace this one.
                replay.setdefault(group, []).append((payload, mark))
        assert last is not None, "a log without segments is damaged"
        self._number, self._seed, self._chain = last.header.number, last.seed, last.chain
        self.torn, self._end = last.torn, last.end
        self._last = self.durable = last.next - 1
        return replay, last


class _Wanted(NamedTuple):
    group: int
    first: int
    last: int
    size: int
    with_replaced: bool
    parts: list[tuple[BatchPosition, int]]  # The beginning and the end of each part that is still to be read.
    records: list[Record]  # The group's records in the earlier parts.
    done: Loaded


def _payloads(read: _Wanted) -> list[bytes]:
    """The requested payloads, in the order of their marks."""
    by_mark: dict[int, list[bytes]] = {}
    for _, payload, mark in read.records:
        by_mark.setdefault(mark, []).append(payload)
    payloads: list[bytes] = []
    size = 0
    for mark in range(read.first, read.last + 1):
        marked = by_mark[mark] if read.with_replaced else by_mark[mark][-1:]
        payloads += marked
        size += sum(map(len, marked))
        if size >= read.size:
            break
    return payloads


def _segment_names(disk: Files) -> list[str]:
    return [name for name in disk.names() if SEGMENT_NAME.fullmatch(name)]


def read_segments(disk: Files, identity: Identity, in_parts: bool = False) -> Iterator[Contents]:
    """Read all segments, and check their order and end. Raises Corruption, NewerFormat, WrongIdentity, OSError.

    `in_parts`: see `read_parts`.
    """
    noted = log_end.noted_sequence(disk, identity)  # First, or a running member could note records that we missed.
    names = _segment_names(disk)
    if not names:
        raise Corruption(_MISSING_LOG)
    before: Contents | None = None
    for name in names:
        parts = read_parts(disk, name) if in_parts else iter([read_segment(name, *read_around_errors(disk, name))])
        contents = next(parts)
        header = contents.header
        identity.require(header.identity, name)
        if name != segment_name(header.number):
            raise Corruption(f"{name}, offset 0: this is {segment_name(header.number)} under another name")
        if before is not None:
            _check_succession(before, header)
        for part in itertools.chain([contents], parts):
            before = part
            yield part
    if before is not None and before.next <= noted:
        raise Corruption(_shortened(before, noted))


def _shortened(last: Contents | Readable, noted: int) -> str:
    return (
        f"{segment_name(last.header.number)}, offset {last.end}, sequence {last.next}: the log ends here, though the "
        f"file {log_end.FILE} shows that it was durable up to sequence {noted}"
    )


def has_all_records(disk: Files) -> bool:
    """True if the log is undamaged, and no record was ever deleted from it. Raises NewerFormat, OSError."""
    names = disk.names()
    identity = read_identity(disk)
    if identity is None or segment_name(1) not in names or any(name.startswith(_ASIDE) for name in names):
        return False
    try:
        for _ in read_segments(disk, identity):
            pass
    except Corruption:
        return False
    return True


def owner_of_log(files: Files) -> Identity | None:
    """The identity in the first undamaged header of the log. Raises NewerFormat, OSError."""
    for name in _segment_names(files):
        with suppress(Corruption):
            return read_undamaged(name, files.read(name, HEADER_SIZE)).header.identity
    return None


def read_undamaged_records(files: Files, identity: Identity) -> tuple[list[list[Record]], list[str]]:
    """Read all undamaged records of a log that may be damaged. Raises NewerFormat, WrongIdentity, OSError.

    Returns the runs of consecutive records, and a description of each damage. After a lost end, the last run is empty.
    """
    return _read_runs(files, identity, _segment_names(files), log_end.noted_sequence(files, identity))


def read_set_aside(files: Files, identity: Identity) -> list[list[Record]]:
    """The runs of undamaged records in the log that `Wal.renew` has replaced. Raises NewerFormat, OSError."""
    names = [name for name in files.names() if re.fullmatch(_ASIDE + SEGMENT_NAME.pattern, name)]
    try:
        return _read_runs(files, identity, names, 0)[0]
    except WrongIdentity:  # An earlier member has left them in the log's directory.
        return []


def _read_runs(files: Files, identity: Identity, names: list[str], noted: int) -> tuple[list[list[Record]], list[str]]:
    runs: list[list[Record]] = [[]]
    damage: list[str] = []
    before: Readable | None = None
    has_end = True
    if not names:
        damage.append(_MISSING_LOG)
    for name in names:
        try:
            segment = read_undamaged(name, *read_around_errors(files, name))
        except Corruption as error:
            damage.append(str(error))
            has_end = name != names[-1]
            continue
        header = segment.header
        identity.require(header.identity, name)
        if before is None or (before.end, before.chain, before.next) == (
            header.previous_end,
            header.previous_chain,
            header.first,
        ):
            runs[-1] += segment.runs.pop(0)
        else:
            damage.append(f"{name}: {header.first - before.next} records before this segment are damaged or missing")
        runs += segment.runs
        damage += segment.damage
        before = segment
    if before is not None and before.next <= noted:
        damage.append(_shortened(before, noted))
    if not has_end or (before is not None and before.next <= noted):
        runs.append([])
    return runs, damage


def require_known_format(disk: Files) -> None:
    """Raise NewerFormat if a newer version wrote this log. This is called before the process changes any file."""
    log_end.read_log_end(disk)
    for name in _segment_names(disk):
        with contextlib.suppress(Corruption):  # `open` reports damage.
            require_known(name, read_whole(disk, name, HEADER_SIZE))


def _check_succession(before: Contents, header: Header) -> None:
    number = before.header.number + 1
    if header.number != number:
        raise Corruption(f"{segment_name(number)} is missing, though {segment_name(header.number)} is there")
    if (before.end, before.chain, before.next) != (header.previous_end, header.previous_chain, header.first):
        raise Corruption(
            f"{segment_name(number - 1)}, offset {before.end}, sequence {before.next}: damaged, since it once reached "
            f"offset {header.previous_end}, before sequence {header.first}"
        )
