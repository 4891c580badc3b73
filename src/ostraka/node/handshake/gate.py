"""The node's part of the handshake: it compares its lineage with that of each peer.

The node with more changes can check the other one's hash at once. The node with fewer changes usually just lags, so it
admits the peer, and asks for a read index. After that it has all changes that were ever committed in its own lineage.
If it still lacks the peer's, the members have lost them. No timeout takes part, so no delay raises a false alarm.

Evidence: tests/node/test_lineages.py. Design: docs/decisions/0040-a-cluster-knows-its-lineage.md.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ostraka.database.cluster import lineage, nodes
from ostraka.database.cluster.lineage import Relation
from ostraka.database.cluster.members import former_members
from ostraka.database.commands import ClusterVersion, Publish
from ostraka.errors import NotExecuted, OutcomeUnknown, StorageError
from ostraka.model.ids import NodeId
from ostraka.model.lineage import Lineage
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.handshake.clones import Clones
from ostraka.node.handshake.foreign_nodes import ForeignNodes
from ostraka.node.handshake.successors import Successors
from ostraka.node.host import Host
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.transport.peers.wire import MAX_NAME_LENGTH, Greeting, Rejection


class PeerGate:
    """Decides which peers get a link. Implements `transport.peers.network.Gate`."""

    def __init__(self, host: Host, catalog: Group, name: str, incarnation: int) -> None:
        """Call this before `host.start`. `life` tells this process from all others of its node. Raises StorageError."""
        self._host: Final = host
        self._catalog: Final = catalog
        self._name: Final = name[:MAX_NAME_LENGTH]
        self._successors: Final = Successors(host, catalog)
        self._foreign_nodes: Final = ForeignNodes(host, catalog, self._successors)
        self._clones: Final = Clones(host, incarnation)
        self._lineage = lineage.current(catalog.table)
        self._recovered_from = lineage.recovered_from(catalog.table)
        self._is_registered = self._disk_of(host.identity.member) == host.identity.disk
        self._ahead: Final[dict[NodeId, Greeting]] = {}  # The peers that wait for a read index.
        self._lost: Final[dict[NodeId, Lineage]] = {}  # The peers that were still ahead after it.
        catalog.notice_observers.append(self._applied)
        catalog.on_installed.append(self._read_catalog)

    def greeting(self) -> Greeting:
        clones, leads = self._clones, self._catalog.role == "leader"
        process = clones.incarnation, clones.age(), clones.is_at_url
        return Greeting(self._name, self._lineage, self._is_registered, leads, *process, self._recovered_from)

    def rejection(self, peer: NodeId, disk: int, greeting: Greeting) -> Rejection:
        if self._host.stopped:
            return Rejection.NONE
        try:
            if disk == self._disk_of(peer):  # A clone must stop, even if it has begun a lineage of its own.
                rejection = self._clones.rejection(peer, greeting) or self._compare(peer, disk, greeting)
                if not rejection and self._successors.forget(peer):
                    self._foreign_nodes.update()
            else:
                rejection = self._compare(peer, disk, greeting) or self._clones.rejection(peer, greeting)
            return rejection or self._rejection_if_superseded(peer)
        except StorageError as failure:
            self._host.fail(failure)
            return Rejection.NONE

    def refused(self, peer: NodeId, greeting: Greeting, rejection: Rejection) -> None:
        if rejection is Rejection.PROBING:
            self._clones.call_itself()
        elif rejection is Rejection.CLONE:
            self._clones.give_way(greeting.name)
        elif rejection in (Rejection.FORKED, Rejection.FOREIGN, Rejection.OTHER_CLUSTER):
            self._foreign_nodes.add(peer, greeting, rejection)

    def answered(self, called: NodeId, greeting: Greeting) -> None:
        def check() -> None:
            if self._successors.add(called, greeting):
                self._foreign_nodes.update()
                for peer in sorted(self._host.connected):
                    self._host.network.disconnect(peer)

        self._host.attempt(check)

    def distrusted(self, peer: NodeId, address: str) -> None:
        self._foreign_nodes.add_distrusted(peer, address)

    def revoked(self, address: str) -> None:
        self._foreign_nodes.add_revoked(address)

    def linked(self, peer: NodeId, greeting: Greeting) -> None:
        self._foreign_nodes.forget(peer)
        self._clones.linked(peer, greeting)

    def _rejection_if_superseded(self, peer: NodeId) -> Rejection:
        """A member that knows of a successor has no links, so it helps no other node to commit anything.

        It only catches up with a peer that is ahead, which may know that the successor's address is no member's now.
        """
        return Rejection.OTHER_CLUSTER if peer not in self._ahead and self._successors.places() else Rejection.NONE

    def _compare(self, peer: NodeId, disk: int, greeting: Greeting) -> Rejection:
        registered, relation = self._disk_of(peer), lineage.compare(self._catalog.table, greeting.lineage)
        if relation is Relation.FOREIGN or self._is_registered_elsewhere(peer, greeting, disk, registered):
            rejection = Rejection.FOREIGN
        elif relation is Relation.FORKED or (relation is Relation.AHEAD and self._lost.get(peer) == greeting.lineage):
            rejection = Rejection.FORKED if self._lineage.identity or registered else Rejection.FOREIGN
        else:
            if relation is Relation.AHEAD and not self._catalog.byzantine:
                self._ahead[peer] = greeting
                spawn(self._host, self._catch_up(), key=self)
            return Rejection.NONE
        self._foreign_nodes.add(peer, greeting, rejection)
        return rejection

    def _is_registered_elsewhere(self, peer: NodeId, greeting: Greeting, disk: int, registered: int) -> bool:
        """True if the peer's disk is registered in another lineage. `registered`: its disk in this catalog, or 0.

        A lineage has one disk for each node. This rule also works for catalogs without hashes, such as those of PBFT.

        A peer that is missing from the catalog has usually just joined. But a catalog with an identity contains all
        changes from before command version 13. So if it lacks a peer that was registered before that version, the
        members have started empty. Without this check, the handshake would refuse that peer only as a non-member, and
        the peer would go on serving its replicas.

        A former member's missing disk proves nothing: below version 12, a removal deletes that record. The member must
        learn of its removal. Otherwise it would never stop, and both sides would report a loss that has not happened.
        """
        if not greeting.is_registered:
            return False
        if registered:
            return registered != disk
        is_from_earlier = self._lineage.identity != 0 and greeting.lineage.identity == 0
        return is_from_earlier and peer not in former_members(self._catalog.table)

    def _disk_of(self, node: NodeId) -> int:
        record = nodes.find(self._catalog.table, node)
        return 0 if record is None else record.disk

    def _catch_up(self) -> Waits[None]:
        while asked := dict(self._ahead):  # A greeting from after the request may rightly be newer than the response.
            with suppress(NotExecuted, OutcomeUnknown):
                yield Wait(self._catalog.read_index)
                for peer, greeting in asked.items():
                    if peer in self._ahead and self._ahead[peer].lineage == greeting.lineage:
                        self._conclude(peer)
            if self._ahead:
                yield Pause(self._catalog.engine.settings.heartbeat)

    def _conclude(self, peer: NodeId) -> None:
        """Cut the link to a peer that was ahead, unless the catalog now has its changes."""
        greeting = self._ahead.pop(peer)
        if lineage.compare(self._catalog.table, greeting.lineage) is not Relation.CONTAINED:
            self._lost[peer] = greeting.lineage
            self._compare(peer, self._disk_of(peer), greeting)
            self._host.network.disconnect(peer)  # The next handshake tells it the reason.
        elif self._rejection_if_superseded(peer):
            self._host.network.disconnect(peer)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        # A restarted member applies its log only when a leader tells it to. So only the table can protect it from a
        # leader of another lineage, whose entries have the same indexes and terms.
        if any(isinstance(notice, Publish | ClusterVersion) for notice in outcome.notices):
            self._host.flusher.flush_after_turn()
        self._read_catalog()

    def _read_catalog(self) -> None:
        own, before = self._host.identity, self._lineage
        self._is_registered = self._is_registered or self._disk_of(own.member) == own.disk
        self._lineage = lineage.current(self._catalog.table)
        self._recovered_from = lineage.recovered_from(self._catalog.table)
        if self._lineage != before:
            self._host.flusher.flush_soon()
            for peer in [
                peer for peer, greeting in self._ahead.items() if greeting.lineage.changes <= self._lineage.changes
            ]:
                self._conclude(peer)
