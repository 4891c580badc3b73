"""The database that `ostraka.connect()` uses under pytest.

A program connects once, often while it is imported. So all tests of a run share one database, and it is emptied between
them. A new one for each test would take the sessions and revisions away from below the program's clients.
"""

from __future__ import annotations

import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ostraka.connecting import connect

if TYPE_CHECKING:
    from ostraka.client import Client

CLEARING_TIMEOUT: Final = 60.0  # Seconds. A test may leave many keys.


class TemporaryDatabase:
    """A database in a temporary directory. It starts at its first use."""

    def __init__(self) -> None:
        self._stack: Final = ExitStack()
        self._lock: Final = threading.Lock()
        self._directory: Path | None = None
        self._client: Client | None = None

    def directory(self) -> Path:
        from ostraka.embed.directory.clients import directories

        with self._lock:
            if self._directory is None:
                directory = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="ostraka-")))
                self._stack.callback(directories.close, directory)  # The program may never close its client.
                self._client = connect(directory, timeout=CLEARING_TIMEOUT)
                self._stack.callback(self._client.close)
                self._directory = directory
            return self._directory

    def clear(self) -> None:
        """Delete the keys of all keyspaces and buckets."""
        if (client := self._client) is None:
            return
        from ostraka.api import etcd

        client.delete(prefix="")
        for each in client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces:
            with connect(self._directory, keyspace=each.name, timeout=CLEARING_TIMEOUT) as sharded:
                sharded.delete(prefix="")
        for each in client.call("/ostraka.v1.Buckets/List", etcd.BucketListRequest()).buckets:
            bucket = client.bucket(each.name)
            for key, _ in bucket.scan():
                bucket.register(key).delete()  # A deletion is the same for all types.

    def close(self) -> None:
        self._stack.close()
