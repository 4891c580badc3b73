"""Ostraka's Transactions service: commits the interactive transactions of clients.

The client reads with `KV/Range`, and remembers what it has read and will write. So the server has no state of a
transaction before its `Commit`. A stream of `Run` takes the requests of both methods: see `transaction_stream`.

This module checks the requests. Their keyspace executes them: see `services.keyspaces.default` and
`sharding.transactions`.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.database.commands import DeleteRange
from ostraka.database.error_messages import EMPTY_KEY
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Result, Steps
from ostraka.server.services.kv.transaction_stream import RunStream
from ostraka.server.services.sharding.kv import find_earlier_commit
from ostraka.sharding.commands import KeyRange, Write, value_with
from ostraka.translation.parsing import CommitFields, parse_commit
from ostraka.translation.refusals import Refusal
from ostraka.translation.transactions import reserve_of
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver

REQUEST_ID_BYTES: Final = 16

ONLY_IN_DEFAULT: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: a write in a sharded keyspace can't add: read the key, and put the sum; nothing was done",
)
INVALID_REQUEST_ID: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the field request must be a random id of {REQUEST_ID_BYTES} bytes, the same in all attempts; nothing "
    "was done",
)
INVALID_REVISION: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: revisions and reservations can't be negative, and a transaction that has read needs the revision of its "
    "first read; nothing was done",
)
MAX_CHEAP_COMMIT_BYTES: Final = 2 << 10


class Transactions:
    """The Transactions service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.open_runs: Final[dict[RunStream, None]] = {}
        member.on_stop.append(self._stop)

    def register(self, methods: Methods) -> None:
        # The parser depends on the keyspace.
        methods.unary(
            "/ostraka.v1.Transactions/Commit",
            self.commit,
            parse=bytes,
            find_earlier_result=find_earlier_commit,
            may_be_costly=lambda message: len(message) > MAX_CHEAP_COMMIT_BYTES,
        )
        methods.unary("/ostraka.v1.Transactions/Reserve", self.reserve)
        methods.stream("/ostraka.v1.Transactions/Run", partial(self.run, methods), ServedBy.ALL)

    def _stop(self) -> None:
        for run in list(self.open_runs):
            run.end_if_idle()

    def run(self, methods: Methods, rpc: Rpc) -> Receiver:
        """Serve a stream of reads and commits."""
        return RunStream(rpc, methods, self.open_runs)

    def commit(self, rpc: Rpc, message: bytes) -> Result | Steps[Result]:
        """Commit a transaction if the keys that it has read are unchanged."""
        rpc.check_size()
        return rpc.keyspace.commit(rpc, message)

    def reserve(self, rpc: Rpc, request: etcd.ReserveRequest) -> Result | Steps[Result]:
        """Reserve the keys of a transaction that has had conflicts, before it reads them."""
        rpc.check_size()
        _check_attempt(request)
        _check_keys(*reserved_keys(request))
        return rpc.keyspace.reserve(rpc, request, reserve_of(request))


def parse_sharded_commit(message: bytes) -> CommitFields:
    """Parse and check an `ostraka.v1.CommitRequest` for a sharded keyspace. Raises DecodeError or CallRefused."""
    request = parse_commit(message) or _fields(etcd.CommitRequest.FromString(message))
    check_commit(request)
    _check_keys(request.reads, request.writes)
    return request


def reserved_keys(request: etcd.ReserveRequest) -> tuple[list[KeyRange], list[Write]]:
    """The ranges that a transaction reserves for reading, and the keys that it reserves for writing."""
    return [*map(_key_range, request.reads)], [Write(key, b"", 0) for key in request.writes]


def check_commit(request: CommitFields | etcd.CommitRequest) -> None:
    """Raise CallRefused if a request to commit has an invalid id, revision or reservation."""
    _check_attempt(request)
    if request.revision < 0 or request.reservation < 0 or (not request.revision and request.reads):
        raise CallRefused(INVALID_REVISION)


def _check_attempt(request: CommitFields | etcd.CommitRequest | etcd.ReserveRequest) -> None:
    """Raise CallRefused if a request to commit or to reserve has an invalid id or age."""
    if len(request.request) != REQUEST_ID_BYTES:
        raise CallRefused(INVALID_REQUEST_ID)
    if request.first_revision < 0:
        raise CallRefused(INVALID_REVISION)


def _check_keys(reads: Iterable[KeyRange], writes: Iterable[Write | DeleteRange]) -> None:
    if not (all(read.start for read in reads) and all(write.key for write in writes)):
        raise CallRefused(EMPTY_KEY)


def _fields(request: etcd.CommitRequest) -> CommitFields:
    """The fields of an `ostraka.v1.CommitRequest` that protobuf has parsed."""
    reads, writes = [*map(_key_range, request.reads)], [*map(_write, request.writes)]
    return CommitFields(request.revision, request.first_revision, request.request, reads, writes, request.reservation)


def _key_range(request: etcd.KeyRange) -> KeyRange:
    """The range of an `ostraka.v1.KeyRange`, which has the form of etcd's ranges."""
    if not request.range_end:
        return KeyRange(request.key, request.key + b"\0")
    return KeyRange(request.key, b"" if request.range_end == b"\0" else request.range_end)


def _write(request: etcd.Write) -> Write | DeleteRange:
    if request.add:
        raise CallRefused(ONLY_IN_DEFAULT)
    if request.range_end and request.delete:
        return DeleteRange(request.key, request.range_end)
    return Write(request.key, None if request.delete else value_with(request.value, request.lease), 0)
