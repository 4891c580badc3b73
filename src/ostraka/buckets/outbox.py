"""The messages of one turn. Those of clients' requests are bundled, since a frame costs more than a small message."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ostraka.buckets.messages import Bundle, Forward, Forwarded, Read, ReadDone, Write, Written
from ostraka.model.effects import Effect, Send
from ostraka.model.events import Message
from ostraka.model.ids import NodeId, SaveToken

MAX_BUNDLE_BYTES: Final = 256 << 10
_BUNDLED: Final = frozenset((Forward, Forwarded, Write, Written, Read, ReadDone))
_encode: Final = msgspec.msgpack.Encoder().encode


class Outbox:
    """The messages for each receiver, in order, by the save that they wait for."""

    def __init__(self) -> None:
        self._queues: dict[tuple[NodeId, SaveToken], list[Message]] = {}

    def add(self, to: NodeId, message: Message, after: SaveToken) -> None:
        self._queues.setdefault((to, after), []).append(message)

    def take(self, bundles: bool) -> list[Effect]:
        """Empty the outbox. `bundles`: all members know `Bundle`."""
        effects: list[Effect] = []
        for (to, after), queue in self._queues.items():
            effects += [Send((to,), message, after) for message in (_bundled(queue) if bundles else queue)]
        self._queues = {}
        return effects


def _bundled(queue: list[Any]) -> list[Message]:
    """The same messages in the same order, in few frames."""
    if len(queue) < 2:
        return queue
    if all(type(message) in _BUNDLED for message in queue) and len(_encode(queue)) <= MAX_BUNDLE_BYTES:
        return [Bundle(tuple(queue))]
    middle = len(queue) // 2
    return _bundled(queue[:middle]) + _bundled(queue[middle:])
