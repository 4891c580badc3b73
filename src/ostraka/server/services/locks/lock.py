"""etcd's Lock service: the owner of a name holds its lock (see `lock_queue`).

The trailer `ostraka-fencing-token` of a Lock reply holds the create revision of the lock's key, for which etcd's
message has no field. The holder passes this token to the guarded resource, which rejects a token lower than the last
one.
"""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer, varint
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import command_handler
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.services.locks.lock_call import LockCall
from ostraka.server.services.locks.lock_queue import LockQueue, LockWaiter
from ostraka.translation.locks import LOCK, UNLOCK, unlock_command, unlock_response
from ostraka.transport.http2.errors import Status


class Lock:
    """The Lock service of one member."""

    def __init__(self, queue: LockQueue) -> None:
        self.queue: Final = queue

    def register(self, methods: Methods) -> None:
        methods.unary(LOCK, self.lock)
        methods.unary(UNLOCK, command_handler(unlock_command, unlock_response, Status.UNKNOWN))

    def lock(self, rpc: Rpc, request: etcd.LockRequest) -> None:
        """Acquire a lock. The call is answered when the caller holds it."""
        LockCall(self.queue, rpc, _locked).acquire(request.name, request.lease, b"")


def _locked(packer: Packer, waiter: LockWaiter) -> bytes:
    return packer.header(waiter.granted_revision) + b"\x12" + varint(len(waiter.key)) + waiter.key
