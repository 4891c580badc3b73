"""Requests to nodes that serve no gRPC yet: see `api.waiting`."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.api.monitoring import Finding
from ostraka.api.waiting import WAITING_PATH, Consent
from ostraka.client.access import wait_for
from ostraka.client.asynchronous import AsyncClient
from ostraka.client.blocking import Client
from ostraka.client.connections.endpoints import CONNECT_TIMEOUT, UNIX, Address, parse_endpoint
from ostraka.client.connections.tls import Tls
from ostraka.errors import PermissionDenied
from ostraka.transport.resolver import connect_tcp
from ostraka.transport.unix import connect_unix

POLL_INTERVAL: Final = 0.2  # Seconds.
MAX_RESPONSE_BYTES: Final = 64 << 10
_END_OF_HEAD: Final = b"\r\n\r\n"


def ask_waiting(client: Client, consent: Consent | None = None) -> list[Finding]:
    """The findings of the client's endpoints that wait. Raises PermissionDenied if one refuses the consent."""
    return wait_for(client, waiting_findings(client._wrapped, consent))


async def waiting_findings(client: AsyncClient, consent: Consent | None = None) -> list[Finding]:
    """`ask_waiting` for asyncio."""
    given: dict[str, Any] = dict(client._arguments)
    tls = None
    addresses = [parse_endpoint(endpoint) for endpoint in client.endpoints]
    if any(address.tls for address in addresses):  # Loading the certificates must not count toward a timeout.
        tls = Tls(given["ca_cert"], given["cert"], given["cert_key"], given["server_name"], given["verify"])
        tls.context()
    responses = await asyncio.gather(*[_ask(address, tls if address.tls else None, consent) for address in addresses])
    return [response for response in responses if response is not None]


def persistent_wait(client: Client, deadline: float) -> Finding | None:
    """The finding of the client's endpoint if it waits for an operator, or still waits at this monotonic time."""
    while findings := ask_waiting(client):
        if findings[0].outage or time.monotonic() >= deadline:
            return findings[0]
        time.sleep(POLL_INTERVAL)  # A node that is just starting will answer soon.
    return None


async def _ask(address: Address, tls: Tls | None, consent: Consent | None) -> Finding | None:
    try:
        head, body = await _request(address, tls, "GET")
        finding = msgspec.json.decode(body, type=Finding)
        if consent is not None:
            with suppress(OSError):  # The caller repeats it.
                head, body = await _request(address, tls, "PUT", msgspec.json.encode(consent))
    except (OSError, msgspec.DecodeError, UnicodeError):  # It serves, or it is down.
        return None
    if head.startswith(b"HTTP/1.1 403"):
        raise PermissionDenied(f"{address}: {body.decode(errors='replace').strip()}; nothing was done")
    return msgspec.structs.replace(finding, where=(str(address),))


async def _request(address: Address, tls: Tls | None, method: str, body: bytes = b"") -> tuple[bytes, bytes]:
    """The head and the body of the response. Raises OSError, UnicodeError."""
    head = f"{method} {WAITING_PATH} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {len(body)}"
    reader, response = asyncio.StreamReader(), b""
    async with asyncio.timeout(CONNECT_TIMEOUT):
        transport = await _connect(address, tls, reader)
        try:
            transport.write(head.encode() + _END_OF_HEAD + body)
            while not _is_whole(response) and (part := await reader.read(MAX_RESPONSE_BYTES - len(response))):
                response += part
        finally:
            transport.abort()
    return response.partition(_END_OF_HEAD)[::2]


def _is_whole(response: bytes) -> bool:
    head, end, body = response.partition(_END_OF_HEAD)
    return bool(end) and b"content-length: %d" % len(body) in head.lower().splitlines()


async def _connect(address: Address, tls: Tls | None, reader: asyncio.StreamReader) -> asyncio.Transport:
    options: dict[str, Any] = {}
    if tls is not None:
        options = {"ssl": tls.context(), "server_hostname": tls.server_name or address.server_name}
    make = partial(asyncio.StreamReaderProtocol, reader)
    if address.host.startswith(UNIX):
        return (await connect_unix(make, address.path, **options))[0]
    return (await connect_tcp(make, address.host, address.port, **options))[0]
