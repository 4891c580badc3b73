"""The dashboard of `ostraka demo`: the members' dashboard, with buttons that inject faults.

The demo's own process serves it on the loopback interface. So the members offer no such calls, and the page works while
members are down. A running member answers the page's other calls, and sends its events. Only pages of this server may
send requests: see `is_own_origin`.
"""

from __future__ import annotations

import http.client
import queue
import threading
from http.server import BaseHTTPRequestHandler
from typing import Any, Final

import msgspec

from ostraka.api.services import KEYSPACE
from ostraka.cli.demo.orders import Orders
from ostraka.dashboard.application import READERS
from ostraka.dashboard.files import headers, make_page
from ostraka.harness.cluster import HOST, ClusterFailed, MemberProcess
from ostraka.harness.proxies import Proxied
from ostraka.harness.slow_disk import delay_file
from ostraka.system import files
from ostraka.system.http_server import LoopbackHttpServer, is_own_origin

TIMEOUT: Final = 5.0  # Seconds in which a member must answer or send an event, and the demo must carry out a fault.
MAX_BODY: Final = 1 << 21  # Bytes of a call.
PASSED_HEADERS: Final = ("content-type", "authorization", f"grpc-metadata-{KEYSPACE}")
SYNC_DELAY: Final = 0.08  # Seconds by which a slow disk delays each sync.
MARK: Final = b'<meta name="demo">'  # The page shows the buttons if its head has this element.


class Fault(msgspec.Struct):
    """The fault that a button requests."""

    do: str  # A name in `Faults.KINDS` or `Faults.OF_LOAD`.
    member: str = ""  # Empty for the faults of the load.


class Faults:
    """The faults that the user has chosen. The demo's main thread carries them out, by `run`."""

    KINDS: Final = ("kill", "restart", "pause", "continue", "cut", "heal", "slow", "fast")
    OF_LOAD: Final = ("heat", "cool")

    def __init__(self, cluster: Proxied) -> None:
        self.cluster: Final = cluster
        self.enabled = False  # False until the demo has shown its own failover.
        self.killed: Final[set[str]] = set()
        self.cut: Final[set[str]] = set()  # These members can reach one another, but none of the others.
        self._wanted: Final[queue.Queue[tuple[Fault, threading.Event]]] = queue.Queue(16)
        self.orders: Orders | None = None  # None: there is no sharded keyspace.
        for node in cluster.nodes:
            files.delete(delay_file(node.data))  # An earlier demo may have left it.

    def knows(self, fault: Fault) -> bool:
        """True if this demo has such a fault."""
        if fault.do in self.OF_LOAD:
            return self.orders is not None
        return fault.do in self.KINDS and fault.member in [node.name for node in self.cluster.nodes]

    def ask(self, fault: Fault) -> bool:
        """Wait until the fault is carried out. False: the demo is not ready for it, and will not carry it out later."""
        done = threading.Event()
        try:
            self._wanted.put_nowait((fault, done))
        except queue.Full:
            return False
        if done.wait(TIMEOUT):
            return True
        done.set()
        return False

    def run(self) -> str:
        """Carry out the next fault, if the user has chosen one. Returns a description, or an empty text."""
        try:
            fault, done = self._wanted.get_nowait()
        except queue.Empty:
            return ""
        if done.is_set():  # `ask` has given up.
            return ""
        if self.orders is not None and fault.do in self.OF_LOAD:
            self.orders.is_hot = fault.do == "heat"
            text = "Most reads go to one range." if self.orders.is_hot else "All ranges get the same load."
        else:
            text = self._carry_out(fault.do, next(node for node in self.cluster.nodes if node.name == fault.member))
        done.set()
        return text

    def _carry_out(self, kind: str, node: MemberProcess) -> str:
        name = node.name
        match kind:
            case "kill":
                self.killed.add(name)
                node.kill()
                return f"{name} is killed."
            case "restart":
                if node.pid is None:
                    self.cluster.launch(node)
                self.killed.discard(name)
                return f"{name} is restarted."
            case "pause":
                try:
                    node.set_paused(True)
                except ClusterFailed as refusal:
                    return f"{name} still runs: {refusal}."
                return f"{name} is paused."
            case "continue":
                node.set_paused(False)
                return f"{name} continues."
            case "slow":
                delay_file(node.data).write_text(str(SYNC_DELAY))
                return f"The disk of {name} is slow."
            case "fast":
                files.delete(delay_file(node.data))
                return f"The disk of {name} is fast again."
        if kind == "cut":
            self.cut.add(name)
        else:
            self.cut.discard(name)
        self.cluster.partition([other for other in self.cluster.nodes if other.name in self.cut])
        others = [other.name for other in self.cluster.nodes if other.name not in self.cut]
        return (
            f"Partition: {', '.join(sorted(self.cut))} | {', '.join(others)}." if self.cut else "The partition is over."
        )

    def state(self) -> dict[str, Any]:
        """The state of the members, which the page shows beside its buttons."""
        members = [
            {
                "name": node.name,
                "killed": node.pid is None,
                "paused": node.is_paused,
                "cut": node.name in self.cut,
                "slow": delay_file(node.data).exists(),
            }
            for node in self.cluster.nodes
        ]
        return {"enabled": self.enabled, "members": members, "hot": None if self.orders is None else self.orders.is_hot}

    def reachable(self) -> list[MemberProcess]:
        """The running members, those with most others first."""
        running = [node for node in self.cluster.nodes if node.pid is not None and not node.is_paused]
        return sorted(running, key=self.is_in_minority)

    def is_in_minority(self, node: MemberProcess) -> bool:
        """True if this member is on the smaller side of a partition."""
        return (node.name in self.cut) == (2 * len(self.cut) < len(self.cluster.nodes))


