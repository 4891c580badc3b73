"""A client that makes one call at a time. Each method runs the cluster until its call has ended, or is given up."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from ostraka.database.commands import Command, Compare, Failure, Put, Range, RangeDone, Txn, decode_reply, encode
from ostraka.database.etcd_enums import CompareResult, CompareTarget
from ostraka.model.ids import SECOND, Duration, NodeId, Rng, roll
from ostraka.model.requests import Request
from ostraka.node.sharding.routes import Done
from ostraka.simulation.oracles.scripted_faults import ReplyChecker, Values
from ostraka.simulation.simulation import Simulation

DEFAULT: Final = "default"
SHARDED: Final = "sharded"
KEYS: Final = (b"a", b"b", b"x", b"y")
CALL_TIMEOUT: Final[Duration] = SECOND

_ALL_KEYS: Final = Range(b"a", b"z")


class MarkingClient:
    """Appends marks to keys of the default keyspace and of a sharded one: see `oracles.scripted_faults`."""

    def __init__(self, world: Simulation, rng: Rng) -> None:
        self.oracles: dict[str, ReplyChecker] = {}  # By keyspace. Empty while replies may be wrong.
        self._world: Final = world
        self._rng: Final = rng
        self._marks = 0

    def begin_checking(self) -> None:
        """Check all replies from now on."""
        self.oracles = self.oracles or {DEFAULT: ReplyChecker(), SHARDED: ReplyChecker()}

    def find_serving(self) -> list[tuple[NodeId, str]]:
        """The nodes and keyspaces that answer a read. All are asked at once, so their timeouts don't add up."""
        members = self._world.members
        asked = [(node, name) for node, name in self.targets() if members[node].host is not None]
        replies: dict[tuple[NodeId, str], object] = {}

        def done(target: tuple[NodeId, str], reply: object, error: Exception | None) -> None:
            replies[target] = reply

        for node, name in asked:
            members[node].post(partial(self._serve, node, name, _ALL_KEYS, partial(done, (node, name))))
        self._world.run_until(lambda: len(replies) == len(asked), CALL_TIMEOUT)
        return [target for target in asked if replies.get(target) is not None]

    def targets(self) -> list[tuple[NodeId, str]]:
        """Each node and clone, with each keyspace that it serves itself."""
        members = self._world.members
        return [(node, SHARDED) for node in members] + [(node, DEFAULT) for node in members if members[node].is_member]

    def read(self, node: NodeId, keyspace: str) -> RangeDone | None:
        """Read all keys. None: the node does not serve them."""
        reply: RangeDone | None = self.call(node, keyspace, _ALL_KEYS)
        if reply is not None and self.oracles:
            self._world.counts["a judged read"] += 1
            self.oracles[keyspace].read(node, values_of(reply))
        return reply

    def append(self, node: NodeId, keyspace: str) -> bool:
        """Append a new mark to two keys in one transaction. Returns True if that was acknowledged."""
        reply = self.read(node, keyspace)
        if reply is None:
            return False
        self._marks += 1
        mark, values, others = b"<%d>" % self._marks, values_of(reply), list(KEYS)
        keys = [others.pop(roll(self._rng, len(others))) for _ in range(2)]
        unchanged = tuple(
            [Compare(key, b"", CompareTarget.MOD, CompareResult.LESS, reply.revision + 1) for key in keys]
        )
        done = self.call(node, keyspace, Txn(unchanged, tuple([Put(key, values.get(key, b"") + mark) for key in keys])))
        if done is None or not done.succeeded:
            return False
        if self.oracles:
            self.oracles[keyspace].acknowledged(mark)
        return True

    def call(self, node: NodeId, keyspace: str, command: Command) -> Any:
        """The reply to a command; None after an error or a timeout."""
        world = self._world
        replies: list[Any] = []
        if world.members[node].host is None:
            return None
        call = world.trace.called("client 1", node, f"{type(command).__name__} in {keyspace}")
        world.members[node].post(partial(self._serve, node, keyspace, command, lambda reply, _: replies.append(reply)))
        world.run_until(lambda: bool(replies), CALL_TIMEOUT)
        reply = replies[0] if replies and not isinstance(replies[0], Failure) else None
        world.trace.answered(call, "no result" if reply is None else "done", None if reply is None else True)
        return reply

    def _serve(self, node: NodeId, name: str, command: Any, done: Done) -> None:
        """Answer as a server does."""
        member = self._world.members[node]
        host, group, keyspaces = member.host, member.group, member.keyspaces
        assert host is not None and group is not None and keyspaces is not None, "called in a turn of its process"
        keyspace = keyspaces.get(name)
        if host.suspension and (name != DEFAULT or host.suspends_all):
            done(None, None)
        elif name == DEFAULT and command is _ALL_KEYS:
            group.read_index(lambda error: done(None if error else group.query(command), error))
        elif name == DEFAULT:
            group.propose(Request(encode(command)), lambda reply, error: done(reply and decode_reply(reply), error))
        elif keyspace is None:
            done(None, None)
        elif command is _ALL_KEYS:
            keyspace.run(keyspace.coordinator.read(command), done)
        else:
            keyspace.run(keyspace.coordinator.execute(command), done)


def values_of(reply: RangeDone) -> Values:
    return {pair.key: pair.value for pair in reply.kvs}
