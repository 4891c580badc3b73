"""Ostraka's Objects service. The program that embeds the member answers it: see `embed.calling.service`."""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.pipeline import Methods
from ostraka.transport.http2.errors import Status

NO_OBJECTS: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: this node has no replicated objects: connect to a program that passes them to Node; nothing was done",
)


class Objects:
    """The Objects service of one member."""

    def register(self, methods: Methods) -> None:
        methods.unary("/ostraka.v1.Objects/Call", self.call)

    def call(self, rpc: Rpc, request: etcd.ObjectCallRequest) -> object:
        member = rpc.member
        if member.call_object is None:
            return (member.access.identity_refusal(rpc.call) if member.access.enabled else None) or NO_OBJECTS
        return member.call_object(rpc, request)