class DemoDashboard:
    """The server of the page. It runs in threads until the context ends."""

    def __init__(self, faults: Faults, port: int = 0) -> None:
        """`port`: 0 takes a free one. Raises OSError."""
        self._server: Final = _Server(_Handler, port)
        self._server.faults = faults
        self.url: Final = f"http://{self._server.server_name}:{self._server.server_port}/ui/"

    def __enter__(self) -> DemoDashboard:
        threading.Thread(target=self._server.serve_forever, name="demo-dashboard", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


class _Server(LoopbackHttpServer):
    block_on_close = False  # An open page would keep its thread for as long as it gets events.
    faults: Faults


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 60.0  # Seconds to wait for a request.

    def do_GET(self) -> None:
        if not is_own_origin(self.headers):
            self._answer(403, b"only pages of this server may send this request; nothing was done\n")
        elif self.path == "/ui/demo":
            self._answer(200, msgspec.json.encode(self.server.faults.state()), "application/json")
        elif self.path == "/ui/events":
            while self._pass_events():
                pass
        elif self.path == "/ui/findings":
            self._pass_call(b"")
        elif self.path == "/ui/":
            self._answer(200, make_page(b"null").replace(b"</head>", MARK + b"\n</head>", 1), "text/html")
        else:
            self._answer(404, b"404 page not found\n")

    def do_POST(self) -> None:
        length = self.headers.get("content-length", "")
        if not is_own_origin(self.headers) or "origin" not in self.headers:
            self._answer(403, b"only pages of this server may send this request; nothing was done\n")
        elif not length.isdecimal() or int(length) > MAX_BODY:
            self._answer(413, b"the call is too large; nothing was done\n")
        elif self.path == "/ui/demo":
            self._inject(self.rfile.read(int(length)))
        elif self.path.startswith("/v3/") or self.path.removeprefix("/ui") in READERS:
            self._pass_call(self.rfile.read(int(length)))
        else:
            self._answer(404, b"404 page not found\n")

    def _inject(self, body: bytes) -> None:
        faults = self.server.faults
        try:
            fault = msgspec.json.decode(body, type=Fault)
        except msgspec.DecodeError as error:
            return self._answer(400, f"{error}\n".encode())
        if not faults.knows(fault):
            return self._answer(400, b"there is no such fault or member; nothing was done\n")
        if not faults.enabled or not faults.ask(fault):
            return self._answer(
                503, b"the demo is busy, and may inject this fault later: check the member before you try again\n"
            )
        return self._answer(200, msgspec.json.encode(faults.state()), "application/json")

    def _pass_call(self, body: bytes) -> None:
        """Send a call to the first member that answers. A call that may have reached a member is not repeated."""
        headers = {name: self.headers[name] for name in PASSED_HEADERS if name in self.headers}
        for node in self.server.faults.reachable():
            connection = http.client.HTTPConnection(HOST, node.address.client, timeout=TIMEOUT)
            try:
                connection.connect()
            except OSError:
                continue
            try:
                connection.request(self.command, self.path, body, headers)
                reply = connection.getresponse()
                return self._answer(reply.status, reply.read(), reply.headers.get_content_type())
            except (OSError, http.client.HTTPException) as error:
                text = f"{node.name} gave no answer, so the outcome is unknown: {error or 'timeout'}"
                return self._answer(504, msgspec.json.encode({"message": text}), "application/json")
            finally:
                connection.close()
        return self._answer(
            503,
            msgspec.json.encode({"message": "no member is running; nothing was done: restart or continue one"}),
            "application/json",
        )

    def _pass_events(self) -> bool:
        """Pass on a member's events. True: it was cut off, so a member of the larger side must continue the stream.

        If the member stops, the stream ends. The page then asks again, and gets the events of another member.
        """
        faults = self.server.faults
        for node in faults.reachable():
            connection = http.client.HTTPConnection(HOST, node.address.client, timeout=TIMEOUT)
            try:
                connection.request("GET", "/ui/events")
                reply = connection.getresponse()
                if not self._begun:
                    self._begin(reply.status, "text/event-stream")
                    self.wfile.write(b"retry: 500\n\n")
                while event := reply.readline() + reply.readline():  # A line of data, and an empty one.
                    self.wfile.write(event)
                    if faults.is_in_minority(node) and not all(map(faults.is_in_minority, faults.reachable())):
                        return True
                return False
            except (OSError, http.client.HTTPException):
                if self._begun:
                    return False
            finally:
                connection.close()
        if not self._begun:
            self._answer(503, b"no member is running: restart or continue one\n")
        return False

    _begun = False

    def _begin(self, status: int, kind: str) -> None:
        self._begun = True
        self.send_response(status)
        self.send_header("content-type", kind)
        for name, value in headers().items():
            self.send_header(name, value)
        self.end_headers()

    def _answer(self, status: int, content: bytes, kind: str = "text/plain") -> None:
        try:
            self._begin(status, kind)
            self.wfile.write(content)
        except OSError:
            pass  # The page is closed.

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        """Write nothing to the terminal, which shows the table."""
