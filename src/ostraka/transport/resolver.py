"""Connections to host names, where a lookup without an answer delays no other name.

Event loops look names up in a small pool of threads, and a lookup keeps its thread after its caller has given up. So
the retries for one dead name would fill the pool. Here each name has at most one lookup, in a thread of its own.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, TypeVar

from ostraka.transport.urls import ip_address

Protocol = TypeVar("Protocol", bound=asyncio.BaseProtocol)

_lookups: Final[dict[tuple[int, str], Future[list[str]]]] = {}  # By process and name: a fork inherits no threads.


async def connect_tcp(
    make: Callable[[], Protocol], host: str, port: int, *, rotation: int = 0, **tls: Any
) -> tuple[asyncio.Transport, Protocol]:
    """Connect to the first address of a host that accepts. Raises OSError, or UnicodeError for an invalid name.

    `rotation`: the number of addresses that move from the start of the list to its end.
    """
    errors: list[OSError] = []
    addresses = [host] if ip_address(host) else await asyncio.wrap_future(_shared_lookup(host))
    first = rotation % len(addresses)
    for address in addresses[first:] + addresses[:first]:
        try:
            return await asyncio.get_running_loop().create_connection(make, address, port, **tls)
        except (ssl.SSLError, ConnectionResetError):  # The server was reached.
            raise
        except OSError as error:
            errors.append(error)
    # A closed port says more than an address without a route, such as one of IPv6.
    raise next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])


def _shared_lookup(host: str) -> Future[list[str]]:
    """The running lookup of this name, or else a new one. Results are not cached."""
    key = os.getpid(), host
    new: Future[list[str]] = Future()
    new.set_running_or_notify_cancel()  # A caller that gives up must not cancel it for the others.

    def look_up() -> None:
        try:
            found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:
            _lookups.pop(key).set_exception(error)
        else:
            _lookups.pop(key).set_result([_with_scope(*each[4]) for each in found])

    lookup = _lookups.setdefault(key, new)
    if lookup is new:
        try:
            threading.Thread(target=look_up, name=f"lookup of {host}", daemon=True).start()
        except RuntimeError as error:
            _lookups.pop(key).set_exception(OSError(f"cannot look up {host}: {error}"))
    return lookup


def _with_scope(address: object, port: object, flow: object = 0, scope: object = 0) -> str:
    """The host of a socket address. A link-local address of IPv6 needs its interface."""
    return f"{address}%{scope}" if scope else str(address)
