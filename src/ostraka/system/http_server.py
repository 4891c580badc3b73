"""The HTTP server for pages that only a browser on this machine opens."""

from __future__ import annotations

import re
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Final

from ostraka.system.sockets import allow_rebinding, keep_port_exclusive

_OWN_HOST: Final = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:\d+)?")


def is_own_origin(headers: Message) -> bool:
    """False if a page of another origin has sent the request, or reaches the server under its name by DNS rebinding.

    The port may be any, since the browser's end of a tunnel may have another one than the server.
    """
    host = headers.get("host", "")
    return _OWN_HOST.fullmatch(host) is not None and headers.get("origin") in (None, f"http://{host}")


class LoopbackHttpServer(ThreadingHTTPServer):
    """Listens on 127.0.0.1, with a thread for each connection."""

    def __init__(self, handler: type[BaseHTTPRequestHandler], port: int = 0) -> None:
        """`port`: 0 takes a free one. Raises OSError."""
        try:
            super().__init__(("127.0.0.1", port), handler)
        except OSError as error:
            raise OSError(f"can't listen at 127.0.0.1:{port}: {error.strerror}; choose another --port") from error

    def server_bind(self) -> None:
        """The inherited method asks the resolver for the name of the address, which can take 35 s on macOS."""
        allow_rebinding(self.socket, shared=False)
        keep_port_exclusive(self.socket)
        self.socket.bind(self.server_address)
        self.server_address = self.server_name, self.server_port = self.socket.getsockname()
