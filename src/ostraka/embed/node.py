"""`Node`: a member of a cluster inside the caller's process, on the caller's event loop.

It uses the same `Server` as `ostraka serve`, but leaves signals, logging and the garbage collector to the program.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import shutil
import tempfile
import time
import weakref
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar, cast, overload

import msgspec

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.levels import Level
from ostraka.database.commands import UpdateMember, encode
from ostraka.embed.calls import Call, CallQueue
from ostraka.embed.definition import Definition, Method
from ostraka.embed.marks import Replicable
from ostraka.embed.objects import ReplicatedObjects
from ostraka.errors import ConfigurationError, NotExecuted
from ostraka.model.consistency import Consistency, ReadLevel, SessionToken
from ostraka.model.ids import SECOND
from ostraka.model.paths import require_local
from ostraka.model.requests import Request
from ostraka.server.process import bootstrap
from ostraka.server.process.config import CorruptionChecks, ServerConfig, check, parse_cluster, parse_urls
from ostraka.server.process.server import Server, hello_of
from ostraka.server.tasks.member_lifecycle import membership_view
from ostraka.transport.urls import MAX_SOCKET_PATH, UNIX

T = TypeVar("T")
Marked = TypeVar("Marked", bound=Replicable)

COMPARISON_INTERVAL: Final = 60 * SECOND  # The time between two comparisons of the members' states.
VERSION_INTERVAL: Final = 0.01  # Seconds between two checks that all members know the calls of objects.
LEARNER_INTERVAL: Final = 0.05  # Seconds between two checks that the last added member votes.

log = logging.getLogger("ostraka.server")


class Replicated(Generic[T]):
    """An object that all members have, made by `replicate`. Its methods are those of the class, and return futures.

    Each call is executed once on all members, also if messages are lost. It raises what the method raises; then the
    object is unchanged. It raises `ostraka.errors.NotExecuted` or `OutcomeUnknown` if the cluster does not answer.
    """

    def __init__(self, definition: Definition, level: Level, token: str = "") -> None:
        """`token`: reads show at least the state of this token of `Node.token`."""
        if token and level.consistency not in (Consistency.SESSION, Consistency.BOUNDED):
            raise ValueError("a token needs the consistency level session or bounded: give one of them, or no token")
        self._definition: Final = definition
        self._level: Final = level
        self._token: Final = SessionToken.parse(token) if token else None
        self._queue: CallQueue | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def at(self, level: str = "", max_staleness: float = 0.0, token: str = "") -> Replicated[T]:
        """The same object with another level for reads: `linearizable`, `bounded`, `session` or `eventual`.

        `max_staleness`: for `bounded`, in seconds: the read shows all calls that were answered so long before it began.
        `token`: the read also shows all that another member had shown when it returned this `Node.token`.
        """
        other: Replicated[T] = Replicated(self._definition, Level(level, max_staleness), token)
        other._queue, other._loop = self._queue, self._loop
        return other

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        definition, method = self._definition, self._method(name)
        queue, loop = self._running()
        create_future, encode_call = loop.create_future, method.encode_call
        start = self._reader(queue) if method.reads else queue.call

        def call(*arguments: Any, **named: Any) -> Awaitable[Any]:
            encoded = encode_call(arguments, named)
            future = create_future()
            start((definition, method, encoded, future))
            return future

        setattr(self, name, call)  # Later calls don't come here.
        return call

    def _reader(self, queue: CallQueue) -> Callable[[Call], None]:
        """The function that reads at the level of this object."""
        consistency = Consistency(self._level.consistency or Consistency.LINEARIZABLE)
        if consistency is Consistency.LINEARIZABLE:
            return queue.read
        revision = 0
        if self._token is not None:
            cluster, revision = queue.token().cluster, self._token.revision
            if self._token.cluster != cluster:
                raise ValueError(
                    f"the token is of cluster {self._token.cluster:x}, but this node is in {cluster:x}: omit it"
                )
        return partial(queue.read_at, ReadLevel(consistency, round(self._level.max_staleness * SECOND), revision))

    def _method(self, name: str) -> Method:
        method = self._definition.methods.get(name)
        if method is None:
            raise AttributeError(f"{self._definition.cls.__name__} has no public method {name!r}")
        return method

    def _running(self) -> tuple[CallQueue, asyncio.AbstractEventLoop]:
        """The queue and the loop of the node. Raises NotExecuted unless it runs, in this process."""
        if self._queue is None or self._loop is None:
            raise NotExecuted(f"{self._definition.name} belongs to no running node: pass it to Node, and start that")
        if self._queue.refusal is not None:
            raise self._queue.refusal
        return self._queue, self._loop

    def _attach(self, queue: CallQueue, loop: asyncio.AbstractEventLoop) -> None:
        if self._queue is not None and self._queue.refusal is None:
            raise ConfigurationError(
                f"{self._definition.name} belongs to another running node: replicate it once for each"
            )
        for name in self._definition.methods:
            self.__dict__.pop(name, None)  # It belongs to the queue of an earlier node.
        self._queue, self._loop = queue, loop


@overload
def replicate(cls: type[Marked], *, name: str = "", level: str = "linearizable") -> type[Marked]: ...  # type: ignore[overload-overlap]
@overload
def replicate(cls: type[T], *, name: str = "", level: str = "linearizable") -> Replicated[T]: ...
def replicate(cls: type[T], *, name: str = "", level: str = "linearizable") -> Any:
    """Replicate an object of this class. Pass the result to `Node`, and call its methods.

    `name`: the object's name in the cluster; by default that of the class. `level`: see `Replicated.at`. Raises
    `ostraka.errors.ConfigurationError` if the class can't be replicated.
    """
    return Replicated(Definition(cls, name), Level(level))


class Node:
    """A member of a cluster, in this process.

        async with ostraka.Node() as node:
            await node.client().put("hello", "world")

    Without arguments, it is a durable store with one member.
    """

    def __init__(
        self,
        *objects: Replicated[Any] | type[Replicable],
        name: str = "default",
        peers: Sequence[str] = (),
        address: str = "",
        data_dir: str | os.PathLike[str] = "",
        client_address: str = "",
        consensus: str = "raft",
        join: bool = False,
        timeout: float = 5.0,
        **options: Any,
    ) -> None:
        """`objects`: the results of `replicate`, the same on all members.

        `name`: this member's name. `peers`: the first members of the cluster as `name=host:port`, the same list on each
        of them. Empty: this member is alone. `address`: the `host:port` at which a member without `peers` can be
        reached by others that join later.
        `data_dir`: the directory of its data; by default `NAME.ostraka` in the current directory.
        `client_address`: a `host:port` for clients of other processes, such as etcdctl. Empty: there is none.
        `consensus`: raft, multipaxos or pbft. `join`: this member was added to a running cluster.
        `timeout`: maximum seconds for a call of an object. `options`: other fields of `ServerConfig`. With
        `peer_tls`, members use TLS.

        Raises `ostraka.errors.ConfigurationError`.
        """
        self.data_dir: Final = Path(require_local(os.fspath(data_dir or f"{name}.ostraka"), "data_dir")).absolute()
        self._objects: Final = _checked_objects(objects, Replicated, "ostraka")
        definitions = [each._definition for each in self._objects]
        if len({each.name for each in definitions}) < len(definitions):
            raise ConfigurationError("two replicated objects have the same name: choose one with replicate(…, name=…)")
        self._make_application: Final = partial(ReplicatedObjects, definitions)
        self._timeout: Final = timeout
        self._scheme: Final = "https" if "peer_tls" in options else "http"
        self._address: Final = _checked_url("address", address, self._scheme) if address else ""
        cluster = _cluster(name, peers, self._address, self._scheme)
        client_scheme = "https" if "client_tls" in options else "http"
        clients = (_checked_url("client_address", client_address, client_scheme),) if client_address else ()
        fields: dict[str, Any] = {
            "name": name,
            "data_dir": self.data_dir,
            "listen_client_urls": clients,
            "advertise_client_urls": clients,
            "listen_peer_urls": cluster[name] if peers or address else (),
            "initial_advertise_peer_urls": cluster[name],
            "initial_cluster": cluster,
            "existing": join,
            "consensus": consensus,
            "corruption_checks": CorruptionChecks(interval=COMPARISON_INTERVAL if consensus != "pbft" else 0),
        }
        self._config = _converted(ServerConfig(**(fields | options)))
        check(self._config)
        self._socket_directory: Path | None = None  # Set if the data directory can't have the socket.
        self._process = 0  # The process in which the node was started.
        self._client: AsyncClient | None = None
        self._queue: CallQueue | None = None
        self._server: Server | None = None
        self._running: asyncio.Task[None] | None = None
        self._previous_handler: Any = None

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:  # For example, the task was cancelled.
            await self.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            if not exception or exception[0] is None:
                await self._require_unchanged()
        finally:
            await self.close()

    async def _require_unchanged(self) -> None:
        """Raise ConfigurationError if PBFT's way of storing changes an object. A test would not notice the log."""
        if self._config.consensus == "pbft" and self._queue is not None and self._queue.refusal is None:
            for each in self._queue.application.objects.values():
                each.stored(is_exact=False)
                if each.change:
                    raise ConfigurationError(each.change)

    async def start(self) -> None:
        """Start the member. If it is alone, it is ready afterwards. Others may still have to wait for a quorum.

        Calls wait for it, too. Raises OstrakaError, OSError.
        """
        if self._running is not None:
            raise NotExecuted("this node was started before: create another one")
        loop = asyncio.get_running_loop()
        socket = f"{UNIX}{self._socket_path()}"
        config = msgspec.structs.replace(self._config, listen_client_urls=(*self._config.listen_client_urls, socket))
        try:
            joined = await bootstrap.join(config, hello_of(config)) if bootstrap.must_join(config) else None
            server = Server(loop, config, joined, make_application=self._make_application, environment={})
        except BaseException:
            self._remove_socket_directory()
            raise
        queue = CallQueue(server.host, server.group, int(self._timeout * SECOND))
        self._server, self._queue, self._client, self._process = server, queue, AsyncClient([socket]), os.getpid()
        self._previous_handler = loop.get_exception_handler()
        loop.set_exception_handler(self._on_exception)
        _nodes.add(self)
        self._running = loop.create_task(self._run(server, queue))
        for each in self._objects:
            each._attach(queue, loop)
        if len(server.group.status().everyone) == 1:
            await self.wait_until_ready()
            self._update_address(server)

    async def wait_until_ready(self) -> None:
        """Wait until the cluster has accepted this member, and executes calls of objects.

        A new cluster executes them as soon as all its members have started once. Raises NotExecuted if this member
        stops before.
        """
        self.client()  # Raises NotExecuted if the node does not run.
        assert self._server is not None and self._running is not None and self._queue is not None, "it runs"
        ready = asyncio.create_task(self._server.serves_clients.wait())
        await asyncio.wait([ready, self._running], return_when=asyncio.FIRST_COMPLETED)
        if not ready.done():
            ready.cancel()
            assert self._queue.refusal is not None, "`_run` sets it"
            raise self._queue.refusal
        while self._objects and not self._queue.is_supported:
            await asyncio.sleep(VERSION_INTERVAL)
            self.client()  # Raises NotExecuted if the node has stopped.

    async def close(self) -> None:
        """Stop the member. Open calls end, and the data stays in its directory."""
        if self._running is None or self._server is None or self.is_forked:
            return
        if self._client is not None:
            await self._client.close()
        self._server.stop()
        await self._running

    @property
    def is_leader(self) -> bool:
        """True if this member considers itself the leader. Another one may have replaced it already."""
        return self._server is not None and self._server.group.role == "leader" and not self._server.host.stopped

    @property
    def is_forked(self) -> bool:
        """True if this process is a fork of the one in which the node runs."""
        return self._process not in (0, os.getpid())

    def client(self) -> AsyncClient:
        """The client of this member, over a Unix socket. It is closed with the node."""
        if self._client is None or self._queue is None:
            raise NotExecuted("this node is not started: use it in a `with` statement")
        if self._queue.refusal is not None:
            raise self._queue.refusal
        return self._client

    @property
    def token(self) -> str:
        """The state of this member, for reads of replicated objects at other members.

        `counter.at("session", token=…)` at another member shows at least this state.
        """
        self.client()  # Raises NotExecuted if the node does not run.
        assert self._queue is not None, "it runs"
        return str(self._queue.token())

    async def add(self, address: str, timeout: float = 30.0) -> None:
        """Add a member that will run at this `host:port`. Then start it with `join=True`.

        It votes once it is up to date. Members are added one by one: `timeout` is the time that the last one may take.
        Raises ConfigurationError, NotExecuted, OutcomeUnknown.
        """
        client, deadline = self.client(), time.monotonic() + timeout
        url = _checked_url("address", address, self._scheme)
        if not self._config.listen_peer_urls:
            raise NotExecuted("other members can't reach this one: start it again with Node(address='host:port')")
        while learners := [each for each in await client.members() if each.learner]:
            if time.monotonic() >= deadline:
                urls = ", ".join(url for each in learners for url in each.peer_urls)
                raise NotExecuted(f"the last added member, at {urls}, is not up to date yet: start it first")
            await asyncio.sleep(LEARNER_INTERVAL)
        await client.call("/etcdserverpb.Cluster/MemberAdd", etcd.MemberAddRequest(peerURLs=[url]))

    async def _run(self, server: Server, queue: CallQueue) -> None:
        reason = "it was closed"
        try:
            reason = await server.run() or reason
            if reason != "it was closed":
                log.critical("the embedded member has stopped: %s", reason)
        finally:
            queue.close(NotExecuted(f"this node has stopped: {reason}"))
            server.close()
            if server.loop.get_exception_handler() == self._on_exception:
                server.loop.set_exception_handler(self._previous_handler)
            _nodes.discard(self)
            self._remove_socket_directory()

    def _socket_path(self) -> Path:
        """The path of the client's socket: in the data directory, unless its path is too long."""
        path = self.data_dir / "client.sock"
        with contextlib.suppress(OSError):  # `Server` finds and explains what is wrong.
            self.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        if len(os.fsencode(path)) > MAX_SOCKET_PATH or not self.data_dir.is_dir():
            self._socket_directory = Path(tempfile.mkdtemp(prefix="ostraka-"))
            return self._socket_directory / "client.sock"
        return path

    def _remove_socket_directory(self) -> None:
        if self._socket_directory is not None:
            shutil.rmtree(self._socket_directory, ignore_errors=True)

    def _update_address(self, server: Server) -> None:
        """Record this member's address, if it has got one since its last start."""
        view, member = membership_view(server.host, server.group), server.member.id
        urls = (self._address,)
        if self._address and view is not None and view.addresses[member].peer_urls != urls:
            server.group.propose(Request(encode(UpdateMember(member, urls))), lambda reply, error: None)

    def _on_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Stop this member after an uncaught exception in its own turn. Others go to the program's own handler."""
        if self._server is not None and _is_own(context.get("exception")):
            self._server.unexpected(loop, context)
        elif self._previous_handler is not None:
            self._previous_handler(loop, context)
        else:
            loop.default_exception_handler(context)

    def _forked(self) -> None:
        if self._queue is not None:
            self._queue.refusal = NotExecuted(
                f"this node was started in process {self._process}, and this is its fork {os.getpid()}: start the node "
                "after the fork"
            )


