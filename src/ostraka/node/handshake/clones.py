"""Detection of clones: two processes run with copies of one data directory, and could vote twice.

A new process that calls while its node still has a link may simply have been restarted. So it has to wait while the
linked process is probed. A response proves that both run. Each then calls its own peer URL, and the one that reaches
itself stays. If both or neither do, the older one stays. So all peers choose the same process.

Evidence: tests/node/test_lineages.py, tests/server/joining/test_lineages.py.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.api.finding_kinds import FindingKind
from ostraka.model.ids import DEFAULT_GROUP, SECOND, Duration, Instant, NodeId
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.transport.peers.wire import Greeting, Probe, Rejection, encode

PROBE_TIMEOUT: Final[Duration] = 2 * SECOND
"""The time without a response after which the new process replaces the linked one."""
REPORT_TIME: Final[Duration] = 300 * SECOND
"""The time for which a clone is reported after its last call. A supervisor may start it again."""

_ADVICE: Final = (
    "run only the process with the latest data, at the node's peer URL; keep the other directory, which may have "
    "writes of its own, and add its machine as a new node, with another name, URLs and directory"
)


class _Linked(msgspec.Struct):
    life: int
    started_at: Instant  # By this node's clock.
    probed_at: dict[int, Instant] = {}  # The unanswered probes, by the incarnation of the process that waits.
    contender: int = 0  # The last process during whose incarnation this one has answered.
    is_at_url: bool | None = None


class Clones:
    """Admits one process of each node."""

    def __init__(self, host: Host, incarnation: int) -> None:
        self.incarnation: Final = incarnation
        self.is_at_url: bool | None = None  # See `Greeting`.
        self._has_called_itself = False
        self._host: Final = host
        self._started_at: Final = host.clock.now()
        self._linked: Final[dict[NodeId, _Linked]] = {}
        self._reported_until: Final[dict[NodeId, Instant]] = {}
        host.links.handlers[Probe] = self._received

    def age(self) -> Duration:
        return self._host.clock.now() - self._started_at

    def linked(self, peer: NodeId, greeting: Greeting) -> None:
        if peer not in self._linked or self._linked[peer].life != greeting.life:
            self._linked[peer] = _Linked(greeting.life, self._host.clock.now() - greeting.age)

    def rejection(self, peer: NodeId, greeting: Greeting) -> Rejection:
        host, linked, now = self._host, self._linked.get(peer), self._host.clock.now()
        if linked is None or peer not in host.connected or linked.life == greeting.life:
            return Rejection.NONE
        if linked.contender == greeting.life and None not in (linked.is_at_url, greeting.is_at_url):
            if (not greeting.is_at_url, now - greeting.age) < (not linked.is_at_url, linked.started_at):
                return Rejection.NONE  # The clone was here first. It loses its link, and is told when it calls again.
            self._report(peer, f"{peer:x}" if host.peers_may_lie else greeting.name)
            return Rejection.CLONE
        if now >= linked.probed_at.setdefault(greeting.life, now) + PROBE_TIMEOUT:
            return Rejection.NONE
        host.network.send(peer, encode(Probe(DEFAULT_GROUP, linked.life, greeting.life)))
        return Rejection.PROBING

    def call_itself(self) -> None:
        """Find out if this process is the one at its node's peer URL."""

        def answered(is_at_url: bool) -> None:
            self.is_at_url = is_at_url

        url = self._host.links.directory.address_of(self._host.identity.member)
        if not url:
            answered(False)
        elif not self._has_called_itself:
            self._has_called_itself = True
            self._host.network.call_itself(url, answered)

    def give_way(self, peer: str) -> None:
        """Stop, since a peer has chosen another process of this node. Don't if that peer may lie."""
        if not self._host.peers_may_lie:
            reason = "is older" if self.is_at_url else "stays, since the peer URL does not lead to this one"
            self._host.links.disowned(
                f"this process is a clone: {peer} is connected to another one with a copy of the same data "
                f"directory, which {reason}; {_ADVICE}"
            )

    def _received(self, peer: NodeId, probe: Probe) -> None:
        linked = self._linked.get(peer)
        if not probe.is_answer and probe.life == self.incarnation:
            self.call_itself()
            response = msgspec.structs.replace(probe, is_answer=True, is_at_url=self.is_at_url)
            self._host.network.send(peer, encode(response))
        elif probe.is_answer and linked is not None and linked.life == probe.life:
            linked.contender, linked.is_at_url = probe.caller, probe.is_at_url
            linked.probed_at.clear()

    def _report(self, peer: NodeId, name: str) -> None:
        self._reported_until[peer] = self._host.clock.now() + REPORT_TIME
        what = f"a clone of {name} was refused: two processes have run with copies of its data directory"
        self._host.report(f"clone {peer}", Problem(FindingKind.HISTORY, what, _ADVICE))
        spawn(self._host, self._end_report(peer), key=(self, peer))

    def _end_report(self, peer: NodeId) -> Waits[None]:
        while (left := self._reported_until[peer] - self._host.clock.now()) > 0:
            yield Pause(left)
        del self._reported_until[peer]
        self._host.report(f"clone {peer}", None)
