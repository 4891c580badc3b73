"""Ostraka's Sessions service: a client numbers its requests, so that a repeated one is executed only once.

The session itself is replicated state: `database.sessions`. It belongs to the keyspace in which it began.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from ostraka.api.packing import varint
from ostraka.database.commands import Failure, RegisterSession, Txn
from ostraka.server.kv.sharded import packer_of, reply_of
from ostraka.server.kv.sharded_commands import work_of
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.rpc.steps import Propose, Result, Steps


class Sessions:
    """The Sessions service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary("/ostraka.v1.Sessions/Register", self.begin)

    def begin(self, rpc: Rpc, ask: Any) -> Steps[Result]:
        """Begin a session. A repeated call begins another one, which does no harm."""
        command = RegisterSession(ask.nonce)
        if rpc.keyspace is None:
            done = yield Propose(command)
        else:
            done = yield from reply_of(rpc, Txn(), partial(work_of, rpc, None, command))
        return done if isinstance(done, Failure) else packer_of(rpc).header(0) + b"\x10" + varint(done.client)
