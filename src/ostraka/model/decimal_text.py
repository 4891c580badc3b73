"""Numbers that are stored as decimal text. Clients and members must add to them in the same way."""

from __future__ import annotations

import re
from typing import Final

_NUMBER: Final = re.compile(rb"-?[0-9]{1,19}")


def add_to_text(value: bytes, amount: int) -> bytes | None:
    """The sum as text. None if the value is not a whole number, or the sum needs more than 64 bits with its sign."""
    if _NUMBER.fullmatch(value) is None:
        return None
    total = int(value) + amount
    return b"%d" % total if -(1 << 63) <= total < 1 << 63 else None
