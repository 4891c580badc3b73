"""An encoding of JSON values as text whose bytes have the order of the values.

No encoded value is the beginning of another one. So joined values have the order of tuples.

Follows:  docs/reference/collection-format.md, "Encoding of keys".
Evidence: tests/client/collections/test_collection_keys.py.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import MAXYEAR, MINYEAR, UTC, datetime
from decimal import Decimal
from operator import attrgetter
from typing import Any, Final, Literal
from urllib.parse import unquote

import msgspec

MAX_KEY_BYTES: Final = 2048  # Maximum size of a row's encoded key, and of its encoded values for one index.
EXPONENT_BIAS: Final = 500
NULL: Final = b"a#"  # The encoding of None, which sorts first.
TIME: Final = b"t:"  # The beginning of each encoded time.

Kind = Literal["json", "number", "time"]
"""The meaning of a field's strings: JSON has no type for times and exact decimals."""

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_path_of: Final = attrgetter("path")
_ESCAPED: Final = re.compile(r"[\x00-%]")
_ESCAPES: Final = {chr(code): f"%{code:02X}" for code in range(ord("%"), -1, -1)}  # % is first: the others add it.
_DURATION: Final = re.compile(r"(-?)P(?:(\d+)Y)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")
_LARGEST_PLAIN: Final = 1 << 64
_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")


