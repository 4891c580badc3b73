"""Ostraka's Sessions service: a client numbers its requests, so that a repeated one is executed only once.

The session itself is replicated state: `database.sessions`. `calls.session_request` reads a call's session metadata.
"""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import varint
from ostraka.database.commands import Failure, RegisterSession, Reply, SessionBegun, encode
from ostraka.model.requests import Request
from ostraka.server.rpc.calls import PendingCall, finish, parse_request, refuse
from ostraka.server.rpc.member import Member
from ostraka.transport.http2.server import Router, ServerCall

_REGISTER: Final = "/ostraka.v1.Sessions/Register"


class Sessions:
    """The Sessions service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._tally: Final = member.tally(_REGISTER)

    def register(self, router: Router) -> None:
        router.unary(_REGISTER, self.begin)

    def begin(self, call: ServerCall, message: bytes) -> None:
        """Begin a session. A repeated call begins another one, which does no harm."""
        ask = parse_request(self.member, self._tally, call, etcd.RegisterRequest, message)
        if ask is None:
            return
        command = RegisterSession(ask.nonce)
        self.member.group.propose(Request(encode(command)), _Register(self.member, self._tally, call).answered)


class _Register(PendingCall):
    __slots__ = ()

    def replied(self, done: Reply) -> None:
        if isinstance(done, SessionBegun):
            finish(self.call, self.tally, self.member.packer.header(0) + b"\x10" + varint(done.client))
        else:
            assert isinstance(done, Failure), f"the machine answered a registration with {done}"
            refuse(self.call, self.tally, (done.code, done.message))
