"""The HTTP pages of a server's other processes. Any process may accept a request at the shared port."""

from __future__ import annotations

import asyncio
from typing import Final

from ostraka.database.commands import ListNodes, NodeState
from ostraka.server.basics.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.transport.peers.tcp import TcpNetwork

TIMEOUT: Final = 10.0  # Seconds.


async def metrics_of(member: Member, network: TcpNetwork, config: ServerConfig, process: str) -> bytes | None:
    """The metrics of the process with this number; None if that is this one. Raises OSError."""
    if process == str(config.process):
        return None
    return await fetch_page(member, network, process, f"/metrics?process={process}")


async def fetch_page(member: Member, network: TcpNetwork, process: str, path: str) -> bytes:
    """A page of the process with this number. Raises OSError unless its status is 200."""
    nodes = {node.id: node for node in member.query(ListNodes()) or () if node.state is not NodeState.REMOVED}
    machine = nodes[member.id].machine if member.id in nodes else 0
    numbered = {str(node.process): node.id for node in nodes.values() if node.machine == machine}
    if process not in numbered:
        raise OSError(f"there is no such process: give one of {', '.join(sorted(numbered))}")
    member.host.links.need(numbered[process])
    reader = asyncio.StreamReader()
    transport = await network.open_for_client(numbered[process], "", "", asyncio.StreamReaderProtocol(reader))
    try:
        transport.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        head, _, body = (await asyncio.wait_for(reader.read(), TIMEOUT)).partition(b"\r\n\r\n")
    finally:
        transport.abort()
    if not head.startswith(b"HTTP/1.1 200"):
        raise OSError(f"process {process} does not serve {path} now")
    return body
