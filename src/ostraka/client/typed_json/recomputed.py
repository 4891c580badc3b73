"""`RecomputedCodec`: values whose class decides its derived fields, even if a program has assigned them.

Follows:  docs/use/collections.md, "Values"; docs/decisions/0058-one-rule-for-values.md.
Evidence: tests/client/typed_json/test_value_rules.py.
"""

from __future__ import annotations

from typing import Any

from ostraka.client.typed_json.codec import Codec, moment_in
from ostraka.client.typed_json.corrections import SUFFIX
from ostraka.client.typed_json.derived import derived_fields
from ostraka.client.typed_json.nodes import Node, node_of


class RecomputedCodec(Codec):
    """As in release 0.4.0, hashes and dates from the clock stay: no later run of the class would give them again."""

    _guesses = False
    _keeps_assignments = False

    def _put_back(self, stored: Node, data: bytes, is_changed: bool, is_validated: bool) -> tuple[Any, bool]:
        value, needs_validation = super()._put_back(stored, data, is_changed, is_validated)
        # A program with the default rule may have stored an assignment as a correction.
        for _, record in stored.records() if is_changed else ():
            for name in derived_fields(type(record.value)):
                part = record.parts.get(name)
                if part and not moment_in(part.json) and part.json != node_of(record.value).json.get(part.slot):
                    record.json.pop(f"{part.slot}{SUFFIX}", None)
        return value, needs_validation
