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
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ostraka.connecting import connect

if TYPE_CHECKING:
    from ostraka.client import Bucket, Client

CLEARING_TIMEOUT: Final = 60.0  # Seconds. A test may leave many keys.
_access: Final = os.access  # A suite that never connects may mock the file system, so that each path exists.


class StoredKey(NamedTuple):
    """A key in the database."""

    place: str  # The name of its keyspace or bucket.
    key: bytes
    revision: int  # That of its last write. 0 in a bucket.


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
        from ostraka.embed.directory.node import creation_log

        with self._lock:
            if self._client is None:
                self._stack.callback(directories.close, self.path)  # The program may never close its client.
                # This database is meant to be new, and a test may assert that nothing is logged.
                creation_log.addFilter(lambda record: record.args != (self.path,))
                self._client = connect(self.path, timeout=CLEARING_TIMEOUT)
                self._stack.callback(self._client.close)
            return self._client

    @property
    def is_used(self) -> bool:
        """True if this process or a child has connected."""
        return self._client is not None or _access(self.path, os.F_OK)

    def contents(self) -> set[StoredKey]:
        """The keys of all keyspaces and buckets."""
        if not self.is_used:
            return set()
        keys = set()
        for name, keyspace in _keyspaces(self._connect()):
            keys |= {StoredKey(name, pair.key, pair.mod_revision) for pair in keyspace.scan(prefix="", keys_only=True)}
        for name, bucket in _buckets(self._connect()):
            keys |= {StoredKey(name, key, 0) for key, _ in bucket.scan()}
        return keys

    def clear(self) -> None:
        """Delete the keys of all keyspaces and buckets."""
        if self.is_used:
            delete_all_keys(self._connect())

    def close(self) -> None:
        self._stack.close()


def delete_all_keys(client: Client) -> None:
    """Delete the keys of all keyspaces and buckets."""
    for _, keyspace in _keyspaces(client):
        if keyspace.range(prefix="", count_only=True).count:
            with keyspace.session() as session:  # A session repeats the call if a leader changes.
                session.delete("\0", "\0")
    for _, bucket in _buckets(client):
        for key, _ in bucket.scan():
            bucket.register(key).delete()  # A deletion is the same for all types.


def _keyspaces(client: Client) -> Iterator[tuple[str, Client]]:
    from ostraka.api import etcd
    from ostraka.client.access import another_client

    yield "", client
    for listed in client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces:
        with another_client(client, keyspace=listed.name, timeout=CLEARING_TIMEOUT) as sharded:
            yield listed.name, sharded


def _buckets(client: Client) -> Iterator[tuple[str, Bucket]]:
    from ostraka.api import etcd

    for listed in client.call("/ostraka.v1.Buckets/List", etcd.BucketListRequest()).buckets:
        yield listed.name, client.bucket(listed.name)
