"""Resets of connections that are given up."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Final

_NO_LINGER: Final = struct.pack("ii", 1, 0)


def discard_unsent_at_close(sock: socket.socket | None) -> None:
    """Let the kernel drop a socket's unsent bytes when it is closed.

    Otherwise it keeps sending them for minutes, even after asyncio's `abort`. When the network returns, the peer would
    execute requests whose callers have long had their errors.
    """
    if sock is not None:
        with suppress(OSError):  # It is closed already.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
