"""Opens a connection to another member: by TCP or a Unix socket, with or without TLS."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from typing import Any

from ostraka.transport.resolver import Protocol, connect_tcp
from ostraka.transport.tls import Credentials, uses_tls
from ostraka.transport.tls_acceptor import SHUTDOWN_TIMEOUT
from ostraka.transport.urls import UNIX, endpoint, server_name


async def dial(url: str, credentials: Credentials, make: Callable[[], Protocol]) -> tuple[asyncio.Transport, Protocol]:
    """Connect to the member at this URL. The caller must still ask `Credentials.find_objection`. Raises OSError."""
    loop = asyncio.get_running_loop()
    host, port = endpoint(url)
    tls: dict[str, Any] = {}
    if uses_tls(url):
        context = credentials.client_context()
        tls = {"ssl": context, "server_hostname": server_name(url), "ssl_shutdown_timeout": SHUTDOWN_TIMEOUT}
    if host.startswith(UNIX):
        return await loop.create_unix_connection(make, host.removeprefix(UNIX), **tls)
    return await connect_tcp(make, host, port, **tls)


def is_refusal(error: Exception) -> bool:
    """True if `dial` has failed because the port is closed."""
    return getattr(error, "errno", None) == errno.ECONNREFUSED
