"""etcd's Lock service: the owner of a name holds its lock (see `lock_queue`).

The trailer `ostraka-fencing-token` of a Lock reply holds the create revision of the lock's key, for which etcd's
message has no field. The holder passes this token to the guarded resource, which rejects a token lower than the last
one.
"""

from __future__ import annotations

from typing import Final

from ostraka.api.packing import Packer, varint
from ostraka.api.services import METHODS
from ostraka.server.rpc.calls import command_handler, parse_request
from ostraka.server.rpc.member import Member
from ostraka.server.services.locks.lock_queue import LockCall, LockQueue, LockWaiter
from ostraka.translation.locks import LOCK, UNLOCK, unlock_command, unlock_response
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall


class Lock:
    """The Lock service of one member."""

    def __init__(self, member: Member, queue: LockQueue) -> None:
        self.member: Final = member
        self.queue: Final = queue

    def register(self, router: Router) -> None:
        router.unary(LOCK, self.lock)
        router.unary(
            UNLOCK,
            command_handler(
                self.member, UNLOCK, METHODS[UNLOCK].request, unlock_command, unlock_response, Status.UNKNOWN
            ),
        )

    def lock(self, call: ServerCall, message: bytes) -> None:
        """Acquire a lock. The call is answered when the caller holds it."""
        tally = self.member.tally(LOCK)
        ask = parse_request(self.member, tally, call, METHODS[LOCK].request, message)
        if ask is not None:
            LockCall(self.member, self.queue, tally, call, _locked).acquire(ask.name, ask.lease, b"")


def _locked(packer: Packer, waiter: LockWaiter) -> bytes:
    return packer.header(waiter.granted_revision) + b"\x12" + varint(len(waiter.key)) + waiter.key
