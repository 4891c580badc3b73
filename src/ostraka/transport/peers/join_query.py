"""Connections to a peer port that are no links: a request for the members, a probe, and one for a client."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from ostraka.model.ids import NodeId
from ostraka.transport.peers import wire
from ostraka.transport.peers.dialing import dial
from ostraka.transport.peers.wire import Hello, Roster
from ostraka.transport.resolver import race_addresses
from ostraka.transport.staggered import first_connection
from ostraka.transport.tls import Credentials
from ostraka.transport.tls_acceptor import explain
from ostraka.transport.urls import endpoint, ip_address

RESPONSE_TIMEOUT: Final = 6.0  # Seconds until the response. The asked member may have to wait for a leader.
_MAX_RESPONSE_BYTES: Final = 1 << 20


class PeerRefusal(ConnectionRefusedError):
    """A node has answered with a refusal."""

    def __init__(self, hello: Hello) -> None:
        super().__init__(hello.refusal)
        self.hello: Final = hello


async def ask_roster(url: str, hello: Hello, credentials: Credentials) -> tuple[Hello, Roster]:
    """Ask the member at this URL for the list of members. Returns its hello and the list.

    Raises OSError with the reason.
    """
    newcomer = msgspec.structs.replace(hello, channel=wire.NEWCOMER)
    async with _greeted(url, newcomer, credentials) as (response, reader, transport):
        roster = wire.decode_roster(await _read_frame(reader))
        transport.close()
        return response, roster


async def lacks_data(url: str, hello: Hello, credentials: Credentials) -> bool:
    """True if the node at this URL answers that it has no data. Silence is not such a response."""
    try:
        await ask_roster(url, hello, credentials)
    except OSError as error:
        return str(error) == wire.NO_DATA
    return False


async def call_node(node: NodeId, url: str, link_ip: str, hello: Hello, credentials: Credentials) -> asyncio.Transport:
    """A connection on which this node has accepted the hello. No link comes up. Raises OSError with the reason.

    `link_ip`: the node's address on its link, if it has one. It is tried second, since it may be that of a proxy. But
    after a node has moved, caches may lead its name to the former address, which another node may have got.
    """

    async def attempt(ip: str) -> asyncio.Transport:
        async with _greeted(url, hello, credentials, ip) as (response, _, transport):
            if response.member != node:
                raise ConnectionRefusedError(f"node {response.member:x} has answered at its peer URL")
            return transport

    ips = ["", link_ip] if link_ip and not ip_address(endpoint(url)[0]) else [""]
    return await first_connection(map(attempt, ips), lambda transport: transport.abort())


@asynccontextmanager
async def _greeted(
    url: str, hello: Hello, credentials: Credentials, ip: str = ""
) -> AsyncIterator[tuple[Hello, asyncio.StreamReader, asyncio.Transport]]:
    """A connection whose peer has accepted this hello, with its reply. An error closes it, and becomes an OSError."""

    async def attempt(address: str) -> tuple[Hello, asyncio.StreamReader, asyncio.Transport]:
        reader = asyncio.StreamReader()
        transport, _ = await dial(url, credentials, lambda: asyncio.StreamReaderProtocol(reader), address)
        try:
            if reason := credentials.rejection_reason(transport):
                raise ConnectionRefusedError(reason)
            frame = wire.encode(hello)
            transport.write(len(frame).to_bytes(wire.LENGTH_BYTES, "big") + frame)
            return _decode_response(await _read_frame(reader)), reader, transport
        except BaseException:
            transport.close()
            raise

    try:
        async with asyncio.timeout(RESPONSE_TIMEOUT):
            host = ip or endpoint(url)[0]
            response, reader, transport = await race_addresses(host, attempt, lambda greeted: greeted[2].abort())
            try:
                if response.refusal:
                    raise PeerRefusal(response)
                if reason := wire.find_mismatch(response, msgspec.structs.replace(hello, cluster=response.cluster)):
                    raise ConnectionRefusedError(reason)
                yield response, reader, transport
            except BaseException:
                transport.close()
                raise
    except ssl.SSLError as error:
        raise ConnectionRefusedError(f"the TLS handshake failed: {explain(error)}") from error
    except (msgspec.DecodeError, UnicodeError):
        raise ConnectionRefusedError("this is not an Ostraka peer port") from None
    except (TimeoutError, asyncio.IncompleteReadError) as error:
        raise ConnectionAbortedError("it does not answer") from error


def _decode_response(frame: bytes) -> Hello:
    hello = wire.decode_hello(frame)
    if hello.refusal == wire.NO_DATA:
        return wire.decode_empty_hello(frame)
    return wire.decode_peer_hello(frame) if hello.refusal and not (hello.removed or hello.disowned) else hello


async def _read_frame(reader: asyncio.StreamReader) -> bytes:
    length = int.from_bytes(await reader.readexactly(wire.LENGTH_BYTES), "big")
    if length > _MAX_RESPONSE_BYTES:
        raise ConnectionRefusedError("this is not an Ostraka peer port")
    return await reader.readexactly(length)
