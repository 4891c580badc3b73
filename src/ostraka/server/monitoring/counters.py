"""Counters of one member's services since its start, which `metrics` exports for Prometheus."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ostraka.model.ids import NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.metrics import Histogram
from ostraka.server.rpc.member import Member
from ostraka.transport.peers.peer_traffic import PeerTraffic


class Traffic:
    """Bytes sent and received by the listener and the peers' network."""

    def __init__(
        self,
        peers: Mapping[NodeId, PeerTraffic] | None = None,
        round_trip_times: Callable[[], Mapping[NodeId, float]] = dict,
    ) -> None:
        """`round_trip_times`: returns the current round-trip time to each connected peer, in seconds."""
        self.peers: Final = {} if peers is None else peers
        self.round_trip_times: Final = round_trip_times
        self.sent = 0
        self.received = 0
        self.connections = 0
        self.lateness: Final = Histogram()  # The delay of the node's ticks.


class Activity:
    """Counts the keys that a node's replicas have set and deleted since this object was created."""

    def __init__(self, member: Member, extensive: bool = False) -> None:
        """`extensive`: also show the durations of all unary calls."""
        self.puts = 0
        self.deletes = 0
        self.is_extensive: Final = extensive
        member.served.observe_replicas(lambda _, group: group.observers.append(self._count_changes))

    def _count_changes(self, entry: Entry, outcome: Outcome) -> None:
        self.deletes += len(outcome.removed_keys)
        for change in outcome.changes:
            if change.new is None:
                self.deletes += 1
            else:
                self.puts += 1
