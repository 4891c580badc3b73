"""The exchange of reports with the other nodes, and the state of the links to them.

An open connection proves little: a proxy, or the kernel of a stopped process, keeps it open. So each node sends a
report every tick, and a link works only while bytes arrive. Consensus does not depend on this judgement.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.model.ids import DEFAULT_GROUP, SECOND, Instant, NodeId
from ostraka.server.basics.records import Report
from ostraka.server.rpc.member import Member
from ostraka.transport.peers import wire
from ostraka.transport.peers.peer_network import PeerNetwork

MAX_SILENT_TICKS: Final = 4  # Ticks and not seconds, so that a node does not blame others for its own pause.
PAUSE_TICKS: Final = 2  # A connected node that is silent for this many ticks is avoided as a leader.

_CHANGES: Final = {  # By the former and the current state of a link.
    (None, False): "{} has no link to {}",
    (True, False): "{} has lost its link to {}",
    (False, True): "{} has a link to {} again",
}
_decode: Final = msgspec.msgpack.Decoder(Report).decode


class Peers:
    """The other nodes, as one node sees them."""

    def __init__(self, member: Member, network: PeerNetwork, wall_clock: Callable[[], int]) -> None:
        self.links: Final[dict[NodeId, bool]] = {}  # True for those that work. A new link is missing at first.
        self.changed_at: Instant = member.host.clock.now()  # The last change of `links`.
        self.on_report: Final[list[Callable[[NodeId, Report], None]]] = []
        self._wall_clock: Final = wall_clock
        self._member: Final = member
        self._network: Final = network
        self._received: dict[NodeId, int] = {}  # Bytes at the last tick.
        self._silent: Counter[NodeId] = Counter()  # Ticks since the last sign of life.
        self._paused: list[NodeId] = []
        self._losses: dict[NodeId, int] = {}  # Lost connections and frames before the last report to each member.
        member.host.links.handlers[wire.Report] = self._add_report

    def _add_report(self, sender: NodeId, frame: wire.Report) -> None:
        try:
            report = _decode(frame.content)
        except RecursionError:
            raise msgspec.DecodeError("the report is nested too deeply") from None
        record = self._member.records.of[sender]
        if self.links.get(sender) is False:
            # The broken link may have held this report back. Its events are still true, but its state may be old.
            record.add(replace(report, health=None, details=None, findings=None))
        else:
            record.add(report)
            if report.details is not None:
                record.clock_offsets.append(report.details.clock - self._wall_clock() / SECOND)
        for observe in self.on_report:
            observe(sender, report)

    def paused(self) -> list[NodeId]:
        """The peers that keep their connections, but send nothing. They can't report that themselves."""
        return [peer for peer in self._paused if peer in self._member.host.connected]

    def with_leader(self) -> set[NodeId]:
        """The connected peers whose last reports name a leader of the default group."""
        reported = {peer: record.health for peer, record in self._member.records.of.items()}
        return {peer for peer in self._member.host.connected if (health := reported.get(peer)) and health.has_leader}

    def listen(self, nodes: Collection[NodeId]) -> None:
        """Count a tick for the links that this node keeps to any of these nodes."""
        network, connected = self._network, self._member.host.connected
        peers = [node for node in nodes if node != self._member.id and (network.members.get(node) or node in connected)]
        before, self._received = self._received, {peer: network.traffic[peer].received_bytes for peer in peers}
        for peer in before.keys() - self._received.keys():
            self.links.pop(peer, None)
            del self._silent[peer]
        for node, record in self._member.records.of.items():
            if node != self._member.id and node not in self._received:  # A report can arrive after a node's removal.
                record.forget_current()
        for peer in peers:
            is_heard = peer in connected and self._received[peer] != before.get(peer)
            self._silent[peer] = 0 if is_heard else self._silent[peer] + 1
        self._paused = [peer for peer in peers if peer in connected and self._silent[peer] >= PAUSE_TICKS]
        heard = {peer: not ticks for peer, ticks in self._silent.items() if not 0 < ticks < MAX_SILENT_TICKS}
        self._update(heard)
        self.check_connections()

    def check_connections(self) -> None:
        """Record the loss of each link whose connection has ended."""
        self._update(dict.fromkeys(self.links.keys() - self._member.host.connected, False))

    def _update(self, links: dict[NodeId, bool]) -> None:
        """Equal changes are one event. Otherwise a partition would cause one for each pair of nodes."""
        timeline = self._member.host.timeline
        for (before, now), text in _CHANGES.items():
            peers = [peer for peer, works in links.items() if works == now and self.links.get(peer) == before]
            if names := ", ".join(sorted(map(timeline.name, peers))):
                timeline.record("link", text.format(timeline.name(self._member.id), names), not now)
        if not links.items() <= self.links.items():
            self.changed_at = self._member.host.clock.now()
        self.links.update(links)
        for peer in [peer for peer, works in links.items() if not works]:
            self._member.records.of[peer].forget_current()

    def send_to(self, nodes: set[NodeId], report: Report) -> None:
        """Send a question or an answer."""
        for peer in sorted(nodes & self._member.host.connected):
            self._network.send(peer, _frame(report))

    def send(self, news: Report) -> None:
        """Send the news to the members, or the whole record to those that may have missed a report.

        Data nodes get only the current state, and from each other without links, whose number grows with the cluster.
        """
        member, network = self._member, self._network
        members, own = member.group.meta.members.everyone(), member.records.of[member.id]
        health = news.health if member.id in members or news.health is None else replace(news.health, links={})
        usual = _frame(replace(news, findings=None))
        brief = _frame(Report(health, details=news.details, findings=news.findings))
        before, self._losses = self._losses, {}
        for peer in sorted(member.host.connected):
            if peer not in members:
                network.send(peer, brief)
                continue
            self._losses[peer] = network.traffic[peer].disconnections + network.traffic[peer].send_failures
            if self._losses[peer] == before.get(peer):
                network.send(peer, usual)
            else:
                whole = Report(own.health, list(own.events), list(own.samples), own.loads, own.details)
                whole = replace(whole, callers=own.callers, slow=list(own.slow), denials=own.denials)
                network.send(peer, _frame(whole))


def _frame(report: Report) -> bytes:
    return wire.encode(wire.Report(DEFAULT_GROUP, msgspec.msgpack.encode(report)))
