"""Counts of the traffic with each other member, and the round-trip time of a connection, for the metrics."""

from __future__ import annotations

import contextlib
import socket
import sys
from struct import Struct
from typing import Final

_TCP_INFO_BYTES: Final = 72
_ROUND_TRIP_TIME: Final = Struct("=68xI")  # `tcpi_rtt` in Linux's `struct tcp_info`, in microseconds.


class PeerTraffic:
    """The traffic with one other member since the start of the process."""

    __slots__ = ("bulk_bytes", "disconnections", "received_bytes", "send_failures", "sent_bytes")

    def __init__(self) -> None:
        self.sent_bytes = 0
        self.received_bytes = 0
        self.bulk_bytes = 0  # The part of them that came on the channel for snapshots.
        self.send_failures = 0  # Frames that were dropped, since there was no connection, or its queue was full.
        self.disconnections = 0


def unread_bytes(connection: socket.socket | None) -> int:
    """The bytes that have arrived on a connection, and wait in the kernel."""
    import fcntl  # Windows has neither module, and runs only the client.
    import termios

    with contextlib.suppress(OSError, ValueError):  # It is closed.
        if connection is not None:
            return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.FIONREAD, bytes(4)), sys.byteorder)
    return 0


def round_trip_time(connection: socket.socket) -> float | None:
    """The connection's average round-trip time in seconds, as the kernel measures it. None if it can't be read."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO_BYTES)
            return int(_ROUND_TRIP_TIME.unpack(info)[0]) / 1_000_000
    return None
