"""The names of a queue's items. Servers know them, too, so that they can count a queue without reading it."""

from __future__ import annotations

import re
from typing import Final

ITEM_NAME: Final = re.compile(rb"(\d{1,20}-[0-9a-f]{8}|\d{19})(\.\d{1,20})?")  # In our format or in Go's.

COUNT_ITEMS: Final = "ostraka-count-items"
"""Metadata of a count that is to include only items with as many slashes as its first key. Other queues may have keys
between them. A server that has counted in this way sets `more`, which a count never has otherwise."""


def is_item_at(depth: int, key: bytes) -> bool:
    """True if the key has this number of slashes, and then the name of an item."""
    return key.count(b"/") == depth and ITEM_NAME.fullmatch(key, key.rfind(b"/") + 1) is not None
