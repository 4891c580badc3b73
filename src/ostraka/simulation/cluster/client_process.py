"""Simulated processes with the Python client: an event loop in virtual time, and connections to simulated members.

A process has its own asyncio loop. Each turn of the loop is an event of the simulation. The client gets the time and
its random numbers from the simulation, so that a seed repeats a run.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any, Final, Protocol

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.simulation.cluster.computer import MICROSECOND, MILLION, EventQueue
from ostraka.simulation.cluster.keys import is_valid

DELAY: Final[Duration] = MILLISECOND // 10  # The time for which data are on their way, in either direction.
TURN_TIME: Final[Duration] = 20 * MICROSECOND  # The duration of each turn of a client's loop.
MAX_LAST_TURNS: Final = 100  # Turns in which the tasks of an abandoned process can end.


class ClientEnd(Protocol):
    """The other end of a member's connection: a client, or a data node that forwards for one."""

    def receive(self, data: bytes) -> None: ...
    def closed_by_member(self, reason: str) -> None: ...


class Service(Protocol):
    """The port for clients of one process of a member."""

    def opened(self, connection: ClientEnd) -> None:
        """A client has connected."""

    def received(self, connection: ClientEnd, data: bytes) -> None:
        """Data have arrived from a client."""

    def lost(self, connection: ClientEnd) -> None:
        """A client has closed its connection, or has died."""


