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
from functools import lru_cache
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

_METADATA_KEYS: Final = (b"token", b"authorization", b"hasleader", b"ostraka-")
"""The prefixes of all keys that Ostraka reads in the metadata of a call."""
_CALL_FIELDS: Final = frozenset((b"content-length", b"grpc-encoding", b"grpc-timeout"))
"""The other fields that matter once the `content-type` has shown that a request is a gRPC call."""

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
    """The decoded header block of a request. Calls share this object if all their relevant fields are equal.

    `metadata` has only the keys that Ostraka reads: see `_METADATA_KEYS`.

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
    if len(name) < 127 and len(value) < 127:  # Each length is one byte.
        return b"\x00%c%b%c%b" % (len(name), name, len(value), value)
    return b"\x00" + _integer(len(name), 7) + name + _integer(len(value), 7) + value


def indexed_literal(name: bytes, value: bytes) -> bytes:
    """Encode a field as a literal that is added to the peer's dynamic table. (RFC 7541 §6.2.1)"""
    return b"\x40" + _integer(len(name), 7) + name + _integer(len(value), 7) + value


def metadata_block(metadata: Iterable[tuple[str, str]]) -> bytes:
    """Encode the metadata of an application. Raises ValueError for a key or value that gRPC does not allow."""
    block = b""
    for key, text in metadata:
        name, value = _metadata_name(key), text.encode("latin-1")
        if _is_forbidden(value):
            raise ValueError(f"the metadata value of {key!r} contains a line break or a zero byte")
        block += literal(name, value)
    return block


@lru_cache(maxsize=256)
def _metadata_name(key: str) -> bytes:
    """Raises ValueError."""
    name = key.encode("ascii")
    if not _NAME.fullmatch(name) or name.startswith(b"grpc-") or name in _GRPC_FIELDS or name in _CONNECTION_FIELDS:
        raise ValueError(f"{key!r} can't be a metadata key: it must be lower-case and not reserved")
    return name


def _is_forbidden(value: bytes) -> bool:
    """True if a field's value contains a byte that HTTP does not allow. (RFC 9113 §8.2.1)"""
    return 0x00 in value or 0x0A in value or 0x0D in value  # Python finds numbers faster than bytes.


class CheckedFields:
    """The fields of a header block, or of its prefix, after all checks that don't depend on later fields.

    The object never changes, so blocks that begin with the same fields share it. The fields of a call that Ostraka
    never reads are checked, and then left out. So calls that differ only in a `traceparent` share it, too.
    """

    __slots__ = ("_is_call", "_is_request", "fields", "malformed", "metadata", "named", "pseudo_names")

    def __init__(self, pseudo_names: frozenset[bytes]) -> None:
        self.pseudo_names = pseudo_names  # The names of the allowed pseudo-header fields.
        self.fields: list[Field] = []
        self.named: dict[bytes, bytes] = {}  # The last value of each name.
        self.metadata: dict[str, str] = {}  # For the application. Several values of a key are joined with commas.
        self.malformed = ""  # The reason why the field after `fields` is malformed; "" if all are valid.
        self._is_request = b":path" in pseudo_names
        self._is_call = False  # True once a request has had a gRPC `content-type`, as in grpc-go.

    def followed_by(self, fields: list[Field]) -> CheckedFields:
        """Check additional fields, up to the first malformed one. Returns `self` if none of them is relevant."""
        if self.malformed:
            return self
        longer = self
        for name, value in fields:
            fault = longer._find_fault(name, value)
            if not fault and longer._is_call and name not in _CALL_FIELDS and not name.startswith(_METADATA_KEYS):
                continue
            if longer is self:
                longer = self._copy()
            if fault:
                longer.malformed = fault
                break
            longer._add(name, value)
        return longer

    def _copy(self) -> CheckedFields:
        copy = CheckedFields(self.pseudo_names)
        copy.fields = self.fields.copy()
        copy.named = self.named.copy()
        copy.metadata = self.metadata.copy()
        copy._is_call = self._is_call
        return copy

    def _find_fault(self, name: bytes, value: bytes) -> str:
        """The reason why this field is malformed if it follows `fields`; "" if it is valid."""
        if _is_forbidden(value):
            return f"the value of {name!r} contains a line break or a zero byte"
        if name.startswith(b":"):
            is_late = bool(self.fields) and self.fields[-1][0] not in self.pseudo_names
            if is_late or name in self.named or name not in self.pseudo_names:
                return f"{name!r} is repeated, unknown, or comes after ordinary fields"
        elif not _NAME.fullmatch(name):
            return f"{name!r} is not a valid field name"
        elif name in _CONNECTION_FIELDS or (name == b"te" and value.strip(b" \t").lower() != b"trailers"):
            return f"{name!r} is only allowed in HTTP/1.1"
        return ""

    def _add(self, name: bytes, value: bytes) -> None:
        if not name.startswith(b":"):
            value = value.strip(b" \t")
        self.fields.append((name, value))
        self.named[name] = value
        if self._is_metadata(name):
            key, text = name.decode("ascii"), value.decode("latin-1")
            self.metadata[key] = f"{self.metadata[key]},{text}" if key in self.metadata else text
        elif self._is_request and name == b"content-type":
            self._is_call = _is_grpc(value)

    def _is_metadata(self, name: bytes) -> bool:
        if self._is_request:
            return name.startswith(_METADATA_KEYS)
        return name not in _GRPC_FIELDS and not name.startswith((b":", b"grpc-"))


