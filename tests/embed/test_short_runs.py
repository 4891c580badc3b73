"""A program that opens a directory for a moment writes little, reads little into memory, and leaves few files."""

import asyncio
from contextlib import closing

import pytest

import ostraka
from ostraka.embed.directory.node import DirectoryNode
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.basics.state_location import group_prefix
from ostraka.server.process import platform
from ostraka.storage.log.wal import NEW_SEGMENT, segment_name
from ostraka.storage.rocks.files import MAX_SMALL_FLUSHED_FILES
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.table.backing import PREFIX_BYTES
from tests.stores import files_with_rows, needs_rocksdb

pytestmark = [pytest.mark.medium, pytest.mark.real("the files of a directory")]

LARGE = b"x" * 100_000


def run(directory, puts=(), value=b"v"):
    """Open the directory, and put these keys. Returns the number of entries that the engine got at the start."""

    async def main():
        async with DirectoryNode(directory) as node:
            status = node._server.group.status()
            for key in puts:
                await node.client().put(key, value)
            return status.last - status.first + 1

    return asyncio.run(main())


def keys(directory):
    with ostraka.connect(directory) as db:
        return {pair.key.decode() for pair in db.range(prefix="", keys_only=True).kvs}


def test_a_run_continues_the_log_and_skips_the_applied_entries(tmp_path):
    written = {f"k{number}" for number in range(50)}
    run(tmp_path, written)
    segment = tmp_path / segment_name(1)
    with segment.open("rb") as file:  # So a copy can't get the same inode.
        before = segment.stat().st_ino, file.read().rstrip(b"\0")
        assert run(tmp_path, ["last"]) < 10
        assert segment.stat().st_ino == before[0] and segment.read_bytes().startswith(before[1])
    assert keys(tmp_path) == {*written, "last"}


def test_the_log_still_rebuilds_a_damaged_store(tmp_path):
    for key in "abc":
        run(tmp_path, [key])
    for path in files_with_rows(tmp_path / "table"):
        path.write_bytes(bytes(path.stat().st_size))
    assert keys(tmp_path) == {*"abc"}


def test_a_copy_by_hard_links_keeps_its_log(tmp_path):
    data, link = tmp_path / "data", tmp_path / "link"
    run(data, ["a"])
    assert (data / NEW_SEGMENT).exists()
    link.hardlink_to(data / segment_name(1))
    before = link.read_bytes()
    run(data, ["b"])
    assert link.read_bytes() == before and keys(data) == {"a", "b"}


def test_old_segments_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "staggered_policy", lambda chance: FlushPolicy(segment_size=len(LARGE)))
    for _ in range(3):
        run(tmp_path, "abcde", LARGE)
    run(tmp_path)
    assert len(list(tmp_path.glob("wal-*"))) <= 3
    assert keys(tmp_path) == {*"abcde"}


@pytest.mark.slow
@needs_rocksdb
def test_small_files_are_merged(tmp_path):
    for number in range(40):
        with closing(RocksStore(tmp_path, lambda callback: None)) as store:
            store.use_newest_format()
            prefix = group_prefix(DEFAULT_GROUP).ljust(PREFIX_BYTES, b"\0")
            store.write({prefix + b"h%04d" % number: b"history", prefix + b"k": b"current"})
    assert len(files_with_rows(tmp_path)) <= MAX_SMALL_FLUSHED_FILES + 2
