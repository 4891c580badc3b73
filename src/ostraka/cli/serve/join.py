"""`ostraka serve --join`: the defaults of a data node's flags, and its request to join the cluster."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.cli.serve.settings import Setting
from ostraka.client import AsyncClient
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.connections.tls import CLOSED_IN_HANDSHAKE
from ostraka.client.waiting import waiting_findings
from ostraka.errors import (
    ConfigurationError,
    OstrakaError,
    PermissionDenied,
    StorageError,
    TlsError,
    Unauthenticated,
    Unavailable,
)
from ostraka.model import refusal_texts
from ostraka.server.basics.config import ServerConfig, parse_urls
from ostraka.server.connections.ports import listened_urls
from ostraka.server.connections.sockets import ALL_ADDRESSES, bind
from ostraka.server.data_nodes.joining import new_node, require_free_ports
from ostraka.server.data_nodes.processes import process_config
from ostraka.server.joining import bootstrap
from ostraka.server.process.server import hello_of
from ostraka.server.services.cluster.joining import JOIN
from ostraka.storage.birth_record import read_birth
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.text import escaping_logger, printable
from ostraka.transport.urls import endpoint, listen_url

PEER_PORT: Final = 2380
_ONLY_FOR_MEMBERS: Final = ("initial-cluster", "initial-cluster-state")
_ADVERTISED: Final = "initial-advertise-peer-urls"
_RENEWAL: Final = "; if join.crt has expired or is revoked, run `ostraka init --renew`, and copy join.crt and join.key"

log = escaping_logger("ostraka.server")


def with_defaults(settings: Mapping[str, Setting]) -> dict[str, Setting]:
    """The settings with a data node's default peer URLs, name and directory. Raises ConfigurationError."""
    given = {name: setting for name, setting in settings.items() if setting.text}
    for name in _ONLY_FOR_MEMBERS:
        if name in given:
            raise ConfigurationError(f"{given[name].source} is for members, and --join starts a data node: omit one")
    scheme = "https" if given.keys() & {"peer-cert-file", "peer-auto-tls"} else "http"
    peers = given.get(_ADVERTISED) or given.get("listen-peer-urls") or Setting(f"{scheme}://0.0.0.0:{PEER_PORT}", "")
    url = parse_urls(peers.source, peers.text)[0]
    host, port = endpoint(url)
    directory = f"{given['name'].text if 'name' in given else f'node-{port}'}.ostraka"
    if host in ALL_ADDRESSES:
        data_dir = Path(given["data-dir"].text if "data-dir" in given else directory)
        host = _own_address(data_dir, parse_urls(given["join"].source, given["join"].text))
        url = f"{url.partition(':')[0]}://{f'[{host}]' if ':' in host else host}:{port}"
    name = f"{host}:{port}"
    defaults = {_ADVERTISED: url, "listen-peer-urls": listen_url(url), "name": name, "data-dir": directory}
    return {**settings, **{flag: Setting(text, f"--{flag}") for flag, text in defaults.items() if flag not in given}}


def _own_address(data_dir: Path, urls: Sequence[str]) -> str:
    """The address from which this machine reaches the cluster at one of these URLs. Nothing is sent.

    A restart does not depend on the URLs: the node keeps its first address while the machine has it.
    """
    with suppress(OSError, StorageError):  # The directory is new, or the server reports its problem.
        birth = read_birth(DirectoryFiles(data_dir))
        addresses = bootstrap.initial_addresses(birth)
        urls = [*urls, *addresses.values()]
        if birth.machine in addresses:
            host = endpoint(addresses[birth.machine])[0]
            bind(host, 0).close()
            return host
    problems = []
    for url in urls:
        try:
            family, kind, _, _, address = min(socket.getaddrinfo(*endpoint(url), type=socket.SOCK_DGRAM))
            with socket.socket(family, kind) as probe:
                probe.connect(address)
                return str(probe.getsockname()[0])
        except (OSError, UnicodeError) as error:
            problems.append(f"no route to {url}: {error}")
    raise ConfigurationError(f"--join: {problems[0]}; correct it, or give --{_ADVERTISED}")


