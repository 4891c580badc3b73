"""Decoding of the engine's messages in the frames that nodes send for the default group."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ostraka.model.ids import DEFAULT_GROUP
from ostraka.transport.peers import wire

M = TypeVar("M")


def decode_message(frame: bytes, decode: Callable[[bytes], M]) -> M | None:
    """Decode the engine's message in a frame. Returns None for other frames, and for those of other groups."""
    content = wire.decode_frame(frame)
    if not isinstance(content, wire.ConsensusMessage) or content.group != DEFAULT_GROUP:
        return None
    return decode(content.message)