_nodes: Final[weakref.WeakSet[Node]] = weakref.WeakSet()  # The running nodes of this process.


def _after_fork() -> None:
    for node in list(_nodes):
        node._forked()


os.register_at_fork(after_in_child=_after_fork)


def _is_own(error: BaseException | None) -> bool:
    """True if a callback of Ostraka's server has raised this exception."""
    trace = None if error is None else error.__traceback__
    while trace is not None:
        module = trace.tb_frame.f_globals.get("__name__", "")
        if not module.startswith("asyncio"):
            return module.startswith("ostraka.") and not module.startswith("ostraka.client")
        trace = trace.tb_next
    return False


def _checked_objects(objects: Sequence[object], kind: type[T], module: str) -> Sequence[T]:
    """The objects of a `Node` of this module. Raises ConfigurationError unless all are of this kind."""
    for each in objects:
        if not isinstance(each, kind):
            raise ConfigurationError(f"{module}.Node can't use {each!r}: pass the result of {module}.replicate(…)")
    return cast(Sequence[T], objects)


def _url(address: str, scheme: str) -> str:
    return address if "://" in address else f"{scheme}://{address}"


def _checked_url(argument: str, address: str, scheme: str) -> str:
    """The URL of an argument `host:port`. Raises ConfigurationError."""
    [url] = parse_urls(argument, _url(address, scheme))
    return url


