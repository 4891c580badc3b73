"""The clients of a lab. The lab makes their calls one by one, and the linearizability checker checks the responses."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.linearizability import check
from ostraka.database import commands
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.labs.picture.scenes import CONNECTION_LOST
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.model.ids import MILLISECOND, Duration, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.reads.levels import LeveledReads

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World

LEARNER: Final = "you"  # The client of the learner's own requests.
MAX_STALENESS: Final[Duration] = 300 * MILLISECOND  # Of a bounded read.
ReplyCallback = Callable[[Any, OstrakaError | None], None]


class Call:
    """A client's request to one member, and its answer."""

    def __init__(self, client: str, key: str, value: str | None, level: Consistency, called: int) -> None:
        self.client: Final = client
        self.key: Final = key
        self.value = value  # The written value, or the value that a read has found.
        self.is_read: Final = value is None
        self.level: Final = level
        self.called: Final = called  # The position of the call among all calls and answers.
        self.answered: int | None = None  # The position of the answer.
        self.error: OstrakaError | None = None

    @property
    def done(self) -> bool:
        """True if the client has got a successful answer."""
        return self.answered is not None and self.error is None


class Clients:
    """Clients that make only the calls of the lab. Each client is a session. Implements `registers.Workload`."""

    def __init__(self, world: World, rng: object) -> None:
        self.served: Final[dict[NodeId, int]] = {}
        self._world: Final = world
        self._calls: Final[list[Call]] = []
        self._open: Final[dict[int, NodeId]] = {}  # The member of each unanswered call, by its id in the trace.
        self._positions = 0
        self._reads: Final[dict[NodeId, LeveledReads]] = {}
        self._revisions: Final[dict[str, int]] = defaultdict(int)  # The newest revision that each client has seen.

    def put(self, node: NodeId, key: str, value: str, client: str) -> Call:
        """Write a value at this member. Returns at once."""
        call = Call(client, key, value, Consistency.LINEARIZABLE, self._position())
        request = Request(commands.encode(commands.Put(key.encode(), value.encode())))

        def decoded(on_reply: ReplyCallback, reply: bytes | None, error: OstrakaError | None) -> None:
            on_reply(None if reply is None else commands.decode_reply(reply), error)

        self._send(
            call, node, f"put {key}={value}", lambda group, answer: group.propose(request, partial(decoded, answer))
        )
        return call

    def get(self, node: NodeId, key: str, client: str, level: Consistency) -> Call:
        """Read a key at this member, at a consistency level. Returns at once."""
        call = Call(client, key, None, level, self._position())
        revision = self._revisions[client] if level is Consistency.SESSION else 0
        max_staleness = MAX_STALENESS if level is Consistency.BOUNDED else 0

        def read(group: Group, on_reply: ReplyCallback) -> None:
            def ready(error: OstrakaError | None) -> None:
                on_reply(group.query(commands.Range(key.encode())) if error is None else None, error)

            self._reads[node].wait(ReadLevel(level, max_staleness, revision), ready)

        self._send(call, node, f"get {key}, {level}", read)
        return call

    def write_for_learner(self, node: NodeId) -> None:
        """Write a value that no earlier call has written."""
        earlier = sum(call.client == LEARNER and not call.is_read for call in self._calls)
        self.put(node, "x", str(earlier + 1), LEARNER)

    def read_for_learner(self, node: NodeId) -> None:
        self.get(node, "x", LEARNER, Consistency.LINEARIZABLE)

    def _position(self) -> int:
        """The position of the next call or answer. Several may happen at the same virtual time."""
        self._positions += 1
        return self._positions

    def _called(self, client: str, node: NodeId, asks: str) -> int:
        """Add a call to the trace, and return its id."""
        number = self._world.trace.called(client, node, asks)
        self._open[number] = node
        return number

    def _answered(self, number: int, how: str, done: bool | None = True) -> None:
        """Add the end of a call to the trace. `Answered` explains the arguments."""
        del self._open[number]
        self._world.trace.answered(number, how, done)

    def _send(self, call: Call, node: NodeId, asks: str, send: Callable[[Group, ReplyCallback], None]) -> None:
        number = self._called(call.client, node, asks)

        def answer(reply: Any, error: OstrakaError | None) -> None:
            call.error, call.answered = error, self._position()
            if error is not None:
                self._answered(number, type(error).__name__, False if isinstance(error, NotExecuted) else None)
                return
            self._revisions[call.client] = max(self._revisions[call.client], reply.revision)
            if call.is_read:
                call.value = reply.kvs[0].value.decode() if reply.kvs else None
            self._answered(number, f"{call.key}={call.value or 'nothing'}" if call.is_read else "done")

        group = self._world.members[node].group
        assert group is not None, f"n{node} is down"
        self._calls.append(call)
        self._world.members[node].post(partial(send, group, answer))

    # Methods of `Workload`.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Prepare the reads of a member that has just started, as its server does."""
        self._reads[node] = LeveledReads(host.clock, group, lambda: int(group.query(commands.ReadStatus()).revision))

    def begin(self) -> None:
        """Do nothing: the lab makes all calls."""

    def end(self) -> None:
        """Do nothing."""

    def under_way(self) -> Sequence[object]:
        return ()

    def at_rest(self) -> bool:
        return True

    def died(self, node: NodeId) -> None:
        """End the calls at a crashed member. Their outcome is unknown."""
        for number, member in list(self._open.items()):
            if member == node:
                self._answered(number, CONNECTION_LOST, None)

    def applied(self, outcome: Outcome) -> None:
        """Do nothing."""

    def verdict(self) -> None:
        """The answers are linearizable: one order of all calls explains them."""
        calls = [call for call in self._calls if call.level is Consistency.LINEARIZABLE]
        names = sorted({call.client for call in calls})
        for key in sorted({call.key for call in calls}):
            verdict = check([_operation(call, names.index(call.client)) for call in calls if call.key == key])
            assert verdict.holds, str(verdict)


def _operation(call: Call, process: int) -> Operation:
    outcome = Type.OK if call.done else Type.INFO
    answered = call.answered if call.done else None
    if call.is_read:
        return Operation(process, "read", None, call.value, call.called, answered, outcome)
    return Operation(process, "write", call.value, None, call.called, answered, outcome)
