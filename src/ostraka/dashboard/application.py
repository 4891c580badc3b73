"""The dashboard as an ASGI application.

The page reads and changes data through the JSON gateway, with the user's token. So it can do only what the user may do.
The state of all nodes comes as server-sent events. One task collects it while any page is open: from the reports that
this node gets, and from the metrics of the nodes that it does not hear.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import ASGIApp

from ostraka.api.findings import find
from ostraka.api.monitoring import Finding, Health, NodeStatus
from ostraka.api.services import KEYSPACE
from ostraka.client.connections.tls import Tls
from ostraka.client.diagnosis import MAX_ASKED, Access
from ostraka.dashboard.files import headers, make_page
from ostraka.dashboard.rows import CollectionsRequest, RowsRequest, list_collections, list_rows
from ostraka.dashboard.tree import LeasedRequest, LevelRequest, Refused, Tree
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.gateway import HTTP_OF
from ostraka.server.joining.waiting import page
from ostraka.server.monitoring.status import node_statuses, waiting_finding
from ostraka.server.rpc.member import Member
from ostraka.transport.http2.errors import Status as GrpcStatus
from ostraka.transport.http2.server import Router

INTERVAL: Final = 2.0  # Seconds between two events.
TIMEOUT: Final = 2.0  # Seconds in which a node must answer.
MAX_REQUEST_BYTES: Final = 64 << 10  # Maximum size of a request for one of the `READERS`.
FIRST_ANSWER_TIMEOUT: Final = 0.5  # Seconds that an event waits before it first shows a node as down.
MAX_PAGES: Final = 64  # Maximum number of open pages. Each holds one of the member's HTTP/1.1 connections.

Reader = Callable[[Tree, Any], Awaitable[msgspec.Struct]]
READERS: Final[dict[str, tuple[type, Reader]]] = {
    "/level": (LevelRequest, Tree.level),
    "/leased": (LeasedRequest, Tree.leased),
    "/collections": (CollectionsRequest, list_collections),
    "/rows": (RowsRequest, list_rows),
}
"""The reads that the JSON gateway lacks, each with the type of its request. They have the user's permissions, too."""


class Overview(msgspec.Struct):
    """The content of an event."""

    member: str  # The node that serves the page.
    leader: str  # The leader that this node knows.
    members: list[NodeStatus]  # Also the data nodes.
    unanswered: list[str]  # The nodes that this one does not hear, and has asked in vain.
    has_users: bool  # True if users are enabled.
    auth_revision: int  # It changes with the users and their permissions.
    findings: list[Finding]  # With users, they lack the details, since events need no login.


