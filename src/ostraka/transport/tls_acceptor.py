"""Accepts the connections of a port with TLS.

The first byte of a connection is read before the handshake. If the caller does not use TLS, it gets an error with
the reason. The duration and the number of handshakes are limited: above the limit, the oldest one is aborted.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from functools import partial
from itertools import count
from typing import Any, Final
from weakref import WeakValueDictionary

from ostraka.transport import clocks
from ostraka.transport.tls import Credentials, send_alert

HANDSHAKE_TIMEOUT: Final = 10.0  # Seconds for a caller's first byte, and then for its handshake. As in etcd.
MIN_HANDSHAKE_TIME: Final = 1.0  # Seconds before a handshake can be aborted for a new one.
MAX_HANDSHAKES: Final = 512  # The default limit of simultaneous handshakes.
MAX_ACCEPTS_PER_TURN: Final = 8  # New connections in one turn of the event loop.
MAX_RECENT_PER_ADDRESS: Final = 16  # Unfinished handshakes from one address, younger than `MIN_HANDSHAKE_TIME`.
SHUTDOWN_TIMEOUT: Final = 2.0  # Seconds that a closed connection waits for the other side to close it, too.
ACCEPT_RETRY_DELAY: Final = 1.0  # Seconds after a failure to accept a connection, as when too many files are open.
CLOSE_DELAY: Final = 0.5  # Seconds before a connection with a failed handshake is closed.
MAX_UNCLOSED: Final = 64  # Maximum number of connections that wait for `CLOSE_DELAY`.
TLS_HANDSHAKE: Final = b"\x16"  # The first byte of a connection with TLS. (RFC 8446 §5.1)

MakeProtocol = Callable[[], asyncio.BaseProtocol]
LogProblem = Callable[[str, str], None]
"""Logs a problem with a caller. Arguments: the address of the caller, and the problem."""


class TlsAcceptor:
    """Accepts the connections of one listening socket."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        credentials: Credentials,
        secured: MakeProtocol,
        plain: MakeProtocol,
        report: LogProblem,
        max_handshakes: int = MAX_HANDSHAKES,
        on_distrusted: Callable[[str], None] = lambda caller: None,
    ) -> None:
        """`secured` makes the protocol of a connection after its handshake, and `plain` that of one without TLS.

        `on_distrusted` gets the address of each caller with a certificate of an unknown authority.
        """
        self._on_distrusted: Final = on_distrusted
        self.handshakes: Final[dict[asyncio.Task[None], float]] = {}  # Start times, by handshake.
        self._loop: Final = loop
        self._socket: Final = sock
        self._credentials: Final = credentials
        self._secured: Final = secured
        self._plain: Final = plain
        self._report: Final = report
        self._max_handshakes: Final = max_handshakes
        self._failed: set[socket.socket] = set()  # Connections with a failed handshake that are not closed yet.
        self._slots: Final = WeakValueDictionary[str, asyncio.Semaphore]()  # By address: see `_slot_of`.
        self._one_ended: Final = asyncio.Event()
        sock.setblocking(False)
        self._accepting: Final = loop.create_task(self._accept())

    def close(self) -> None:
        """Accept no more connections, and abort all handshakes."""
        self._accepting.cancel()
        if self._socket.fileno() >= 0:  # Otherwise, the port is already closed.
            self._loop.remove_reader(self._socket)
        for handshake in self.handshakes:
            handshake.cancel()
        for sock in (self._socket, *self._failed):
            sock.close()

    async def _accept(self) -> None:
        """Accept connections, a few in each turn of the loop. The others wait in the kernel, where they cost nothing.

        A handshake occupies the loop for a few milliseconds. If thousands of clients reconnect, doing all their
        handshakes in one turn would block the loop for seconds, and delay heartbeats and lease renewals.
        """
        for attempt in count(1):
            if attempt % MAX_ACCEPTS_PER_TURN == 0:
                await clocks.sleep(0)
            await self._wait_for_room()
            try:
                sock, address = self._socket.accept()
            except BlockingIOError:
                await self._readable(self._socket)  # `loop.sock_accept` would lose a connection if it were cancelled.
                continue
            except OSError as error:
                self._report("the listener", f"a connection can't be accepted: {error.strerror}")
                await clocks.sleep(ACCEPT_RETRY_DELAY)
                continue
            sock.setblocking(False)
            handshake = self._loop.create_task(self._begin(sock, address_text(address)))
            self.handshakes[handshake] = self._loop.time()
            handshake.add_done_callback(partial(self._ended, sock))

    def _ended(self, sock: socket.socket, handshake: asyncio.Task[None]) -> None:
        if handshake.cancelled():  # Perhaps before it began.
            sock.close()
        del self.handshakes[handshake]
        self._one_ended.set()

    async def _wait_for_room(self) -> None:
        """Wait until there are fewer handshakes than the limit. A usual handshake takes milliseconds."""
        while len(self.handshakes) >= self._max_handshakes:
            oldest, began = next(iter(self.handshakes.items()))
            left = began + MIN_HANDSHAKE_TIME - self._loop.time()
            if left <= 0:
                self._report(
                    "the listener", f"{self._max_handshakes} handshakes are in progress: the oldest is aborted"
                )
                oldest.cancel()
            self._one_ended.clear()
            try:
                async with asyncio.timeout(max(left, MIN_HANDSHAKE_TIME / 100)):
                    await self._one_ended.wait()
            except TimeoutError:
                continue

    async def _begin(self, sock: socket.socket, caller: str) -> None:
        """Begin the TLS handshake of a new connection. A caller without TLS gets an error instead."""
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                first = await self._peek(sock)
            if first == TLS_HANDSHAKE:
                async with self._slot_of(caller), asyncio.timeout(HANDSHAKE_TIMEOUT):
                    send_alert.set(partial(self._send_alert, sock))
                    context = self._credentials.server_context()
                    await self._loop.connect_accepted_socket(
                        self._secured, sock, ssl=context, ssl_shutdown_timeout=SHUTDOWN_TIMEOUT
                    )
            elif first:
                # If it were cancelled, uvloop would close the transport without telling its protocol.
                accepted = socket.socket(fileno=sock.detach())
                await asyncio.shield(self._loop.connect_accepted_socket(self._plain, accepted))
            else:
                sock.close()
        except TimeoutError:
            self._report(caller, f"the connection is closed: no TLS handshake within {HANDSHAKE_TIMEOUT:.0f} s")
        except ssl.SSLError as error:
            self._report(caller, f"the TLS handshake failed: {explain(error)}")
            if is_of_unknown_authority(error):
                self._on_distrusted(caller)
        except OSError:
            return  # The caller has closed the connection, as probes do.

    @contextlib.asynccontextmanager
    async def _slot_of(self, caller: str) -> AsyncIterator[None]:
        """Wait until this address may begin another handshake.

        A machine that reconnects thousands of clients is too busy to answer at first. If all their handshakes began
        meanwhile, its answers would later arrive together, and the loop would verify them all in one turn.

        A slot is free again after `MIN_HANDSHAKE_TIME` at the latest. Otherwise a few stalled clients behind a proxy
        would block all other clients of that proxy.
        """
        slots = self._slots.setdefault(caller, asyncio.Semaphore(MAX_RECENT_PER_ADDRESS))
        await slots.acquire()
        with contextlib.ExitStack() as slot:  # Closing it twice releases it once.
            slot.callback(slots.release)
            slot.callback(self._loop.call_later(MIN_HANDSHAKE_TIME, slot.close).cancel)
            yield

    def _send_alert(self, sock: socket.socket, alert: bytes) -> None:
        """Send the TLS alert of a failed handshake, and close the connection after `CLOSE_DELAY`.

        If the connection were closed before all input is read, the kernel would drop the alert.
        """
        with contextlib.suppress(OSError):  # The caller may be gone already.
            sock.send(alert)
            if len(self._failed) < MAX_UNCLOSED and not self._accepting.cancelling():  # `close` has closed the others.
                sock.shutdown(socket.SHUT_WR)
                kept = sock.dup()
                self._failed.add(kept)
                self._loop.call_later(CLOSE_DELAY, self._close_failed, kept)

    def _close_failed(self, sock: socket.socket) -> None:
        self._failed.discard(sock)
        sock.close()

    async def _peek(self, sock: socket.socket) -> bytes:
        """The first byte that the caller sends, which stays in the socket. Empty if it closes the connection."""
        try:
            await self._readable(sock)
            return sock.recv(1, socket.MSG_PEEK)
        except BaseException:
            sock.close()
            raise

    async def _readable(self, sock: socket.socket) -> None:
        """Wait until the socket has input, or a new connection."""
        readable = asyncio.Event()
        self._loop.add_reader(sock, readable.set)
        try:
            await readable.wait()
        finally:
            if sock.fileno() >= 0:  # Otherwise `close` has closed it.
                self._loop.remove_reader(sock)


