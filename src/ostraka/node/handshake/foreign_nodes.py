"""Foreign nodes: nodes of another lineage or authority. A node reports them, and suspends the service that is in doubt.

| the foreign node | this node refuses | until |
|---|---|---|
| is a successor: see `successors` | all calls | that member is back |
| has taken a member's place, and no leader is left | all calls | a leader of its own lineage answers |
| leads a cluster in which this node has taken a member's place | all calls | it stops calling |
| has forked from this lineage | sharded keyspaces and buckets | it is removed, or fits again |
| any other | nothing | |

Evidence: tests/node/test_lineages.py, tests/server/joining/test_lineages.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec.structs import replace

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.cluster import lineage, nodes
from ostraka.database.commands import SetForked
from ostraka.model.ids import SECOND, Duration, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.handshake.successors import FILE_PREFIX, Successors
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal
from ostraka.transport.peers.wire import Greeting, Rejection

STRANGER_TIMEOUT: Final[Duration] = 10 * SECOND
"""The time without a handshake after which a foreign node counts as stopped."""
MAX_NAMED: Final = 8  # Maximum number of names in a message.

_ORPHANED_KEY: Final = b"orphaned"  # A row among the descriptors, so that a restart does not end the suspension.
_SAVE: Final = "`ostraka recover --save-keyspaces` (docs/reference/copied-disks.md)"
_ORPHANED: Final = Problem(
    FindingKind.HISTORY,
    "the members have another lineage than this node, since they were restored, recovered or started empty",
    f"give the members their latest data directories, or stop this node, and save its data with {_SAVE}",
    outage=True,
)


class _ForeignNode(NamedTuple):
    name: str
    rejection: Rejection
    is_competitor: bool  # True if it has led a cluster that expects another disk at this node's place.
    met_at: Instant


class ForeignNodes:
    """The foreign nodes that this node has met, and the forked nodes in its catalog."""

    def __init__(self, host: Host, catalog: Group, successors: Successors) -> None:
        self._host: Final = host
        self._catalog: Final = catalog
        self._successors: Final = successors
        self._met: dict[NodeId, _ForeignNode] = {}
        self._callers: dict[str, Instant] = {}  # Distrusted callers, which have no id, and their last calls.
        self._revoked: dict[str, Instant] = {}  # The same for callers with revoked keys.
        self._is_orphaned = host.descriptors.get(_ORPHANED_KEY) is not None
        catalog.notice_observers.append(self._applied)
        catalog.on_installed.append(self.update)
        self.update()

    def add(self, peer: NodeId, greeting: Greeting, rejection: Rejection) -> None:
        if self._catalog.byzantine:  # The peer may lie. So it must count for no more than a member that is down.
            rejection, greeting = Rejection.OTHER_CLUSTER, replace(greeting, name=f"a caller with the id {peer:x}")
        earlier = self._met.get(peer)
        is_competitor = (
            rejection is Rejection.FOREIGN and greeting.leads and not self._host.links.directory.address_of(peer)
        )
        is_competitor = (is_competitor and peer not in self._host.links.directory.removed) or bool(
            earlier and earlier.is_competitor
        )
        if earlier or len(self._met) < nodes.MAX_NODES:
            self._met[peer] = _ForeignNode(greeting.name, rejection, is_competitor, self._host.clock.now())
            self._host.attempt(self.update)

    def add_distrusted(self, peer: NodeId, address: str) -> None:
        """Add a node with a certificate of another authority. `peer`: the node whose place it has; 0: it has called."""
        name, now = f"{address} (its certificate is of another authority)", self._host.clock.now()
        if peer:
            self._met[peer] = _ForeignNode(name, Rejection.OTHER_CLUSTER, False, now)
        elif name in self._callers or len(self._callers) < MAX_NAMED:
            self._callers[name] = now
        self._host.attempt(self.update)

    def add_revoked(self, address: str) -> None:
        """Add a caller with a revoked key. Its connection ends before it can name its lineage."""
        if address in self._revoked or len(self._revoked) < MAX_NAMED:
            self._revoked[address] = self._host.clock.now()
            self._host.attempt(self.update)

    def forget(self, peer: NodeId) -> None:
        if self._met.pop(peer, None):
            self._host.attempt(self.update)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.members_changed:
            self.update()

    def update(self) -> None:
        """Bring the suspension and the findings up to date. Raises StorageError."""
        host, forked = self._host, self._forked()
        if not self._is_orphaned and self._has_lost_members():
            self._set_orphaned(True)
        contenders = [node.name for node in self._met.values() if node.is_competitor]
        others = [node.name for peer, node in self._met.items() if peer not in forked] + list(self._callers)
        total = _ORPHANED if self._is_orphaned else _replaced(contenders) if contenders else None
        if places := self._successors.places():
            total = _superseded(self._name_of(place) for place in places)
        host.suspend(total or (_fork(forked.values()) if forked else None), is_total=total is not None)
        host.report("strangers", _refused(others) if others and total is None else None)
        host.report("certificate revoked", _revoked(self._revoked) if self._revoked else None)
        if self._needs_checks():
            spawn(host, self._follow(), key=self)

    def _needs_checks(self) -> bool:
        return bool(self._met or self._callers or self._revoked or self._host.suspension)

    def _name_of(self, member: NodeId) -> str:
        node = nodes.find(self._catalog.table, member)
        return node.name if node is not None and node.name else f"{member:x}"

    def _forked(self) -> dict[NodeId, str]:
        """The names of the forked nodes that were not removed."""
        table = self._catalog.table
        names = {peer: node.name for peer, node in self._met.items() if node.rejection is Rejection.FORKED}
        names |= {node.id: node.name for node in lineage.forked_nodes(table).values()}
        return {peer: name for peer, name in names.items() if not nodes.is_removed(table, peer)}

    def _has_lost_members(self) -> bool:
        """True if a foreign node has a voter's place, and the other reachable voters could elect no leader."""
        host, catalog, voters = self._host, self._catalog, set(self._catalog.meta.members.voters)
        if voters.isdisjoint(self._met) or catalog.byzantine or nodes.find(catalog.table, host.identity.member) is None:
            return False  # The last case: an initial member without data has other flags than the rest.
        reached = voters.intersection({host.identity.member, *host.connected}).difference(self._met)
        return catalog.leader not in reached and 2 * len(reached) <= len(voters)

    def _set_orphaned(self, is_orphaned: bool) -> None:
        self._is_orphaned, descriptors = is_orphaned, self._host.descriptors
        if is_orphaned:
            descriptors.put(_ORPHANED_KEY, b"")
        else:
            descriptors.delete(_ORPHANED_KEY)
        descriptors.commit()
        self._host.flusher.flush_after_turn()

    def _follow(self) -> Waits[None]:
        while self._needs_checks():
            yield Pause(self._catalog.engine.settings.heartbeat)
            oldest = self._host.clock.now() - STRANGER_TIMEOUT
            self._met = {peer: node for peer, node in self._met.items() if node.met_at > oldest}
            self._callers = {name: met_at for name, met_at in self._callers.items() if met_at > oldest}
            self._revoked = {address: met_at for address, met_at in self._revoked.items() if met_at > oldest}
            self.update()
            if self._catalog.leader:
                spawn(self._host, self._ask_members(), key=(self, "request"))

    def _ask_members(self) -> Waits[None]:
        if self._is_orphaned:
            yield Wait(self._catalog.read_index)
            self._set_orphaned(False)
            self.update()
        elif (command := self._next_command()) is not None:
            yield proposal(self._catalog, command)

    def _next_command(self) -> SetForked | None:
        """Record each fork in the catalog, so that all nodes know it, also after the forked node has stopped."""
        table, own = self._catalog.table, self._host.identity.member
        if not lineage.current(table).identity:  # The command version is too low.
            return None
        recorded = lineage.forked_nodes(table)
        if own in recorded:  # This node could get that row only with a disk that fits.
            return SetForked(own, "", False)
        return next((SetForked(*fork, True) for fork in self._forked().items() if fork[0] not in recorded), None)


