"""Adds a link to the chain of each part that has changed, or begins a new chain.

Evidence: tests/backup/test_chains.py, tests/backup/test_chain_model.py. Design: docs/decisions/0082.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import chain
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ostraka.backup.chains.checks import ChainChecks, CheckedFile
from ostraka.backup.chains.compression import compressed
from ostraka.backup.chains.spool import Spool, SpoolFile, spool_key
from ostraka.backup.chains.stream import KEYS, Header, Page, frame
from ostraka.backup.complete.links import chain_digest, chain_of, next_name, position_of
from ostraka.backup.complete.locations import Directory, Location
from ostraka.backup.complete.manifest import ChainState, Manifest, Part, ScheduleState
from ostraka.backup.complete.names import backup_of, stem_of
from ostraka.backup.complete.series_time import DAY, HOUR
from ostraka.database.commands import Series

MAX_LINKS = 1440  # A restore needs a request for each.
MAX_CHAIN_AGE: Final = timedelta(days=1)  # Limits the lifetime of deleted values, and of damage that no listing shows.
REQUEST_BYTES: Final = 64 << 10  # A request costs about as much as the transfer of these bytes.
FEW_LINKS: Final = 30  # Their requests are not worth a full link, however small it is.
BUCKET_BYTES_PER_SECOND: Final = 2000  # The average rate at which a bucket is read again: about 1,000 keys a minute.
MAX_BUCKET_AGE: Final = timedelta(hours=1)
SCRUB_BYTES = 16 << 20  # The average size of the links that a save reads again.
SCRUB_FILE_BYTES: Final = 64 << 10  # Each link counts as at least this large.

RowDigests = dict[bytes, dict[bytes, bytes]]
"""A digest of each unversioned row, by its bucket and key."""
Meter = Callable[[Iterator[bytes]], Iterator[bytes]]
"""Passes the chunks of a file on to the location. It may count them, or abort the upload."""
ReadChanges = Callable[[int], AbstractContextManager[tuple[Header, Iterable[Page]]]]
"""Reads a keyspace's changes since a revision, with all its unversioned rows. The pages raise if they end early."""


class WriterMemory(msgspec.Struct):
    """The facts that a member passes from one save to the next. Without them, a save only reads and writes more."""

    files: dict[str, CheckedFile] = {}
    rows: dict[str, RowDigests] = {}  # At the last link of each keyspace, by its file.
    scrubbed: str = ""  # The last link that was read again.
    scrub_debt: int = 0  # The bytes by which that has exceeded the average.
    spooled: list[SpoolFile] = []


class ChainEnd(NamedTuple):
    """The last link of a chain, with the facts from its backup's `ScheduleState`."""

    part: Part
    time: int = 0  # 0: an earlier release has saved it.
    rows: str = ""


class _UnchangedError(Exception):
    """Aborts the upload of a file that equals the last one."""


def bases_of(series: Series, manifests: Mapping[str, Manifest]) -> dict[tuple[str, int], ChainEnd]:
    """The newest link of each part whose content is certainly in this cluster's past, by the part's kind and id.

    `Series.includes` is not enough: a save is recorded before it reads the keys. A copy of the volumes from between
    these steps has the record, and later gives the same revisions to other writes.

    There is none after a complete backup that is not recorded yet: its save may hang, and delete these links later.
    """
    past = [
        manifest
        for name, manifest in manifests.items()
        if manifest.past.id == series.id and (manifest.past.writer == series.writer or backup_of(name) == series.newest)
    ]
    past.sort(key=lambda manifest: manifest.past.number)
    complete = [manifest.past for manifest in manifests.values() if not manifest.missing]
    if past and any(other.id == series.id and other.number > past[-1].past.number for other in complete):
        return {}
    return {(end.part.kind, end.part.id): end for manifest in past for end in _ends_of(manifest) if end.part.chain}


def _ends_of(backup: Manifest) -> list[ChainEnd]:
    schedule_state = backup.upkeep or ScheduleState(time=0)
    digests = dict(enumerate(schedule_state.rows.split(",")))
    return [ChainEnd(part, schedule_state.time, digests.get(index, "")) for index, part in enumerate(backup.parts)]


