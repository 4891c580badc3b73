"""`--initial-cluster-state auto`: a member without data finds out whether to found the cluster or to join it.

It founds the cluster only if all other members of `--initial-cluster` answer that they have no data either, or if the
running cluster still waits for this founder. A member that does not answer may have the data, so a majority is not
enough. Otherwise it waits until the cluster has added it. Meanwhile it answers the same question of the others, and
/livez, so that an orchestrator lets it wait. `auto_join` and `founding` complete this rule: see docs/decisions/0078.

The flags may be older than the cluster. So the members in `members_file`, and those that call this one, are asked, too.

Evidence: tests/server/process/test_discovery.py, tests/deploy/test_deploy.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import asdict

from ostraka.errors import ConfigurationError, OstrakaError, WrongIdentity
from ostraka.model.ids import NodeId
from ostraka.server.connections.plain_http import read_get, text_response
from ostraka.server.connections.sockets import bind
from ostraka.server.process import bootstrap, founding, members_file
from ostraka.server.process.bootstrap import JoinInfo
from ostraka.server.process.config import ServerConfig
from ostraka.transport import wire
from ostraka.transport.join_query import lacks_data
from ostraka.transport.tcp import CONNECT_BACK_DELAY, MAX_RETRY_DELAY, TcpNetwork
from ostraka.transport.tls import uses_tls
from ostraka.transport.urls import endpoint, is_valid

PROBE_TIMEOUT: Final = 5.0  # Seconds in which a probe must send its request.
CALL_WAIT = CONNECT_BACK_DELAY + MAX_RETRY_DELAY + 1  # Seconds in which a running member calls an absent one.
MAX_ASKED_URLS: Final = 32  # Further callers are ignored.
_HAS_APPLIED: Final = "members with --auto-join now add it, or log why they can't"
_LOST_MAJORITY: Final = "if most have lost their data, keep the directories of the others for `ostraka recover`"

IsEmpty = Callable[[str], Awaitable[bool]]
"""Asks the node at a peer URL if it has no data."""

log = logging.getLogger("ostraka.server")


async def discover(config: ServerConfig, hello: wire.Hello) -> JoinInfo | None:
    """Wait until this member can start. Returns the cluster to join; None: it is a founder. Raises OstrakaError."""
    credentials = bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
    inquiry, logged = bootstrap.Inquiry(config, _application(config, hello), credentials), ""
    _add_recorded_members(config, inquiry)
    is_empty = partial(lacks_data, hello=hello, credentials=credentials)
    with contextlib.ExitStack() as stack:
        peers = _listen(stack, config.listen_peer_urls)
        network = TcpNetwork(asyncio.get_running_loop(), hello, [*{*peers.values()}], credentials=credentials)
        network.with_tls = [sock for url, sock in peers.items() if uses_tls(url)]
        network.also_plain = [sock for url, sock in peers.items() if not uses_tls(url)]
        network.on_peer_hello = partial(_note_caller, config, inquiry)
        network.start_without_data()
        stack.callback(network.close)
        for sock in {*_listen(stack, [url for url in config.listen_metrics_urls if not uses_tls(url)]).values()}:
            stack.callback((await asyncio.start_server(_answer_probe, sock=sock)).close)
        await _await_caller(inquiry)
        while isinstance(found := await _decide(config, inquiry, is_empty), str):
            if found != logged:
                log.warning("this member has no data, and waits: %s", logged := found)
            await asyncio.sleep(bootstrap.JOIN_RETRY_INTERVAL)
        return found


def _add_recorded_members(config: ServerConfig, inquiry: bootstrap.Inquiry) -> None:
    if not config.auto_join or config.config_file is None:
        return
    path = members_file.beside(config.config_file)
    known = {*map(endpoint, [*inquiry.urls, *config.initial_advertise_peer_urls])}
    if later := [url for url in members_file.read(path, config.token) if endpoint(url) not in known]:
        log.warning(
            "%s also names %s, which count as members of --initial-cluster; if they are gone for good, delete that "
            "file, and restart this member",
            path,
            ", ".join(later),
        )
        inquiry.urls.extend(later)


async def _await_caller(inquiry: bootstrap.Inquiry) -> None:
    """A sole founder has nobody to ask, so only a call can show that its cluster has grown."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(CALL_WAIT):
            while not inquiry.urls:
                await asyncio.sleep(bootstrap.JOIN_RETRY_INTERVAL)


def _note_caller(config: ServerConfig, inquiry: bootstrap.Inquiry, hello: wire.PeerHello) -> None:
    """From now on, also ask a member that expects one of its cluster at this address."""
    url = hello.member_url
    if config.node_key is not None or not is_valid(url):  # With PBFT, the caller may lie.
        return
    own = map(endpoint, config.initial_advertise_peer_urls)
    is_meant = is_valid(hello.called_url) and endpoint(hello.called_url) in own
    # After a recovery, the cluster has another id than the flags give. With `--auto-join`, its members check the token.
    may_be_ours = (config.auto_join and is_meant) or hello.cluster == config.cluster_id
    if may_be_ours and url not in inquiry.urls and len(inquiry.urls) < MAX_ASKED_URLS:
        log.warning(
            "the member at %s has called, so it counts as one of --initial-cluster; to found a new cluster instead, "
            "stop that member, and restart this one",
            url,
        )
        inquiry.urls.append(url)


def _application(config: ServerConfig, hello: wire.Hello) -> wire.Hello:
    """The hello for the members, which with `--auto-join` asks them to add this one."""
    if not config.auto_join:
        return hello
    return wire.NewcomerHello(**asdict(hello), peer_urls=config.initial_advertise_peer_urls, token=config.token)


async def _decide(config: ServerConfig, inquiry: bootstrap.Inquiry, is_empty: IsEmpty) -> JoinInfo | str | None:
    """Ask the others once. Returns the result of `discover`, or the reason to wait."""
    joined = await inquiry.ask()
    if joined is not None:
        try:
            own_id = bootstrap.find_member(config, joined)
        except WrongIdentity as error:
            return f"{_HAS_APPLIED}; without that flag: {error}" if config.auto_join else str(error)
        if config.existing or not _is_awaited_founder(config, joined, own_id):
            founding.end(config)  # An earlier start may have been interrupted.
            return joined
    elif config.existing:
        return f"it joins once a majority of the members runs; {_LOST_MAJORITY}"
    elif unknown := [url for url in inquiry.urls if inquiry.failures[url] != wire.NO_DATA]:
        return (
            f"the members at {', '.join(unknown)} are down or lack a leader, and may have data: start all members, "
            f"or take a removed one out of each --initial-cluster; {_LOST_MAJORITY}"
        )
    asked = len(inquiry.urls)
    reason = await _look_for_backups(config, is_empty) if config.restores_backups else None
    return reason if len(inquiry.urls) == asked else "it first asks the member that has called"


async def _look_for_backups(config: ServerConfig, is_empty: IsEmpty) -> str | None:
    """Prepare `--auto-restore`. Returns the reason why this member can't found the cluster yet, or None."""
    try:
        lost = await asyncio.to_thread(founding.search, config)
    except (OstrakaError, OSError) as error:
        return f"--backup-dir may have backups of this cluster, and can't be read: {error}"
    if others := [url for url in lost.later_voters if not await is_empty(url)]:
        return (
            f"the last backup names further members, which may still serve: add {', '.join(others)} to "
            "--initial-cluster; if they are gone for good, start with --auto-restore=false, and run "
            "`ostraka backup restore`"
        )
    founding.begin(config, lost.saved_at)
    return None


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
