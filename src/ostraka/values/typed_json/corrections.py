"""Corrections: the parts of a value that its class would not restore from its stored form.

The field `due` has them in the key `due@python`.

They have types and time zones. A program that lacks the field keeps both keys as unknown fields. A correction has a
checksum of its field, and is ignored after a program that knows no corrections has changed that field.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final
from zlib import crc32
from zoneinfo import ZoneInfoNotFoundError

import msgspec

from ostraka.values.differences import Difference, corrected, encode_corrections, is_same_data
from ostraka.values.shapes import set_field
from ostraka.values.typed_json.nodes import Node

SUFFIX: Final = "@python"
MARKER: Final = f'{SUFFIX}"'.encode()  # JSON without these bytes has no corrections.


def add_corrections(decoded: Node, found: Iterable[Difference]) -> None:
    """Add corrections to the JSON of a decoded value. A part that can't have one returns as its class reads it."""
    by_field: dict[tuple[Node, Node], list[Difference]] = {}
    for change in found:
        nodes = decoded.along(change.path)
        depths = [depth for depth, node in enumerate(nodes[:-1]) if node.fields]
        # Other data gets no correction, which would reveal what a serializer has hidden.
        if depths and is_same_data(change.before, change.after):
            part = change._replace(path=change.path[depths[-1] + 1 :])
            if _can_encode(part):
                by_field.setdefault((nodes[depths[-1]], nodes[depths[-1] + 1]), []).append(part)
    for (record, field), parts in by_field.items():
        record.json[f"{field.slot}{SUFFIX}"] = [checksum_of(field), b64encode(encode_corrections(parts)).decode()]


def _can_encode(part: Difference) -> bool:
    with suppress(ValueError):
        return bool(encode_corrections([part]))
    return False


def apply_corrections(decoded: Node) -> None:
    """Change a decoded value as its JSON says. Raises ValueError."""
    for _, record in list(decoded.records()):
        for name, field in record.parts.items():
            match record.json.get(f"{field.slot}{SUFFIX}"):
                case [checksum, str(text)] if checksum == checksum_of(field):
                    try:
                        set_field(record.value, str(name), corrected(field.value, b64decode(text)))
                    except ZoneInfoNotFoundError:  # The zone is newer than this program's. The time keeps its offset.
                        continue
                    except (LookupError, TypeError) as error:
                        raise ValueError(f"{field.slot}{SUFFIX} can't be applied: {type(error).__name__}") from None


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
