"""Corrections: the types and time zones that the JSON of a field lacks. Those of `due` are in the key `due@python`.

A program that lacks the field keeps both keys as unknown fields. A correction has a checksum of its field, and is
ignored after a program that knows no corrections has changed that field.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

import msgspec

from ostraka.client.typed_json.nodes import Node
from ostraka.model.differences import Difference, corrected, encode_corrections, is_same_data
from ostraka.model.shapes import set_field

SUFFIX: Final = "@python"


def add_corrections(decoded: Node, found: Iterable[Difference]) -> None:
    """Add corrections to the JSON of a decoded value. Raises ValueError for a difference that can't have one."""
    by_field: dict[tuple[Node, Node], list[Difference]] = {}
    for each in found:
        nodes = decoded.along(each.path)
        depths = [depth for depth, node in enumerate(nodes[:-1]) if node.fields]
        # Other contents are refused: a serializer may hide a secret, and indexes see only the JSON.
        if not depths or not is_same_data(each.before, each.after):
            raise ValueError(str(each))
        encode_corrections([each])  # Its error has the whole path.
        depth = depths[-1]
        by_field.setdefault((nodes[depth], nodes[depth + 1]), []).append(each._replace(path=each.path[depth + 1 :]))
    for (record, field), parts in by_field.items():
        record.json[f"{field.slot}{SUFFIX}"] = [_checksum(field), b64encode(encode_corrections(parts)).decode()]


def apply_corrections(decoded: Node) -> None:
    """Change a decoded value as the corrections in its JSON say. Raises ValueError."""
    for _, record in list(decoded.records()):
        for name, field in record.parts.items():
            match record.json.get(f"{field.slot}{SUFFIX}"):
                case [checksum, str(text)] if checksum == _checksum(field):
                    try:
                        set_field(record.value, str(name), corrected(field.value, b64decode(text)))
                    except (LookupError, TypeError) as error:  # Such as a zone that is not installed.
                        raise ValueError(f"{field.slot}{SUFFIX} can't be applied: {error}") from None


def without_corrections(json: Any) -> Any:
    """A copy of parsed JSON without corrections."""
    if isinstance(json, dict):
        return {key: without_corrections(each) for key, each in json.items() if not is_correction(key, json)}
    return [*map(without_corrections, json)] if isinstance(json, list) else json


def is_correction(key: str, json: dict[str, Any]) -> bool:
    """True if this key of a JSON object has the corrections of another one."""
    return key.endswith(SUFFIX) and isinstance(json[key], list) and key.removesuffix(SUFFIX) in json


def _checksum(field: Node) -> int:
    """It includes the decoded class, so a field that was retyped gets no value of its former type."""
    return crc32(msgspec.json.encode([type(field.value).__name__, without_corrections(field.json)]))
