"""The gateway's probes in HTTP: /health, /livez, /readyz and /version, in etcd's formats.

The gateway is ready if f + 1 members confirm a read. It is alive without them, since a restart would not help.

Evidence: tests/client/bft/test_gateway_probes.py.
"""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Final, cast
from urllib.parse import parse_qs

import h11
import msgspec

from ostraka.api.services import VERSIONS
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.database.access.signed_commands import DescribeCluster
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import ClusterDescription
from ostraka.errors import OstrakaError

REQUEST_TIMEOUT: Final = 10.0  # Seconds in which the head of a request must arrive.
_CHECKS: Final = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read"),
}


async def respond(calls: QuorumCalls, target: str) -> tuple[int, str]:
    """The HTTP status and the text for a path with its query."""
    path, _, query = target.partition("?")
    options = parse_qs(query, keep_blank_values=True)
    excluded = options.get("exclude", [])
    kind, _, name = path.removeprefix("/").partition("/")
    if path == "/version":
        return 200, msgspec.json.encode(VERSIONS).decode()
    if path == "/health":
        reason = "" if options.get("serializable") == ["true"] else await _health_problem(calls, excluded)
        body = {"health": "false" if reason else "true", "reason": reason}
        return 503 if reason else 200, msgspec.json.encode(body).decode()
    if kind not in _CHECKS or name not in ("", *_CHECKS[kind]):
        return 404, "this gateway serves gRPC, /health, /livez, /readyz and /version\n"
    names = [name] if name else [check for check in _CHECKS[kind] if check not in excluded]
    error, alarms = await _read_alarms(calls) if {*names} - {"serializable_read"} else ("", [])
    failed = {"linearizable_read": error, "data_corruption": "alarm activated: CORRUPT" if "CORRUPT" in alarms else ""}
    lines = "".join(
        f"[-]{check} failed: {failed[check]}\n" if failed.get(check) else f"[+]{check} ok\n" for check in names
    )
    if any(map(failed.get, names)):
        return 503, f"{lines}\n"
    return 200, f"{lines}ok\n" if "verbose" in options else "ok\n"


async def _health_problem(calls: QuorumCalls, excluded: list[str]) -> str:
    error, alarms = await _read_alarms(calls)
    return (
        f"RANGE ERROR:{error}" if error else next((f"ALARM {alarm}" for alarm in alarms if alarm not in excluded), "")
    )


async def _read_alarms(calls: QuorumCalls) -> tuple[str, list[str]]:
    """The error of a confirmed read or "", and the names of the alarms."""
    try:
        description = await calls.administer(DescribeCluster(), calls.timeout)
    except OstrakaError as error:
        return str(error), []
    assert isinstance(description, ClusterDescription), "a correct member has signed it"
    return "", [AlarmKind(kind).name for kind, _ in description.alarms]


class ProbeConnection(asyncio.Protocol):
    """A connection in HTTP/1, which ends after one request."""

    def __init__(self, calls: QuorumCalls) -> None:
        self._calls: Final = calls
        self._parser: Final = h11.Connection(h11.SERVER)
        self._transport: asyncio.Transport
        self._timer: asyncio.TimerHandle

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._timer = asyncio.get_running_loop().call_later(REQUEST_TIMEOUT, transport.close)

    def data_received(self, data: bytes) -> None:
        if self._parser.their_state is not h11.IDLE:
            return
        self._parser.receive_data(data)
        try:
            request = self._parser.next_event()
        except h11.RemoteProtocolError:
            self._send(400, "this is neither HTTP/1 nor HTTP/2\n")
            return
        if isinstance(request, h11.Request) and not self._calls.endpoints.closed:
            self._timer.cancel()
            self._calls.in_background(self._answer(request))

    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()

    async def _answer(self, request: h11.Request) -> None:
        status, text = await respond(self._calls, request.target.decode("latin-1"))
        self._send(status, text, has_body=request.method != b"HEAD")

    def _send(self, status: int, text: str, has_body: bool = True) -> None:
        body = text.encode()
        fields = {"content-type": "text/plain; charset=utf-8", "content-length": str(len(body)), "connection": "close"}
        head = h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=[*fields.items()])
        if not self._transport.is_closing():
            self._transport.write(self._parser.send(head) + (body if has_body else b""))
            self._transport.close()
