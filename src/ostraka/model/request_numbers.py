"""Tagged request numbers, which tell the writes of a process from those of its clones.

A process that is started several times from a snapshot continues each time with the same session, at the same position.
So each number ends with a tag that is drawn from the kernel just before the request is sent.

    bit 62   bits 37 to 61   bit 36   bits 0 to 35
    1        position        0        tag                               a request's number
    1        position        1        XOR of all tags up to this one    `acked`: above all numbers of its position

Tagged numbers ascend like plain ones, so a session that knows nothing of tags gives no clone another's reply either.
`database.sessions` uses the parts to tell a clone that its request was never executed.

Reasons: docs/decisions/0098-writes-of-keys-use-sessions.md.
"""

from __future__ import annotations

from typing import Final

TAGGED: Final = 1 << 62  # Lower numbers are plain: 1, 2, 3, …
TAG_BITS: Final = 36
TAG_MASK: Final = (1 << TAG_BITS) - 1
END_OF_POSITION: Final = 1 << TAG_BITS
POSITION_SHIFT: Final = TAG_BITS + 1
POSITIONS: Final = TAGGED >> POSITION_SHIFT  # The number of positions in a session.
