"""The digest of a run's first data, which tells a repeated call from other work under the same id.

Steps may change the data, or remove a secret from it, so the record can't be compared, and must keep no copy.
A repetition may come from another process, and after a deploy. So the digest ignores:

- the order of keys and of sets, and whether a record is a class or a dict;
- the spelling of equal values: the trailing zeros of a `Decimal`, and the zone of an aware time;
- a field that has its default, or an empty collection from a factory, since the class may have gained it meanwhile.

Other values of a `default_factory` count. One may be a time that a retry has created again, but also another customer.

Evidence: tests/client/recipes/test_saga_ids.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import suppress
from datetime import UTC, datetime
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from hashlib import sha256
from typing import Any, Final

from ostraka.values import typed_json
from ostraka.values.declarations import fields_of
from ostraka.values.pydantic_internals import EXTRAS

DIGEST_CHARACTERS: Final = 32


def digest_of(data: Any) -> str:
    """A text that is equal for the same data."""
    return sha256(_canonical(data)).hexdigest()[:DIGEST_CHARACTERS]


def _canonical(value: Any) -> bytes:
    if fields_of(type(value)) is not None:
        return _object((_canonical(name), text) for name, text in _given_fields(value))
    if isinstance(value, Mapping):
        return _object((_canonical(key), _canonical(item)) for key, item in value.items())
    if isinstance(value, Set):
        return b"[%b]" % b",".join(sorted(map(_canonical, value)))
    if isinstance(value, list | tuple | deque):
        return b"[%b]" % b",".join(map(_canonical, value))
    try:
        return typed_json.encode(_normalized(value))
    except (TypeError, ValueError):  # Only its model can encode it. The default `repr` has an address.
        return _canonical(value.__getstate__() if repr(value) == object.__repr__(value) else ascii(value))


def _normalized(value: Any) -> Any:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, Decimal) and value.is_finite():
        return value.normalize(Context(prec=MAX_PREC, Emin=MIN_EMIN, Emax=MAX_EMAX))  # It never rounds.
    if isinstance(value, datetime) and value.utcoffset() is not None:
        with suppress(OverflowError):
            return value.astimezone(UTC)
    return value


def _object(items: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"{%b}" % b",".join(sorted(key + b":" + text for key, text in items))


def _given_fields(record: Any) -> Iterator[tuple[str, bytes]]:
    for name, field in (fields_of(type(record)) or {}).items():
        text = _canonical(getattr(record, name, None))
        defaults = (b"[]", b"{}") if field.has_factory else (_canonical(field.default),)
        if text not in defaults:
            yield field.stored_name, text
    for name, value in (getattr(record, EXTRAS, None) or {}).items():
        yield name, _canonical(value)