def _converted(config: ServerConfig) -> ServerConfig:
    """Check the types of all settings, and convert strings to paths. Raises ConfigurationError."""
    plain = msgspec.to_builtins(config, enc_hook=str)
    plain["peer_tls"]["is_peer"] = True
    try:
        return msgspec.convert(plain, ServerConfig, dec_hook=lambda kind, value: kind(value))
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"wrong argument of Node: {error}") from None


def _cluster(name: str, peers: Sequence[str], own_url: str, scheme: str) -> dict[str, tuple[str, ...]]:
    """The URLs of the first members by name. Raises ConfigurationError."""
    if not peers:
        return {name: (own_url or f"http://{secrets.token_hex(8)}.invalid:2380",)}  # A name that is never resolved.
    if isinstance(peers, str):
        raise ConfigurationError(f'peers must be a list: ["{peers}"]')
    for each in peers:
        if "=" not in each:
            raise ConfigurationError(f"peers: {each!r} is not of the form name=host:port")
    members = [each.partition("=") for each in peers]
    cluster = parse_cluster("peers", ",".join(f"{member}={_url(address, scheme)}" for member, _, address in members))
    if name not in cluster:
        raise ConfigurationError(f"peers has no member {name!r}, but {', '.join(cluster)}: give this member's name")
    return cluster
