"""Interface of the network for a whole node: frames for its groups, and also handshakes, counters and tunnels."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Protocol

from ostraka.model.certificates import ClientCertificate
from ostraka.model.ids import NodeId
from ostraka.transport.peers.network import Gate, Network, PeerKeys, Refusals
from ostraka.transport.peers.peer_traffic import PeerTraffic
from ostraka.transport.peers.wire import Roster

TellRoster = Callable[[Callable[[Roster | None], None]], None]
"""Calls its argument once with the list of members, or with None if there is no leader."""

TunnelOpened = Callable[[asyncio.Transport | OSError], None]


class PeerNetwork(Network, Protocol):
    """The network of a `ServerNode`. The node sets these attributes, which decide the handshakes."""

    gate: Gate | None
    keys: PeerKeys | None  # None: members don't lie.
    refusals: Refusals
    was_removed: Callable[[NodeId], bool]  # True if a node was removed from the cluster permanently.
    disk_conflict: Callable[[NodeId, int], str]  # The refusal if another disk is registered for a node; otherwise "".
    data_node_url: Callable[[NodeId], str]  # "": that is no data node.
    tell_roster: TellRoster
    has_data: Callable[[], bool]  # False while this member has taken no part in a cluster.
    # True once this member's disk is registered. A peer that knows another one is from another restore of a backup.
    has_registered_disk: Callable[[], bool]

    @property
    def members(self) -> Mapping[NodeId, str]:
        """The peers of the last `connect`."""

    @property
    def traffic(self) -> Mapping[NodeId, PeerTraffic]:
        """The counters of any peer."""

    def send_sign_of_life(self, to: NodeId) -> None:
        """Send an empty frame, which only adds to the peer's `received_bytes`."""

    def round_trip_times(self) -> dict[NodeId, float]:
        """The round-trip time to each connected member in seconds, if it can be measured."""

    def has_only_tls(self) -> bool:
        """True if all members are connected by TLS."""

    def open_tunnel(
        self,
        node: NodeId,
        user: str,
        address: str,
        certificate: ClientCertificate | None,
        protocol: asyncio.Protocol,
        done: TunnelOpened,
    ) -> Callable[[], object]:
        """Open a connection on which another node serves a client. Returns a function that cancels the attempt."""
