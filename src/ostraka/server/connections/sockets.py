"""Listening sockets for the server's URLs.

As in etcd, `0.0.0.0` and `[::]` mean all IPv4 and IPv6 addresses.
"""

from __future__ import annotations

import errno
import os
import socket
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final
from weakref import WeakSet

from ostraka.system import loopback
from ostraka.system.sockets import HAS_UNIX_SOCKETS, UNIX_FAMILY, allow_rebinding
from ostraka.system.users import bind_private
from ostraka.transport.unix import short_path
from ostraka.transport.urls import SOCKET, UNIX

ALL_ADDRESSES: Final = ("0.0.0.0", "::")
BACKLOG: Final = 1024  # Connections that may wait until they are accepted.

_bound: Final[WeakSet[socket.socket]] = WeakSet()


def bind(host: str, port: int, shared: bool = False, listens: bool = True) -> socket.socket:
    """A socket that listens on this host and port, or on a URL `unix://path` as the host. Raises OSError.

    If a name has several addresses, the first one is taken, IPv4 before IPv6. `shared`: other processes may use the
    port, too, and Linux spreads the connections over those that listen. `listens`: False if the caller begins later.
    """
    if host.startswith(UNIX):
        return _bind_path(host.removeprefix(UNIX))
    if host in ALL_ADDRESSES:
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
    infos = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    family, _, _, _, address = min(infos, key=_family_rank)
    sock = socket.socket(family)
    allow_rebinding(sock, shared)
    if family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return _listen(sock, address, listens)


def bind_until_closed(
    stack: ExitStack, host: str, port: int, shared: bool = False, listens: bool = True
) -> socket.socket:
    """As `bind`, but the stack closes the socket. A Unix socket may have a long path, and leaves no file."""
    if host.startswith(UNIX) and not HAS_UNIX_SOCKETS:
        return loopback.listen(host.removeprefix(UNIX), stack, BACKLOG)
    if host.startswith(UNIX):
        # The short path must last, since event loops and `embed.forks` identify the socket by it.
        path = short_path(host.removeprefix(UNIX), stack)
        stack.callback(_clean_up, path)
        host = UNIX + path
    return stack.enter_context(bind(host, port, shared, listens))


def listening_addresses() -> list[Any]:
    """The addresses of all open results of `bind` in this process."""
    addresses = []
    for bound in list(_bound):
        with suppress(OSError):  # It is closed.
            addresses.append(bound.getsockname())
    # Another thread may be about to bind its socket, which has no path or port yet.
    return [address for address in addresses if (address[1] if isinstance(address, tuple) else address)]


def _family_rank(info: tuple[Any, ...]) -> bool:
    return bool(info[0] != socket.AF_INET)


def _bind_path(path: str) -> socket.socket:
    """A Unix socket that listens at this path. A former server's socket is replaced. Raises OSError."""
    _remove_closed_socket(path)
    return _listen(socket.socket(UNIX_FAMILY), path)


def _clean_up(path: str) -> None:
    with suppress(OSError):  # The next server replaces the file, as after a crash.
        _remove_closed_socket(path)


def _remove_closed_socket(path: str) -> None:
    """Delete the file of a socket, unless a server listens there. Raises OSError."""
    with socket.socket(UNIX_FAMILY) as probe:
        probe.setblocking(False)  # A suspended server may have a full backlog.
        failure = probe.connect_ex(path) if Path(path).is_socket() else 0
    if failure == errno.ECONNREFUSED:
        os.unlink(path)
    elif failure == errno.EACCES:  # Another user has left it. `bind` would claim that it is in use.
        raise OSError(failure, os.strerror(failure), path)


def _listen(sock: socket.socket, address: Any, listens: bool = True) -> socket.socket:
    """Let the socket listen at this address, or close it. Raises OSError."""
    _bound.add(sock)
    try:
        # The socket of a data directory needs no login. One that the user names is a port, and follows the umask.
        if isinstance(address, str) and os.path.basename(address) == SOCKET:
            bind_private(sock, address)
        else:
            sock.bind(address)
        if listens:
            sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    sock.setblocking(False)
    return sock
