"""The index of the write-ahead log, which finds a group's records by their marks.

Marks need not ascend: Raft overwrites entries, Multi-Paxos fills holes, and PBFT has several records for each mark.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.storage.log.segment import BatchPosition, Record

SPAN_BYTES = 256 << 10  # Distance between the positions in a group's index.


_decode_spans: Final = msgspec.msgpack.Decoder(list[tuple[tuple[int, ...], int, int, list[list[int]]]]).decode


class Span:
    """Consecutive batches of one segment, with records of one group."""

    def __init__(self, position: BatchPosition, end: int, size: int, runs: list[list[int]]) -> None:
        self.position: Final = position
        self.end = end  # Offset behind the last batch with records of the group.
        self.size = size  # Bytes of the group's payloads.
        self.runs: Final = runs  # The marks, as ranges [first, last].

    def add(self, mark: int) -> None:
        for run in reversed(self.runs):
            if run[0] <= mark <= run[1] + 1:
                run[1] = max(run[1], mark)
                return
        self.runs.append([mark, mark])

    def marks(self, first: int, last: int) -> set[int]:
        """Its marks from `first` to `last`."""
        return {mark for low, high in self.runs for mark in range(max(low, first), min(high, last) + 1)}


class GroupIndex:
    """The records of one group in one segment."""

    def __init__(self, lowest: int, highest: int, size: int = 0, packed: bytes = b"") -> None:
        self.lowest = lowest
        self.highest = highest
        self.size = size  # Bytes of the payloads.
        self.packed = packed  # In a retained segment, the encoded spans. They take far less memory.
        self._spans: list[Span] = []

    def spans(self) -> list[Span]:
        if not self.packed:
            return self._spans
        return [
            Span(BatchPosition(*position), end, size, runs) for position, end, size, runs in _decode_spans(self.packed)
        ]

    def pack(self) -> None:
        self.packed = msgspec.msgpack.encode([(span.position, span.end, span.size, span.runs) for span in self._spans])
        self._spans = []


class SegmentIndex:
    """The durable records of one segment that have marks."""

    def __init__(self, number: int, seed: int, size: int = 0) -> None:
        self.number: Final = number
        self.seed: Final = seed  # Checksum of the segment's header.
        self.size = size  # Offset behind the last batch.
        self.groups: Final[dict[int, GroupIndex]] = {}

    def add(self, position: BatchPosition, end: int, records: Sequence[Record]) -> None:
        """Add the next batch."""
        self.size = end
        for group, payload, mark in records:
            if not mark:
                continue
            index = self.groups.get(group)
            if index is None:
                index = self.groups[group] = GroupIndex(mark, mark)
            if mark > index.highest:
                index.highest = mark
            elif mark < index.lowest:
                index.lowest = mark
            index.size += len(payload)
            spans = index.spans()
            if not spans or position.offset >= spans[-1].position.offset + SPAN_BYTES:
                spans.append(Span(position, end, 0, []))
            span = spans[-1]
            span.end = end
            span.size += len(payload)
            span.add(mark)

    def pack(self) -> None:
        """Encode the spans. No batch can be added afterwards."""
        for index in self.groups.values():
            index.pack()


def first_mark(segments: Sequence[SegmentIndex], group: int, max_size: int | None = None) -> int | None:
    """The lowest mark among the group's newest records of about `max_size` bytes. None: it has no records."""
    first: int | None = None
    size = 0
    for segment in reversed(segments):
        index = segment.groups.get(group)
        if index is None or (first is not None and index.lowest >= first):
            continue  # Records that were appended again count once.
        if max_size is None or size + index.size <= max_size:
            first = index.lowest
            size += index.size
            continue
        for span in reversed(index.spans()):
            low, high = min(span.runs)[0], max(span.runs)[1]
            if size + span.size > max_size:
                fitting = (high + 1 - low) * (max_size - size) // span.size
                return min(high + 1 - fitting, first or high + 1)
            first = min(low, first or low)
            size += span.size
    return first


def locate(
    segments: Sequence[SegmentIndex], group: int, first: int, last: int, size: int, with_replaced: bool
) -> tuple[list[tuple[BatchPosition, int]], int]:
    """Plan a read of about `size` bytes, for the marks from `first` to at most `last`.

    Returns the beginning and the end of each part to read, in the log's order, and the last mark that they cover. They
    have the newest record of each mark, or `with_replaced` all records.
    """
    last = min(last, _reach(_spans(segments, group, first, first), first, size))
    wanted = set(range(first, last + 1))
    parts: list[tuple[BatchPosition, int]] = []
    for span in reversed(_spans(segments, group, first, last)):
        marks = span.marks(first, last)
        if wanted.isdisjoint(marks):
            continue
        if not with_replaced:
            wanted -= marks
        is_adjacent = bool(parts) and (parts[-1][0].segment, parts[-1][0].offset) == (span.position.segment, span.end)
        end = parts.pop()[1] if is_adjacent else span.end
        parts.append((span.position, end))
    return parts[::-1], last


def _spans(segments: Sequence[SegmentIndex], group: int, first: int, last: int) -> list[Span]:
    """The group's spans in the segments that may have marks from `first` to `last`."""
    indexes = [segment.groups[group] for segment in segments if group in segment.groups]
    return [span for index in indexes if index.lowest <= last and first <= index.highest for span in index.spans()]


def _reach(spans: list[Span], first: int, size: int) -> int:
    """The last of the consecutive marks within about `size` bytes from the newest record of `first`."""
    begin = max([at for at, span in enumerate(spans) if span.marks(first, first)], default=len(spans))
    reach = first - 1
    for span in spans[begin:]:
        for low, high in sorted(span.runs):
            if low <= reach + 1:
                reach = max(reach, high)
        size -= span.end - span.position.offset
        if size <= 0:
            break
    return reach
