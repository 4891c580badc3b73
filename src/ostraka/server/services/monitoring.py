"""Ostraka's Monitoring service: the status, events and measurements of all nodes, also while there is no leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import EVENTS, LOADS, NODES, SAMPLES
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.router import Methods
from ostraka.server.rpc.steps import Result


class Monitoring:
    """The Monitoring service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        records = self.member.records
        methods.unary(NODES, self.nodes, ServedBy.ALL)
        methods.unary(EVENTS, partial(_answer, records.events), ServedBy.ALL)
        methods.unary(SAMPLES, partial(_answer, records.samples), ServedBy.ALL)
        methods.unary(LOADS, partial(_answer, records.loads), ServedBy.ALL)

    def nodes(self, rpc: Rpc, ask: etcd.MonitoringRequest) -> Result:
        access = self.member.access
        for_root = not access.enabled or access.root_refusal(rpc.call) is None
        return _answer(partial(node_statuses, self.member, for_root), rpc, ask)


def _answer(read: Callable[[], object], rpc: Rpc, ask: etcd.MonitoringRequest) -> Result:
    return bytes(etcd.MonitoringResponse(json=msgspec.json.encode(read()).decode()).SerializeToString())
