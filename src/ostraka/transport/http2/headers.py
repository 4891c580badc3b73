"""Header fields of gRPC requests and responses: functions that check and decode them, and functions that encode them.

Follows:  RFC 9113 §8.1.1 (malformed messages), §8.2 (fields), §8.3 (pseudo-header fields);
          RFC 7541 §6.2.2 (literal without indexing); "gRPC over HTTP2" (grpc-timeout, grpc-message, metadata).
Departs:  values are decoded as Latin-1, which keeps every byte that HTTP allows, although gRPC only uses ASCII.
          Spaces around a value are removed, because common clients send them and gRPC allows them. By §8.2.1 such a
          request is malformed.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from ostraka.model.ids import Duration
from ostraka.transport.http2.errors import Status

MAX_STATUS_MESSAGE_LENGTH: Final = 4_096
"""Maximum length of a `grpc-message`. Longer ones are cut, because some peers accept only 8 KiB of header fields."""

Field = tuple[bytes, bytes]

"""The name and value of a header field."""

_NAME: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+")
_UNESCAPED: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")
_CONNECTION_FIELDS: Final = frozenset(
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)
_GRPC_FIELDS: Final = frozenset((b"content-type", b"te", b"content-length"))

TIMEOUT_UNITS: dict[bytes, Duration] = {
    b"n": 1,
    b"u": 1_000,
    b"m": 1_000_000,
    b"S": 1_000_000_000,
    b"M": 60_000_000_000,
    b"H": 3_600_000_000_000,
}


class Malformed(Exception):
    """The header fields are malformed, so the stream must be reset with PROTOCOL_ERROR. (RFC 9113 §8.1.1)"""


class RequestHead:
    """The decoded header block of a request. Calls with the same header block share this object.

    `has_options` is true if the metadata has a key that begins with `ostraka-`.

    `error` is None for a valid request. Otherwise it has the HTTP status, the gRPC status and the text of the response.
    The HTTP status 0 means that the fields are malformed.

    `plain_fields` has all fields of a request that is not a gRPC call, and is empty otherwise.
    """

    __slots__ = ("content_length", "encoding", "error", "has_options", "metadata", "path", "plain_fields")

    def __init__(
        self,
        path: str,
        metadata: Mapping[str, str],
        encoding: str = "identity",
        content_length: int | None = None,
        error: tuple[int, Status, str] | None = None,
    ) -> None:
        self.path = path
        self.metadata = metadata
        self.has_options = "\nostraka-" in "\n" + "\n".join(metadata)
        self.encoding = encoding
        self.content_length = content_length
        self.error = error
        self.plain_fields: Sequence[Field] = ()


class ResponseHead:
    """A decoded header block of a response: its headers, its trailers, or both together.

    `http` is the HTTP status, or None for trailers. `status` is the gRPC status, or None if there is none.
    """

    __slots__ = ("encoding", "http", "is_grpc", "malformed", "message", "metadata", "status")

    def __init__(self) -> None:
        self.http: int | None = None
        self.status: int | None = None
        self.message = ""
        self.metadata: Mapping[str, str] = MappingProxyType({})
        self.encoding = "identity"
        self.is_grpc = False
        self.malformed = ""  # The reason why the fields are malformed; "" if they are valid.


def read_timeout(value: bytes) -> Duration | None:
    """Decode a `grpc-timeout`. Returns nanoseconds, or None if it is invalid."""
    digits, unit = value[:-1], TIMEOUT_UNITS.get(value[-1:])
    return int(digits) * unit if unit is not None and digits.isdigit() and len(digits) <= 8 else None


def write_timeout(timeout: Duration) -> bytes:
    """Encode a `grpc-timeout` from nanoseconds, rounded up to eight digits."""
    timeout = max(timeout, 0)
    for unit, length in TIMEOUT_UNITS.items():
        amount = -(-timeout // length)
        if amount < 100_000_000:
            return b"%d%s" % (amount, unit)
    return b"99999999H"


def _read_message(encoded: bytes) -> str:
    if not encoded:
        return ""
    from urllib.parse import unquote

    return unquote(encoded.decode("latin-1"))


def write_message(message: str) -> bytes:
    """Encode a `grpc-message`: UTF-8 with percent-encoding, except for printable ASCII."""
    from urllib.parse import quote  # Only failed calls have a message, so most clients never load this module.

    return quote(message[:MAX_STATUS_MESSAGE_LENGTH], safe=_UNESCAPED, errors="backslashreplace").encode("ascii")


def encode_binary(value: bytes) -> str:
    """Encode bytes as metadata, for a key that ends in `-bin`."""
    return base64.b64encode(value).decode("ascii").rstrip("=")


def decode_binary(value: str) -> bytes:
    """Decode the metadata of a key that ends in `-bin`. Raises ValueError if it is not base64."""
    try:
        return base64.b64decode(value + "=" * (-len(value) % 4), validate=True)
    except binascii.Error as error:
        raise ValueError(f"not base64: {value!r}") from error


def _integer(value: int, prefix: int) -> bytes:
    """Encode an integer with a prefix of `prefix` bits. (RFC 7541 §5.1)"""
    full = (1 << prefix) - 1
    if value < full:
        return bytes((value,))
    out = bytearray((full,))
    value -= full
    while value >= 128:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)
    return bytes(out)


def literal(name: bytes, value: bytes) -> bytes:
    """Encode a field as a literal without indexing: the peer's dynamic table stays the same. (RFC 7541 §6.2.2)"""
    return b"\x00" + _integer(len(name), 7) + name + _integer(len(value), 7) + value