class ClientProcess:
    """A process that runs one coroutine. It can be paused, cut off from members, and killed."""

    def __init__(self, queue: EventQueue, rng: Random, service_of: Callable[[NodeId], Service | None]) -> None:
        """`service_of`: the port for clients of a member; None: the member is down."""
        self.queue: Final = queue
        self.clock_drift = 0  # In parts per million.
        self.request_delay: Callable[[], Duration] = lambda: 0  # See `NetworkFaults`.
        self.alive = True
        self.loop: Final = VirtualLoop(self)
        self.connections: Final[dict[Connection, None]] = {}  # In the order in which they were opened.
        self._service_of: Final = service_of
        self._environment: Final[dict[str, Any]] = {
            "CALLS_PER_QUESTION": 1,  # Clients route from their first calls on, since a run has few.
            "now": lambda: queue.now,
            "clock": lambda: queue.now * (1 + self.clock_drift / MILLION) / SECOND,
            "connect_tcp": lambda *args, **tls: self.loop.create_connection(*args),
            "gethostname": lambda: "simulated",
            "getpid": lambda: 1,
            "is_valid_signature": lambda *claim: is_valid(claim),
            "random": rng,
            "secrets": _Secrets(rng),
            "time": _Time(queue),
        }
        self._busy_until: Instant = 0
        self._turn_due = False
        self._cut: set[NodeId] = set()
        self._held: list[tuple[NodeId, Callable[[], None]]] = []  # Data on cut links, with their members.
        self._main: asyncio.Task[None] | None = None
        self._ended: Callable[[BaseException | None], None] = lambda error: None

    def start(self, main: Coroutine[Any, Any, None], ended: Callable[[BaseException | None], None]) -> None:
        """Run a coroutine. `ended` is called with its error, or None."""
        self._ended = ended
        self._main = self.loop.create_task(main)

    def stop(self) -> None:
        """Cancel the coroutine, so that it can clean up."""
        if self._main is not None:
            self.loop.call_soon(self._main.cancel)

    def kill(self) -> None:
        """End the process without any message to the members.

        Its coroutine is cancelled, but can send nothing to the members any more.
        """
        self.alive = False
        self._held.clear()
        for connection in list(self.connections):
            connection.reset("the process was killed")
        self._busy_until = 0
        self.stop()

    def abandon(self) -> None:
        """End the process at once, since the simulation has ended. Otherwise Python would warn of its tasks."""
        self._ended = lambda error: None
        for _ in range(MAX_LAST_TURNS):
            if self.loop.is_closed():
                return
            self.kill()
            for task in asyncio.all_tasks(self.loop):
                task.cancel()
            self._turn()

    def pause(self, duration: Duration) -> None:
        """Suspend the process for this time, as SIGSTOP does."""
        self._busy_until = max(self._busy_until, self.queue.now + duration)

    def cut_off(self, nodes: set[NodeId]) -> None:
        """Hold back all data from and to these members, until `heal`."""
        self._cut |= nodes

    def heal(self, nodes: set[NodeId] | None = None) -> None:
        """Deliver the data that were held back, as TCP does. `nodes`: only for these members; None: for all."""
        self._cut = set() if nodes is None else self._cut - nodes
        held, self._held = self._held, []
        for node, deliver in held:
            self.send(node, deliver)

    def send(self, node: NodeId, deliver: Callable[[], None]) -> None:
        """Call `deliver` when data have crossed the link to or from this member."""
        if node in self._cut:
            self._held.append((node, deliver))
        else:
            self.queue.at(self.queue.now + DELAY, deliver)

    def send_request(self, node: NodeId, deliver: Callable[[], None]) -> None:
        """As `send`, for data to a member. The link may stall first."""
        if node not in self._cut and (delay := self.request_delay()):
            self.cut_off({node})
            self.queue.at(self.queue.now + delay, partial(self.heal, {node}))
        self.send(node, deliver)

    async def connect(self, create: Callable[[], asyncio.Protocol], node: NodeId) -> Connection:
        """Connect to a member. Raises ConnectionRefusedError if it is down."""
        arrived = self.loop.create_future()
        if self.alive:
            self.send(node, partial(_settle, arrived))
            await arrived
        service = self._service_of(node) if self.alive else None
        if service is None:
            raise ConnectionRefusedError(f"n{node} is down")
        return Connection(self, node, service, create())

    # Turns of the event loop.

    def wake(self) -> None:
        """Schedule a turn of the loop."""
        if not self._turn_due:
            self._turn_due = True
            self.queue.at(max(self.queue.now, self._busy_until), self._turn)

    def _turn(self) -> None:
        if self.queue.now < self._busy_until:
            self.queue.at(self._busy_until, self._turn)
            return
        self._turn_due = False
        if self.loop.is_closed():
            return
        with self._simulated_environment():
            self.loop.stop()
            self.loop.run_forever()  # One turn, since the loop is to stop.
        self._busy_until = max(self._busy_until, self.queue.now + TURN_TIME)
        if self._main is not None and self._main.done():
            left = asyncio.all_tasks(self.loop)
            if left:  # They end like those of `asyncio.run`.
                for task in sorted(left, key=lambda task: (len(task.get_name()), task.get_name())):
                    task.cancel()
                self.wake()
                return
            self.loop.close()
            self._ended(None if self._main.cancelled() else self._main.exception())

    @contextmanager
    def _simulated_environment(self) -> Iterator[None]:
        """Replace the clocks, the random sources, the resolver and the process's name in the client's modules."""
        replaced = [(names, name, names[name]) for names, name in _replaceable(self._environment)]
        for names, name, _ in replaced:
            names[name] = self._environment[name]
        try:
            yield
        finally:
            for names, name, original in replaced:
                names[name] = original


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop of a simulated process."""

    def __init__(self, process: ClientProcess) -> None:
        super().__init__()
        self._process: Final = process
        self._selector = self  # asyncio waits with its method `select`.

    def time(self) -> float:
        return self._process.queue.now / SECOND

    def select(self, timeout: float | None) -> list[Any]:
        return []

    def _process_events(self, events: list[Any]) -> None:
        """Do nothing: connections add their callbacks themselves."""

    def _write_to_self(self) -> None:
        """asyncio calls this to close an unfinished asynchronous generator."""
        self._process.wake()

    def call_soon(self, *args: Any, **options: Any) -> asyncio.Handle:  # type: ignore[override]
        self._process.wake()
        return super().call_soon(*args, **options)

    def call_at(self, when: float, *args: Any, **options: Any) -> asyncio.TimerHandle:  # type: ignore[override]
        queue, timer = self._process.queue, super().call_at(when, *args, **options)
        queue.at(max(queue.now, int(when * SECOND) + MICROSECOND), partial(self._expire, timer))
        return timer

    def _expire(self, timer: asyncio.TimerHandle) -> None:
        if not timer.cancelled():
            self._process.wake()

    async def create_connection(  # type: ignore[override]
        self, protocol_factory: Callable[[], asyncio.Protocol], host: str, port: int, **options: Any
    ) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Connect to the member with this host name: `n1` for the first one."""
        connection = await self._process.connect(protocol_factory, int(host[1:]))
        return connection, connection.protocol


