"""Ostraka's Transactions service: commits the interactive transactions of clients on sharded keyspaces.

The client reads with `KV/Range`, and remembers what it has read and will write. So the server has no state of a
transaction before its `Commit`. A stream of `Run` takes the requests of both methods.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from ostraka.api import etcd
from ostraka.api.packing import Packer, varint
from ostraka.database.commands import DeleteRange, Range, Reply, Txn
from ostraka.database.error_messages import EMPTY_KEY
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.server.rpc.calls import Tally, parse_message, parse_request, refuse
from ostraka.server.rpc.keyspace_calls import ShardedHandler, StreamOpener, UserCall
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.unimplemented import UnimplementedMethod
from ostraka.sharding.commands import ExecutedBefore, KeyRange, Write
from ostraka.sharding.coordinator import Committed
from ostraka.sharding.permissions import permitted, permitted_before, refuse_request
from ostraka.sharding.reservations import Reservation, end_and_commit, reserve
from ostraka.sharding.steps import Work
from ostraka.translation.parsing import CommitFields, parse_commit, parse_run_request
from ostraka.translation.refusals import NO_SPACE, SERVER_STOPPED, TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Receiver, Route, Router, ServerCall, ServerConnection
from ostraka.transport.http2.stream import CLOSED

if TYPE_CHECKING:
    from ostraka.node.keyspaces.sharded import OpenKeyspace

REQUEST_ID_BYTES: Final = 16

NO_KEYSPACE: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the call names no sharded keyspace: add the metadata ostraka-keyspace with its name, or use KV/Txn in "
    "the default keyspace; nothing was done",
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
EARLIER_KEYSPACE: Final[Refusal] = (
    Status.NOT_FOUND,
    "ostraka: the transaction has read from a deleted keyspace of this name: run it again; nothing was done",
)

NO_REQUEST: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: this message of Run has neither the field range nor the field commit; it changed nothing",
)
_RUN_FIELDS: Final = {"range": 1, "commit": 2}
_RUN_METHODS: Final = {1: "/etcdserverpb.KV/Range", 2: "/ostraka.v1.Transactions/Commit"}
"""The fields of `RunRequest` by name, and the method for each. Responses have the same fields in `RunResponse`."""
_ERROR: Final = 3  # The number of the field error in `RunResponse`.


class Transactions:
    """The Transactions service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._tally: Final = member.tally("/ostraka.v1.Transactions/Commit")
        self._reserve: Final = member.tally("/ostraka.v1.Transactions/Reserve")
        self.run_tally: Final = member.tally("/ostraka.v1.Transactions/Run")
        self.open_runs: Final[dict[_Run, None]] = {}
        member.on_stop.append(self._stop)

    def register(self, router: Router) -> None:
        for tally in (self._tally, self._reserve):
            router.unary(tally.path, partial(self.refuse_default, tally))
        router.stream(self.run_tally.path, UnimplementedMethod(self.member, self.run_tally.path, NO_KEYSPACE[1]).refuse)

    def handlers(self) -> dict[str, ShardedHandler]:
        """The handler of each method on sharded keyspaces, by its path."""
        return {self._tally.path: self.commit, self._reserve.path: self.reserve}

    def streams(self, handlers: Mapping[str, ShardedHandler]) -> dict[str, StreamOpener]:
        """The opener of each streaming method on sharded keyspaces. `handlers`: the handlers of unary methods."""

        def open_run(keyspace: OpenKeyspace, call: ServerCall) -> Receiver:
            return _Run(self, keyspace, call, handlers)

        return {self.run_tally.path: open_run}

    def _stop(self) -> None:
        for run in list(self.open_runs):
            run.end_if_idle()

    def refuse_default(self, tally: Tally, call: ServerCall, message: bytes) -> None:
        """Refuse a call that names no sharded keyspace."""
        tally.started += 1
        refuse(call, tally, NO_KEYSPACE)

    def commit(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Commit a transaction if the keys that it has read are unchanged."""
        ask = parse_commit(message)
        if ask is None:
            parsed = parse_request(self.member, self._tally, call, etcd.CommitRequest, message)
            if parsed is None:
                return
            ask = _fields(parsed)
            refusal = None
        else:
            self._tally.started += 1
            refusal = self.member.admission_refusal(call)
        refusal = refusal or self._refusal(keyspace, call, ask, message)
        if refusal is not None:
            refuse(call, self._tally, refusal)
            return
        coordinator = keyspace.coordinator

        def begin(version: int) -> Work[Committed]:
            committing = coordinator.commit(
                ask.revision, ask.reads, ask.writes, ask.request, ask.first_revision, bool(ask.reservation)
            )
            if ask.reservation:
                committing = end_and_commit(coordinator, ask.reservation, ask.request, ask.revision, committing)
            return permitted(coordinator.ledger, version, committing)

        def check() -> Refusal | None:
            return self._permission_refusal(keyspace, call, ask.reads, ask.writes)

        _Commit(self.member, self._tally, call, ask).begin(keyspace, check, begin)

    def reserve(self, keyspace: OpenKeyspace, call: ServerCall, message: bytes) -> None:
        """Lock the keys of a transaction that has had several conflicts, before it reads them."""
        ask = parse_request(self.member, self._reserve, call, etcd.ReserveRequest, message)
        if ask is None:
            return
        reads, writes = [*map(_key_range, ask.reads)], [Write(key, b"", 0) for key in ask.writes]
        refusal = self._request_refusal(ask, message, reads, writes)
        if refusal is not None:
            refuse(call, self._reserve, refusal)
            return
        coordinator = keyspace.coordinator

        def begin(version: int) -> Work[Reservation]:
            reserving = reserve(coordinator, reads, ask.writes, ask.request, ask.first_revision)
            return permitted_before(coordinator.ledger, version, reserving)

        check = partial(self._permission_refusal, keyspace, call, reads, writes)
        UserCall(self.member, self._reserve, call, _reserve_response, writes=False).begin(keyspace, check, begin)

    def _permission_refusal(
        self,
        keyspace: OpenKeyspace,
        call: ServerCall,
        reads: Iterable[KeyRange],
        writes: Iterable[Write | DeleteRange],
    ) -> Refusal | None:
        """Require the permissions to read and write these ranges."""
        if not self.member.access.enabled:
            return None
        operations: tuple[Range | DeleteRange, ...] = (
            *[Range(start, b"" if end == start + b"\0" else end or b"\0") for start, end in reads],
            *[each if isinstance(each, DeleteRange) else DeleteRange(each.key) for each in writes],
        )
        return self.member.access.command_refusal(call, Txn((), operations), keyspace.keyspace.name)

    def _refusal(self, keyspace: OpenKeyspace, call: ServerCall, ask: CommitFields, message: bytes) -> Refusal | None:
        """The reason to refuse this commit, or None."""
        refusal = self._request_refusal(ask, message, ask.reads, ask.writes)
        if refusal is not None:
            return refusal
        if min(ask.revision, ask.reservation) < 0 or (ask.reads and not ask.revision):
            return INVALID_REVISION
        if 0 < ask.revision < keyspace.first_revision:
            return EARLIER_KEYSPACE
        if self.member.full_members or self.member.quota:
            puts = [each for each in ask.writes if isinstance(each, Write) and each.value is not None]
            if puts and self.member.lacks_space(call, sum([len(each.key) + len(each.value or b"") for each in puts])):
                return NO_SPACE
        return None

    def _request_refusal(
        self, ask: Any, message: bytes, reads: Iterable[KeyRange], writes: Iterable[Write | DeleteRange]
    ) -> Refusal | None:
        """The reason to refuse a request to commit or to reserve these keys, or None."""
        if len(message) > self.member.max_request_bytes:
            return TOO_LARGE
        if len(ask.request) != REQUEST_ID_BYTES:
            return INVALID_REQUEST_ID
        if ask.first_revision < 0:
            return INVALID_REVISION
        keys = [each.start for each in reads]
        keys += [each.key for each in writes]
        return None if all(keys) else (EMPTY_KEY.code, EMPTY_KEY.message)


class _Commit(UserCall):
    """A call of `Commit`."""

    __slots__ = ("ask",)

    def __init__(self, member: Member, tally: Tally, call: ServerCall, ask: CommitFields) -> None:
        super().__init__(member, tally, call, _response, writes=True)
        self.ask = ask

    def denied(self, refusal: Refusal) -> None:
        """Refuse the commit, unless an earlier call has executed it before its user lost the permission."""
        ask, version = self.ask, self.member.access.state.version
        if refusal[0] != Status.PERMISSION_DENIED or not version:
            super().denied(refusal)
            return
        refusing = refuse_request(
            self.keyspace.coordinator.ledger, version, ask.request, ask.first_revision or ask.revision
        )
        self.keyspace.run(refusing, partial(self.call.attempt, self._refused, refusal), self.abort)

    def _refused(self, refusal: Refusal, found: Reply | None, error: OstrakaError | None) -> None:
        if isinstance(found, ExecutedBefore):
            self._done(self.keyspace, Committed(found.timestamp), None)
        elif error is not None or found is not None:
            self._done(self.keyspace, None, error or OutcomeUnknown("the transaction may have been executed"))
        elif not self.ended():
            self.refuse(refusal)


class _Run:
    """A stream of `Run`, which serves one request after the other. Implements `Receiver`."""

    def __init__(
        self, service: Transactions, keyspace: OpenKeyspace, call: ServerCall, handlers: Mapping[str, ShardedHandler]
    ) -> None:
        self.call: Final = call
        self._service: Final = service
        self._keyspace: Final = keyspace
        # The method for each field of `RunRequest`.
        self._routes: Final = {
            field: Route(partial(handlers[path], keyspace), None) for field, path in _RUN_METHODS.items()
        }
        self._request: _RunRequest | None = None  # The request that is being served.
        service.run_tally.started += 1
        service.open_runs[self] = None

    def on_message(self, message: bytes) -> None:
        """Pass a request to the handler of its method. The stream ends if its keyspace was deleted."""
        if self._keyspace.is_deleted:  # There may be a new one with the same name.
            deleted = self._keyspace.keyspace.name
            self.end((Status.NOT_FOUND, f"ostraka: the keyspace {deleted} was deleted; nothing was done"))
            return
        found = parse_run_request(message)
        if found is None:
            ask = parse_message(etcd.RunRequest, message, self.end)
            if ask is None:
                return
            name = ask.WhichOneof("request")
            if name is None:
                self.end(NO_REQUEST)
                return
            found = _RUN_FIELDS[name], getattr(ask, name).SerializeToString()
        field, request = found
        self.call.pause()  # Until this request has its response.
        self.call.connection.now = self._service.member.host.clock.now()  # The request may have waited for long.
        self._request = _RunRequest(self, field, self._routes[field])
        self._request.handle_in_turn(request)

    def respond(self, response: bytes) -> None:
        """Send the response to the present request, and allow the next one."""
        self._request = None
        self.call.send(response)
        if self._service.member.is_stopping:
            self.end_if_idle()
        else:
            self.on_drained()

    def end_if_idle(self) -> None:
        """End the stream, since this member is about to stop. A request under way first gets its response."""
        if self._request is None:
            self.end(SERVER_STOPPED)

    def on_drained(self) -> None:
        """Receive the next request, if the earlier responses are sent."""
        if self._request is None and not self.call.unsent:
            self.call.resume()

    def on_half_close(self) -> None:
        """End the stream. The client sends no more requests, and all have their responses."""
        self._service.run_tally.handled[Status.OK] += 1
        self._close()
        self.call.finish()

    def on_cancel(self) -> None:
        """Close the stream, since the client is gone."""
        if self in self._service.open_runs:
            self._service.run_tally.handled[Status.CANCELLED] += 1
            self._close()

    def end(self, refusal: Refusal) -> None:
        """End the stream with this error."""
        self._close()
        refuse(self.call, self._service.run_tally, refusal)

    def _close(self) -> None:
        self._service.open_runs.pop(self, None)
        if self._request is not None:
            self._request.close()
            self._request = None


class _RunRequest(ServerCall):
    """A request on a stream of `Run`, in the form of a unary call, so that its method's handler can answer it."""

    __slots__ = ("_field", "_run")

    def __init__(self, run: _Run, field: int, route: Route) -> None:
        """`field`: the number of the request's field in `RunRequest`, and of the response's in `RunResponse`."""
        stream = run.call
        super().__init__(cast(ServerConnection, stream.connection), stream.id, stream.head, None, route)
        self._run = run
        self._field = field

    def close(self) -> None:
        """End the call, so that the next large request can begin."""
        self.state = CLOSED
        if self.inbox is not None:
            self.inbox.answered()

    def reply(self, message: bytes) -> None:
        self._respond(self._field, message)

    def finish(self, status: int = 0, message: str = "", trailers: Iterable[tuple[str, str]] = ()) -> None:
        error = etcd.RunError(code=status, message=message, detail=dict(trailers).get("ostraka-detail", ""))
        self._respond(_ERROR, error.SerializeToString())

    def _respond(self, field: int, message: bytes) -> None:
        if not self.over:
            self.close()
            self._run.respond(bytes((field << 3 | 2,)) + varint(len(message)) + message)


def _fields(ask: Any) -> CommitFields:
    """The fields of an `ostraka.v1.CommitRequest` that protobuf has parsed."""
    reads, writes = [*map(_key_range, ask.reads)], [*map(_write, ask.writes)]
    return CommitFields(ask.revision, ask.first_revision, ask.request, reads, writes, ask.reservation)


def _key_range(ask: Any) -> KeyRange:
    """The range of an `ostraka.v1.KeyRange`, which has the form of etcd's ranges."""
    if not ask.range_end:
        return KeyRange(ask.key, ask.key + b"\0")
    return KeyRange(ask.key, b"" if ask.range_end == b"\0" else ask.range_end)


def _write(ask: Any) -> Write | DeleteRange:
    if ask.range_end and ask.delete:
        return DeleteRange(ask.key, ask.range_end)
    return Write(ask.key, None if ask.delete else ask.value, 0)


def _response(packer: Packer, done: Committed) -> bytes:
    return packer.header(done.timestamp)


def _reserve_response(packer: Packer, held: Reservation) -> bytes:
    return packer.header(held.snapshot) + bytes(etcd.ReserveResponse(reservation=held.start).SerializeToString())
