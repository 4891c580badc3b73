"""Ostraka's History service: the revision that a keyspace had at a time, and holds for backups."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.api.services import HOLD_HISTORY
from ostraka.database.commands import ReadStatus, TimeFound
from ostraka.database.features import Feature
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result, Steps


class History:
    """The History service of one node."""

    def register(self, methods: Methods) -> None:
        methods.unary("/ostraka.v1.History/Find", self.find)
        methods.unary(HOLD_HISTORY, self.hold)

    def find(self, rpc: Rpc, request: etcd.HistoryFindRequest) -> Steps[Result]:
        result = TimeFound(0, 0)
        if rpc.member.read(ReadStatus()).knows(Feature.TIME_MARKS):
            result = yield from rpc.keyspace.find_time(rpc, request.time)
        return bytes(etcd.HistoryFindResponse(revision=result.revision, time=result.time).SerializeToString())

    def hold(self, rpc: Rpc, request: etcd.HistoryHoldRequest) -> Steps[Result]:
        revision = yield from rpc.keyspace.hold_history(
            rpc, request.id, None if request.ends else max(request.revision, 0)
        )
        return bytes(etcd.HistoryHoldResponse(revision=revision).SerializeToString())
