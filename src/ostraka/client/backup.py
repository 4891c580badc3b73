"""Saves a backup: a file in etcd's format with the state of one member."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import IO, Final

from ostraka.api import etcd
from ostraka.api.services import LEFT_OUT, LEFT_OUT_BUCKETS, UNCONFIRMED
from ostraka.client.connections.backoff import retry_overloaded
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.channel import Metadata
from ostraka.client.connections.endpoints import Endpoint
from ostraka.client.connections.login import Tokens, explain
from ostraka.client.connections.outcomes import error_of, is_retryable
from ostraka.errors import NotExecuted, Refused, Unavailable
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.paths import require_local
from ostraka.system.whole_files import WholeFile
from ostraka.text import escaping_logger
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.errors import Status

SNAPSHOT: Final = "/etcdserverpb.Maintenance/Snapshot"
DIGEST_BYTES: Final = 32  # The size of the SHA-256 at the end of the file.
NOT_CONFIRMED: Final = "it is unconfirmed, since one member alone has sent it: see `ostraka backup save --cluster-keys`"
_LEFT_OUT_KINDS: Final = {LEFT_OUT: "sharded keyspaces", LEFT_OUT_BUCKETS: "buckets"}

OnData = Callable[[int, int], None]
"""Gets the size of each received chunk, and the remaining size, in bytes."""

log = escaping_logger("ostraka.client")


async def save_backup(
    calls: Calls, path: str | os.PathLike[str], stale: bool = False, on_data: OnData = lambda size, remaining: None
) -> int:
    """Save a backup from one of the endpoints, and return its size in bytes.

    The file is written under a temporary name, and renamed when it is complete and durable. An existing file is
    replaced. Raises OstrakaError, OSError; Refused if the file would lack data, and the client names no keyspace.
    """
    with WholeFile(Path(require_local(os.fspath(path)))) as new:
        if calls.is_sharded:
            await calls._check_keyspace(calls.loop.time() + calls.timeout)
        level = Consistency.EVENTUAL if stale else Consistency.LINEARIZABLE
        try:
            trailers = await download_backup(calls, new.file, on_data, ((CONSISTENCY, level.value),))
        except NotExecuted as error:
            if stale or isinstance(error, Unavailable) or not is_retryable(error) or new.file.tell():
                raise
            raise type(error)(f"{error}. To save a state that may lack writes, give --stale or stale=True") from None
        missing = [f"the {kind} {trailers[name]}" for name, kind in _LEFT_OUT_KINDS.items() if name in trailers]
        if missing and not calls.keyspace:
            raise Refused(
                f"{path} was not saved, since it would lack {' and '.join(missing)}: save everything with "
                '`ostraka backup save`, or name one keyspace, as in `--keyspace default` or Client(keyspace="default")'
            )
        if UNCONFIRMED in trailers:
            log.warning("%s: %s", path, NOT_CONFIRMED)
        return await asyncio.to_thread(new.finish)


async def download_backup(
    calls: Calls, file: IO[bytes], on_data: OnData = lambda size, remaining: None, metadata: Metadata = ()
) -> Mapping[str, str]:
    """Write a backup to an empty file, and return the server's metadata after it. Raises OstrakaError, OSError."""
    # A member that sends too many backups refuses before it sends any data.
    return await retry_overloaded(partial(_download_as_user, calls, file, on_data, metadata), calls.timeout)


async def _download_as_user(
    calls: Calls, file: IO[bytes], on_data: OnData, metadata: Metadata, timeout: float
) -> Mapping[str, str]:
    tokens, others = Tokens(calls, SNAPSHOT), len(calls.endpoints.each) - 1
    failed: Endpoint | None = None
    while True:
        deadline = calls.loop.time() + timeout
        sent = calls.sign_call(SNAPSHOT, b"", (*await tokens.next(deadline), *metadata))
        endpoint = await calls.endpoints.next(calls.loop, deadline, failed)
        try:
            return await _download(calls, file, endpoint, sent, on_data)
        except Refused as error:
            if not tokens.renew(error):  # A token is refused before any data is sent.
                raise explain(error, calls.login, SNAPSHOT, None) from None
        except NotExecuted as error:  # This member may be cut off from the others.
            if not others or not is_retryable(error) or file.tell():
                raise
            failed, others = endpoint, others - 1


async def _download(
    calls: Calls, file: IO[bytes], endpoint: Endpoint, metadata: Metadata, on_data: OnData
) -> Mapping[str, str]:
    assert endpoint.channel is not None, "`next` returns connected endpoints"
    receiver = _Receiver(file, calls.loop.create_future(), on_data)
    call = endpoint.channel.stream(SNAPSHOT, receiver, metadata)
    call.send(etcd.SnapshotRequest().SerializeToString())
    call.half_close()
    try:
        outcome = await receiver.outcome
    finally:
        call.cancel()
    if outcome.status != Status.OK:
        raise error_of(endpoint.name, outcome, writes=False)
    if not receiver.is_intact():
        raise NotExecuted(f"{endpoint.name}: the backup was damaged in transit, and is not saved: try again")
    return outcome.trailers


class _Receiver:
    """Writes the received data to a file, and computes its hash."""

    def __init__(self, file: IO[bytes], outcome: asyncio.Future[Outcome], on_data: OnData) -> None:
        self._on_data: Final = on_data
        self.outcome: Final = outcome
        self._file: Final = file
        self._digest: Final = sha256()
        self._end = b""  # The last bytes, which are the hash of all others if no more bytes follow.

    def is_intact(self) -> bool:
        """True if the data ends with its hash."""
        return self._end == self._digest.digest()

    def on_message(self, message: bytes) -> None:
        if self.outcome.done():
            return
        response = etcd.SnapshotResponse.FromString(message)
        data = response.blob
        try:
            self._file.write(data)
            self._on_data(len(data), response.remaining_bytes)
        except OSError as error:
            self.outcome.set_exception(error)
            return
        data = self._end + data
        self._digest.update(data[:-DIGEST_BYTES])
        self._end = data[-DIGEST_BYTES:]

    def on_end(self, outcome: Outcome) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)

    def on_drained(self) -> None:
        """Do nothing: the request is short."""
