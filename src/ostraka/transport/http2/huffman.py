"""Decodes strings in the Huffman code of HPACK. (RFC 7541 §5.2, Appendix B)

The decoder is a state machine that takes four bits in each step. Its state stands for the bits of an incomplete code.
No code is shorter than five bits, so a step completes at most one code. The table comes from the `hpack` library.
"""

from __future__ import annotations

from typing import Final

from hpack.huffman_table import HUFFMAN_COMPLETE, HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_TABLE

_NO_SYMBOL: Final = -1

_FAILED: Final[int] = len(HUFFMAN_TABLE)
"""The state after the code EOS, which no string may contain. All its steps lead back to it."""

_STEPS: Final[list[tuple[int, int]]] = [
    (_FAILED if flags & HUFFMAN_FAIL else 16 * state, symbol if flags & HUFFMAN_EMIT_SYMBOL else _NO_SYMBOL)
    for state, flags, symbol in HUFFMAN_TABLE
] + [(_FAILED, _NO_SYMBOL)] * 16
"""For each step, the next state and the decoded byte. A state is the index of the first of its 16 steps here."""

_FINAL_STATES: Final[set[int]] = {16 * state for state, flags, _ in HUFFMAN_TABLE if flags & HUFFMAN_COMPLETE}
"""The states in which a string may end: after a complete code, and at most seven bits of padding."""


def decode_huffman(code: bytes) -> bytes | None:
    """Decode a string. None: it is invalid."""
    symbols: list[int] = []
    state = 0
    for byte in code:
        state, symbol = _STEPS[state + (byte >> 4)]
        if symbol != _NO_SYMBOL:
            symbols.append(symbol)
        state, symbol = _STEPS[state + (byte & 0x0F)]
        if symbol != _NO_SYMBOL:
            symbols.append(symbol)
    return bytes(symbols) if state in _FINAL_STATES else None
