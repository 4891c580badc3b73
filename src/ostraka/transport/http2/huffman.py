"""Decodes strings in the Huffman code of HPACK. (RFC 7541 §5.2, Appendix B)

The decoder is a state machine that takes one byte in each step. Its state stands for the bits of an incomplete code.
The steps are made from the table of the `hpack` library, which takes four bits at a time.
"""

from __future__ import annotations

from typing import Final

from hpack.huffman_table import HUFFMAN_COMPLETE, HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_TABLE

_FAILED: Final[int] = len(HUFFMAN_TABLE) // 16
"""The state after the code EOS, which no string may contain. All its steps lead back to it."""

_FINAL_STATES: Final[set[int]] = {state for state, flags, _ in HUFFMAN_TABLE if flags & HUFFMAN_COMPLETE}
"""The states in which a string may end: after a complete code, and at most seven bits of padding."""

_STEPS: Final[list[list[tuple[int, bytes]]]] = [[] for _ in range(_FAILED + 1)]
"""For each state and byte, the next state and the decoded text.

A state gets its steps when it is first reached, since all states together would delay each start, and take several MB.
"""


def decode_huffman(code: bytes) -> bytes | None:
    """Decode a string. None: it is invalid."""
    parts: list[bytes] = []
    state = 0
    for byte in code:
        state, text = (_STEPS[state] or _make_steps(state))[byte]
        parts.append(text)
    return b"".join(parts) if state in _FINAL_STATES else None


def _make_steps(state: int) -> list[tuple[int, bytes]]:
    _STEPS[state] = [
        (end, first + second) for middle, first in _half_steps(state) for end, second in _half_steps(middle)
    ]
    return _STEPS[state]


def _half_steps(state: int) -> list[tuple[int, bytes]]:
    """The next state and the decoded text, for each value of four bits."""
    if state == _FAILED:
        return [(_FAILED, b"")] * 16
    return [
        (_FAILED if flags & HUFFMAN_FAIL else after, bytes([symbol]) if flags & HUFFMAN_EMIT_SYMBOL else b"")
        for after, flags, symbol in HUFFMAN_TABLE[16 * state : 16 * state + 16]
    ]
