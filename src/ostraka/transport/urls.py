"""The addresses in the URLs of members. As in etcd, the path of a `unix://` URL is the whole rest."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from typing import Final
from urllib.parse import urlsplit

from ostraka.system.paths import NATIVE_PREFIXES

UNIX: Final = "unix://"
UNIX_TLS: Final = "unixs://"
DIRECTORY_PREFIXES: Final = ("./", "../", "/", "~/", *NATIVE_PREFIXES)
"""They mark an address as a directory: see `client.address`."""
SOCKET: Final = "client.sock"  # In a data directory: see `server.process.shared_directory`.
BACKUP_SOCKET: Final = "socket"  # For the process of a scheduled backup: see `server.process.backups.saver`.
WORKERS_LOCK: Final = "workers.lock"  # Beside it. It begins with the id of the process that runs the member.
MAX_SOCKET_PATH: Final = 100  # Bytes. Unix allows about 104.


def endpoint(url: str) -> tuple[str, int]:
    """Host and port of a valid URL. For a Unix socket they are `unix://path` and 0."""
    if url.startswith((UNIX, UNIX_TLS)):
        return UNIX + url.partition("://")[2], 0
    parts = urlsplit(url)
    assert parts.hostname is not None and parts.port is not None, url
    return parts.hostname, parts.port


def is_valid(url: str) -> bool:
    """True if `endpoint` can read this URL. A faulty member may record any text as its own."""
    if url.startswith((UNIX, UNIX_TLS)):
        return url.isprintable()
    try:
        parts = urlsplit(url)
        return url.isprintable() and parts.hostname is not None and parts.port is not None
    except ValueError:
        return False


def server_name(url: str) -> str:
    """The host for which the certificate of the member at this URL must be valid."""
    host, _ = endpoint(url)
    return "localhost" if host.startswith(UNIX) else host


def with_tls(url: str) -> str:
    """The URL with https:// in place of http://."""
    return "https" + url.removeprefix("http") if url.startswith("http://") else url


def reaches(url: str, listening: str) -> bool:
    """False if `url` has another port than the URL at which a server listens, or if only the latter is local."""
    (host, port), (bound, listen_port) = endpoint(url), endpoint(listening)
    if not port:
        return host == bound
    return port == listen_port and (is_loopback(host) or not is_loopback(bound))


def listen_url(url: str) -> str:
    """A URL at which a member can listen if others call it at this one. A name may not stand for its own address."""
    host, port = endpoint(url)
    return url if not port or is_loopback(host) or ip_address(host) else f"{urlsplit(url).scheme}://0.0.0.0:{port}"


def is_loopback(host: str) -> bool:
    address = ip_address(host)
    return host == "localhost" if address is None else address.is_loopback


def ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """The host as an IP address; None if it is a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def same_endpoints(urls: Iterable[str], others: Iterable[str]) -> bool:
    """True if both have the same hosts and ports, with or without TLS."""
    return {*map(endpoint, urls)} == {*map(endpoint, others)}
