"""Unknown fields: the stored fields that this program's class lacks. Another version of the program needs them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from ostraka.values.pydantic_internals import EXTRAS
from ostraka.values.typed_json import plain
from ostraka.values.typed_json.corrections import SUFFIX, is_correction
from ostraka.values.typed_json.nodes import Node


class UnknownField(NamedTuple):
    """A stored field, and the object of the new JSON to which it belongs."""

    target: dict[str, Any]
    members: dict[str, Any]  # The field, and perhaps its corrections.


def unknown_fields(old: Node, new: Node, is_converted: bool = False) -> Iterator[UnknownField]:
    """The fields that the stored JSON has, but not the value decoded from it. Raises ValueError: see `_paired_items`.

    `is_converted`: the old value has the classes of another version. Otherwise a record of another class is another
    member of a union, and inherits nothing.
    """
    if old.is_scalar or type(old.json) is not type(new.json):
        return
    if old.fields and new.fields and type(old.value) is not type(new.value) and not is_converted:
        return
    for name in _unknown_names(old):
        if name not in new.json:
            yield UnknownField(new.json, {key: old.json[key] for key in (name, name + SUFFIX) if key in old.json})
    for name in getattr(old.value, EXTRAS, None) or ():  # The model has the field, but not its type.
        if name in new.json and (key := name + SUFFIX) in old.json:
            yield UnknownField(new.json, {key: old.json[key]})
    if isinstance(old.json, list) and "root" not in old.parts:
        pairs = _paired_items(old, new) if _all_unknown(old) else []
    else:
        by_slot = {part.slot: part for part in new.parts.values()}
        pairs = [(part, by_slot[part.slot]) for part in old.parts.values() if part.slot in by_slot]
    for one, other in pairs:
        yield from unknown_fields(one, other, is_converted)


def _unknown_names(node: Node) -> list[str]:
    if not (node.fields or (isinstance(node.value, dict) and isinstance(node.json, dict))):  # A TypedDict has fields.
        return []
    known = {part.slot for part in node.parts.values()}
    names = [name for name in node.json if name not in known and not is_correction(name, node.json)]
    written = msgspec.json.decode(plain.encode(node.value)) if names and node.fields else ()  # Such as a tag.
    return [name for name in names if name not in written]


def _all_unknown(node: Node) -> list[tuple[str, Any]]:
    """The names and values of the unknown fields at all levels."""
    if node.is_scalar:
        return []
    own = [(name, node.json[name]) for name in _unknown_names(node)]
    return own + [field for part in node.parts.values() for field in _all_unknown(part)]


def _paired_items(old: Node, new: Node) -> list[tuple[Node, Node]]:
    """The stored items of a list with their successors: first the unchanged ones, then those with the same identity.

    Positions prove nothing: after a removal, each item would get the fields of its neighbour. Raises ValueError if an
    item with unknown fields may have been either changed or removed.
    """
    olds, news = list(old.parts.values()), list(new.parts.values())
    pairs: list[tuple[Node, Node]] = []
    for describe in (_contents, _identity):
        successors = _grouped(news, describe)
        for description, group in _grouped(olds, describe).items():
            others = successors.get(description, [])
            is_unchanged = describe is _contents and len(group) <= len(others)
            if is_unchanged or all(_all_unknown(item) == _all_unknown(group[0]) for item in group[1:]):
                pairs += zip(group, others, strict=False) if describe is _contents or len(others) <= len(group) else ()
        paired = {item for pair in pairs for item in pair}
        olds, news = [item for item in olds if item not in paired], [item for item in news if item not in paired]
    if news and (lost := [name for item in olds for name, _ in _all_unknown(item)]):
        raise ValueError(
            f"an item of `{old.slot or '$'}` has the stored field `{lost[0]}`, which its class lacks, and it is "
            "unclear which new item must keep it: add the field to the class, or leave each item's id or first field "
            "unchanged, or remove and add items in separate writes"
        )
    return pairs


def _grouped(items: list[Node], describe: Callable[[Node], bytes]) -> dict[bytes, list[Node]]:
    groups: dict[bytes, list[Node]] = {}
    for item in items:
        groups.setdefault(describe(item), []).append(item)
    return groups


def _contents(item: Node) -> bytes:
    return plain.encode(item.value)


def _identity(item: Node) -> bytes:
    """The JSON of an item's `id`, or else of its first field."""
    first = next(iter(item.parts.values()), None)
    if first is None:
        return msgspec.json.encode(item.json)
    return _identity(next((part for part in item.parts.values() if part.slot == "id"), first))