def join_client(config: ServerConfig, settings: Mapping[str, Setting]) -> AsyncClient:
    """The client with which this node joins. It has not connected yet. Raises ConfigurationError."""
    text = {name: setting.text for name, setting in settings.items() if setting.text}
    user, _, password = text.get("join-user", "").partition(":")
    ca_cert, cert, key = (text.get(f"join-{name}") for name in ("cacert", "cert", "key"))
    try:
        return AsyncClient(config.join, ca_cert=ca_cert, cert=cert, cert_key=key, user=user, password=password)
    except ValueError as error:
        raise ConfigurationError(f"--join: {error}") from None


async def join(config: ServerConfig, settings: Mapping[str, Setting]) -> bootstrap.JoinInfo:
    """Add this node to the cluster, once it is certain that it can take part. Raises OstrakaError, OSError."""
    additional = [process_config(config, number) for number in range(2, config.processes + 1)]
    require_free_ports(
        *listened_urls(config),
        *[("--process-peer-port", process.listen_peer_urls) for process in additional],
    )
    bootstrap.load_client_credentials(config)
    client = join_client(config, settings)
    has_cert = "join-cert" in settings and bool(settings["join-cert"].text)
    loop = asyncio.get_running_loop()
    deadline, logged = loop.time() + bootstrap.join_timeout(config), ""
    async with client:
        while True:
            try:
                return await _attempt(client, config)
            except OstrakaError as error:
                problem = f"--join: {error}{_advice(error, has_cert)}"
                if _is_persistent(error):
                    raise ConfigurationError(problem) from error
                if waiting := await waiting_findings(client):
                    # After the loss of all disks, the members may wait for hours. Their restore needs this node.
                    problem = printable(f"--join: {waiting[0].where[0]}: {waiting[0].what}")
                    deadline = loop.time() + bootstrap.join_timeout(config)
                elif loop.time() > deadline:
                    raise ConfigurationError(problem) from error
            if problem != logged:
                log.warning("%s; trying again", logged := problem)
            await asyncio.sleep(bootstrap.JOIN_RETRY_INTERVAL)


async def _attempt(client: AsyncClient, config: ServerConfig) -> bootstrap.JoinInfo:
    node = new_node(config)
    fields = {name: getattr(node, name) for name in ("name", "zone", "peer_urls", "client_urls", "disk", "version")}
    urls = (await client.call(JOIN, etcd.JoinRequest(**fields, dry_run=True))).member_urls
    credentials = bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
    inquiry = bootstrap.Inquiry(replace(config, initial_cluster={"": tuple(urls)}), hello_of(config), credentials)
    if (joined := await inquiry.ask()) is None:  # This tests the peer certificates and the engine.
        raise Unavailable("no member accepts this node on its peer port, for the reasons above")
    await client.call(JOIN, etcd.JoinRequest(**fields))
    return replace(joined, node=node)


def _is_persistent(error: OstrakaError) -> bool:
    if isinstance(error, TlsError):  # A member that bootstraps its cluster closes the connections that it had before.
        return CLOSED_IN_HANDSHAKE not in str(error)
    return not is_temporary(error)


def _advice(error: OstrakaError, has_cert: bool) -> str:
    renewal = _RENEWAL if has_cert else ""
    if isinstance(error, Unauthenticated | PermissionDenied):
        return f"; give a user with the role root, by --join-user NAME:PASSWORD or by --join-cert{renewal}"
    if isinstance(error, TlsError):
        return f"; for joining, these flags are --join-cacert, --join-cert and --join-key{renewal}"
    if refusal_texts.UNKNOWN_SERVICE in str(error):
        return "; this server knows no data nodes: first upgrade all members"
    return "; --join needs the client URL of a running node" if is_temporary(error) else ""
