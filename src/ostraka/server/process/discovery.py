"""`--initial-cluster-state auto`: a member without data finds out whether to found the cluster or to join it.

It founds the cluster only if all other members of `--initial-cluster` answer that they have no data either, or if the
running cluster still waits for this founder. A member that does not answer may have the data, so a majority is not
enough. Otherwise it waits until the cluster has added it. Meanwhile it answers the same question of the others, and
/livez, so that an orchestrator lets it wait.

Evidence: tests/server/process/test_discovery.py, tests/deploy/test_deploy.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Sequence
from typing import Final

from ostraka.errors import ConfigurationError, WrongIdentity
from ostraka.model.ids import NodeId
from ostraka.server.connections.plain_http import read_get, text_response
from ostraka.server.connections.sockets import bind
from ostraka.server.process import bootstrap
from ostraka.server.process.bootstrap import JoinInfo
from ostraka.server.process.config import ServerConfig
from ostraka.transport import wire
from ostraka.transport.tcp import TcpNetwork
from ostraka.transport.tls import uses_tls
from ostraka.transport.urls import endpoint

PROBE_TIMEOUT: Final = 5.0  # Seconds in which a probe must send its request.

log = logging.getLogger("ostraka.server")


async def discover(config: ServerConfig, hello: wire.Hello) -> JoinInfo | None:
    """Wait until this member can start. Returns the cluster to join; None: it is a founder. Raises OstrakaError."""
    credentials = bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
    inquiry, logged = bootstrap.Inquiry(config, hello, credentials), ""
    with contextlib.ExitStack() as stack:
        peers = _listen(stack, config.listen_peer_urls)
        network = TcpNetwork(asyncio.get_running_loop(), hello, [*{*peers.values()}], credentials=credentials)
        network.with_tls = [sock for url, sock in peers.items() if uses_tls(url)]
        network.also_plain = [sock for url, sock in peers.items() if not uses_tls(url)]
        network.start_without_data()
        stack.callback(network.close)
        for sock in {*_listen(stack, [url for url in config.listen_metrics_urls if not uses_tls(url)]).values()}:
            stack.callback((await asyncio.start_server(_answer_probe, sock=sock)).close)
        while True:
            joined = await inquiry.ask()
            if joined is not None:
                try:
                    own_id = bootstrap.find_member(config, joined)
                except WrongIdentity as error:
                    reason = str(error)
                else:
                    return None if _is_awaited_founder(config, joined, own_id) else joined
            elif all(inquiry.failures[url] == wire.NO_DATA for url in inquiry.urls):
                return None
            else:
                reason = "it founds the cluster once all members of --initial-cluster have started without data"
            if reason != logged:
                logged = reason
                log.warning("this member has no data, and waits: %s", reason)
            await asyncio.sleep(bootstrap.JOIN_RETRY_INTERVAL)


def _is_awaited_founder(config: ServerConfig, joined: JoinInfo, own_id: NodeId) -> bool:
    if (file := bootstrap.founding_file(config)) is not None:
        return own_id in file.member_ids().values()
    return (joined.cluster, own_id) == (config.cluster_id, config.member_id)


def _listen(stack: contextlib.ExitStack, urls: Sequence[str]) -> dict[str, socket.socket]:
    """The socket of each URL, open until the stack is closed. Raises ConfigurationError."""
    sockets: dict[tuple[str, int], socket.socket] = {}
    for url in urls:
        try:
            if endpoint(url) not in sockets:
                sockets[endpoint(url)] = stack.enter_context(bind(*endpoint(url)))
        except OSError as error:
            raise ConfigurationError(f"can't listen on {url}: {error.strerror}; choose another address") from error
    return {url: sockets[endpoint(url)] for url in urls}


async def _answer_probe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
        path, _ = read_get(await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), PROBE_TIMEOUT))
        writer.write(text_response(200, "ok\n") if path == "/livez" else text_response(503, f"{wire.NO_DATA}\n"))
