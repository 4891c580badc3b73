"""Messages to systemd: a unit with `Type=notify` learns when the server is ready, stops, and still runs.

The protocol is that of sd_notify(3): datagrams to the Unix socket that NOTIFY_SOCKET names.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Mapping
from typing import Final

from ostraka.system.sockets import UNIX_FAMILY
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class SystemdNotifier:
    """Sends messages to systemd, or none if systemd has not asked for them."""

    def __init__(self, environment: Mapping[str, str] = os.environ) -> None:
        path = environment.get("NOTIFY_SOCKET", "")
        self._address: Final = "\0" + path[1:] if path.startswith("@") else path  # "@": an abstract socket.
        asked_process = environment.get("WATCHDOG_PID", "")
        is_asked = self._address and asked_process in ("", str(os.getpid()))
        timeout = int(environment.get("WATCHDOG_USEC", "0")) / 1e6 if is_asked else 0.0
        self._watchdog_interval: Final = timeout / 3  # Seconds. One report may be left out.

    def start_watchdog(self, is_well: Callable[[], bool] = lambda: True) -> None:
        """Report regularly that the event loop still runs. systemd restarts a process that has stopped doing so."""
        if self._watchdog_interval:
            if is_well():
                self.send("WATCHDOG=1")
            asyncio.get_running_loop().call_later(self._watchdog_interval, self.start_watchdog, is_well)

    def sleep(self, seconds: float) -> None:
        """Sleep for a short time without an event loop, and report that this process still runs."""
        if self._watchdog_interval:
            self.send("WATCHDOG=1")
        time.sleep(min(seconds, self._watchdog_interval or seconds))

    def send(self, message: str) -> None:
        """Send one message. Without systemd, or if it does not listen, nothing happens."""
        if not self._address:
            return
        try:
            with socket.socket(UNIX_FAMILY, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto(message.encode(), self._address)
        except OSError as error:
            log.warning("systemd did not take the message %s: %s", message, error)