class Dashboard:
    """The dashboard of one member."""

    def __init__(self, member: Member, router: Router, tls: Callable[[], ssl.SSLContext]) -> None:
        """`tls` makes the settings for connections to the members' ports for clients, where they use TLS."""
        self._member: Final = member
        self._router: Final = router
        self._access: Final = Access(tls, TIMEOUT)
        self._threads: Final = ThreadPoolExecutor(MAX_ASKED, "ostraka-dashboard")
        self._pages: Final[set[asyncio.Queue[bytes]]] = set()
        self._collecting: asyncio.Task[None] | None = None
        self._asking: Final[set[str]] = set()
        self._answers: Final[dict[str, Health | None]] = {}  # Of the nodes that this one does not hear.
        self._last = b""
        self.app: Final = Starlette(
            routes=[
                Route("/events", self._events),
                Route("/findings", self._show_findings),
                *(Route(path, partial(self._read, *reader), methods=["POST"]) for path, reader in READERS.items()),
                Route("/", self._page),
            ]
        )
        member.on_stop.append(self._stop)

    async def _page(self, request: Request) -> Response:
        """The page with the current state of the cluster."""
        if (finding := waiting_finding(self._member)) is not None:
            return Response(page.waiting_page("this node", finding), headers=page.HEADERS)
        updates = self._updates()
        overview = await anext(updates, b"null")
        await updates.aclose()
        return Response(make_page(overview), media_type="text/html", headers=headers())

    async def _events(self, request: Request) -> Response:
        """Stream the state of the cluster."""
        if len(self._pages) >= MAX_PAGES:
            return PlainTextResponse("too many pages are open: close some\n", status_code=503)
        events = (b"data: %b\n\n" % overview async for overview in self._updates())
        unbuffered = {**headers(), "x-accel-buffering": "no"}  # Otherwise nginx holds the events back.
        return StreamingResponse(events, media_type="text/event-stream", headers=unbuffered)

    async def _show_findings(self, request: Request) -> Response:
        """The findings for a user who has logged in."""
        access, for_root = self._member.access, True
        if access.enabled:
            caller = access.identify_token(request.headers.get("authorization", ""))
            if isinstance(caller, tuple):
                return PlainTextResponse("the token is invalid: log in\n", status_code=401)
            for_root = access.state.root_error(caller) is None
        findings = find(self._nodes(for_root))
        return Response(msgspec.json.encode(findings), media_type="application/json", headers=headers())

    async def _read(self, kind: type, read: Reader, request: Request) -> Response:
        """Answer a request for one of the `READERS`. Errors are like those of the JSON gateway."""
        status, reply, body = 200, b"", b""
        with suppress(ClientDisconnect):
            async for part in request.stream():
                body += part
                if len(body) > MAX_REQUEST_BYTES:
                    return PlainTextResponse("the request is too large\n", status_code=413)
        token, keyspace = (request.headers.get(name, "") for name in ("authorization", f"grpc-metadata-{KEYSPACE}"))
        tree = Tree(self._member, self._router, token, keyspace, request.client.host if request.client else "")
        try:
            reply = msgspec.json.encode(await read(tree, msgspec.json.decode(body, type=kind)))
        except msgspec.DecodeError as error:
            status, reply = 400, msgspec.json.encode({"code": GrpcStatus.INVALID_ARGUMENT, "message": str(error)})
        except Refused as refused:
            code = refused.outcome.status
            status, reply = HTTP_OF[GrpcStatus(code)], msgspec.json.encode({"code": code, "message": str(refused)})
        finally:
            tree.close()
        return Response(reply, status, media_type="application/json", headers=headers())

    async def _updates(self) -> AsyncGenerator[bytes]:
        """The state of the cluster as JSON, at once and then after each change."""
        queue: asyncio.Queue[bytes] = asyncio.Queue(1)  # A slow page gets only the newest state.
        self._pages.add(queue)
        if self._collecting is None:
            self._collecting = asyncio.get_running_loop().create_task(self._collect())
        elif self._last:
            queue.put_nowait(self._last)
        try:
            while overview := await queue.get():
                yield overview
        finally:
            self._pages.discard(queue)

    def _stop(self) -> None:
        if self._collecting is not None:
            self._collecting.cancel()
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._publish(b"")

    def _publish(self, event: bytes) -> None:
        for queue in self._pages:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

    async def _collect(self) -> None:
        """Send events until no page is open."""
        member = self._member
        try:
            while self._pages and not member.is_stopping:
                if first_answers := self._ask_unheard(self._nodes(for_root=False)):
                    await asyncio.wait(first_answers, timeout=FIRST_ANSWER_TIMEOUT)
                has_users = member.access.enabled
                nodes, ids = self._nodes(for_root=not has_users), (f"{member.id:x}", f"{member.group.leader:x}")
                unanswered = [node for node, health in self._answers.items() if health is None]
                overview = Overview(*ids, nodes, unanswered, has_users, member.access.state.revision, find(nodes))
                self._last = msgspec.json.encode(overview)
                self._publish(self._last)
                await asyncio.sleep(INTERVAL)
        finally:
            self._collecting, self._last = None, b""
            self._answers.clear()
            self._publish(b"")

    def _nodes(self, for_root: bool) -> list[NodeStatus]:
        """All nodes. Those that this one does not hear have their last answer."""
        nodes = node_statuses(self._member, for_root)
        for node in nodes:
            if node.health is not None:
                self._answers.pop(node.id, None)
            node.health = node.health or self._answers.get(node.id)
        return nodes

    def _ask_unheard(self, nodes: Sequence[NodeStatus]) -> list[asyncio.Future[Health | None]]:
        """Ask the nodes that this one does not hear. Returns the requests to those that it has not asked before."""
        first_answers = []
        for node in nodes:
            if node.name and (node.health is None or node.id in self._answers) and node.id not in self._asking:
                self._asking.add(node.id)
                asked = asyncio.get_running_loop().run_in_executor(self._threads, self._access.health, node)
                asked.add_done_callback(partial(self._answered, node.id))
                if node.id not in self._answers:
                    first_answers.append(asked)
        return first_answers

    def _answered(self, node: str, reply: asyncio.Future[Health | None]) -> None:
        self._asking.discard(node)
        if self._pages:
            self._answers[node] = None if reply.cancelled() or reply.exception() else reply.result()


def make_dashboard(member: Member, config: ServerConfig, router: Router) -> ASGIApp:
    """The dashboard of this member, for `Server`."""
    own = config.client_tls
    cert, key = (own.client_cert_file, own.client_key_file) if own.client_cert_file else (own.cert_file, own.key_file)
    # The events contain nothing secret, and no login is sent. So the certificates of the others need no check.
    return Dashboard(member, router, Tls(cert=cert, cert_key=key, verify=False).context).app