class Connection(asyncio.Transport):
    """The client's end of a connection to a member."""

    def __init__(self, process: ClientProcess, node: NodeId, service: Service, protocol: asyncio.Protocol) -> None:
        super().__init__({"socket": _Socket()})
        self.node: Final = node
        self.protocol: Final = protocol
        self._process: Final = process
        self._service: Final = service
        self._closing = False
        process.connections[self] = None
        process.send(node, partial(service.opened, self))
        process.loop.call_soon(protocol.connection_made, self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if data and not self._closing:
            self._process.send_request(self.node, partial(self._service.received, self, bytes(data)))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        self._end(None)

    def abort(self) -> None:
        self._end(None)

    def receive(self, data: bytes) -> None:
        """Pass data from the member to the client."""
        self._process.send(self.node, partial(self._receive, data))

    def _receive(self, data: bytes) -> None:
        if not self._closing:
            self._process.loop.call_soon(self._pass_on, data)

    def _pass_on(self, data: bytes) -> None:
        if not self._closing:
            self.protocol.data_received(data)

    def closed_by_member(self, reason: str) -> None:
        """End the connection after the data that are on their way."""
        self._process.send(self.node, partial(self.reset, reason))

    def reset(self, reason: str) -> None:
        """End the connection at once."""
        if not self._process.loop.is_closed():
            self._end(ConnectionResetError(reason))

    def _end(self, error: OSError | None) -> None:
        if self._closing:
            return
        self._closing = True
        self._process.connections.pop(self, None)
        lost = partial(self._service.lost, self)
        if error is None:
            self._process.send(self.node, lost)  # After the data that are on their way.
        else:
            self._process.queue.at(self._process.queue.now + DELAY, lost)
        self._process.loop.call_soon(self.protocol.connection_lost, error)


class _Socket:
    def setsockopt(self, *options: int) -> None:
        """Do nothing."""


class _Secrets:
    """Replaces the module `secrets`, and `secrets` of `ostraka.client.connections.calls`."""

    def __init__(self, rng: Random) -> None:
        self.randbits: Final = rng.getrandbits
        self.getrandbits: Final = rng.getrandbits

    def token_bytes(self, size: int) -> bytes:
        return self.randbits(8 * size).to_bytes(size)

    randbytes = token_bytes

    def token_hex(self, size: int) -> str:
        return f"{self.randbits(8 * size):0{2 * size}x}"


class _Time:
    """Replaces the module `time`."""

    def __init__(self, queue: EventQueue) -> None:
        self._queue: Final = queue

    def time_ns(self) -> int:
        return SECOND * 1_800_000_000 + self._queue.now

    def monotonic_ns(self) -> int:
        return self._queue.now


def _settle(arrived: asyncio.Future[None]) -> None:
    if not arrived.done() and not arrived.get_loop().is_closed():
        arrived.set_result(None)


def _replaceable(environment: Iterable[str]) -> list[tuple[dict[str, Any], str]]:
    """The loaded modules of the client and of the recipes that have these names: their variables, and the name."""
    global _found, _loaded
    if _loaded != len(sys.modules):
        _loaded = len(sys.modules)
        modules = [name for name in sys.modules if name.startswith(("ostraka.client.", "ostraka.recipes."))]
        variables = [vars(sys.modules[module]) for module in sorted(modules)]
        _found = [(names, name) for names in variables for name in environment if name in names]
    return _found


_found: list[tuple[dict[str, Any], str]] = []
_loaded = 0  # The number of all loaded modules when `_found` was created.
