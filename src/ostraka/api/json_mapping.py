"""Conversion of etcd's messages to and from JSON, as in etcd's gateway.

Follows:  protobuf's JSON mapping, with etcd's options: fields have their names from the .proto files, default values
          are left out, unknown fields are ignored; 64-bit integers are strings; bytes are base64.
Departs:  with `plain`, bytes are text in both directions, which is easier to type. Bytes that are not UTF-8 become
          lone surrogates (0x80 is "\\udc80"), which are converted back to the same bytes.
Evidence: tests/api/test_json_mapping.py; tests/server/connections/test_gateway_against_etcd.py.

`google.protobuf.json_format` is not used, since it accepts invalid base64, and can't write a long reply in chunks,
between which other requests are served.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor

MAX_DEPTH: Final = 100
"""The deepest nesting of messages in a request, as in protobuf itself."""

MAX_MESSAGES: Final = 50_000
"""The maximum number of messages in one request: reading more would delay other clients."""

CHUNK_BYTES: Final = 32 << 10
"""Maximum size in bytes, in protobuf's encoding, of a message that `chunks` writes at once."""

_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,3})?")
_RANGES: Final = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1, "int32"),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1, "uint32"),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1, "int64"),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1, "uint64"),
}


class _Number(str):
    """The text of a JSON number that is not written as an integer."""


def _refuse_constant(name: str) -> Any:
    raise ValueError(f"{name} is no number of JSON")


_decoder: Final = json.JSONDecoder(parse_float=_Number, parse_constant=_refuse_constant)


def parse(data: bytes) -> Any:
    """Parse the first value of a JSON text. As in etcd, the rest is ignored. Raises ValueError."""
    try:
        text = data.decode().lstrip(" \t\r\n")
        return _decoder.raw_decode(text)[0]
    except UnicodeDecodeError as error:
        raise ValueError(f"this is no JSON: byte {error.start} is not UTF-8") from None
    except json.JSONDecodeError as error:
        if error.pos >= len(text):
            raise ValueError("this is no JSON: it ends too early") from None
        raise ValueError(f"this is no JSON: {error.msg} at character {error.pos}") from None
    except RecursionError:
        raise ValueError("this is nested too deep") from None


def read(kind: Any, value: Any, plain: bool = False) -> Any:
    """Convert a JSON value to a message of class `kind`. Raises ValueError, which names the invalid field."""
    message = kind()
    if value is not None:
        _Reader(plain).fill(message, value, kind.DESCRIPTOR.name, 1)
    return message


@cache
def _fields_of(descriptor: Any) -> dict[str, Any]:
    """The fields of a message, by their names in the .proto file and by those in JSON."""
    return {name: field for field in descriptor.fields for name in (field.json_name, field.name)}


class _Reader:
    """Converts the JSON value of one request to a message, and limits the number of messages in it."""

    def __init__(self, plain: bool) -> None:
        self._plain: Final = plain
        self._left = MAX_MESSAGES

    def fill(self, message: Any, value: Any, path: str, depth: int) -> None:
        """Set a message's fields from a JSON object. `path`: the object's path, for error messages."""
        if not isinstance(value, dict):
            raise ValueError(f"{path} must be an object, not {_shortened(value)}")
        if depth > MAX_DEPTH:
            raise ValueError(f"{path} is nested too deep: more than {MAX_DEPTH} messages within one another")
        self._left -= 1
        if self._left < 0:
            raise ValueError(f"{path}: there are over {MAX_MESSAGES} messages in this one")
        fields = _fields_of(message.DESCRIPTOR)
        for name, part in value.items():
            field = fields.get(name)
            if field is None or part is None:
                continue
            here = f"{path}.{name}"
            oneof = field.containing_oneof
            if oneof is not None and (other := message.WhichOneof(oneof.name)) is not None:
                raise ValueError(f"{here}: {path}.{other} is given, and only one of them can be")
            if field.is_repeated:
                self._fill_list(getattr(message, field.name), field, part, here, depth)
            elif field.message_type is not None:
                within = getattr(message, field.name)
                within.SetInParent()
                self.fill(within, part, here, depth + 1)
            else:
                setattr(message, field.name, _scalar(field, part, self._plain, here))

    def _fill_list(self, target: Any, field: Any, value: Any, path: str, depth: int) -> None:
        if not isinstance(value, list):
            raise ValueError(f"{path} must be a list, not {_shortened(value)}")
        for number, part in enumerate(value):
            here = f"{path}[{number}]"
            if field.message_type is None:
                target.append(_scalar(field, part, self._plain, here))
            else:
                self.fill(target.add(), {} if part is None else part, here, depth + 1)


