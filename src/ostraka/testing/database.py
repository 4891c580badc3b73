"""The database that `ostraka.connect()` uses under pytest.

A program connects once, often while it is imported. So all tests of a run share one database, and it is emptied between
them. A new one for each test would take the sessions and revisions away from below the program's clients.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ostraka.connecting import connect

if TYPE_CHECKING:
    from ostraka.client import Client

CLEARING_TIMEOUT: Final = 60.0  # Seconds. A test may leave many keys.
_access: Final = os.access  # A suite that never connects may mock the file system, so that each path exists.


class TemporaryDatabase:
    """A database in a temporary directory. It starts at its first use."""

    def __init__(self) -> None:
        self._stack: Final = ExitStack()
        self._lock: Final = threading.Lock()
        self._client: Client | None = None
        # Most runs never connect, so nothing is created yet. Child processes need the name in advance.
        self.path: Final = Path(tempfile.gettempdir(), f"ostraka-{secrets.token_hex(8)}")
        self._stack.callback(shutil.rmtree, self.path, ignore_errors=True)

    def directory(self) -> Path:
        """Start the database, and return its path."""
        self._connect()
        return self.path

    def _connect(self) -> Client:
        from ostraka.embed.directory.clients import directories

        with self._lock:
            if self._client is None:
                self._stack.callback(directories.close, self.path)  # The program may never close its client.
                self._client = connect(self.path, timeout=CLEARING_TIMEOUT)
                self._stack.callback(self._client.close)
            return self._client

    def clear(self) -> None:
        """Delete the keys of all keyspaces and buckets, also if only a child process has connected."""
        if self._client is None and not _access(self.path, os.F_OK):
            return
        from ostraka.api import etcd

        client = self._connect()
        client.delete(prefix="")
        for each in client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces:
            with connect(self.path, keyspace=each.name, timeout=CLEARING_TIMEOUT) as sharded:
                sharded.delete(prefix="")
        for each in client.call("/ostraka.v1.Buckets/List", etcd.BucketListRequest()).buckets:
            bucket = client.bucket(each.name)
            for key, _ in bucket.scan():
                bucket.register(key).delete()  # A deletion is the same for all types.

    def close(self) -> None:
        self._stack.close()
