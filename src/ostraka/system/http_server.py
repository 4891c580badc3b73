"""The HTTP server for pages that only a browser on this machine opens."""

from __future__ import annotations

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from ostraka.system.sockets import allow_rebinding, keep_port_exclusive


class LoopbackHttpServer(ThreadingHTTPServer):
    """Listens on 127.0.0.1, with a thread for each connection."""

    def __init__(self, handler: type[BaseHTTPRequestHandler], port: int = 0) -> None:
        """`port`: 0 takes a free one. Raises OSError."""
        super().__init__(("127.0.0.1", port), handler)

    def server_bind(self) -> None:
        """The inherited method asks the resolver for the name of the address, which can take 35 s on macOS."""
        allow_rebinding(self.socket, shared=False)
        keep_port_exclusive(self.socket)
        self.socket.bind(self.server_address)
        self.server_address = self.server_name, self.server_port = self.socket.getsockname()
