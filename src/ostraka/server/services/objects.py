"""Ostraka's Objects service. The program that embeds the member answers it: see `embed.calling.service`."""

from __future__ import annotations

from collections.abc import Callable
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

    def __init__(self) -> None:
        self.answer: Callable[[Rpc, etcd.ObjectCallRequest], object] | None = None  # The program sets it.

    def register(self, methods: Methods) -> None:
        methods.unary("/ostraka.v1.Objects/Call", self.call)

    def call(self, rpc: Rpc, request: etcd.ObjectCallRequest) -> object:
        member = rpc.member
        if self.answer is None:
            return (member.access.identity_refusal(rpc.call) if member.access.enabled else None) or NO_OBJECTS
        return self.answer(rpc, request)