def _scalar(field: Any, value: Any, plain: bool, path: str) -> Any:
    bounds = _RANGES.get(field.cpp_type)
    if bounds is not None:
        return _integer(value, bounds, path)
    match field.type:
        case FieldDescriptor.TYPE_BOOL if isinstance(value, bool):
            return value
        case FieldDescriptor.TYPE_STRING if type(value) is str:
            return _utf8(value, path).decode()
        case FieldDescriptor.TYPE_BYTES if type(value) is str:
            return _plain_bytes(value, path) if plain else _from_base64(value, path)
        case FieldDescriptor.TYPE_ENUM:
            return _enumerator(field.enum_type, value, path)
    raise ValueError(f"{path} must be {_WANTED[field.type]}, not {_shortened(value)}")


_WANTED: Final = {
    FieldDescriptor.TYPE_BOOL: "true or false",
    FieldDescriptor.TYPE_STRING: "a string",
    FieldDescriptor.TYPE_BYTES: "a string",
}


def _integer(value: Any, bounds: tuple[int, int, str], path: str) -> int:
    """Convert a number, or a string that contains one."""
    least, most, name = bounds
    if isinstance(value, bool) or not isinstance(value, int | str):
        raise ValueError(f"{path} must be a number or a string of one, not {_shortened(value)}")
    number = value if isinstance(value, int) else _integer_in(value)
    if number is None or not least <= number <= most:
        raise ValueError(f"{path} must be an integer from {least} to {most} ({name}), not {_shortened(value)}")
    return number


def _integer_in(text: str) -> int | None:
    """Parse an integer of up to 64 bits. None if the text is no integer. 1e3 and 1.0 are integers, too."""
    if not _NUMBER.fullmatch(text) or len(text) > 40:
        return None
    number = Decimal(text)
    return int(number) if abs(number) < 1 << 64 and number == number.to_integral_value() else None


def _enumerator(kind: Any, value: Any, path: str) -> int:
    """Convert an enumerator's name or number. Unknown numbers are accepted here: the service refuses them."""
    if type(value) is str:
        if value not in kind.values_by_name:
            names = ", ".join(kind.values_by_name)
            raise ValueError(f"{path} must be one of {names}, not {_shortened(value)}")
        return int(kind.values_by_name[value].number)
    return _integer(value, _RANGES[FieldDescriptor.CPPTYPE_INT32], path)


def _from_base64(text: str, path: str) -> bytes:
    """Decode standard or URL-safe base64, with or without padding."""
    text = text.translate(_STANDARD).rstrip("=")
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except (binascii.Error, ValueError):
        raise ValueError(f"{path} must be base64 (or add ?utf8=1 to the URL), not {_shortened(text)}") from None


_STANDARD: Final = {ord("-"): "+", ord("_"): "/", ord("\r"): None, ord("\n"): None}


def _plain_bytes(text: str, path: str) -> bytes:
    try:
        return text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise ValueError(f"{path} has half of a surrogate pair in it") from None