class ChainWriter:
    """The links of one backup. Its methods complete the part that they get, and raise OstrakaError or OSError."""

    def __init__(
        self,
        location: Location,
        stamps: Mapping[str, str],
        backup: str,
        schedule_state: ScheduleState,
        bases: dict[tuple[str, int], ChainEnd],
        memory: WriterMemory,
        spool: Spool,
    ) -> None:
        self._location: Final = location
        self.backup: Final = backup
        self.spool: Final = spool
        self._schedule_state: Final = schedule_state
        self._time: Final = datetime.fromtimestamp(schedule_state.clock, UTC)
        self._bases: Final = bases
        self.checks: Final = ChainChecks(location, stamps, memory.files)
        files = [base.part.file for base in bases.values()]
        self._rows: Final = {file: memory.rows[file] for file in files if file in memory.rows}
        self.notes: Final[list[str]] = []  # For the backup's event.
        self._memory: Final = replace(memory, files=self.checks.files, rows=self._rows, spooled=spool.added)
        if isinstance(location, Directory):  # S3 checks its own data, and each download costs money.
            self._scrub()

    def memory(self) -> WriterMemory:
        return self._memory

    def rows_of(self, parts: list[Part]) -> str:
        """The value of `ScheduleState.rows` for these saved parts."""
        return ",".join([_digest_of(self._rows[part.file]) if part.file in self._rows else "" for part in parts])

    def _scrub(self) -> None:
        """Read the next links of the current chains again, since bit rot changes no listing."""
        memory = self._memory
        current = {chain_of(base.part.file) for base in self._bases.values()}
        names = [name for chain_id in current for name in self.checks.chains.files.get(chain_id, ())]
        memory.scrub_debt = max(memory.scrub_debt, 0) - SCRUB_BYTES
        for name in sorted(names, key=lambda name: (name <= memory.scrubbed, name)):
            if memory.scrub_debt >= 0:
                break
            memory.scrub_debt += max(self.checks.read(name), SCRUB_FILE_BYTES)
            memory.scrubbed = name

    def save_keyspace(self, part: Part, read: ReadChanges, meter: Meter) -> Header:
        base = self._base(part)
        if base is not None and base.chain is not None:
            since, spooled = self.spool.changes(spool_key(part.name, part.id), base.chain.revision)
            with read(since) as (header, pages):
                if header.has_changes_since(since):
                    self._add_link(part, base, chain(spooled, pages), meter)
                    part.chain = replace(base.chain, revision=header.revision, added=part.size - base.size)
                    return header
            self.notes.append(f"the {part.title} is saved in full, since a compaction has removed unsaved changes")
        with read(0) as (header, pages):
            self._add_link(part, None, pages, meter)
        part.chain = ChainState(self._time, full_size=part.size, added=part.size, revision=header.revision)
        return header

    def save_bucket(self, part: Part, first_line: bytes, lines: Iterable[bytes], meter: Meter) -> None:
        """Save a whole bucket if that is due. Its first line has its settings. The other `lines` may stay unread."""
        size = 0

        def counted() -> Iterator[bytes]:
            nonlocal size
            for line in chain([first_line], lines):
                size += len(line)
                yield line

        base = self._base(part)
        settings = sha256(first_line).hexdigest()[:16]
        last = base and base.chain
        if base and last and last.settings == settings and not self._is_due(last):
            _take_files(part, base)
            part.chain = replace(last, added=0)
            return
        try:
            self._upload(part, None, counted(), meter, lambda digest: bool(base and digest == base.sha256))
            part.chain = ChainState(
                self._time, full_size=part.size, added=part.size, read_at=self._time, read_size=size, settings=settings
            )
        except _UnchangedError:
            assert base and last, "only a base can be equal"
            _take_files(part, base)
            part.chain = replace(last, added=0, read_at=self._time)

    def _is_due(self, bucket: ChainState) -> bool:
        pause = min(timedelta(seconds=bucket.read_size // BUCKET_BYTES_PER_SECOND), MAX_BUCKET_AGE)
        return not timedelta() <= self._time - (bucket.read_at or bucket.began) < pause

    def _base(self, part: Part) -> Part | None:
        """The part's last link, unless a new chain is due."""
        end = self._bases.get((part.kind, part.id))
        return None if end is None or self._is_finished(end) or not self.checks.is_intact(end.part) else end.part

    def _is_finished(self, end: ChainEnd) -> bool:
        """True if a new chain should begin.

        With a period, the first backup of a day or an hour stays long. If it begins a chain, it keeps one file alive,
        and not all the minutes before it. That pays each day, and each hour if the changes are costly.

        Even a chain without changes ends, since a store may delete or unlock old files. No backup then needs a file
        that is twice as old as the period. A store goes by the time of day, so this age does, too.
        """
        state, now = end.part.chain, self._schedule_state.time
        assert state is not None, "it is a link"
        links, changes = position_of(end.part.file), end.part.size - state.full_size
        if changes > state.full_size or links + 1 >= MAX_LINKS:
            return True
        period, age = self._schedule_state.period, abs(self._time - state.began)
        if not (period and end.time):
            return age >= MAX_CHAIN_AGE
        if age.total_seconds() >= max(period // 2, HOUR):
            return True
        if end.time // DAY != now // DAY:
            return links > 0 or DAY < period <= 2 * DAY  # This backup may stay for a day longer than the period.
        is_costly = 2 * changes > state.full_size or links > max(FEW_LINKS, state.full_size // REQUEST_BYTES)
        return is_costly and end.time // HOUR != now // HOUR

    def _add_link(self, part: Part, base: Part | None, pages: Iterable[Page], meter: Meter) -> None:
        rows: RowDigests = {}
        has_keys = False

        def content() -> Iterator[bytes]:
            nonlocal has_keys
            for page in _changed(pages, self._rows.pop(base.file, None) if base else None, rows):
                has_keys = has_keys or page.bucket == KEYS
                yield frame(page)

        def is_unchanged(_digest: str) -> bool:
            # A member without a memory of the rows writes all of them, and learns only at the end that they are equal.
            return base is not None and not has_keys and _digest_of(rows) == self._bases[part.kind, part.id].rows

        try:
            self._upload(part, base, content(), meter, is_unchanged)
        except _UnchangedError:
            assert base is not None, "only a base can be equal"
            _take_files(part, base)
        self._rows[part.file] = rows

    def _upload(
        self, part: Part, base: Part | None, content: Iterator[bytes], meter: Meter, unless: Callable[[str], bool]
    ) -> None:
        """Store a link. Raises _UnchangedError if it has no content, or `unless` is true for its SHA-256."""
        first = next(content, None)
        if first is None:
            raise _UnchangedError
        digest = sha256()

        def chunks() -> Iterator[bytes]:
            for chunk in compressed(chain([first], content)):
                digest.update(chunk)
                part.size += len(chunk)
                yield chunk
            if unless(digest.hexdigest()):
                raise _UnchangedError

        part.file = next_name(stem_of(self.backup, part), base.file if base else "")
        part.size = base.size if base else 0
        self._location.upload(part.file, meter(chunks()))
        stamp = self._location.stamps(part.file).get(part.file, "")
        self.checks.files[part.file] = CheckedFile(stamp, digest.hexdigest())
        part.sha256 = chain_digest(base.sha256 if base else "", digest.hexdigest())


def _digest_of(rows: RowDigests) -> str:
    return sha256(msgspec.msgpack.encode(rows)).hexdigest()[:16]


def _take_files(part: Part, base: Part) -> None:
    part.file = base.file
    part.size = base.size
    part.sha256 = base.sha256


def _changed(pages: Iterable[Page], before: RowDigests | None, after: RowDigests) -> Iterator[Page]:
    """The pages without the unversioned rows that the chain has already. `after` gets the digests of all."""
    if before is None:
        before = {}
        yield Page(resets=True)
    for page in pages:
        if page.bucket == KEYS:
            yield page
            continue
        old = before.get(page.bucket, {})
        new = after.setdefault(page.bucket, {})
        new.update({key: sha256(value).digest()[:16] for key, value in page.rows})
        if rows := [(key, value) for key, value in page.rows if old.get(key) != new[key]]:
            yield Page(page.bucket, rows)
    for bucket, old in before.items():
        if removed := sorted(old.keys() - after.get(bucket, {}).keys()):
            yield Page(bucket, removed=removed)
