"""An HTTP proxy before a store on loopback. It records requests, and cuts the bodies of downloads short."""

import threading
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        proxy = self.server
        with closing(HTTPConnection("127.0.0.1", proxy.store_port)) as store:
            store.request(self.command, self.path, headers=dict(self.headers))
            response = store.getresponse()
            body = response.read()
        if "list-type" not in self.path and response.status < 300:
            body = proxy.cut(self.path, body)
        proxy.sent.append((self.path, len(body)))
        self.send_response_only(response.status)
        for name, value in [*response.getheaders(), ("Connection", "close")]:
            if name != "Transfer-Encoding":
                self.send_header(name, value)
        with suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(body)

    def do_HEAD(self):
        self.do_GET()


@contextmanager
def dropping_proxy(store_port):
    """`cut(path, body)` returns the part of a file that arrives. `sent` has the path and size of each answer."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as proxy:
        proxy.store_port = store_port
        proxy.cut = lambda path, body: body
        proxy.sent = []
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