def _utf8(text: str, path: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{path} has half of a surrogate pair in it") from None


def _shortened(value: Any) -> str:
    """A JSON value as text for an error message, shortened if it is long."""
    text = json.dumps(value)
    return text if len(text) <= 60 else f"{text[:50]}… ({len(text)} characters)"


def write(message: Any, plain: bool = False) -> str:
    """Convert a message to a JSON object without spaces."""
    return "".join(_object(message, plain))


def chunks(message: Any, plain: bool = False) -> Iterator[str]:
    """Convert a message to a JSON object in several chunks, so that other requests can be served between them.

    The size of a chunk is at most about twice `CHUNK_BYTES`, unless a single field is larger.
    """
    if message.ByteSize() <= CHUNK_BYTES:
        yield write(message, plain)
        return
    separator = "{"
    for field, value in message.ListFields():
        yield f'{separator}"{field.name}":'
        separator = ","
        if field.message_type is None:
            yield _list_of(field, value, plain) if field.is_repeated else _WRITERS[field.type](field, value, plain)
        elif not field.is_repeated:
            yield from chunks(value, plain)
        else:
            yield from _in_chunks(value, plain)
    yield "}"


def _in_chunks(messages: Any, plain: bool) -> Iterator[str]:
    separator, parts, size = "[", [], 0
    for message in messages:
        parts.append(separator)
        separator = ","
        own = message.ByteSize()
        if own > CHUNK_BYTES:
            yield "".join(parts)
            yield from chunks(message, plain)
            parts, size = [], 0
            continue
        parts += _object(message, plain)
        size += own
        if size > CHUNK_BYTES:
            yield "".join(parts)
            parts, size = [], 0
    parts.append("]")
    yield "".join(parts)


def _object(message: Any, plain: bool) -> list[str]:
    parts = ["{"]
    for field, value in message.ListFields():
        parts.append(f'"{field.name}":' if len(parts) == 1 else f',"{field.name}":')
        if field.message_type is None:
            parts.append(
                _list_of(field, value, plain) if field.is_repeated else _WRITERS[field.type](field, value, plain)
            )
        elif not field.is_repeated:
            parts += _object(value, plain)
        else:
            separator = "["
            for item in value:
                parts.append(separator)
                separator = ","
                parts += _object(item, plain)
            parts.append("]")
    parts.append("}")
    return parts


def _list_of(field: Any, values: Any, plain: bool) -> str:
    writer = _WRITERS[field.type]
    return f"[{','.join([writer(field, value, plain) for value in values])}]"


def _bytes(field: Any, value: bytes, plain: bool) -> str:
    if not plain:
        return f'"{base64.b64encode(value).decode("ascii")}"'
    try:
        return json.dumps(value.decode(), ensure_ascii=False)
    except UnicodeDecodeError:
        return json.dumps(value.decode("utf-8", "surrogateescape"))


def _enum(field: Any, value: int, plain: bool) -> str:
    named = field.enum_type.values_by_number.get(value)
    return str(value) if named is None else f'"{named.name}"'


def _quoted_integer(field: Any, value: int, plain: bool) -> str:
    return f'"{value}"'


def _bare_integer(field: Any, value: int, plain: bool) -> str:
    return str(value)


_WRITERS: Final[dict[int, Callable[[Any, Any, bool], str]]] = {
    FieldDescriptor.TYPE_INT64: _quoted_integer,
    FieldDescriptor.TYPE_UINT64: _quoted_integer,
    FieldDescriptor.TYPE_INT32: _bare_integer,
    FieldDescriptor.TYPE_UINT32: _bare_integer,
    FieldDescriptor.TYPE_BOOL: lambda field, value, plain: "true" if value else "false",
    FieldDescriptor.TYPE_STRING: lambda field, value, plain: json.dumps(value, ensure_ascii=False),
    FieldDescriptor.TYPE_BYTES: _bytes,
    FieldDescriptor.TYPE_ENUM: _enum,
}


class ObjectReader:
    """Finds the complete JSON objects in a stream of bytes that arrives in arbitrary chunks."""

    _TOKEN: Final = re.compile(rb'["\\{}\[\]]')
    _NOT_BLANK: Final = re.compile(rb"[^ \t\r\n]")

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes: Final = max_bytes
        self._data = bytearray()
        self._scanned = 0  # The number of bytes of `_data` that `_process` has seen.
        self._depth = 0
        self._in_string = False

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add bytes, and return the objects that are now complete.

        Raises ValueError for an object with more than `max_bytes`, and for any JSON value that is not an object.
        """
        self._data += data
        start = 0
        while True:
            if not self._depth and (first := self._NOT_BLANK.search(self._data, self._scanned)) and first[0] != b"{":
                excerpt = bytes(self._data[first.start() : first.start() + 20])
                raise ValueError(f"an object must begin where the body says {excerpt!r}")
            match = self._TOKEN.search(self._data, self._scanned)
            if match is None:
                self._scanned = max(self._scanned, len(self._data))
                break
            self._scanned = match.end()
            if self._process(match[0]) and not self._depth:
                yield bytes(self._data[start : self._scanned])
                start = self._scanned
        del self._data[:start]
        self._scanned -= start
        if len(self._data) > self._max_bytes:
            raise ValueError(f"an object of over {self._max_bytes} bytes")

    def _process(self, token: bytes) -> bool:
        """Process a quote, backslash or bracket of a JSON text. Returns True for a closing bracket."""
        if token == b"\\":
            self._scanned += self._in_string  # Skip the escaped character, even if it has not arrived yet.
        elif token == b'"':
            self._in_string = not self._in_string
        elif not self._in_string:
            self._depth += 1 if token in b"{[" else -1
            return token in b"}]"
        return False
