"""Calls between programs with different versions of a class.

A call has its arguments by position, with the caller's defaults. Its envelope adds the names of the parameters. So
other code can add its own defaults, and leave out a parameter that it lacks, if the caller has kept the default.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec

from ostraka.database.call_journal import ENVELOPE, EXACT
from ostraka.database.objects.transfer import hash_of
from ostraka.embed.classes.definition import CORRECTED, MAX_ARGUMENT_DEPTH, Method, Parameters, encode
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.state.fields import keep_foreign_fields
from ostraka.values.differences import corrected
from ostraka.values.shapes import Shape


class Envelope(msgspec.Struct, array_like=True, gc=False):
    """A list of calls, with their origin."""

    calls: bytes
    parameters: dict[str, Parameters]  # Of the caller's methods, by their keys.
    code: str = ""  # A code that is known to decode all calls.
    is_remote: bool = False  # True if the caller is not the program of a member.
    client: int = 0  # For writes: as in `Request`.
    number: int = 0
    acked: int = 0

    def digest(self) -> bytes:
        """A hash of what the caller has asked for. It is the same in each attempt."""
        return hash_of(encode((self.calls, self.parameters, self.is_remote)))

    def packed(self) -> bytes:
        return ENVELOPE + encode(self)


class RawCall(msgspec.Struct, array_like=True, gc=False):
    """A call of any method."""

    tag: str
    arguments: msgspec.Raw
    corrections: bytes = b""

    @property
    def key(self) -> str:
        return self.tag.removesuffix(CORRECTED)


class Unfit(msgspec.Struct, gc=False):
    """A call that this code can't execute."""

    reason: str


_decode_envelope: Final = msgspec.msgpack.Decoder(Envelope).decode
_decode_raw_calls: Final = msgspec.msgpack.Decoder(list[RawCall]).decode
_decode_raw_arguments: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def unpack(packed: bytes) -> Envelope:
    return _decode_envelope(memoryview(packed)[len(ENVELOPE) :])


def adapted_calls(envelope: Envelope, methods: Mapping[str, Method]) -> list[Any]:
    """Each call as a `Method.call_type` of this code, or as `Unfit`. `methods`: by their keys."""
    calls: list[Any] = []
    for call in _decode_raw_calls(envelope.calls.removeprefix(EXACT)):
        try:
            if call.key not in methods:
                raise TypeError("it has no such method")
            calls.append(_adapted(call, envelope.parameters[call.key], methods[call.key]))
        except BaseException as error:  # Decoding runs the user's `__post_init__`.
            if isinstance(error, MemoryError) or is_from_signal(error):
                raise
            calls.append(Unfit(f"the cluster's active code can't execute {call.key}: {error}"))
    return calls


def _adapted(call: RawCall, given: Parameters, method: Method) -> Any:
    values = _decoder(method, tuple(given)).decode(call.arguments)
    for encoded, decoded in zip(_decode_raw_arguments(call.arguments), values, strict=True):
        keep_foreign_fields(encoded, decoded)
    if call.corrections:
        values = corrected(values, call.corrections)
    if len(call.arguments) > MAX_ARGUMENT_DEPTH and len(Shape(values).types) > MAX_ARGUMENT_DEPTH + 1:
        raise TypeError(f"an argument has more than {MAX_ARGUMENT_DEPTH} levels")
    arguments = dict(zip(given, values, strict=True))
    for (name, default), value in zip(given.items(), _decode_raw_arguments(call.arguments), strict=True):
        if name not in method.parameters and bytes(value) != default:
            raise TypeError(f"it has no parameter `{name}`")
    own = [arguments[name] if name in arguments else method.default_of(name) for name in method.parameters]
    return method.call_type(tuple(own))


@lru_cache(maxsize=1024)
def _decoder(method: Method, names: tuple[str, ...]) -> msgspec.msgpack.Decoder[Any]:
    types = dict(zip(method.parameters, method.types, strict=True))
    return msgspec.msgpack.Decoder(tuple[tuple(types.get(name, Any) for name in names)])  # type: ignore[misc]
