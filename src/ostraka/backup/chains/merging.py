"""Merges a chain into the file that a full backup would have had. Restores and checks read only that file."""

from __future__ import annotations

import shutil
from array import array
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ostraka.backup.chains.checks import chunks_of, require_digest
from ostraka.backup.chains.compression import checked_digest, open_compressed
from ostraka.backup.chains.stream import KEYS, SPLITS, Page, decode_page, read_frames
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.locations import Directory, Location, OnBytes, in_parallel
from ostraka.backup.complete.manifest import Part
from ostraka.backup.etcd_file.bbolt import BboltFile, Buckets, Row, with_digest
from ostraka.backup.etcd_file.contents import at_positions, current_positions, lease_ttls, with_only
from ostraka.backup.keeping.space import have_same_free_space
from ostraka.backup.scratch import scratch_directory
from ostraka.system.files import link_for_reading

_ETCD_BUCKETS: Final = b"alarm auth authRoles authUsers cluster key lease members members_removed".split()
_META: Final = dict.fromkeys([b"consistent_index", b"term"], (1).to_bytes(8, "big"))


@contextmanager
def merged(location: Location, chains: Chains, part: Part, progress: Callable[[str, int], OnBytes]) -> Iterator[Path]:
    """A temporary file with the content of a part's chain. Raises Corruption, StorageError, OSError.

    `progress` begins a step, with its title and its bytes.
    """
    assert part.chain is not None, "other parts are one file"
    with scratch_directory() as directory:
        paths = _copy_chain(location, chains, part, directory, progress("downloaded", part.size))
        result = Path(directory, part.plain_name)
        with result.open("wb") as file:
            if part.kind == "bucket":
                with open_compressed(paths[0]) as lines:
                    shutil.copyfileobj(lines, file)
            else:
                file.writelines(_snapshot(paths, part.chain.revision, progress("merged", 0)))
        for path in paths:
            path.unlink()
        yield result


def current_rows(
    location: Location, chains: Chains, part: Part, progress: Callable[[str, int], OnBytes]
) -> Iterator[Row]:
    """The rows of the keys in `merged`, without the space for that file. Raises the same errors."""
    with scratch_directory() as directory:
        paths = _copy_chain(location, chains, part, directory, progress("downloaded", part.size))
        history = partial(_history, paths, progress("merged", 0))
        yield from at_positions(history(), current_positions(history()))


def _copy_chain(location: Location, chains: Chains, part: Part, directory: Path, on_bytes: OnBytes) -> list[Path]:
    paths = [Path(directory, name) for name in chains.up_to(part.file)]
    require_digest(part, in_parallel(lambda path: copy_link(location, path, on_bytes), paths))
    return paths


def with_saved_settings(part: Part, file: BboltFile) -> Part:
    """A sharded keyspace with its splits and leases. A chain has them in its files, and not in each manifest."""
    if part.chain is None:
        return part
    return replace(part, splits=[key for key, _ in file.rows(SPLITS)], leases=dict(lease_ttls(file)))


def copy_link(location: Location, path: Path, on_bytes: OnBytes) -> str:
    """Download the link with the name of this path, and return its SHA-256. Raises Corruption, OSError."""
    if isinstance(location, Directory) and have_same_free_space(path.parent, location.path):
        # A copy on the same disk would be no faster to read, and could take the space that a member needs.
        digest = checked_digest(path.name, chunks_of(location, path.name), lambda chunk: on_bytes(len(chunk)))
        link_for_reading((location.path / path.name).absolute(), path)
        return digest
    with path.open("wb") as file:
        return checked_digest(path.name, chunks_of(location, path.name), lambda chunk: on_bytes(file.write(chunk)))


def pages_in(paths: Iterable[Path], on_bytes: OnBytes = lambda size: None) -> Iterator[Page]:
    for path in paths:
        with open_compressed(path) as file:
            for content in read_frames(file):
                on_bytes(len(content))
                yield decode_page(content)


def _history(paths: list[Path], on_bytes: OnBytes) -> Iterator[Row]:
    for page in pages_in(paths, on_bytes):
        if page.bucket == KEYS:
            yield from page.rows


def _snapshot(paths: list[Path], revision: int, on_bytes: OnBytes) -> Iterator[bytes]:
    history = partial(_history, paths, on_bytes)
    unversioned = _unversioned(pages_in(paths, on_bytes)) | {b"meta": _META}
    for name in _ETCD_BUCKETS:
        unversioned.setdefault(name, {})
    others = [(name, sorted(unversioned[name].items())) for name in sorted(unversioned)]
    positions = array("Q", current_positions(history())) if len(paths) > 1 else None

    def buckets() -> Buckets:
        return with_only(others, history() if positions is None else at_positions(history(), iter(positions)), revision)

    return with_digest(buckets)


def _unversioned(pages: Iterable[Page]) -> dict[bytes, dict[bytes, bytes]]:
    buckets: dict[bytes, dict[bytes, bytes]] = {}
    for page in pages:
        if page.resets:
            buckets.clear()
        elif page.bucket != KEYS:
            rows = buckets.setdefault(page.bucket, {})
            rows.update(page.rows)
            for key in page.removed:
                del rows[key]
    return {name: rows for name, rows in buckets.items() if rows}
