"""Random requests for any method, made from the descriptors of the `.proto` files.

Most fields get usual values, so that a request passes the first checks. These are known names, and the values that
earlier replies had in fields of the same name. The others get extreme numbers, odd text, long lists and deep nesting.
"""

from __future__ import annotations

import json
from collections import deque
from random import Random
from typing import Any

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.json_format import MessageToDict

from ostraka.model.buckets import ValueType

KEYSPACE = "shards"
BUCKETS = {str(kind): str(kind) for kind in ValueType}  # The type of each bucket, by its name.
MAX_DEPTH = 95  # Protobuf can't encode much deeper messages.
MESSAGE_BYTES = 1_400_000  # A message gets no further large parts above this size.

NUMBER_BITS = {Field.CPPTYPE_INT32: 31, Field.CPPTYPE_INT64: 63, Field.CPPTYPE_UINT32: 32, Field.CPPTYPE_UINT64: 64}
# No text is a valid URL, since members would connect to it.
ODD_TEXTS = [
    "",
    " ",
    "\0",
    "a\r\nb",
    "\x1b[2J",
    "\u201chttp://a:1\u201d",
    "http://[",
    "http://",
    "\ufeff",
    "\U0001f600",
]
ODD_TEXTS += ["/", "../..", "%s%n{0}", "é" * 300, "-1", "9" * 5000, "default", "\u0661", "a,b", "=", '"\\']
ODD_BYTES = [b"", b"\0", b"\xff", b"\xff" * 300, b"/" * 5000, b"\x01\x91" * 600, b"a\0", b"\xc1", b"/buckets/"]
ODD_JSON = [
    "null",
    "[]",
    "{}",
    "true",
    '"\\ud800"',
    "1e999",
    "-0.5",
    "NaN",
    "9" * 5000,
    '"x"',
    "[null]",
    '{"\\udc00":1}',
]
ODD_JSON += ["[" * 3000 + "]" * 3000, '{"a":' * 3000 + "1" + "}" * 3000, '"1e999999999"', '"\\u0000"']
USUAL: dict[str, list[Any]] = {
    "name": [KEYSPACE, KEYSPACE, "ann", "other", "counter"],
    "user": ["ann", "other"],
    "role": ["ann", "other"],
    "password": ["p"],
    "bucket": list(BUCKETS),
    "type": list(BUCKETS),
    "version": ["3.5.0", "3.6"],
    "request": [bytes([number]) * 16 for number in range(200)],
    "range_end": [b"", b"", b"z", b"\0"],
}
SOURCES = {"lease": "ID", "member": "member_id", "targetID": "member_id", "memberID": "member_id"}
"""The field of replies from which a field of requests takes values, if their names differ."""


class Requests:
    """Makes requests, and learns values from replies."""

    def __init__(self, peer_url: str) -> None:
        """`peer_url`: the only URL that new members get."""
        self._known: dict[tuple[str, type], deque[Any]] = {("peerURLs", str): deque([peer_url])}
        self._valid: dict[type, deque[Any]] = {}

    def learn(self, reply: Any) -> None:
        """Remember the values in a reply. The user root is left out, so that the test keeps its permissions."""
        for field, found in reply.ListFields():
            for value in found[:3] if field.is_repeated else [found]:
                if field.message_type is not None:
                    self.learn(value)
                elif value != "root" and not field.name.endswith("URLs") and len(repr(value)) < 1000:
                    self._known.setdefault((field.name, type(value)), deque(maxlen=8)).append(value)

    def succeeded(self, request: Any) -> None:
        """Remember a request that has passed all checks."""
        if request.ByteSize() < 200:
            self._valid.setdefault(type(request), deque(maxlen=30)).append(request)

    def make(self, kind: Any, rng: Random) -> Any:
        """A message of this class: a new one, or a valid one with one changed field."""
        message, filler, valid = kind(), _Filler(self._known, rng), list(self._valid.get(kind, ()))
        if rng.random() < 0.6 and valid:
            message.CopyFrom(rng.choice(valid))
            filler.change(message, 0)
        else:
            filler.fill(message, 0)
        return message


