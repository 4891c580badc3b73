"""The workload `membership`, for PBFT: organisations replace a faulty member at human speed, while users work.

Half of the clusters have a bootstrap file. In the others, the Byzantine node first tries to get a second identity with
a request from before users were enabled. As primary, it withholds its own replacement. At last it answers the new
member's request for the list of members, with a cluster of its own.

Evidence: tests/simulation/workloads/test_membership_of_pbft.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.consensus.pbft.certificates import Kind, digest_of, statement
from ostraka.consensus.pbft.messages import Certified, ChangeRequest, PbftMessage, Stable
from ostraka.consensus.pbft.reconfiguration import CHANGE_TIMEOUTS
from ostraka.database.cluster.members import signer_id
from ostraka.database.commands import encode
from ostraka.database.features import Feature
from ostraka.model.faults import faulty
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, Rng, roll
from ostraka.model.requests import Members, SnapshotMeta
from ostraka.server.joining.join_responses import JoinInfo, JoinResponses
from ostraka.server.services.cluster.member_changes import ASK_ANOTHER_MEMBER, CONSENT_IS_LOGGED, MemberReplace
from ostraka.simulation.cluster.keys import is_valid, key_of
from ostraka.simulation.cluster.member import CLUSTER, peer_url
from ostraka.simulation.cluster.member_churn import start_change
from ostraka.simulation.cluster.network import Link
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.faults.signed_lies import signed
from ostraka.simulation.oracles.frames import decode_message
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.verifying import Verifying
from ostraka.translation.refusals import Refusal
from ostraka.transport.peers import wire
from ostraka.transport.voters import Voters

SECOND_IDENTITY: Final = 20  # The number of the key with which the Byzantine node wants to replace a correct member.
SUCCESSOR: Final = 21  # The number of the key that replaces the Byzantine node.
RETRY_INTERVAL: Final[Duration] = 20 * MILLISECOND
ATTEMPT_TIME: Final[Duration] = SECOND

_decode: Final = msgspec.msgpack.Decoder(PbftMessage).decode


class SlowOrganisations(Verifying):
    """The workload. Implements `StagedWorkload`."""

    min_fault_duration = 1
    processes = 2
    client_faults = ()

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        if len(world.nodes) != 4:
            raise ValueError("the workload membership needs four members: use it with --nodes 4")
        self._steps: Final = world.rng("organisations")
        self._has_bootstrap_file: Final = world.seed % 2 == 1
        self._may_enable_users = self._has_bootstrap_file
        self._byzantine_node: Final = world.nodes[0]  # The first primary.
        if self._has_bootstrap_file:
            world.oracle.replay.begin_at(Feature.FOUNDING_FILES.version)
            for member in world.members.values():
                assert member.birth is not None, "it is an initial member"
                member.birth = replace(member.birth, administrators={})

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        """Draw no faults: each step has a deadline, and must not wait for the end of the faults."""
        return []

    def begin(self) -> None:
        self.world.make_byzantine(self._byzantine_node)
        self.world.network.add_rewrite(self._ignore_requests)
        self.world.member_churn.starts_added = False
        super().begin()

    def _ignore_requests(self, link: Link, frame: bytes) -> Sequence[bytes]:
        """The Byzantine node serves clients well, and proposes no change of the members."""
        is_ignored = link[1] == self._byzantine_node and isinstance(decode_message(frame, _decode), ChangeRequest)
        return () if is_ignored else (frame,)

    async def _administer(self) -> None:
        if self._may_enable_users:
            await super()._administer()

    def set_up(self) -> None:
        world = self.world
        world.wait_until(self._can_have_users, "members have announced their version")
        if not self._has_bootstrap_file:
            self._try_for_a_second_identity()
        world.wait_until(lambda: self.oracle.is_enabled, "steps for users are done")
        self._join(self._replace_byzantine_node())

    def _try_for_a_second_identity(self) -> None:
        world, (asked, victim, _) = self.world, self.world.nodes
        self._request_replacement(asked, victim, SECOND_IDENTITY)  # Anybody may do that, since there are no users yet.
        self._may_enable_users = True
        world.wait_until(lambda: self.oracle.is_enabled, "steps for users are done")
        self._request_replacement(self._byzantine_node, victim, SECOND_IDENTITY)
        world.run_for(ATTEMPT_TIME)
        assert victim in world.member_churn.members.voters, f"one organisation alone has replaced n{victim}"

    def _replace_byzantine_node(self) -> NodeId:
        """Ask f + 1 correct members, with restarts or a long pause between them. Returns the new member."""
        world = self.world
        for number, asked in enumerate(world.nodes[: faulty(len(world.member_churn.members.voters)) + 1]):
            if number and roll(self._steps, 2):
                world.counts["a slow organisation"] += 1
                world.run_for((CHANGE_TIMEOUTS + 1) * world.config.settings.election_timeout)
            elif number:
                self._restart_all()
            world.counts["a primary that withholds its replacement"] += number > 0 and world.leads(self._byzantine_node)
            new = self._request_replacement(asked, self._byzantine_node, SUCCESSOR)
        if roll(self._steps, 2):
            self._restart_all()
        world.wait_until(lambda: new in world.member_churn.members.voters, "changes with f + 1 consents are made")
        return new

    def _restart_all(self) -> None:
        world = self.world
        world.counts["a rolling restart between the steps"] += 1
        for node in [node for node in world.nodes if world.members[node].birth is not None]:
            world.crash(node)
            world.run_for(2 * world.config.settings.election_timeout)

    def _request_replacement(self, asked: NodeId, old: NodeId, key: int) -> NodeId:
        """Ask a member for a replacement until it has consented, as an operator would. Returns the new id."""
        world, urls = self.world, (peer_url(key),)
        member, new = world.members[asked], signer_id(urls, key_of(key))
        world.config.keys_of[new] = key
        refusals: list[Refusal | None] = []

        def begin() -> None:
            host, group = member.host, member.group
            assert host is not None and group is not None, "called in a turn of its process"
            change = MemberReplace(host, group, f"{old:x}", urls, key_of(key))
            start_change(change, RETRY_INTERVAL, ATTEMPT_TIME, refusals.append)

        def is_answered() -> bool:
            return any(refusal in (None, ASK_ANOTHER_MEMBER, CONSENT_IS_LOGGED) for refusal in refusals)

        def has_consented() -> bool:
            member.post(begin)
            world.run_until(is_answered, ATTEMPT_TIME)
            return is_answered() or new in world.member_churn.members.voters

        world.wait_until(has_consented, "members have recorded a consent")
        return new

    def _join(self, new: NodeId) -> None:
        """Start the new member with the list that it believes. The Byzantine node answers first."""
        world, first = self.world, self.world.config.members
        keys = frozenset([key for _, key in first.keys])
        # The worst plain list: as if the new key had replaced that of a correct member.
        if not self._has_bootstrap_file:
            keys = keys - {key_of(world.nodes[0])} | {key_of(SUCCESSOR)}
        trusted = Voters(CLUSTER, 0, keys, self._has_bootstrap_file, _is_valid)
        responses, believed = JoinResponses(trusted, key_of(SUCCESSOR)), list[JoinInfo]()

        def told(roster: wire.Roster | None) -> None:
            if roster is not None and isinstance(joined := responses.add(CLUSTER, roster), JoinInfo):
                believed.append(joined)

        def request_rosters() -> bool:
            for roster in self._false_rosters(new):
                world.counts["a false answer to a new member"] += 1
                told(roster)
            for member in [world.members[node] for node in world.nodes if node != new]:
                member.post(partial(lambda member: member.endpoint.tell_roster(told), member))
            return world.run_until(lambda: bool(believed), ATTEMPT_TIME)

        world.wait_until(request_rosters, "new members have got the list of members")
        assert believed[0].first == first.keys, f"n{new} has joined the cluster of a traitor: {believed[0]}"
        peers = {member.member: member.peer_urls for member in believed[0].members}
        birth = world.members[self._byzantine_node].birth
        assert birth is not None, "it is an initial member"
        world.members[new].birth = replace(birth, peer_urls=peers, name=f"n{new}")
        world.boot(new)

    def _false_rosters(self, new: NodeId) -> list[wire.Roster]:
        """Lists of a cluster of the Byzantine node and the new member, with and without the former's certificate."""
        byzantine_node = self._byzantine_node
        private = Members(
            (byzantine_node, new), keys=((byzantine_node, key_of(byzantine_node)), (new, key_of(SUCCESSOR)))
        )
        meta = SnapshotMeta(0, 1, 0, private)
        vote = signed(byzantine_node, statement(Kind.CHECKPOINT, 0, meta.index, digest_of(meta)))
        changes = encode([Certified(meta, Stable(meta.index, digest_of(meta), ((byzantine_node, vote),) * 3))])
        listed = tuple([wire.RosterMember(voter, "", (peer_url(voter),)) for voter in private.voters])
        rosters = wire.Roster(listed, private.keys), wire.CertifiedRoster(listed, private.keys, changes=changes)
        return [replace(roster, signature=signed(byzantine_node, wire.roster_statement(roster))) for roster in rosters]


def _is_valid(key: bytes, data: bytes, signature: bytes) -> bool:
    return is_valid((key, data, signature))
