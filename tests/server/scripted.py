"""A node whose default group commits when the test says so, and clients that talk to it in memory."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import COMMAND_VERSION, ClusterVersion, encode
from ostraka.errors import StorageError
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members, Request
from ostraka.server.assembly.platform import Platform
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.http2.client import Outcome as Ending
from ostraka.transport.http2.server import ServerConnection
from ostraka.transport.keys import NodeKey
from tests.node.in_memory import PatchableStore, make_node
from tests.node.scripted import ManualClock, ManualDisk, ManualNetwork

ME, OTHER, CLUSTER = 0xA1, 0xB2, 0xC3
MEMBERS = Members((ME, OTHER))
URLS = {ME: "http://127.0.0.1:1", OTHER: "http://127.0.0.1:2"}
REQUEST_TIMEOUT = 7 * SECOND
LEADER_TIMEOUT = 3 * SECOND


class SteppedClock(ManualClock):
    """A clock whose callbacks run one turn at a time, and whose time jumps."""

    def turn(self) -> None:
        """Call all callbacks that are due."""
        due = [timer for timer in self.timers if timer.when <= self.time]
        self.timers = [timer for timer in self.timers if timer.when > self.time]
        soon, self.soon = self.soon, []
        for callback in soon:
            callback()
        for timer in due:
            if timer.callback is not None:
                timer.callback()

    def pass_time(self, duration: int) -> None:
        """Advance the clock by this duration, and call the callbacks that are due."""
        self.time += duration
        self.turn()

    def ring(self) -> None:
        """Fire all timers, and run the callbacks that follow."""
        self.time = max([self.time, *(timer.when for timer in self.timers)])
        while self.soon or any(timer.when <= self.time for timer in self.timers):
            self.turn()


class Listening:
    """The messages of a stream, and its outcome."""

    def __init__(self, path: str) -> None:
        self.heard: list[Any] = []
        self.outcome: Ending | None = None
        self.call: Any
        self._parse = METHODS[path].response.FromString

    def on_message(self, message: bytes) -> None:
        self.heard.append(self._parse(message))

    def on_end(self, outcome: Ending) -> None:
        self.outcome = outcome

    def on_drained(self) -> None: ...


class Calls:
    """Calls on the connection `client`, whose bytes a subclass exchanges in `deliver`."""

    def stream(self, path: str, *requests: Any, **metadata: str) -> Listening:
        """Open a stream, and send these requests on it."""
        listening = Listening(path)
        listening.call = self.client.stream(path, listening, self.now, metadata=metadata.items())
        for request in requests:
            listening.call.send(request.SerializeToString())
        self.deliver()
        return listening

    def call(self, path: str, request: Any, **metadata: str) -> list[Ending]:
        """Send a call. The returned list gets its outcome later."""
        outcomes: list[Ending] = []
        data = request if isinstance(request, bytes) else request.SerializeToString()
        self.client.unary(path, data, outcomes.append, self.now, metadata=metadata.items())
        self.deliver()
        return outcomes


class WaitingCalls(Calls):
    """Calls that wait for their answers with the method `until` of a subclass."""

    def ask(self, path, metadata=(), **fields):
        """The reply to a call, or the text of its error."""
        outcomes = self.call(path, METHODS[path].request(**fields), **dict(metadata))
        [outcome] = self.until(lambda: outcomes)
        return outcome.message if outcome.status else METHODS[path].response.FromString(outcome.body)

    def watch_keys(self, start=b"a", end=b"z", hasleader="true"):
        create = etcd.WatchRequest(create_request={"key": start, "range_end": end})
        stream = self.stream("/etcdserverpb.Watch/Watch", create, hasleader=hasleader)
        self.until(lambda: stream.heard or stream.outcome)
        return stream


class Caller(Calls):
    """A client of a node. Their bytes are exchanged only by `deliver`."""

    def __init__(self, node) -> None:
        self.node, self.host, self.group, self.member = node, node.host, node.group, node.member
        self.watch, self.router, self.now = node.member.served.default.watch, node.router, 0
        self.router.on_error = _fail_the_test
        self.server = ServerConnection(self.router, lambda: None, 0, self.member.max_message_bytes)
        self.client = ClientConnection("test", lambda: None, 0)
        self.member.begin_serving()

    def deliver(self) -> None:
        """Exchange bytes in both directions until there are none left."""
        moved = True
        while moved:
            there = self.client.take()
            self.server.feed(there, self.now)
            back = self.server.take()
            self.client.feed(back, self.now)
            moved = bool(there or back)


def _fail_the_test(path, error):
    raise error


class World(Caller):
    """A member with a `HeldEngine`, and one client. A test starts the tasks that it needs."""

    def __init__(self, members=MEMBERS, byzantine=False, clock=None, platform=None, **settings: Any) -> None:
        """`platform`: attributes of `Platform`. `settings`: fields of `ServerConfig`."""
        self.clock, self.disk, self.state_size = clock or SteppedClock(), ManualDisk(), 4096
        self.memory = MemoryStore(self.clock.call_soon)
        self.store = PatchableStore(self.memory)
        self.platform = Platform(self.clock, Random(1))
        vars(self.platform).update(platform or {}, state_size=lambda: self.state_size)
        if byzantine:
            self.platform.signer = key = NodeKey(Ed25519PrivateKey.from_private_bytes(bytes(32)))
            keys = [(node, key.public if node == ME else bytes([node % 256]) * 32) for node in members.voters]
            members = Members(members.voters, keys=tuple(keys))
        consensus = "tests.server.held_engine:" + ("HELD_PBFT" if byzantine else "HELD")
        parts = self.clock, self.disk, self.store, ManualNetwork(), self.platform
        super().__init__(make_node(Identity(CLUSTER, ME, 0xD4), members, URLS, *parts, consensus=consensus, **settings))
        self.engine = self.group.engine
        self.engine.lead(self.group, self.clock)
        self.engine.assume(members)
        self.host.connected.update(set(members.everyone()) - {ME})
        self.host.start()
        if clock is None:
            self.clock.run()

    def execute(self, *commands) -> None:
        """Commit these commands of a member, and all waiting requests."""
        for command in commands:
            self.group.propose(Request(encode(command)), lambda reply, error: None)
        self.engine.decide()

    def lose_leader(self) -> None:
        """Know no leader, for longer than an election takes."""
        self.group.leader = 0
        self.member.expire_calls(self.clock.now() + LEADER_TIMEOUT)

    def raise_version(self) -> None:
        self.execute(ClusterVersion(COMMAND_VERSION))

    def damage_state(self, error: StorageError) -> StorageError:
        """Let all reads of the default group's state raise this error. Returns it."""

        def fail(*arguments):
            raise error

        self.group.machine = SimpleNamespace(apply=self.group.machine.apply, read=fail)
        self.store.view = fail
        return error

    def settle(self) -> None:
        """Commit all proposals and run callbacks until there is nothing more to do."""
        while self.engine.proposed or self.engine.reads or self.clock.soon:
            self.engine.decide()
            self.clock.turn()
        self.deliver()

    def decided(self, path: str, request: Any, **metadata: str) -> Any:
        """The reply to a call whose request is committed at once. Fails if there is none."""
        outcomes = self.call(path, request, **metadata)
        self.engine.decide()
        self.deliver()
        assert outcomes and outcomes[0].status == 0, outcomes
        return METHODS[path].response.FromString(outcomes[0].body)

    def settled(self, path: str, request: Any) -> Ending:
        """The outcome of a call with several proposals, which are all committed at once. Fails if it doesn't end."""
        outcomes = self.call(path, request)
        for _ in range(20):
            if outcomes:
                return outcomes[0]
            self.engine.decide()
            self.clock.ring()
            self.deliver()
        raise AssertionError(f"{path}: no answer")

    def refused(self, path: str, request: Any, **metadata: str) -> tuple[int, str]:
        """Status and text of a call that must fail."""
        outcomes = self.call(path, request, **metadata)
        self.engine.decide()
        self.deliver()
        assert outcomes, f"{path}: no answer"
        return outcomes[0].status, outcomes[0].message
