"""The backup of a sharded keyspace on a node that lacks replicas: it reads all keys, and passes them to the process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from ostraka.backup.pages import REQUEST, framed
from ostraka.errors import OstrakaError
from ostraka.node.keyspaces.open_keyspace import OpenKeyspace
from ostraka.server.tasks.backup_process import BackupProcess
from ostraka.sharding.commands import FoundAt, ReadLeases, Timestamp, encode
from ostraka.sharding.reads import read_page
from ostraka.sharding.steps import ask

PAGE_ATTEMPTS: Final = 3
"""Number of attempts to read one page, so that an election does not end a long backup."""


class KeyspaceBackup(BackupProcess):
    """A backup whose process gets the leases, and the keys at a timestamp: see `export_keyspace.ReceivedKeys`."""

    def __init__(
        self,
        keyspace: OpenKeyspace,
        timestamp: Timestamp,
        module: str,
        arguments: Sequence[str],
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
    ) -> None:
        super().__init__(module, arguments, partial(self._received, on_data), on_end, has_input=True)
        self._keyspace: Final = keyspace
        self._timestamp: Final = timestamp
        self._next: bytes | None = b""  # The first key of the next page. None: all keys are read.
        self._has_sent_leases = self._has_sent_all = False

    def _received(self, on_data: Callable[[bytes], None], output: bytes) -> None:
        if self._has_sent_all or output != REQUEST:
            on_data(output)
        elif self._next is None:
            self._has_sent_all = True
            self.write(framed(b""))
        else:
            self._read(self._next, 1)

    def _read(self, start: bytes, attempt: int) -> None:
        def answered(page: Any, error: OstrakaError | None) -> None:
            if self._stopped:
                return
            if isinstance(page, FoundAt):
                self._next = page.next or None
                self.write(framed(encode(page.kvs)))
            elif isinstance(page, dict):
                self._has_sent_leases = True
                self.write(framed(encode(page)))
            elif page is None and attempt < PAGE_ATTEMPTS:
                self._read(start, attempt + 1)
            else:
                self.stop()
                self._on_end(f"{error if page is None else page.message}: try again")

        ledger = self._keyspace.keyspace.ledger
        work = read_page(ledger, start, self._timestamp) if self._has_sent_leases else ask(ledger, ReadLeases(None))
        self._keyspace.run(work, answered)
