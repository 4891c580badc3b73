"""Corrections: the parts of a value that its class would not restore from its stored form.

The field `due` has them in the key `due@python`.

They have types, time zones, and values that a program has assigned to a derived field. A program that lacks the field
keeps both keys as unknown fields. A correction has a checksum of its field, and is ignored after a program that knows
no corrections has changed that field.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final
from zlib import crc32
from zoneinfo import ZoneInfoNotFoundError

import msgspec

from ostraka.client.typed_json.derived import derived_fields
from ostraka.client.typed_json.nodes import Node
from ostraka.client.typed_json.origins import Verdicts
from ostraka.model.declarations import Types
from ostraka.model.differences import Difference, corrected, encode_corrections, is_same_data
from ostraka.model.shapes import set_field

SUFFIX: Final = "@python"

_AS_STORED: Final = encode_corrections([])  # For an assigned value that a correction can't contain, such as an enum.


def add_corrections(decoded: Node, found: Iterable[Difference]) -> None:
    """Add corrections to the JSON of a decoded value. A part that can't have one returns as its class reads it."""
    by_field: dict[tuple[Node, Node], list[Difference]] = {}
    for change in found:
        nodes = decoded.along(change.path)
        depths = [depth for depth, node in enumerate(nodes[:-1]) if node.fields]
        is_same = is_same_data(change.before, change.after)
        if depths and (is_same or any(change.path[at] in derived_fields(type(nodes[at].value)) for at in depths)):
            part = change._replace(path=change.path[depths[-1] + 1 :])
            # A correction must not reveal what a serializer has hidden.
            is_named = _can_encode(part) and (is_same or is_same_data(change.before, nodes[-1].json))
            if is_named or not is_same:
                by_field.setdefault((nodes[depths[-1]], nodes[depths[-1] + 1]), []).extend([part] * is_named)
    for (record, field), parts in by_field.items():
        record.json[f"{field.slot}{SUFFIX}"] = [checksum_of(field), b64encode(encode_corrections(parts)).decode()]


def _can_encode(part: Difference) -> bool:
    with suppress(ValueError):
        return bool(encode_corrections([part]))
    return False


def apply_corrections(decoded: Node, as_stored: Callable[[Node, Types], Any]) -> Verdicts:
    """Change a decoded value as its JSON says. Returns the corrected fields. Raises ValueError."""
    applied: Verdicts = {}
    for _, record in list(decoded.records()):
        for name, field in record.parts.items():
            match record.json.get(f"{field.slot}{SUFFIX}"):
                case [checksum, str(text)] if checksum == checksum_of(field):
                    try:
                        if (corrections := b64decode(text)) == _AS_STORED:
                            set_field(record.value, str(name), as_stored(field, record.fields[str(name)].types))
                        else:
                            set_field(record.value, str(name), corrected(field.value, corrections))
                    except ZoneInfoNotFoundError:  # The zone is newer than this program's. The time keeps its offset.
                        continue
                    except (LookupError, TypeError) as error:
                        raise ValueError(f"{field.slot}{SUFFIX} can't be applied: {error}") from None
                    applied.setdefault(id(record.value), {})[str(name)] = True
    return applied


def without_corrections(json: Any) -> Any:
    """A copy of parsed JSON without corrections."""
    if isinstance(json, dict):
        return {key: without_corrections(part) for key, part in json.items() if not is_correction(key, json)}
    return [*map(without_corrections, json)] if isinstance(json, list) else json


def is_correction(key: str, json: dict[str, Any]) -> bool:
    """True if this key of a JSON object has the corrections of another one."""
    return key.endswith(SUFFIX) and isinstance(json[key], list) and key.removesuffix(SUFFIX) in json


def checksum_of(field: Node, cls: type | None = None) -> int:
    """The checksum for a correction. `cls`: as if the value had this class.

    It includes the decoded class, so a retyped field gets no value of its former type.
    """
    return crc32(msgspec.json.encode([(cls or type(field.value)).__name__, without_corrections(field.json)]))
