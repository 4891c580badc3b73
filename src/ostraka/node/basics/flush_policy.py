"""Flush policy: when applied changes are written to the store, and when the store writes them to files."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.storage.log.wal import SEGMENT_SIZE

COMMIT_INTERVAL: Final[Duration] = 10 * MILLISECOND
"""Longest delay before applied changes are written to the store."""

ROW_BYTES_PER_BYTE: Final = 2
"""Bytes of rows that count as one byte of requests: a put writes the current value and its copy in the history."""

SEGMENTS_PER_VOLUME: Final = 64
"""Size of a volume below 4 GiB in segments of the log, which always keeps a few."""

MIN_GROWTH_BYTES: Final = 256 << 10
"""The log and the store report their growth whenever it has reached a quarter, and at least these bytes."""


def next_growth(size: int) -> int:
    """The size at which the log or the store reports its growth again, so that the disk's reserve can follow."""
    return size + max(size // 4, MIN_GROWTH_BYTES)


class FlushPolicy(msgspec.Struct, frozen=True):
    """Limits after which the store is flushed to files, so that a restart replays less."""

    # Size of the requests applied since the last flush. A request counts with its rows if it is much smaller than they
    # are, as one that repeats a value is. So the rows fit a memtable, and the disk's reserve.
    flush_bytes: int = 16 << 20
    flush_interval: Duration = 30 * SECOND
    # Time of applying requests since the last flush. A compaction or a large deletion takes long, but has few bytes.
    flush_time: Duration = 3 * SECOND
    check_interval: Duration = SECOND
    segment_size: int = SEGMENT_SIZE  # Bytes of a segment of the write-ahead log.
    chunk_bytes: int = 256 << 10  # Size of one chunk of a snapshot.
    log_per_snapshot: float = 1.0  # A lagging member gets the log while that is at most this part of a snapshot.


def staggered_policy(chance: float) -> FlushPolicy:
    """The policy for a normal volume. `chance`: a random number between 0 and 1.

    All members apply the same requests. With equal limits they would flush together, and no quorum would be quick.
    """
    normal = FlushPolicy()
    return FlushPolicy(
        flush_bytes=int(normal.flush_bytes * (0.75 + chance / 2)),
        flush_interval=int(normal.flush_interval * (0.8 + chance / 5)),
        flush_time=int(normal.flush_time * (0.75 + chance / 2)),
        check_interval=int(normal.check_interval * (0.8 + chance / 5)),  # Members often start in the same moment.
    )


def small_volume_policy(scale: float) -> FlushPolicy:
    """The policy for a small volume, with smaller sizes and more frequent checks."""
    normal = FlushPolicy()
    return FlushPolicy(
        flush_bytes=int(normal.flush_bytes * scale),
        check_interval=max(int(normal.check_interval * scale), SECOND // 20),
    )