def indexed_literal(name: bytes, value: bytes) -> bytes:
    """Encode a field as a literal that is added to the peer's dynamic table. (RFC 7541 §6.2.1)"""
    return b"\x40" + _integer(len(name), 7) + name + _integer(len(value), 7) + value


def metadata_block(metadata: Iterable[tuple[str, str]]) -> bytes:
    """Encode the metadata of an application. Raises ValueError for a key or value that gRPC does not allow."""
    block = b""
    for key, text in metadata:
        name, value = key.encode("ascii"), text.encode("latin-1")
        if not _NAME.fullmatch(name) or name.startswith(b"grpc-") or name in _GRPC_FIELDS or name in _CONNECTION_FIELDS:
            raise ValueError(f"{key!r} can't be a metadata key: it must be lower-case and not reserved")
        if _is_forbidden(value):
            raise ValueError(f"the metadata value of {key!r} contains a line break or a zero byte")
        block += literal(name, value)
    return block


def _is_forbidden(value: bytes) -> bool:
    """True if a field's value contains a byte that HTTP does not allow. (RFC 9113 §8.2.1)"""
    return 0x00 in value or 0x0A in value or 0x0D in value  # Python finds numbers faster than bytes.


def _check(fields: Sequence[Field], allowed: frozenset[bytes]) -> tuple[dict[bytes, bytes], list[Field]]:
    """Check header fields. Returns the pseudo-header fields and the other fields separately. Raises Malformed.

    `allowed`: the names of the pseudo-header fields that may be there.
    """
    pseudo: dict[bytes, bytes] = {}
    others: list[Field] = []
    for name, value in fields:
        if _is_forbidden(value):
            raise Malformed(f"the value of {name!r} contains a line break or a zero byte")
        if name.startswith(b":"):
            if others or name in pseudo or name not in allowed:
                raise Malformed(f"{name!r} is repeated, unknown, or comes after ordinary fields")
            pseudo[name] = value
            continue
        if not _NAME.fullmatch(name):
            raise Malformed(f"{name!r} is not a valid field name")
        value = value.strip(b" \t")
        if name in _CONNECTION_FIELDS or (name == b"te" and value.lower() != b"trailers"):
            raise Malformed(f"{name!r} is only allowed in HTTP/1.1")
        others.append((name, value))
    return pseudo, others


def _metadata(fields: Iterable[Field]) -> Mapping[str, str]:
    """Select the metadata for the application. Several values of one key are joined with commas, as in HTTP."""
    metadata: dict[str, str] = {}
    for name, value in fields:
        if name in _GRPC_FIELDS or name.startswith(b"grpc-"):
            continue
        key, text = name.decode("ascii"), value.decode("latin-1")
        metadata[key] = f"{metadata[key]},{text}" if key in metadata else text
    return MappingProxyType(metadata)


