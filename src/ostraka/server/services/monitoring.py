"""Ostraka's Monitoring service: the status, events and measurements of all nodes, also while there is no leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from ipaddress import IPv6Address, ip_address
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import CALLERS, CAP, EVENTS, LOADS, NODES, SAMPLES, Callers, Cap
from ostraka.database.cluster.caps import ListCaps
from ostraka.database.commands import CapCaller, Code, Failure, Reply
from ostraka.database.features import Feature
from ostraka.node.scheduling.accounts import ADDRESS, USER
from ostraka.server.monitoring.status import node_statuses
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import read_index_for_root, wait_for_feature
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Propose, Result, Steps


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
        methods.unary(CALLERS, partial(_answer, self._callers), ServedBy.ALL)
        methods.unary(CAP, self.cap)

    def nodes(self, rpc: Rpc, request: etcd.MonitoringRequest) -> Result:
        access = self.member.access
        for_root = not access.enabled or access.root_refusal(rpc.call) is None
        return _answer(partial(node_statuses, self.member, for_root), rpc, request)

    def cap(self, rpc: Rpc, request: etcd.CapRequest) -> Steps[Result]:
        """Set or lift the cap of a user or an address."""
        if refused := (yield from wait_for_feature(rpc, Feature.CAPS)):
            return refused
        rpc.check_size()
        yield from read_index_for_root(rpc)
        if request.kind not in (USER, ADDRESS) or request.percent > 100:
            raise _invalid("give the kind user or address, and at most 100 percent")
        access = self.member.access
        if request.kind == USER and request.percent and not (access.enabled and access.state.user(request.name)):
            raise _invalid("there is no such user, or users are not enabled: `ostraka top` lists the callers")
        done: Reply = yield Propose(
            CapCaller(request.kind, request.name if request.kind == USER else _address(request.name), request.percent)
        )
        return done if isinstance(done, Failure) else _answer(self._caps, rpc, request)

    def _callers(self) -> Callers:
        records = self.member.records
        return Callers(records.callers(), records.slow_calls(), self._caps(), records.denials())

    def _caps(self) -> list[Cap]:
        return [Cap(*row) for row in self.member.read(ListCaps())]


def _address(text: str) -> str:
    """An IP address in the form that accounts have."""
    try:
        address = ip_address(text)
    except ValueError:
        raise _invalid("give one IP address, without a port, as `ostraka top` shows it") from None
    return str((isinstance(address, IPv6Address) and address.ipv4_mapped) or address)


def _invalid(reason: str) -> CallRefused:
    return CallRefused(Failure(Code.INVALID_ARGUMENT, f"ostraka: {reason}; nothing was done"))


def _answer(read: Callable[[], object], rpc: Rpc, request: object) -> Result:
    return bytes(etcd.MonitoringResponse(json=msgspec.json.encode(read()).decode()).SerializeToString())
