"""TLS on a virtual socket. OpenSSL can't use its descriptor, so the bytes pass through memory, as in asyncio."""

import copy
import ssl
from asyncio import sslproto

from .network import BUFFER_BYTES
from .replacements import replaces
from .sockets import Socket, as_file

HEADER_BYTES = 5  # Of a record. The last two have the size of the rest.
RECORD_BYTES = 16 << 10


class TlsSocket(Socket):
    """A client's `ssl.SSLSocket`."""

    def __init__(self, plain, context, server_hostname):
        super().__init__(fileno=plain.detach())
        self.settimeout(plain.gettimeout())
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._record = bytearray()  # The received part of the next one.
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)

    def do_handshake(self):
        self._complete(self._tls.do_handshake)

    def send(self, data, flags=0):
        self._wait_until(lambda: self.endpoint.error or self.endpoint.unread < BUFFER_BYTES - 2 * RECORD_BYTES)
        return self._complete(self._tls.write, data[:RECORD_BYTES])

    def recv(self, size, flags=0):
        try:
            return self._complete(self._tls.read, size)
        except ssl.SSLEOFError:
            return b""

    def makefile(self, mode):
        twin = copy.copy(self)
        twin._descriptor = self._process.open(self.endpoint)
        return as_file(twin, mode)

    def _complete(self, operation, *arguments):
        while True:
            try:
                return operation(*arguments)
            except ssl.SSLWantReadError:
                if self.gettimeout() == 0 and not self.endpoint.is_readable():
                    raise
            finally:
                if self._outgoing.pending:
                    super().send(self._outgoing.read())
            self._receive_record()

    def _receive_record(self):
        """Take only one record. Further ones must stay where `poll` sees them."""
        data = super().recv(self._missing_bytes())
        self._record += data
        if not data:
            self._incoming.write_eof()
        elif not self._missing_bytes():
            self._incoming.write(self._record)
            self._record.clear()

    def _missing_bytes(self):
        return HEADER_BYTES + int.from_bytes(self._record[3:HEADER_BYTES]) - len(self._record)


@replaces(ssl.SSLContext, "wrap_socket")
def wrap_socket(world, context, plain, server_hostname=None, do_handshake_on_connect=True):
    wrapped = TlsSocket(plain, context, server_hostname)
    if do_handshake_on_connect:
        wrapped.do_handshake()
    return wrapped


class QuietTransport(sslproto._SSLProtocolTransport):
    def __del__(self):
        """A killed process closes nothing, and the warning about that would fail some later test."""


@replaces(sslproto._SSLProtocolTransport, "__init__")
def make_transport(world, transport, *arguments):
    transport.__class__ = QuietTransport
    return NotImplemented
