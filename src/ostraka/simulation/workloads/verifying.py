"""The workload `verifying`, for PBFT: users who sign their requests, and trust no single member.

The first program acts for the organisations: it enables users, and keeps changing their roles. The others read, write
and watch, also where they may not. One member tries to do all this alone, and replays the requests of others.

Evidence: tests/simulation/workloads/test_verifying.py.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, Final, cast

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.api import etcd
from ostraka.api.services import SIGNED_MEMBERS
from ostraka.client import AsyncClient
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.client.commit_sessions import CommitSessions
from ostraka.client.connections.endpoints import Endpoints
from ostraka.database import commands
from ostraka.database.access.auth import ROOT
from ostraka.database.access.signed_commands import CommandBatch
from ostraka.database.access.users import stored_key
from ostraka.database.commands import Command, Permission
from ostraka.database.etcd_enums import PermissionKind
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.faults import faulty
from ostraka.model.ids import NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request, unpack
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.cluster.keys import FakeSigner
from ostraka.simulation.oracles.signed_users import GUEST, SHARED, SignedUsersOracle
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import pick
from ostraka.simulation.workloads.programs import Programs
from ostraka.transport.keys import NodeKey

USERS: Final = ("a", "b")
TIMEOUT: Final = 2.0  # Seconds for a call.


def user_key(name: str) -> NodeKey:
    return NodeKey(Ed25519PrivateKey.from_private_bytes(name.encode().ljust(32)))


def verifying_client(world: Simulation, key: NodeKey | FakeSigner | None, timeout: float = TIMEOUT) -> AsyncClient:
    """A client as with `cluster_keys` and `user_key`, but without their files."""
    endpoints = [f"n{node}:2379" for node in world.nodes]
    keys = {f"n{node}": world.config.signer_of(node).public for node in world.member_churn.members.voters}
    client: Any = AsyncClient(endpoints)
    client._calls = QuorumCalls(Endpoints(endpoints), timeout, keys, cast(NodeKey, key))
    client._commit_sessions = CommitSessions(client._calls)
    return cast(AsyncClient, client)


class Verifying(Programs):
    """The workload."""

    uses_data_nodes = False

    def __init__(self, world: Simulation, rng: Rng) -> None:
        if not world.consensus.signs:
            raise ValueError("this workload needs signatures: use it with --engine pbft")
        super().__init__(world, rng)
        self.oracle: Final = SignedUsersOracle()
        self.oracle.agreed.update((commands.UserAdd(ROOT), commands.UserGrantRole(ROOT, ROOT)))
        self._plan: Final = _set_up()
        self._seen: Final[list[Request]] = []  # Signed requests, for replays.
        self._values = 0

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        super().serve(node, host, group)
        if node == self.world.nodes[0]:
            group.observers.append(self._remember)

    def applied(self, outcome: Outcome) -> None:
        self.oracle.applied(outcome)
        self._plan[:] = [notice for notice in self._plan if notice not in outcome.notices]

    def check(self) -> None:
        assert self.served, "no user was served after the faults"

    def _can_have_users(self) -> bool:
        """False during an upgrade. A faulty voter can make that last for ever."""
        groups = filter(None, [self.world.members[node].group for node in self.world.nodes])
        return any(group.query(commands.ReadStatus()).knows(Feature.CONSENT) for group in groups)

    async def probe(self, client: AsyncClient) -> None:
        """Check that a member answers, and that f + 1 of them execute a user's put."""
        if self._can_have_users() and not self.oracle.is_enabled:
            raise NotExecuted("users are not enabled yet")
        await client.call(SIGNED_MEMBERS, etcd.SignedRequest())
        async with verifying_client(self.world, user_key(USERS[0])) as user:
            await self._put(user, USERS[0], USERS[0])

    async def program(self, client: AsyncClient, number: int) -> None:
        if number == 1 and self._can_have_users():
            await self._administer()
        elif number > 1:
            user = USERS[number % len(USERS)]
            async with verifying_client(self.world, user_key(user)) as own, asyncio.TaskGroup() as tasks:
                watching = tasks.create_task(self._watch(own, user))
                await asyncio.wait([tasks.create_task(self._call(own, user)) for _ in range(3)])
                watching.cancel()

    # Organisations.

    async def _administer(self) -> None:
        voters = self.world.member_churn.members.voters
        toggle = pick(self.rng, (commands.UserGrantRole, commands.UserRevokeRole))(pick(self.rng, USERS), GUEST)
        changes = self._plan[:-1] or self._plan or [toggle]  # Users are enabled when all other steps are done.
        self.oracle.agreed.update(changes)
        await asyncio.gather(*[self._sign(voter, changes) for voter in voters[: faulty(len(voters)) + 1]])
        if self.oracle.is_enabled and len(voters) > 3 and not self.world.faults_ended:
            self.world.members[self._intruder()].post(partial(self._intrude, self._intruder()))
            alone = [commands.AuthDisable(), commands.UserGrantRole(USERS[0], ROOT), commands.Put(b"a", b"forged")]
            await self._sign(self._intruder(), alone)
        await asyncio.sleep(0 if self._plan else roll(self.rng, 800) / 1000)

    async def _sign(self, voter: NodeId, changes: list[Command]) -> None:
        batch = CommandBatch(tuple(map(commands.encode, changes)))
        with suppress(OstrakaError):
            async with verifying_client(self.world, self.world.config.signer_of(voter)) as client:
                calls = cast(QuorumCalls, client._calls)
                await calls.session.execute(batch, calls.loop.time() + TIMEOUT)

    def _intruder(self) -> NodeId:
        return min(self.world.byzantine_nodes, default=self.world.nodes[0])

    def _remember(self, entry: Entry, outcome: Outcome) -> None:
        self._seen.extend(request for batch in entry.batches for request in unpack(batch.requests) if request.signature)

    def _intrude(self, node: NodeId) -> None:
        group = self.world.members[node].group
        assert group is not None, "called in a turn of its process"
        put = commands.Put(SHARED.encode(), b"forged")
        forged = (put, commands.ForServer(put), commands.ForUser(ROOT, 1 << 40, put), commands.AuthDisable())
        replayed = [pick(self.rng, self._seen) for _ in range(4) if self._seen]
        for request in (*[Request(commands.encode(command)) for command in forged], *replayed):
            self.world.counts["a forged or replayed request"] += 1
            group.propose(request, lambda reply, error: None)

    # Users.

    async def _call(self, client: AsyncClient, user: str) -> None:
        for _ in range(1 + roll(self.rng, 12)):
            await asyncio.sleep(roll(self.rng, 2) * roll(self.rng, 400) / 1000)
            key, known_revision = pick(self.rng, (user, SHARED, *USERS)), self.oracle.revision
            try:
                if roll(self.rng, 2):
                    await self._put(client, user, key)
                else:
                    response = await client.range(key)
                    self.oracle.answered(
                        user, key, response.kvs[0].value if response.kvs else None, response.revision, known_revision
                    )
                self.world.counts["a verified answer"] += 1
            except OstrakaError as error:
                self.world.counts[f"an error of a verifying client: {type(error).__name__}"] += 1

    async def _put(self, client: AsyncClient, user: str, key: str) -> None:
        self._values += 1
        value, known_revision = b"%d" % self._values, self.oracle.revision
        self.oracle.sent[value] = user, key
        try:
            self.oracle.answered(user, key, value, (await client.put(key, value)).revision, known_revision)
        except NotExecuted:
            self.oracle.refused(value)
            raise

    async def _watch(self, client: AsyncClient, user: str) -> None:
        key = pick(self.rng, (user, SHARED, *USERS))
        with suppress(OstrakaError):
            async with client.watch(key) as events:
                async for event in events:
                    self.oracle.answered(user, key, event.kv.value if event.is_put else None, event.revision, 0)
                    self.world.counts["a verified event"] += 1


def _set_up() -> list[Command]:
    plan: list[Command] = []
    for role, key in ((GUEST, SHARED), *zip(USERS, USERS, strict=True)):
        permission = Permission(key.encode(), b"", PermissionKind.READWRITE)
        plan += [commands.RoleAdd(role), commands.RoleGrantPermission(role, permission)]
    for user in USERS:
        plan += [commands.UserAdd(user, stored_key(user_key(user).public)), commands.UserGrantRole(user, user)]
    return [*plan, commands.AuthEnable()]
