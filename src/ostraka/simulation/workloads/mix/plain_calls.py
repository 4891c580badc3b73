"""Single gRPC calls to chosen nodes. Unlike the Python client, they never retry, so they show what each node does."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Sequence
from typing import Any, Final

from ostraka.api.services import KEYSPACE, METHODS
from ostraka.model.ids import MILLISECOND, Duration, Instant, NodeId
from ostraka.simulation.cluster.base import RECOVERY_TIMEOUT
from ostraka.simulation.cluster.client_process import DELAY, Service
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.mix.caller import pick
from ostraka.transport.http2.client import ClientConnection, Outcome

CALL_TIMEOUT: Final[Duration] = 500 * MILLISECOND
RETRY_PAUSE: Final[Duration] = 50 * MILLISECOND


class PlainCall:
    """A call with one request, on a connection of its own. Implements `ClientEnd`, and the `Caller` of HTTP/2."""

    def __init__(
        self,
        world: Simulation,
        port: Service | None,
        path: str,
        request: Any,
        metadata: Sequence[tuple[str, str]],
        deadline: Instant | None = None,
    ) -> None:
        """`port`: None if the node is down."""
        self.replies: Final[list[Any]] = []
        self.outcome: Outcome | None = None
        self._world: Final = world
        self._port: Final = port
        self._method: Final = METHODS[path]
        self._http2: Final = ClientConnection("node", lambda: world.at(world.now + DELAY, self._write), world.now)
        call = self._http2.stream(path, self, world.now, deadline, metadata)
        call.send(request.SerializeToString())
        if not self._method.client_streaming:
            call.half_close()
        if port is None:
            self.closed_by_member("the node is down")
        else:
            port.opened(self)
            self._write()

    def close(self) -> None:
        self.closed_by_member("no answer came in time")
        if self._port is not None:
            self._port.lost(self)

    def _write(self) -> None:
        if self._port is not None and (data := self._http2.take()):
            self._port.received(self, data)

    def receive(self, data: bytes) -> None:
        self._http2.feed(data, self._world.now)

    def closed_by_member(self, reason: str) -> None:
        self._http2.lost(reason)

    def on_message(self, message: bytes) -> None:
        self.replies.append(self._method.response.FromString(message))

    def on_end(self, outcome: Outcome) -> None:
        self.outcome = outcome

    def on_drained(self) -> None: ...


class PlainCalls:
    """Begins calls, and runs the simulation until they are answered."""

    def __init__(self, world: Simulation, port_of: Callable[[NodeId], Service | None]) -> None:
        self.tokens: Final[dict[str, str]] = {}  # By user. Empty in a run without users.
        self._world: Final = world
        self._port_of: Final = port_of
        self._rng: Final = world.rng("plain calls")

    @property
    def nodes(self) -> list[NodeId]:
        """The nodes that should serve all calls."""
        world = self._world
        return sorted({*world.member_churn.members.voters, *world.data_nodes.ids} - world.byzantine_nodes)

    def begin(
        self,
        node: NodeId,
        method: str,
        request: Any,
        keyspace: str = "",
        user: str = "root",
        needs_leader: bool = False,
    ) -> PlainCall:
        """Begin a call. `method`: one of etcd's, such as "KV/Put"."""
        fields = {KEYSPACE: keyspace, "token": self.tokens.get(user, ""), "hasleader": "true" * needs_leader}
        metadata = [pair for pair in fields.items() if pair[1]]
        return PlainCall(self._world, self._port_of(node), f"/etcdserverpb.{method}", request, metadata)

    def finish(self, calls: Collection[PlainCall]) -> list[Any]:
        """Wait for the first reply to each call, at most for `CALL_TIMEOUT`. Returns all replies."""
        deadline = self._world.now + CALL_TIMEOUT
        while self._world.now < deadline and not all(call.replies or call.outcome for call in calls):
            self._world.run_for(MILLISECOND)
        for call in calls:
            call.close()
        return [reply for call in calls for reply in call.replies]

    def insist(self, method: str, request: Any, keyspace: str = "", done: Container[int] = ()) -> Any:
        """Repeat a call at any nodes, and return its reply. `done`: statuses that end the attempts with None."""
        deadline = self._world.now + RECOVERY_TIMEOUT
        while True:
            call = self.begin(pick(self._rng, self.nodes), method, request, keyspace)
            if self.finish([call]):
                return call.replies[0]
            if call.outcome is not None and call.outcome.status in done:
                return None
            assert self._world.now < deadline, f"without faults, {method} in {keyspace!r} still fails: {call.outcome}"
            self._world.run_for(RETRY_PAUSE)
