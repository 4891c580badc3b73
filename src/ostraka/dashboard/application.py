"""The dashboard as an ASGI application.

The page reads and changes data through the JSON gateway, with the user's token. So it can do only what the user may do.
The state of all members comes as server-sent events. One task collects it while any page is open.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from contextlib import suppress
from http.client import HTTPException
from itertools import count
from typing import Any, Final

import msgspec
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import ASGIApp

from ostraka.api import etcd
from ostraka.client import AsyncClient, results
from ostraka.client.connections.endpoints import parse_endpoint
from ostraka.client.connections.tls import Tls
from ostraka.client.diagnosis import Access, Finding, diagnose, fetch
from ostraka.client.results import Status
from ostraka.dashboard.files import headers, make_page
from ostraka.dashboard.measurements import Measurements, read_status
from ostraka.dashboard.tree import LevelRequest, Refused, Tree
from ostraka.database.commands import MemberInfo
from ostraka.errors import OstrakaError
from ostraka.server.connections.gateway import HTTP_OF
from ostraka.server.process.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.maintenance import Maintenance
from ostraka.server.services.cluster.service import known_members
from ostraka.transport.http2.errors import Status as GrpcStatus
from ostraka.transport.http2.server import Router

INTERVAL: Final = 2.0  # Seconds between two rounds. In each, all members are asked, and an event is sent.
FIRST_INTERVAL: Final = 0.5  # Seconds between the first three rounds.
ROUNDS_PER_DIAGNOSIS: Final = 15  # A search for problems reads the metrics of all members.
FINDINGS_LIFETIME: Final = 60.0  # Seconds for which new pages first show the problems of the last search.
ROUNDS_PER_MEASURING: Final = 5  # Reading the metrics of all members costs more than asking for their status.
TIMEOUT: Final = 1.0  # Seconds in which a member must answer.
FIRST_ANSWERS: Final = 0.05  # Seconds after which the page shows the members that have answered.
MAX_REQUEST_BYTES: Final = 64 << 10  # Maximum size of a request for a folder of keys.
MAX_PAGES: Final = 64  # Maximum number of open pages. Each holds one of the member's HTTP/1.1 connections.


class Overview(msgspec.Struct):
    """The content of an event."""

    member: str  # The member that serves the page.
    members: list[dict[str, Any]]
    has_users: bool  # True if users are enabled.
    findings: list[dict[str, str]] | None  # None: not known yet, or only for users who have logged in.


class Dashboard:
    """The dashboard of one member."""

    def __init__(self, member: Member, router: Router, tls: Callable[[], ssl.SSLContext]) -> None:
        """`tls` makes the settings for connections to the members' ports for clients, where they use TLS."""
        self._member: Final = member
        self._router: Final = router
        self._tls: Final = tls
        self._pages: Final[set[asyncio.Queue[bytes]]] = set()
        self._collecting: asyncio.Task[None] | None = None
        self._clients: Final[dict[str, AsyncClient]] = {}  # By endpoint.
        self._states: Final[dict[str, dict[str, Any]]] = {}  # The last known state of each member, by its id.
        self._measurements: Final[defaultdict[str, Measurements]] = defaultdict(Measurements)
        self._findings: Sequence[Finding] | None = None  # None: not known yet.
        self._findings_end = 0.0  # The time from which they are too old for a new page.
        self._last = b""
        self.app: Final = Starlette(
            routes=[
                Route("/events", self._events),
                Route("/findings", self._show_findings),
                Route("/level", self._level, methods=["POST"]),
                Route("/", self._page),
            ]
        )
        member.on_stop.append(self._stop)

    async def _page(self, request: Request) -> Response:
        """The page with the present state of the cluster."""
        updates = self._updates()
        overview = await anext(updates, b"null")
        await updates.aclose()
        return Response(make_page(overview), media_type="text/html", headers=headers())

    async def _events(self, request: Request) -> Response:
        """Stream the state of the cluster."""
        if len(self._pages) >= MAX_PAGES:
            return PlainTextResponse("too many pages are open: close some\n", status_code=503)
        events = (b"data: %b\n\n" % overview async for overview in self._updates())
        return StreamingResponse(events, media_type="text/event-stream", headers=headers())

    async def _show_findings(self, request: Request) -> Response:
        """The problems for a user who has logged in."""
        access = self._member.access
        if access.enabled and isinstance(access.identify_token(request.headers.get("authorization", "")), tuple):
            return PlainTextResponse("the token is invalid: log in\n", status_code=401)
        return Response(msgspec.json.encode(self._listed_findings()), media_type="application/json", headers=headers())

    async def _level(self, request: Request) -> Response:
        """The keys and folders below a prefix: see `tree`. Errors are like those of the JSON gateway."""
        status, reply, body = 200, b"", b""
        with suppress(ClientDisconnect):
            async for part in request.stream():
                body += part
                if len(body) > MAX_REQUEST_BYTES:
                    return PlainTextResponse("the request is too large\n", status_code=413)
        tree = Tree(self._member, self._router, request.headers.get("authorization", ""))
        try:
            reply = msgspec.json.encode(await tree.level(msgspec.json.decode(body, type=LevelRequest)))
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
        self._publish(b"")

    def _publish(self, event: bytes) -> None:
        for queue in self._pages:
            if queue.full():
                queue.get_nowait()
            queue.put_nowait(event)

    async def _collect(self) -> None:
        """Send events until no page is open."""
        loop = asyncio.get_running_loop()
        diagnosis: asyncio.Future[tuple[Any, Sequence[Finding]]] | None = None
        if loop.time() >= self._findings_end:
            self._findings = None
        diagnosed: list[Any] = []  # The symptoms at the last diagnosis. New ones need another diagnosis.
        try:
            for each in self._known():
                if each["id"] == f"{self._member.id:x}":  # A new page need not wait for the other members.
                    await self._ask(False, **each)
            self._publish_states()
            for number in count():  # The first round only asks for the status, so that a new page appears sooner.
                if diagnosis is not None and diagnosis.done():
                    (_, self._findings), diagnosis = diagnosis.result(), None
                    self._findings_end = loop.time() + FINDINGS_LIFETIME
                symptoms = [
                    (each, *(state.get(name) for name in ("error", "led", "alarms")))
                    for each, state in self._states.items()
                ]
                if diagnosis is None and number and (number % ROUNDS_PER_DIAGNOSIS == 1 or symptoms != diagnosed):
                    diagnosed = symptoms
                    diagnosis = loop.run_in_executor(None, self._diagnose, known_members(self._member) or ())
                measures = number == 1 or number % ROUNDS_PER_MEASURING == 2  # Rates need two readings.
                waiting: Iterable[asyncio.Task[None]]
                waiting = [loop.create_task(self._ask(measures, **each)) for each in self._known()]
                for limit in (FIRST_ANSWERS, None):
                    if waiting:
                        _, waiting = await asyncio.wait(waiting, timeout=limit)
                    elif limit is None:
                        break  # All have answered in time, or this member does not know the cluster yet.
                    self._publish_states()
                await asyncio.sleep(INTERVAL if number > 1 else FIRST_INTERVAL)
                if not self._pages:
                    break
        finally:
            self._collecting = None
            self._last = b""
            self._states.clear()
            clients = list(self._clients.values())
            self._clients.clear()
            await asyncio.gather(*(client.close() for client in clients))

    def _diagnose(self, members: Sequence[MemberInfo]) -> tuple[Any, Sequence[Finding]]:
        """Search for problems, in another thread. This reads metrics, because status requests may need a login."""
        members = sorted(members, key=lambda each: each.name)
        known = etcd.MemberListResponse(
            members=[
                etcd.Member(ID=each.id, name=each.name, clientURLs=each.client_urls, isLearner=each.learner)
                for each in members
            ]
        )
        access = Access(lambda endpoint: (read_status(self._metrics(endpoint)), known), self._tls, TIMEOUT)
        return diagnose([each.client_urls[0] for each in members if each.client_urls], access)

    def _publish_states(self) -> None:
        leader = {f"{self._member.group.leader:x}": {"role": "leader"}}  # Known even before the leader answers.
        members = [self._states.get(each["id"]) or each | leader.get(each["id"], {}) for each in self._known()]
        has_users = self._member.access.enabled
        found = None if has_users else self._listed_findings()
        self._last = msgspec.json.encode(Overview(f"{self._member.id:x}", members, has_users, found))
        self._publish(self._last)

    def _listed_findings(self) -> list[dict[str, str]] | None:
        return None if self._findings is None else [each._asdict() for each in self._findings]

    def _known(self) -> list[dict[str, Any]]:
        return [
            {"id": f"{each.id:x}", "name": each.name, "url": next(iter(each.client_urls), "")}
            for each in sorted(known_members(self._member) or (), key=lambda each: each.name)
        ]

    async def _ask(self, measures: bool, id: str, name: str, url: str) -> None:  # noqa: A002
        """Update the state of a member. `measures`: also read its metrics."""
        about: dict[str, Any] = {"id": id, "name": name, "url": url}
        state: dict[str, Any]
        measured = self._measurements[id]
        try:
            if id == f"{self._member.id:x}":
                state = self._own_state()
            elif not url:
                state = {"error": "never started"}
            elif self._member.access.enabled:  # The status needs a login.
                await self._measure(measured, url)
                state, measures = measured.state, False
            else:
                state = await self._status(url)
            if measures and url:
                self._states[id] = {**about, **state, **measured.work}
                with suppress(OSError, HTTPException):  # The member has just answered, so it is not down.
                    await self._measure(measured, url)
            self._states[id] = {**about, **state, **measured.work}
        except (OstrakaError, OSError, HTTPException, UnicodeError) as error:  # UnicodeError: an invalid host name.
            self._states[id] = {**about, "error": str(error) or "no answer"}

    async def _status(self, url: str) -> dict[str, Any]:
        if url not in self._clients:
            verify = self._tls() if parse_endpoint(url).tls else True
            self._clients[url] = AsyncClient([url], timeout=TIMEOUT, verify=verify)
        return _state(await self._clients[url].status())

    def _own_state(self) -> dict[str, Any]:
        reply = Maintenance(self._member).status()
        if isinstance(reply, tuple):
            return {"error": reply[1]}
        return _state(results.status(etcd.StatusResponse.FromString(reply)))

    async def _measure(self, measured: Measurements, url: str) -> None:
        loop = asyncio.get_running_loop()
        measured.read(await loop.run_in_executor(None, self._metrics, url), loop.time())

    def _metrics(self, url: str) -> str:
        """The metrics of a member. Other threads call this."""
        return fetch(url, "/metrics", TIMEOUT, self._tls() if parse_endpoint(url).tls else None)


def _state(status: Status) -> dict[str, Any]:
    return {
        "role": "leader" if status.leads else "learner" if status.learner else "follower",
        "led": status.leader != 0,
        "term": status.term,
        "applied": status.applied_index,
        "revision": status.revision,
        "size": status.size,
        "alarms": status.errors,
    }


def make_dashboard(member: Member, config: ServerConfig, router: Router) -> ASGIApp:
    """The dashboard of this member, for `Server`."""
    own = config.client_tls
    cert, key = (own.client_cert_file, own.client_key_file) if own.client_cert_file else (own.cert_file, own.key_file)
    # The events contain nothing secret, and no login is sent. So the certificates of the others need no check.
    return Dashboard(member, router, Tls(cert=cert, cert_key=key, verify=False).context).app
