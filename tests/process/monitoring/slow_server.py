"""`ostraka` whose disk and connections to other members are slow while a file exists. Used by test_alerts.py."""

from __future__ import annotations

import os
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

from ostraka.cli.__main__ import main
from ostraka.model.ids import SECOND
from ostraka.node.basics import flush_policy
from ostraka.storage import disk
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.sqlite.writer import Writer
from ostraka.system import files
from ostraka.transport.peers import peer_connection

SLOW_FILE: Final = "OSTRAKA_TEST_SLOW"
"""The environment variable with the path of the file."""
DELAY: Final = 0.6  # Seconds of each sync, flush and round trip.


def slow_down(file: Path) -> None:
    """While the file exists, delay syncs of the log and flushes of the table, and report slow connections."""
    fsync, round_trip_time = files.sync_data, peer_connection.round_trip_time

    def slow_fsync(descriptor: int) -> None:
        time.sleep(DELAY * file.exists())
        fsync(descriptor)

    def slowed(flush: Any) -> Any:
        def slow_flush(*arguments: Any) -> None:
            time.sleep(DELAY * file.exists())
            flush(*arguments)

        return slow_flush

    patched: Any = disk
    patched.sync_data = slow_fsync
    patched = files
    patched._DSYNC = 0  # So that each write uses `sync_data`.
    patched = RocksStore
    patched._flush_db = slowed(RocksStore._flush_db)
    patched = Writer
    patched._write = slowed(Writer._write)
    patched = peer_connection
    patched.round_trip_time = lambda connection: DELAY if file.exists() else round_trip_time(connection)
    patched = flush_policy
    patched.FlushPolicy = partial(flush_policy.FlushPolicy, flush_interval=SECOND // 2, check_interval=SECOND // 2)


if __name__ == "__main__":
    slow_down(Path(os.environ[SLOW_FILE]))
    sys.exit(main())
