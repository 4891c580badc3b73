"""Changes of users and roles while clients use a sharded keyspace.

After a change is acknowledged, no request that begins later may succeed with older permissions, on any node.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import ReadAuth
from ostraka.database.commands import AuthDisable, AuthEnable, Command, ForUser, RoleAdd, UserAdd, UserGrantRole, encode
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, Rng, roll
from ostraka.model.requests import Request
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.sharding.routes import Done
from ostraka.sharding.permissions import permitted
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import Work
from ostraka.sharding.writes.interactive import Committed
from ostraka.simulation.simulation import Simulation

CHANGE_INTERVAL: Final[Duration] = 50 * MILLISECOND


class PermissionChanges:
    """An administrator who changes users and roles again and again, until the faults have ended."""

    def __init__(self, world: Simulation, rng: Rng) -> None:
        self._world: Final = world
        self._rng: Final = rng
        self._acknowledged = 0  # The newest version of users and roles whose change was acknowledged.
        self._clock = 0  # The newest commit timestamp at the last acknowledgement.
        self._ledger = -1  # The ledger of the served keyspace.
        self._number = 0
        self._interval: Final = world.paced(CHANGE_INTERVAL)

    def run(self) -> None:
        """Change something at any node."""
        if not self._world.faults_ended:
            nodes = self._world.nodes
            node = nodes[roll(self._rng, len(nodes))]
            self._world.members[node].post(partial(self._change, node))
            self._world.at(self._world.now + 1 + roll(self._rng, 2 * self._interval), self.run)

    def serve(self, node: int, keyspace: OpenKeyspace, work: Work[Any], done: Done) -> None:
        """Run a client's work at a node, which knows the users and roles of its own state."""
        before, clock, version = self._acknowledged, self._clock, self._auth(node).version
        self._ledger = keyspace.keyspace.ledger

        def check(result: Any, error: OstrakaError | None) -> None:
            is_repeated = isinstance(result, Committed) and result.timestamp <= clock  # An earlier call has committed.
            if error is None and not is_repeated:
                assert version >= before, f"n{node} used version {version} after {before} was acknowledged"
            done(result, error)

        keyspace.run(permitted(keyspace.keyspace.ledger, version, work), check)

    def _auth(self, node: int) -> AuthState:
        group = self._world.members[node].group
        assert group is not None, "the node runs"
        auth: AuthState = group.query(ReadAuth())
        return auth

    def _change(self, node: int) -> None:
        member = self._world.members[node]
        if member.group is None or (auth := self._auth(node)).unavailable is not None:
            return
        self._number += 1
        command: Command
        if (root := auth.user("root")) is None:
            command = UserAdd("root")
        elif not root.roles:
            command = UserGrantRole("root", "root")
        elif not auth.enabled:
            command = AuthEnable()
        else:
            command = RoleAdd(f"role{self._number}") if roll(self._rng, 8) else AuthDisable()
        payload = encode(ForUser("root", auth.revision, command) if auth.enabled else command)
        member.group.propose(Request(payload), partial(self._changed, node))

    def _changed(self, node: int, reply: bytes | None, error: OstrakaError | None) -> None:
        keyspaces = self._world.members[node].keyspaces
        if error is None and keyspaces is not None and (auth := self._auth(node)).enabled:
            keyspaces.end_old_permissions(partial(self._acknowledge, auth.version))

    def _acknowledge(self, version: int) -> None:
        self._acknowledged = max(self._acknowledged, version)
        for host in [member.host for member in self._world.members.values()]:
            if host is not None and (ledger := host.groups.get(self._ledger)) is not None:
                self._clock = max(self._clock, ledger.query(READ_CLOCK).timestamp)
        self._world.counts["a change of users"] += 1
