"""Random membership changes during a run. Added nodes start, and removed nodes must end.

The simulator follows the decided configurations, because the reply to a requested change may never arrive. With PBFT,
each change is requested from all members.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.consensus.quorum import weak
from ostraka.database.cluster.members import signer_id
from ostraka.database.commands import AddMember, ListBuckets, ListKeyspaces, encode
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId, Rng, roll
from ostraka.model.requests import Members, Request
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Waits
from ostraka.server.services.cluster.member_changes import (
    HANDOVER_TIMEOUT,
    MemberAdd,
    MemberAddWithKey,
    MemberChange,
    MemberPromote,
    MemberRemove,
    MemberReplace,
    MemberUpdate,
)
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.cluster.keys import key_of
from ostraka.simulation.cluster.member import peer_url
from ostraka.translation.refusals import Refusal

MIN_MEMBERS: Final = 2  # No member is removed from a cluster of this size.
MAX_MEMBERS: Final = 6  # No member is added to a cluster of this size.
UNSTARTED_ONE_IN: Final = 8  # One added member in 8 does not start before the faults end.
CHANGE_TIMEOUT: Final[Duration] = 2 * SECOND  # A requested change is abandoned after this time.


class MemberChurn:
    """The members of the latest decided configuration, and the removed members that are still running."""

    def __init__(self, world: BaseCluster, rng: Rng) -> None:
        self.members = world.config.members
        self.removed: Final[set[NodeId]] = set()
        self.replacing: Final[set[NodeId]] = set()  # Destroyed nodes whose replacement is not complete.
        self.expects_keyspace = False  # True if a sharded keyspace may be created at any time.
        self.starts_added = True  # False: the workload starts the added members.
        self._leaving: Final[set[NodeId]] = set()  # With PBFT, a consent to their removal may still count much later.
        self._removed_at: Final[dict[NodeId, Instant]] = {}
        self._world: Final = world
        self._rng: Final = rng
        self._ids_created = 0  # Count of ids given to new members. No id is used twice.
        self._removals_end: Instant = 0  # All requested removals are abandoned by this time. 0: there were none.

    def may_remove_one_of_two(self, voters: tuple[NodeId, ...]) -> bool:
        """True if these are two voters, and a removal is under way or may still begin."""
        world = self._world
        return (
            len(voters) == 2 and self._removals_end > 0 and (not world.faults_ended or world.now < self._removals_end)
        )

    # Methods that the oracle and the world call.

    def decided(self, members: Members) -> None:
        """Start the added members of a newly decided configuration, and record the removed ones."""
        world, before = self._world, self.members
        self.members = members
        world.note(f"members: {members.voters}, learners {members.learners}, outgoing {members.outgoing}")
        if members.outgoing:
            world.counts["a joint configuration"] += 1
        if set(members.voters) & set(before.learners):
            world.counts["a learner promoted"] += 1
        for node in sorted(set(members.everyone()) - set(before.everyone())):
            world.counts["a member added"] += 1
            world.add_node(node)
            delay = 1 + roll(self._rng, 100 * MILLISECOND)
            if self.starts_added and (world.faults_ended or roll(self._rng, UNSTARTED_ONE_IN)):
                world.at(world.now + delay, partial(world.boot, node))
        for node in sorted(set(before.everyone()) - set(members.everyone())):
            world.counts["a member removed"] += 1
            world.counts["a leader removed"] += world.leads(node)
            if node in world.destroyed:
                world.remove_node(node)
            else:
                self.removed.add(node)
                self._removed_at[node] = world.now

    def ended(self, node: NodeId) -> None:
        """Remove a node that has ended because it learned of its removal."""
        assert abs(node) in self.removed, f"n{node} has ended, but was not removed"
        self._world.counts["a removed member that ended"] += 1
        self._world.remove_node(node)

    def oldest_removal(self) -> Instant:
        """The time of the earliest removal among the removed members that are still running."""
        return min(self._removed_at[node] for node in self.removed.intersection(self._world.nodes))

    def unreachable(self) -> list[NodeId]:
        """Removed nodes that know too few current members to learn of their removal.

        A human operator would stop these nodes.
        """
        return [node for node in sorted(self.removed & set(self._world.nodes)) if not self._can_be_told(node)]

    def _can_be_told(self, node: NodeId) -> bool:
        peers = set(self.members.everyone()).intersection(self._world.network.peers_of(node))
        group = self._world.members[node].group
        return weak(group.status().members.voters)(peers) if group is not None and group.byzantine else bool(peers)

    # Methods that `faults.MemberChanges` calls.

    def request_change(self) -> None:
        """Request a random membership change from a random node."""
        if self._world.consensus.signs:
            self._request_change_of_all()
            return
        world, rng = self._world, self._rng
        asked = world.nodes[roll(rng, len(world.nodes))]
        node = self._choose_member(asked)
        size = len(self.members.everyone())
        choice = roll(rng, 8)
        if size >= MAX_MEMBERS or (size > MIN_MEMBERS and choice < 3):
            self._request(asked, MemberRemove, node)
        elif choice < 5:
            new, learner = self._new_id(), rng.getrandbits(2) == 0
            new_urls = (peer_url(new),)
            self._request(asked, MemberAdd, new, new_urls, learner)
        elif choice == 5:
            self._replace(asked, node)
        elif choice == 6:
            self._request(asked, MemberPromote, node)
        else:
            urls = (peer_url(node), f"{peer_url(node)}{rng.getrandbits(3)}")
            self._request(asked, MemberUpdate, node, urls)

    def replace(self, node: NodeId) -> None:
        """Request the removal of a member whose disk is lost, and then another member."""
        others = [other for other in self._world.nodes if other != node]
        asked = others[roll(self._rng, len(others))]
        if node in self.members.everyone():
            self._request(asked, MemberRemove, node)
        else:
            new = self._new_id()
            self._request(asked, MemberAdd, new, (peer_url(new),), False)

    def _request_change_of_all(self) -> None:
        """Request a random membership change from all nodes.

        PBFT requires this: one member can't change the membership alone.
        """
        world, rng = self._world, self._rng
        members = self.members
        node = members.everyone()[roll(rng, len(members.everyone()))]
        min_voters = max(MIN_MEMBERS, 3 * len({abs(byzantine_node) for byzantine_node in world.byzantine_nodes}) + 1)
        change: tuple[Any, ...]  # Its class and arguments.
        match choice := roll(rng, 5):
            case 0 if members.learners:
                change = MemberPromote, members.learners[0]
            case 1 if len({*members.voters} - (self._leaving - {node})) > min_voters:
                self._leaving.add(node)
                change = MemberRemove, node
            case 2:
                change = MemberUpdate, node, (peer_url(node), f"{peer_url(node)}{rng.getrandbits(3)}")
            case _ if len(members.everyone()) < MAX_MEMBERS:
                new = self._new_id()
                urls, key = (peer_url(new),), key_of(new)
                world.config.keys_of[signer_id(urls, key)] = new
                change = (MemberReplace, f"{node:x}", urls, key) if choice == 4 else (MemberAddWithKey, urls, key)
            case _:
                return
        for asked in world.nodes:
            self._request(asked, *change)

    def _choose_member(self, asked: NodeId) -> NodeId:
        """Choose a random member. The leader, and the node that receives the request, are chosen more often."""
        everyone = self.members.everyone()
        leaders = [node for node in everyone if self._world.members[node].computer and self._world.leads(node)]
        match roll(self._rng, 4):
            case 0 if leaders:
                return leaders[0]
            case 1 if asked in everyone:
                return asked
            case _:
                return everyone[roll(self._rng, len(everyone))]

    def _new_id(self) -> NodeId:
        """Create a new member id, below or above the existing ones.

        The order of two ids decides which member opens a connection.
        """
        self._ids_created += 1
        return 100 * self._ids_created + roll(self._rng, 100) if self._rng.getrandbits(1) else 10 + self._ids_created

    def _request(self, asked: NodeId, kind: type[MemberChange], *arguments: Any) -> None:
        """Request a membership change through the same code that serves etcd's clients."""
        member = self._world.members[asked]

        def start() -> None:
            host, group = member.host, member.group
            assert host is not None and group is not None, "called in a turn of its process"
            change, timeout = kind(host, group, *arguments), CHANGE_TIMEOUT
            if member.buckets is not None and member.buckets.known().ring and isinstance(change, MemberRemove):
                change.blocker = partial(member.buckets.removal_refusal, change.node)
                timeout += HANDOVER_TIMEOUT
            if isinstance(change, MemberRemove):
                self._removals_end = max(self._removals_end, self._world.now + timeout)
            start_change(change, 20 * MILLISECOND, timeout, partial(self._answered, asked))

        if member.group is not None:
            member.post(start)

    def _answered(self, asked: NodeId, refusal: Refusal | None) -> None:
        self._world.note(f"n{asked}: {'the change is made' if refusal is None else refusal[1]}")
        self._world.counts["a change made" if refusal is None else "a change refused"] += 1

    def _replace(self, asked: NodeId, old: NodeId) -> None:
        """Replace a member in one change, which requires a joint configuration.

        Only the engine's interface offers this.
        """
        member, new = self._world.members[asked], self._new_id()
        now = self.members
        voters = tuple(sorted({*now.voters, new} - {old}))
        target = Members(voters, tuple(node for node in now.learners if node != old))

        def added(reply: bytes | None, error: OstrakaError | None) -> None:
            if error is None and member.group is not None:
                member.group.change_members(target, self._replaced, now)

        def start() -> None:
            assert member.group is not None, "called in a turn of its process"
            member.group.propose(Request(encode(AddMember(new, (peer_url(new),), True))), added)

        # With buckets, the old member must hand over its data first. With sharded keyspaces, the new one must get their
        # logs first, since it accepts no connection of a removed leader. This interface waits for neither.
        is_plain = (
            member.group is not None
            and not self.expects_keyspace
            and not member.group.query(ListBuckets()).ring
            and not member.group.query(ListKeyspaces())
        )
        if is_plain and now.voters and not now.outgoing:
            member.post(start)

    def _replaced(self, error: OstrakaError | None) -> None:
        self._world.counts["a member replaced in one change" if error is None else "a replacement given up"] += 1


def start_change(change: MemberChange, retry: Duration, timeout: Duration, on_result: Callable[[Any], None]) -> None:
    """Run a change for a caller that leaves after the timeout. `on_result` gets the result of `MemberChange.run`."""

    def run() -> Waits[None]:
        on_result((yield from change.run(retry)))

    change.host.clock.call_at(change.host.clock.now() + timeout, Task(change.host, run).start().stop)