# The blocks of requests, responses and trailers before their first field.
EMPTY_REQUEST: Final = CheckedFields(frozenset((b":method", b":scheme", b":path", b":authority")))
EMPTY_RESPONSE: Final = CheckedFields(frozenset((b":status",)))
EMPTY_TRAILERS: Final = CheckedFields(frozenset())


def _content_length(fields: Iterable[Field]) -> int:
    """Read the content-length of a block that has one. Repeated fields must be equal. (RFC 9110 §8.6)"""
    lengths = {value for name, value in fields if name == b"content-length"}
    value = min(lengths)
    if len(lengths) > 1 or not value.isdigit() or len(value) > 18:
        raise Malformed("content-length must be a single number")
    return int(value)


def _is_grpc(content_type: bytes | None) -> bool:
    return content_type is not None and (
        content_type == b"application/grpc" or content_type.startswith((b"application/grpc+", b"application/grpc;"))
    )


def _malformed_request(reason: str) -> tuple[RequestHead, None]:
    return RequestHead("", {}, error=(0, Status.INTERNAL, reason)), None


def read_request(checked: CheckedFields) -> tuple[RequestHead, Duration | None]:
    """Decode the header fields of a request. Returns also its timeout in nanoseconds, or None."""
    if checked.malformed:
        return _malformed_request(checked.malformed)
    named = checked.named
    try:
        length = _content_length(checked.fields) if b"content-length" in named else None
    except Malformed as fault:
        return _malformed_request(str(fault))
    path = named.get(b":path", b"")
    if b":method" not in named or b":scheme" not in named or not path:
        return _malformed_request("a pseudo-header field is missing")
    error: tuple[int, Status, str] | None = None
    timeout: Duration | None = None
    content_type = named.get(b"content-type")
    if not _is_grpc(content_type):
        shown = (content_type or b"").decode("latin-1")
        error = (415, Status.INTERNAL, f'invalid gRPC request content-type "{shown}"')
    elif named[b":method"] != b"POST":
        shown = named[b":method"].decode("latin-1")
        error = (405, Status.INTERNAL, f'Received a HEADERS frame with :method "{shown}" which should be POST')
    elif b"grpc-timeout" in named:
        timeout = read_timeout(named[b"grpc-timeout"])
        if timeout is None:
            shown = named[b"grpc-timeout"].decode("latin-1")
            error = (400, Status.INTERNAL, f'malformed grpc-timeout: "{shown}"')
    encoding = named.get(b"grpc-encoding", b"identity").decode("latin-1")
    head = RequestHead(path.decode("latin-1"), MappingProxyType(checked.metadata), encoding, length, error)
    if not _is_grpc(content_type):
        head.plain_fields = checked.fields
    return head, timeout


def read_response(checked: CheckedFields) -> tuple[ResponseHead, None]:
    """Decode the header fields of a response, or any trailers. The second value is None, as they have no timeout."""
    head = ResponseHead()
    if checked.malformed:
        head.malformed = checked.malformed
        return head, None
    named = checked.named
    if b":status" in checked.pseudo_names:
        status = named.get(b":status", b"")
        if len(status) != 3 or not status.isdigit():
            head.malformed = ":status is missing or not three digits"
            return head, None
        head.http = int(status)
    code = named.get(b"grpc-status")
    if code is not None:
        # An invalid status counts as UNKNOWN.
        head.status = int(code) if code.isdigit() and len(code) < 4 else Status.UNKNOWN
    head.message = _read_message(named.get(b"grpc-message", b""))
    head.encoding = named.get(b"grpc-encoding", b"identity").decode("latin-1")
    head.is_grpc = _is_grpc(named.get(b"content-type"))
    head.metadata = MappingProxyType(checked.metadata)
    return head, None
