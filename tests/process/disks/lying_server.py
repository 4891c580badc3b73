"""`ostraka` on a disk that skips one kind of sync but reports it as done. Used by test_syncs.py."""

from __future__ import annotations

import os
import sys
from functools import partial
from typing import Any

import msgspec

from ostraka.cli.__main__ import main
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.basics import flush_policy
from ostraka.server.basics.config import ServerConfig
from ostraka.server.process import main as program
from ostraka.storage.disk import ThreadDisk, _ThreadFile
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.rocks.store import RocksStore

SERVER = (sys.executable, "-P", __file__, "serve")
LEFT_OUT = "OSTRAKA_TEST_LEFT_OUT"
COMPACTS = "OSTRAKA_TEST_COMPACTS"
BEGINS_INDEX = "OSTRAKA_TEST_BEGINS_INDEX"
NO_MAINTENANCE = "OSTRAKA_TEST_NO_MAINTENANCE"
"""The member neither flushes its table nor notes the end of its log, however long it runs before a crash."""
SEGMENT_SIZE = 16 << 10


def nothing() -> None: ...


def leave_out(skipped: str) -> None:
    """Skip all syncs at this point from now on."""
    sync, flush = _ThreadFile.sync, _ThreadFile.flush
    sync_dir, flush_dir, flush_db = ThreadDisk.sync_dir, ThreadDisk.flush_dir, RocksStore._flush_db

    def lying_sync(file: Any, done: Any, point: str) -> None:
        file._disk.submit(nothing, done, point) if point == skipped else sync(file, done, point)

    def lying_sync_dir(disk: Any, done: Any, point: str) -> None:
        disk.submit(nothing, done, point) if point == skipped else sync_dir(disk, done, point)

    patched: Any = _ThreadFile
    patched.sync = lying_sync
    patched.flush = lambda file, point: None if point == skipped else flush(file, point)
    patched = ThreadDisk
    patched.sync_dir = lying_sync_dir
    patched.flush_dir = lambda disk, point: None if point == skipped else flush_dir(disk, point)
    patched = RocksStore
    patched._flush_db = lambda store: None if skipped == "table.flush" else flush_db(store)
    if skipped == "table.flush":
        from ostraka.storage.sqlite.store import SqliteStore  # Earlier releases run this program, too.

        patched = SqliteStore
        patched.flush = lambda store, done: store._post(partial(done, None))


def shrink(compacts: bool) -> None:
    """Make log segments small, and if `compacts` also keep few entries in the log."""
    serve: Any = program.serve
    intervals = {"flush_interval": 50 * MILLISECOND, "check_interval": 20 * MILLISECOND} if compacts else {}
    if NO_MAINTENANCE in os.environ:
        intervals = {"check_interval": 3600 * SECOND}
    patched: Any = flush_policy
    patched.FlushPolicy = partial(flush_policy.FlushPolicy, segment_size=SEGMENT_SIZE, log_per_snapshot=0, **intervals)

    def serve_small(config: ServerConfig, *arguments: Any) -> Any:
        settings = config.settings
        if compacts:
            settings = msgspec.structs.replace(settings, tail=5, compact_every=5, checkpoint_every=5)
        return serve(msgspec.structs.replace(config, settings=settings), *arguments)

    patched = program
    patched.serve = serve_small


if __name__ == "__main__":
    leave_out(os.environ.get(LEFT_OUT, ""))
    shrink(COMPACTS in os.environ)
    if BEGINS_INDEX in os.environ:  # The member then begins a small index.
        rocks_store.MISSES_BEFORE_INDEX, rocks_store.INDEX_PAGES = 0, 2
    sys.exit(main())