def address_text(address: Any) -> str:
    """A caller's address for the log, without its port."""
    return address[0].removeprefix("::ffff:") if isinstance(address, tuple) else "a Unix socket"


def is_of_unknown_authority(error: ssl.SSLError) -> bool:
    """True if a handshake has failed because no trusted CA has signed the other side's certificate."""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in (19, 20)


def explain(error: ssl.SSLError) -> str:
    """The cause of a failed handshake and the next step, in words instead of OpenSSL's codes."""
    reason = error.reason or str(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        hint = _VERIFY_HINTS.get(error.verify_code, "")
        return f"the other side's certificate is refused: {error.verify_message.rstrip('.')}{hint}"
    if "ALERT" in reason:
        alert = reason.partition("ALERT_")[2].replace("_", " ").lower()
        hint = next((hint for word, hint in _ALERT_HINTS.items() if word in alert), "")
        return f"the other side refuses the connection ({alert}){hint}"
    return _REASONS.get(reason, reason.replace("_", " ").lower())


_REASONS: Final = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the caller sent no certificate, and this port requires one",
    "WRONG_VERSION_NUMBER": "the other side does not use TLS; compare http:// and https:// in the URLs of both",
    "UNSUPPORTED_PROTOCOL": "the other side supports only versions of TLS that --tls-min-version excludes",
    "NO_SHARED_CIPHER": "the other side supports none of this side's cipher suites",
}
_VERIFY_HINTS: Final = {
    18: "; it must be signed by a trusted CA, and have another subject than this CA",
    19: "; the trusted CAs don't include its CA",
    20: "; the trusted CAs don't include its CA, or it was sent without its intermediate CA",
    26: "; it needs the usages digitalSignature, and clientAuth to call or serverAuth to be called (not any)",
    62: "; the host must be among its subject alternative names, the CommonName does not count",
}
"""Additions to OpenSSL's messages, by the code of X509_verify_cert_error_string(3)."""
_ALERT_HINTS: Final = {
    "certificate required": "; it requires a certificate from this side",
    "certificate": "; it does not accept this side's certificate: compare its CA and host names",
    "unknown ca": "; it does not trust the CA of this side's certificate",
    "protocol version": "; there is no common version of TLS",
    "handshake failure": "; there may be no common cipher suite",
}