class Step(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A step of a path, from a JSON object to one of its members."""

    name: str
    lists: int = 0  # The depth of the lists that the member has. The path continues in each item.
    optional: bool = False  # The member may be absent, as in a dict. No class has a default for it.


class KeyField(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A field of a row's key, or of an index."""

    name: str  # The field's name in JSON. Those of a path are joined by dots.
    kind: Kind = "json"
    default: Any = None  # The value for rows that lack this field. With a path, it is that of the last step.
    path: tuple[Step, ...] = ()  # Only for a nested field or a list. Clients that don't know it refuse the schema.

    @property
    def is_multi(self) -> bool:
        """True if a row can have any number of values."""
        return any(step.lists for step in self.path)


def values_of(fields: Sequence[KeyField], document: Mapping[str, Any]) -> list[Any]:
    """The values of these fields, which have no paths, in a row's JSON."""
    return [document.get(field.name, field.default) for field in fields]


def field_values(field: KeyField, document: Mapping[str, Any]) -> list[Any]:
    """All values of a field in a row's JSON: one, unless it `is_multi`. Raises ValueError if the path does not fit."""
    return _follow(field, document)[0] if field.path else [document.get(field.name, field.default)]


def _follow(field: KeyField, document: Mapping[str, Any]) -> tuple[list[Any], bool]:
    """The values at the end of a path, and True if a member is missing for which a class may have a default."""
    values: list[Any] = [document]
    lacks_member = False
    for depth, step in enumerate(field.path, 1):
        default = field.default if depth == len(field.path) else None
        parents, values = values, []
        for parent in parents:
            if isinstance(parent, dict):
                lacks_member |= not step.optional and step.name not in parent
                values.append(parent.get(step.name, default))
            elif parent is None or (step.optional and not isinstance(parent, list)):
                values.append(None)
            else:
                raise ValueError(f"to reach {field.name}, the parent of {step.name} must be an object or None")
        for _ in range(step.lists):
            if not all(value is None or isinstance(value, list) for value in values):
                raise ValueError(f"to reach the values of {field.name}, {step.name} must be a list or None")
            values = [item for value in values for item in value or ()]
    return values, lacks_member


def lacks_field(row: bytes | None, fields: Sequence[KeyField]) -> bool:
    """True if this is a JSON object without one of these fields, or without a part of its path."""
    if row is None:
        return False
    try:
        document = _decode_object(row)  # Without paths, the names are enough.
        if any(map(_path_of, fields)):
            document = msgspec.json.decode(row)
    except (ValueError, msgspec.DecodeError):
        return False
    return is_incomplete(document, fields)


def is_incomplete(document: Mapping[str, Any], fields: Sequence[KeyField]) -> bool:
    """As `lacks_field`, for JSON that is parsed already."""
    for field in fields:
        if field.path:
            with suppress(ValueError):
                if _follow(field, document)[1]:
                    return True
        elif field.name not in document:
            return True
    return False


def encode_key(fields: Sequence[KeyField], values: Sequence[Any], is_searched: bool = False) -> bytes:
    """Encode the JSON values of the first fields. Raises ValueError if they can't be part of a key.

    `is_searched`: they may have any length, as a field without an index may. Requests get them `shortened`.
    """
    encoded = b""
    for field, value in zip(fields, values, strict=False):
        try:
            encoded += f"{_encode(field.kind, value)}#".encode()
        except (ArithmeticError, ValueError):
            expected = "a string, a number or a bool" if field.kind == "json" else f"a finite {field.kind}"
            raise ValueError(f"{field.name} is in a key or index, so it must be {expected}") from None
        if len(encoded) > MAX_KEY_BYTES and not is_searched:
            raise ValueError(f"{field.name} is too long for a key or index, which has at most {MAX_KEY_BYTES} bytes")
    return encoded


def shortened(searched: bytes) -> bytes:
    """The beginning of encoded values. It is longer than those of any key, so it has the same order with each one."""
    return searched[: 2 * MAX_KEY_BYTES]


def key_as_text(encoded: bytes) -> str:
    """An encoded key for a message, as a program would give it to `get`."""
    is_possible = encoded.endswith(b"#") and len(encoded) <= MAX_KEY_BYTES
    try:
        values = [decode_value(part) for part in encoded.split(b"#")[:-1]] if is_possible else []
    except (ArithmeticError, ValueError):
        values = []
    if not values:  # A plain put has written it.
        return repr(encoded)
    texts = [f"{value:f}" if isinstance(value, Decimal) else repr(value) for value in values]
    return texts[0] if len(texts) == 1 else f"({', '.join(texts)})"


def decode_value(encoded: bytes) -> str | bool | Decimal:
    """One value of a row's key, given without its `#`. A time stays text. Raises ArithmeticError or ValueError."""
    text = encoded.decode()
    if is_negative := text.startswith("m"):
        text = "p" + text[1:-1].translate(_COMPLEMENT)
    tag, _, rest = text.partition(":")
    if tag in ("s", "t"):
        return unquote(rest)
    if tag == "b":
        return rest == "1"
    if tag == "n":
        return Decimal(0)
    if len(tag) != len("p500"):  # With a longer exponent, a few bytes would stand for gigabytes of digits.
        raise ValueError("it is out of range")
    return Decimal(f"{'-' * is_negative}{rest[:1]}.{rest[1:]}e{int(tag[1:]) - EXPONENT_BIAS}")


def in_order(encoded: bytes, parse: Callable[[str], Any]) -> bytes:
    """An encoded string as the number that it stands for. Any other encoded value stays as it is."""
    with suppress(ArithmeticError, ValueError):
        if encoded.startswith(b"s:"):
            return _encode_number(Decimal(parse(encoded[2:-1].decode()))).encode() + b"#"
    return encoded


def json_type(encoded: bytes) -> bytes:
    """A letter for the type of an encoded value: null, bool, number, string or time."""
    return b"n" if encoded.startswith((b"m", b"p")) else encoded[:1]


def has_zone(time: Any) -> bool | None:
    """True if a time's JSON has a zone. None: it is no time, or as extreme as `datetime.min`, so no zone matters."""
    with suppress(TypeError, ValueError):
        parsed = datetime.fromisoformat(time)
        if MINYEAR < parsed.year < MAXYEAR:
            return parsed.tzinfo is not None
    return None


def seconds_of(duration: str) -> Decimal:
    """The length of a duration in ISO 8601, as msgspec and pydantic write it. Raises ValueError."""
    if (match := _DURATION.fullmatch(duration)) is None:
        raise ValueError("it is no duration")
    sign, *parts = match.groups("0")
    seconds = sum(Decimal(part) * unit for part, unit in zip(parts, (365 * 86_400, 86_400, 3600, 60, 1), strict=True))
    return Decimal(-seconds if sign == "-" else seconds)


def _encode(kind: Kind, value: Any) -> str:
    if type(value) is int and 0 < value < _LARGEST_PLAIN and kind != "time":  # The usual id needs no Decimal.
        digits = str(value)
        return f"p{len(digits) - 1 + EXPONENT_BIAS}:{digits.rstrip('0')}"
    match kind, value:
        case _, None:
            return "a"
        case "json", bool():
            return f"b:{value:d}"
        case ("number", str()) | ("json" | "number", int() | float()):
            return _encode_number(Decimal(str(value)))
        case "json", str():
            return "s:" + (_escaped(value) if _ESCAPED.search(value) else value)
        case "time", str():
            time = datetime.fromisoformat(value)
            time = time.astimezone(UTC).replace(tzinfo=None) if time.tzinfo else time
            return "t:" + time.isoformat(timespec="microseconds")
    raise ValueError("it has another type")


def _escaped(text: str) -> str:
    # A regular expression would keep an object for each match: 400 MB for a text of 5 MB.
    for character, escape in _ESCAPES.items():
        if character in text:
            text = text.replace(character, escape)
    return text


def is_in_range(number: Decimal) -> bool:
    """False for a number that no key can have. A short text, such as 1e999999999, may stand for a huge one."""
    return number.is_finite() and abs(number.adjusted()) < EXPONENT_BIAS


def _encode_number(number: Decimal) -> str:
    if number.is_zero():
        return "n"
    if not is_in_range(number):
        raise ValueError("it is out of range")
    digits = f"{number.copy_abs():e}".partition("e")[0].replace(".", "")
    text = f"{number.adjusted() + EXPONENT_BIAS:03}:{digits.rstrip('0')}"
    # More digits make a negative number smaller, so its end must come after all digits.
    return f"p{text}" if number > 0 else f"m{text.translate(_COMPLEMENT)}~"
