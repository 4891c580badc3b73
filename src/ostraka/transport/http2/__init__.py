"""HTTP/2 and gRPC for clients and servers, without I/O: callers pass the received bytes and the time.

The modules, from the lowest layer up:

- `frames`          types and encoding of frames;
- `framing`         splits received bytes into frames;
- `headers`         encodes and checks header fields;
- `huffman`         decodes compressed strings of header blocks;
- `header_decoder`  decodes header blocks;
- `header_cache`    keeps decoded header blocks;
- `compression`     decompresses messages;
- `stream`          joins messages from frames, and queues output until flow control allows it;
- `connection`      settings, flow control and limits, for both sides;
- `server`          the server side: `Router`, `ServerConnection`, `ServerCall`;
- `client`          the client side: `ClientConnection`, `ClientCall`, `Outcome`;
- `deadlines`       finds the calls whose deadline has passed;
- `errors`          error codes and status codes.

`Connection` explains how the owner of a socket uses a connection. This is a server with one unary method:

    from ostraka.transport.http2.server import Router, ServerConnection

    router = Router()
    router.unary("/demo.Echo/Say", lambda call, message: call.reply(message))
    connection = ServerConnection(router, on_output, now)
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from ostraka.transport.http2.errors import ErrorCode, Status
from ostraka.transport.http2.frames import PREFACE
from ostraka.transport.http2.headers import decode_binary, encode_binary

if TYPE_CHECKING:
    from ostraka.transport.http2.client import Caller, ClientCall, ClientConnection, Outcome

__all__ = [
    "PREFACE",
    "Caller",
    "ClientCall",
    "ClientConnection",
    "ErrorCode",
    "Outcome",
    "Status",
    "decode_binary",
    "encode_binary",
]

_CLIENT: Final = ("Caller", "ClientCall", "ClientConnection", "Outcome")
_SERVER: Final = ("Receiver", "Router", "ServerCall", "ServerConnection")


def __getattr__(name: str) -> Any:
    """Load the client's or the server's side when one of its names is first used."""
    if name in _CLIENT:
        return getattr(import_module("ostraka.transport.http2.client"), name)
    if name in _SERVER:
        return getattr(import_module("ostraka.transport.http2.server"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