class _Filler:
    def __init__(self, known: dict[tuple[str, type], deque[Any]], rng: Random) -> None:
        self._known, self._rng = known, rng
        self._oddness = rng.choice((0, 0.05, 0.2, 0.2, 0.6))  # The share of odd fields.
        self._presence = rng.choice((0, 0.1, 0.1, 0.1, 0.3, 0.5, 0.9))  # The share of optional fields that are set.
        self._depth = rng.choice((4,) * 9 + (rng.randint(5, MAX_DEPTH),))
        self._room = MESSAGE_BYTES

    def _is_odd(self) -> bool:
        return self._rng.random() < self._oddness

    def fill(self, message: Any, depth: int) -> None:
        rng, descriptor = self._rng, message.DESCRIPTOR
        message.SetInParent()
        self._room -= 500
        chosen = {rng.choice(each.fields) for each in descriptor.oneofs}
        deeper = [field for field in descriptor.fields if _contains(field.message_type, descriptor)]
        path = rng.choice(deeper) if deeper and 4 < self._depth > depth else None  # One path goes to the full depth.
        for field in descriptor.fields:
            is_needed = field.name in ("key", "name", "bucket", "operation", "request", "field") or field in chosen
            is_set = not self._is_odd() if is_needed else not field.containing_oneof and rng.random() < self._presence
            if is_set and self._presence and self._room > 0 and (field not in deeper or depth < 4):
                self._set(message, field, depth)
        if path is not None:
            inner = getattr(message, path.name)
            self.fill(inner.add() if path.is_repeated else inner, depth + 1)

    def change(self, message: Any, depth: int) -> None:
        """Give one field of this message, or of a message in it, a new value."""
        rng = self._rng
        inner = [
            value[0] if field.is_repeated else value for field, value in message.ListFields() if field.message_type
        ]
        if inner and rng.random() < 0.6:
            self.change(rng.choice(inner), depth + 1)
        elif fields := list(message.DESCRIPTOR.fields):
            self._oddness = 0.5
            self._set(message, rng.choice(fields), depth)

    def _set(self, message: Any, field: Field, depth: int) -> None:
        target = getattr(message, field.name)
        if not field.is_repeated:
            if field.message_type is None:
                setattr(message, field.name, self._scalar(field))
            else:
                self.fill(target, depth + 1)
            return
        for _ in range(self._rng.randint(1, 2)):
            if field.message_type is None:
                target.append(self._scalar(field))
            else:
                self.fill(target.add(), depth + 1)
        if self._is_odd():
            last = target[-1]
            size = 4 + (last.ByteSize() if field.message_type else len(str(last)))
            count = max(0, min(self._rng.choice((60, 126, 1000, 10_000)), self._room // size))
            self._room -= count * size
            differ = isinstance(last, bytes) and self._rng.random() < 0.7
            target.extend([last + b"%05d" % number if differ else last for number in range(count)])

    def _scalar(self, field: Field) -> Any:
        rng, is_odd = self._rng, self._is_odd()
        if field.type == Field.TYPE_BOOL:
            return rng.random() < 0.6
        if field.enum_type is not None:
            return rng.choice((-1, 99, 2**31 - 1) if is_odd else [each.number for each in field.enum_type.values])
        if field.cpp_type in NUMBER_BITS:
            bits = NUMBER_BITS[field.cpp_type]
            lowest, highest = -(2**bits) if bits % 2 else 0, 2**bits - 1
            odd = (lowest, highest, highest // 2 + 1, -1, 2 ** rng.randrange(bits), rng.randint(lowest, highest))
            return min(max(rng.choice(odd) if is_odd else self._usual(field, [0, 1, 1, 2, 3]), lowest), highest)
        is_text = field.type == Field.TYPE_STRING
        if rng.random() < (0.1 if is_odd else 0.02 * (field.name == "value")) and self._room > 0:
            size = min(rng.choice((20_000, 70_000, 1_000_000)), self._room)
            self._room -= size
            return "x" * size if is_text else rng.choice((b"a", b"/", b"\xff")) * size
        if is_odd:
            return rng.choice(ODD_TEXTS if is_text else [*ODD_BYTES, rng.randbytes(rng.randrange(40))])
        is_token = field.name in ("context", "session")
        return self._usual(field, [""] if is_text else [b""] if is_token else [b"a", b"a/1", b"b", b"m", b"n", b"y"])

    def _usual(self, field: Field, default: list[Any]) -> Any:
        kind = type(default[0])
        usual = [each for each in USUAL.get(field.name, ()) if type(each) is kind] or default
        known = list(self._known.get((SOURCES.get(field.name, field.name), kind), ()))
        return self._rng.choice(known if self._rng.random() < 0.5 and known else usual)


def _contains(outer: Any, inner: Any, depth: int = 3) -> bool:
    """True if a message type is or contains another one."""
    if outer is None or outer is inner:
        return outer is inner
    return depth > 0 and any(_contains(field.message_type, inner, depth - 1) for field in outer.fields)


def as_protobuf(message: Any, rng: Random) -> bytes:
    """The encoded message. Sometimes it is cut off, or has an unknown field."""
    data = message.SerializeToString()
    return rng.choice([data] * 30 + [data[: rng.randint(0, len(data))], data + b"\xfa\x07\x01x"])


def as_json(message: Any, rng: Random) -> bytes:
    """The message in JSON. Sometimes one of its fields has a value of a wrong type, or the text is cut off."""
    document = part = MessageToDict(message, preserving_proto_field_name=rng.random() < 0.5)
    names = [field.name for field in message.DESCRIPTOR.fields]
    if rng.random() < 0.15:
        name = rng.choice([*names, "unknown"])
        while isinstance(part.get(name), dict) and part[name] and rng.random() < 0.7:
            part = part[name]
            name = rng.choice(list(part))
        part[name] = "ODD"
    data = json.dumps(document).replace('"ODD"', rng.choice(ODD_JSON)).encode()
    return data if rng.random() < 0.98 else data[: rng.randint(0, len(data))]
