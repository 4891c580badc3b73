"""The addresses in the URLs of members. As in etcd, the path of a `unix://` URL is the whole rest."""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

UNIX: Final = "unix://"
UNIX_TLS: Final = "unixs://"


def endpoint(url: str) -> tuple[str, int]:
    """Host and port of a valid URL. For a Unix socket they are `unix://path` and 0."""
    if url.startswith((UNIX, UNIX_TLS)):
        return UNIX + url.partition("://")[2], 0
    parts = urlsplit(url)
    assert parts.hostname is not None and parts.port is not None, url
    return parts.hostname, parts.port


def server_name(url: str) -> str:
    """The host for which the certificate of the member at this URL must be valid."""
    host, _ = endpoint(url)
    return "localhost" if host.startswith(UNIX) else host