def _fork(names: Iterable[str]) -> Problem:
    return Problem(
        FindingKind.HISTORY,
        f"the members lack a part of the lineage of {_listed(names)}, as after a start from older copies, so sharded "
        "keyspaces and buckets are not served",
        f"give the members their latest data directories; if these are lost, stop all nodes, and run {_SAVE}; or give "
        "up the data of each of those nodes with `ostraka node remove`",
        outage=True,
    )


def _superseded(names: Iterable[str]) -> Problem:
    return Problem(
        FindingKind.HISTORY,
        f"the node at the address of {_listed(names)} was recovered from this cluster, and has taken its place",
        "stop this member, and take it out of all endpoints; to return to this cluster instead, stop the recovered "
        f"one, and start its members on their old data directories, or delete the files `{FILE_PREFIX}*` in those of "
        "the suspended members, and restart them; if their keys were revoked, only another recovery from their data "
        "works (docs/reference/copied-disks.md)",
        outage=True,
    )


def _replaced(names: Iterable[str]) -> Problem:
    return Problem(
        FindingKind.HISTORY,
        f"this member has begun another lineage at the place of a member of a running cluster, led by {_listed(names)}",
        "stop it, and give it back its data directory; if that is lost, remove the member there, and add it again with "
        "a new directory (docs/reference/copied-disks.md)",
        outage=True,
    )


def _refused(names: Iterable[str]) -> Problem:
    return Problem(
        FindingKind.HISTORY,
        f"these nodes have another lineage than this cluster, and are refused: {_listed(names)}",
        f"stop them, save the data that you need with {_SAVE}, and add them again with new directories",
    )


def _revoked(addresses: Iterable[str]) -> Problem:
    return Problem(
        FindingKind.CERTIFICATE,
        f"these callers of its peer port have a revoked key, and are refused: {_listed(addresses)}",
        "stop them, since former nodes may still serve clients; block the addresses that are not yours",
    )


def _listed(names: Iterable[str]) -> str:
    ordered = sorted(names)
    rest = f" and {len(ordered) - MAX_NAMED} more" if ordered[MAX_NAMED:] else ""
    return ", ".join(ordered[:MAX_NAMED]) + rest
