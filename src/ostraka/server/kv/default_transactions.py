"""The methods Commit and Reserve in the default keyspace. Each call becomes one command."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import CommitDone, CommitTransaction, Failure, HasTransactions, ReadCurrent, ReserveKeys
from ostraka.database.commits import needs_space
from ostraka.database.error_messages import NO_TRANSACTIONS_YET
from ostraka.database.mvcc import decode_pair
from ostraka.node.keyspaces.reservations import Reservations
from ostraka.server.kv.default import propose_write, request_of
from ostraka.server.kv.levels import Levels
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import execute
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused, Result, Steps, Wait
from ostraka.translation.refusals import NO_SPACE, Refusal
from ostraka.translation.transactions import granted_keys, reserve_response
from ostraka.transport.http2.errors import Status

NO_SESSION: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the call names no sharded keyspace, and a commit in the default one needs a session: add the metadata of "
    "ostraka.v1.Sessions, and on a stream also a positive number to each commit; nothing was done",
)
_RUN: Final = "/ostraka.v1.Transactions/Run"


class DefaultTransactions:
    """Executes the checked requests of the Transactions service in the default keyspace."""

    def __init__(self, member: Member, reservations: Reservations) -> None:
        self._member: Final = member
        self._reservations: Final = reservations
        self._levels: Final = Levels(member)
        self._has_version = False

    def commit(self, rpc: Rpc, command: CommitTransaction, number: int) -> None:
        """Propose a commit in the caller's session. `number`: the request's number there, if it came on a stream."""
        is_streamed = rpc.call.head.path == _RUN
        request = request_of(rpc, command)
        if not request.client or (is_streamed and number < 1):
            raise CallRefused(NO_SESSION)
        self._require_version()
        if needs_space(command) and self._member.lacks_space(rpc.call, rpc.size):
            raise CallRefused(NO_SPACE)
        if is_streamed:
            request = replace(request, number=number, acked=number - 1)
        propose_write(rpc, self._reservations, command, request, CommitDone)

    def reserve(self, rpc: Rpc, command: ReserveKeys) -> Steps[Result]:
        """Propose a reservation, and answer when it is granted or has expired."""
        self._require_version()
        done = yield from execute(rpc, command)
        if isinstance(done, Failure):
            return done
        yield Wait(partial(self._reservations.when_granted, command.id), has_timeout=False)
        member = self._member  # During the wait, the user may have lost permissions, or a mirror may have begun.
        keys = [key for key in granted_keys(command) if member.access.read_refusal(rpc.call, key) is None]
        revision, rows = member.read(ReadCurrent([] if self._levels.is_incomplete(rpc.call.head) else keys))
        return reserve_response(member.packer, revision, pairs=[decode_pair(row) for row in rows if row is not None])

    def _require_version(self) -> None:
        """Refuse at once, with an error that clients retry. After a wait here, they could not know the outcome."""
        if not self._has_version:
            self._has_version = self._member.read(HasTransactions())
            if not self._has_version:
                raise CallRefused(NO_TRANSACTIONS_YET, error="NotExecuted")
