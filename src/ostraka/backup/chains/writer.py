"""Adds a link to the chain of each part that has changed, or begins a new chain.

Evidence: tests/backup/test_chains.py, tests/backup/test_chain_model.py. Design: docs/decisions/0082.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from datetime import datetime, timedelta
from hashlib import sha256
from itertools import chain
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.backup.chains.checks import ChainChecks, CheckedFile
from ostraka.backup.chains.compression import compressed
from ostraka.backup.chains.stream import KEYS, Header, Page, frame
from ostraka.backup.whole.links import chain_digest, chain_of, next_name, position_of
from ostraka.backup.whole.locations import Directory, Location, OnBytes
from ostraka.backup.whole.manifest import ChainState, Manifest, Part
from ostraka.backup.whole.names import backup_of, stem_of
from ostraka.database.commands import Series

MAX_LINKS = 1440  # A restore needs a request for each.
MAX_CHAIN_AGE: Final = timedelta(days=1)  # It limits the life of deleted values, and of damage that no listing shows.
BUCKET_BYTES_PER_SECOND: Final = 2000  # The average rate at which a bucket is read again: about 1,000 keys a minute.
MAX_BUCKET_AGE: Final = timedelta(hours=1)
SCRUB_BYTES = 16 << 20  # The average size of the links that a save reads again.
SCRUB_FILE_BYTES: Final = 64 << 10  # Each link counts as at least this large.

RowDigests = dict[bytes, dict[bytes, bytes]]
"""A digest of each unversioned row, by its bucket and key."""
ReadChanges = Callable[[int], AbstractContextManager[tuple[Header, Iterable[Page]]]]
"""Reads a keyspace's changes since a revision, with all its unversioned rows. The pages raise if they end early."""


class WriterMemory(msgspec.Struct):
    """The facts that a member passes from one save to the next. Without them, a save only reads and writes more."""

    files: dict[str, CheckedFile] = {}
    rows: dict[str, RowDigests] = {}  # At the last link of each keyspace, by its file.
    scrubbed: str = ""  # The last link that was read again.
    scrub_debt: int = 0  # The bytes by which that has exceeded the average.


class _UnchangedError(Exception):
    """Aborts the upload of a file that equals the last one."""


def bases_of(series: Series, manifests: Mapping[str, Manifest]) -> dict[tuple[str, int], Part]:
    """The newest link of each part whose content is certainly in this cluster's past, by the part's kind and id.

    `Series.includes` is not enough: a save is recorded before it reads the keys. A copy of the volumes from between
    these steps has the record, and later gives the same revisions to other writes.
    """
    past = [
        each
        for name, each in manifests.items()
        if each.past.id == series.id and (each.past.writer == series.writer or backup_of(name) == series.newest)
    ]
    past.sort(key=lambda each: each.past.number)
    return {(part.kind, part.id): part for each in past for part in each.parts if part.chain}


class ChainWriter:
    """The links of one backup. Its methods complete the part that they get, and raise OstrakaError or OSError."""

    def __init__(
        self,
        location: Location,
        stamps: Mapping[str, str],
        backup: str,
        time: datetime,
        bases: dict[tuple[str, int], Part],
        memory: WriterMemory,
    ) -> None:
        self._location: Final = location
        self.backup: Final = backup
        self._time: Final = time
        self._bases: Final = bases
        self.checks: Final = ChainChecks(location, stamps, memory.files)
        self._rows: Final = {each.file: memory.rows[each.file] for each in bases.values() if each.file in memory.rows}
        self.notes: Final[list[str]] = []  # For the backup's event.
        self._memory: Final = replace(memory, files=self.checks.files, rows=self._rows)
        if isinstance(location, Directory):  # S3 checks its own data, and each download costs money.
            self._scrub()

    def memory(self) -> WriterMemory:
        return self._memory

    def _scrub(self) -> None:
        """Read the next links of the present chains again, since bit rot changes no listing."""
        memory = self._memory
        present = {chain_of(each.file) for each in self._bases.values()}
        names = [name for each in present for name in self.checks.chains.files.get(each, ())]
        memory.scrub_debt = max(memory.scrub_debt, 0) - SCRUB_BYTES
        for name in sorted(names, key=lambda name: (name <= memory.scrubbed, name)):
            if memory.scrub_debt >= 0:
                break
            memory.scrub_debt += max(self.checks.read(name), SCRUB_FILE_BYTES)
            memory.scrubbed = name

    def save_keyspace(self, part: Part, read: ReadChanges, on_bytes: OnBytes) -> Header:
        base = self._base(part)
        if base is not None and base.chain is not None:
            with read(base.chain.revision) as (header, pages):
                if header.has_changes_since(base.chain.revision):
                    self._add_link(part, base, pages, on_bytes)
                    part.chain = replace(base.chain, revision=header.revision, added=part.size - base.size)
                    return header
            self.notes.append(f"the {part.title} is saved in full, since a compaction has removed unsaved changes")
        with read(0) as (header, pages):
            self._add_link(part, None, pages, on_bytes)
        part.chain = ChainState(self._time, full_size=part.size, added=part.size, revision=header.revision)
        return header

    def save_bucket(self, part: Part, first_line: bytes, lines: Iterable[bytes], on_bytes: OnBytes) -> None:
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
            self._upload(part, None, counted(), on_bytes, unless=base.sha256 if base else "")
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
        base = self._bases.get((part.kind, part.id))
        if base is None or base.chain is None:
            return None
        is_costly = base.size > 2 * base.chain.full_size or position_of(base.file) + 1 >= MAX_LINKS
        is_old = abs(self._time - base.chain.began) >= MAX_CHAIN_AGE
        return None if is_costly or is_old or not self.checks.is_intact(base) else base

    def _add_link(self, part: Part, base: Part | None, pages: Iterable[Page], on_bytes: OnBytes) -> None:
        rows: RowDigests = {}
        changes = _changed(pages, self._rows.pop(base.file, None) if base else None, rows)
        first = next(changes, None)
        if first is None:
            assert base is not None, "a full link begins with a reset"
            _take_files(part, base)
        else:
            self._upload(part, base, map(frame, chain([first], changes)), on_bytes)
        self._rows[part.file] = rows

    def _upload(
        self, part: Part, base: Part | None, content: Iterable[bytes], on_bytes: OnBytes, unless: str = ""
    ) -> None:
        """Store a link. Raises _UnchangedError if its SHA-256 is `unless`."""
        digest = sha256()

        def pieces() -> Iterator[bytes]:
            for piece in compressed(content):
                digest.update(piece)
                part.size += len(piece)
                on_bytes(len(piece))
                yield piece
            if digest.hexdigest() == unless:
                raise _UnchangedError

        part.file = next_name(stem_of(self.backup, part), base.file if base else "")
        part.size = base.size if base else 0
        self._location.upload(part.file, pieces())
        stamp = self._location.stamps(part.file).get(part.file, "")
        self.checks.files[part.file] = CheckedFile(stamp, digest.hexdigest())
        part.sha256 = chain_digest(base.sha256 if base else "", digest.hexdigest())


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
