"""The listening sockets of a server, for the URLs of its flags."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Final

from ostraka.errors import (
    ConfigurationError,
)
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.sockets import ALL_ADDRESSES, bind, bind_until_closed
from ostraka.server.connections.wrong_scheme import Only
from ostraka.system.sockets import is_port_taken
from ostraka.transport.tls import uses_tls
from ostraka.transport.urls import endpoint


def listened_urls(config: ServerConfig) -> list[tuple[str, Sequence[str]]]:
    """The URLs of each port of a process, with their flag."""
    return [
        ("--listen-client-urls", config.listen_client_urls),
        ("--listen-client-http-urls", config.listen_client_http_urls),
        *[("--listen-keyspace-urls", urls) for urls in config.listen_keyspace_urls.values()],
        ("--listen-metrics-urls", config.listen_metrics_urls),
        ("--listen-peer-urls", config.listen_peer_urls),
    ]


def check_schemes(config: ServerConfig) -> None:
    """Raise ConfigurationError if a URL for localhost would open all addresses without TLS, or the reverse."""
    for flag, urls in listened_urls(config):
        everywhere = {(endpoint(url)[1], uses_tls(url)) for url in urls if endpoint(url)[0] in ALL_ADDRESSES}
        for url in urls:
            port, has_tls = endpoint(url)[1], uses_tls(url)
            if (port, not has_tls) in everywhere and (port, has_tls) not in everywhere:
                raise ConfigurationError(
                    f"{flag}: {url} has the port of a URL for all addresses, but another scheme: give both the "
                    "same host, or different ports"
                )


class Ports:
    """The sockets of one process."""

    def __init__(self, config: ServerConfig, are_shared: bool, closers: list[Callable[[], object]]) -> None:
        """Bind the ports. `are_shared`: several processes share those for clients. Raises ConfigurationError."""
        check_schemes(config)
        self._are_shared: Final = are_shared
        self._is_first: Final = config.process == 1
        self._stack: Final = ExitStack()
        closers.append(self._stack.close)
        self.with_tls: Final[set[socket.socket]] = set()
        self.plain: Final[set[socket.socket]] = set()  # A socket with URLs of both kinds is in both sets.
        self.only: dict[socket.socket, Only] = {}  # The sockets that serve only gRPC, or only HTTP.
        self.keyspaces: dict[socket.socket, str] = {}  # The sockets for one keyspace, with its name.
        self.clients = self._listen("--listen-client-urls", config.listen_client_urls)
        if for_http := self._listen("--listen-client-http-urls", config.listen_client_http_urls):
            self.only = dict.fromkeys(self.clients, Only.GRPC) | dict.fromkeys(for_http, Only.HTTP)
            self.clients += for_http
        for keyspace, urls in config.listen_keyspace_urls.items():
            self.keyspaces |= dict.fromkeys(self._listen("--listen-keyspace-urls", urls), keyspace)
        self.metrics = self._listen("--listen-metrics-urls", config.listen_metrics_urls)
        self.peers = self._listen("--listen-peer-urls", config.listen_peer_urls)

    def _listen(self, flag: str, urls: Sequence[str]) -> list[socket.socket]:
        """Open one socket for each address of these URLs. Raises ConfigurationError."""
        sockets: dict[tuple[str, int], socket.socket] = {}
        for url in sorted(urls, key=lambda url: endpoint(url)[0] not in ALL_ADDRESSES):
            host, port = endpoint(url)
            kind = self.with_tls if uses_tls(url) else self.plain
            if ("", port) in sockets and host not in ALL_ADDRESSES:
                continue
            address = ("" if host in ALL_ADDRESSES else host, port)
            if address not in sockets:
                sockets[address] = self._bind(flag, url)
            kind.add(sockets[address])
        return list(sockets.values())

    def _bind(self, flag: str, url: str) -> socket.socket:
        shared = self._are_shared and flag not in ("--listen-peer-urls", "--listen-metrics-urls")
        try:
            if shared and self._is_first:
                bind(*endpoint(url)).close()  # Otherwise this server could share the port of another one.
            return bind_until_closed(self._stack, *endpoint(url), shared, listens=self._is_first or not shared)
        except OSError as error:
            if isinstance(error, PermissionError) and error.filename:  # A file has the wrong owner, not the address.
                raise
            in_use = is_port_taken(error)
            reason = "address already in use by another process" if in_use else error.strerror or error
            raise ConfigurationError(f"{flag}: can't listen on {url}: {reason}; choose another address") from error
