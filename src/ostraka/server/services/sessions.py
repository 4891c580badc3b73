"""Ostraka's Sessions service: a client numbers its requests, so that a repeated one is executed only once.

The session itself is replicated state: `database.sessions`. It belongs to the keyspace in which it began.
"""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.api.packing import varint
from ostraka.database.commands import Failure, RegisterSession, SessionBegun
from ostraka.database.sessions import BRIEF_NONCE
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result, Steps


class Sessions:
    """The Sessions service of one member."""

    def register(self, methods: Methods) -> None:
        methods.unary("/ostraka.v1.Sessions/Register", self.begin)

    def begin(self, rpc: Rpc, request: etcd.RegisterRequest) -> Steps[Result]:
        """Begin a session. A repeated call begins another one, which does no harm."""
        nonce = request.nonce % BRIEF_NONCE + (BRIEF_NONCE if request.is_brief else 0)
        done: SessionBegun | Failure = yield from rpc.keyspace.execute(rpc, RegisterSession(nonce))
        return done if isinstance(done, Failure) else rpc.keyspace.packer.header(0) + b"\x10" + varint(done.client)