def _content_length(fields: Iterable[Field]) -> int | None:
    """Read the content-length; None if there is none. Repeated fields must be equal. (RFC 9110 §8.6)"""
    lengths = {value for name, value in fields if name == b"content-length"}
    if not lengths:
        return None
    value = min(lengths)
    if len(lengths) > 1 or not value.isdigit() or len(value) > 18:
        raise Malformed("content-length must be a single number")
    return int(value)


def _is_grpc(content_type: bytes | None) -> bool:
    return content_type is not None and (
        content_type == b"application/grpc" or content_type.startswith((b"application/grpc+", b"application/grpc;"))
    )


# The pseudo-header fields of requests, responses and trailers.
_REQUEST: Final = frozenset((b":method", b":scheme", b":path", b":authority"))
_RESPONSE: Final = frozenset((b":status",))
_TRAILERS: frozenset[bytes] = frozenset()


def read_request(fields: Sequence[Field]) -> tuple[RequestHead, Duration | None]:
    """Decode the header fields of a request. Returns also its timeout in nanoseconds, or None."""
    try:
        pseudo, others = _check(fields, _REQUEST)
        length = _content_length(others)
    except Malformed as fault:
        return RequestHead("", {}, error=(0, Status.INTERNAL, str(fault))), None
    path = pseudo.get(b":path", b"")
    if b":method" not in pseudo or b":scheme" not in pseudo or not path:
        return RequestHead("", {}, error=(0, Status.INTERNAL, "a pseudo-header field is missing")), None
    named = dict(others)
    error: tuple[int, Status, str] | None = None
    timeout: Duration | None = None
    content_type = named.get(b"content-type")
    if not _is_grpc(content_type):
        shown = (content_type or b"").decode("latin-1")
        error = (415, Status.INTERNAL, f'invalid gRPC request content-type "{shown}"')
    elif pseudo[b":method"] != b"POST":
        shown = pseudo[b":method"].decode("latin-1")
        error = (405, Status.INTERNAL, f'Received a HEADERS frame with :method "{shown}" which should be POST')
    elif b"grpc-timeout" in named:
        timeout = read_timeout(named[b"grpc-timeout"])
        if timeout is None:
            shown = named[b"grpc-timeout"].decode("latin-1")
            error = (400, Status.INTERNAL, f'malformed grpc-timeout: "{shown}"')
    encoding = named.get(b"grpc-encoding", b"identity").decode("latin-1")
    head = RequestHead(path.decode("latin-1"), _metadata(others), encoding, length, error)
    if not _is_grpc(content_type):
        head.plain_fields = [*pseudo.items(), *others]
    return head, timeout


def read_response(fields: Sequence[Field]) -> tuple[ResponseHead, None]:
    """Decode the header fields of a response. The second value is None, as responses have no timeout."""
    return _read_response(fields, _RESPONSE), None


def read_trailers(fields: Sequence[Field]) -> tuple[ResponseHead, None]:
    """Decode trailers, of a response or of a request. gRPC ignores those of requests."""
    return _read_response(fields, _TRAILERS), None


def _read_response(fields: Sequence[Field], allowed: frozenset[bytes]) -> ResponseHead:
    head = ResponseHead()
    try:
        pseudo, others = _check(fields, allowed)
    except Malformed as fault:
        head.malformed = str(fault)
        return head
    if allowed:
        status = pseudo.get(b":status", b"")
        if len(status) != 3 or not status.isdigit():
            head.malformed = ":status is missing or not three digits"
            return head
        head.http = int(status)
    named = dict(others)
    code = named.get(b"grpc-status")
    if code is not None:
        # An invalid status counts as UNKNOWN.
        head.status = int(code) if code.isdigit() and len(code) < 4 else Status.UNKNOWN
    head.message = _read_message(named.get(b"grpc-message", b""))
    head.encoding = named.get(b"grpc-encoding", b"identity").decode("latin-1")
    head.is_grpc = _is_grpc(named.get(b"content-type"))
    head.metadata = _metadata(others)
    return head
