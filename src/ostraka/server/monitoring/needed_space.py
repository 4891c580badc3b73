"""The free space that a node needs. Early compaction, `doctor` and the pruning of backups all take it from here.

If a disk fills, obsolete rows go first, then the backups between the daily ones (`backup.pruning`), then the history
(`early_compaction`), and only then are puts refused (`disk_space`).

All sizes are bytes beyond the margin that puts need.
"""

from __future__ import annotations

from typing import Final

from ostraka.node.log_damage import has_quorum_without
from ostraka.server.rpc.member import Member

SHRINK_AT: Final = 0.75  # The part of `data_limit` at which history goes. The rest is for writes until space returns.
WARNING_SHARE: Final = 0.25  # `doctor` warns if the data can grow only by this part, so it has 80 % of its space.
WARNING_BYTES: Final = 2 << 30  # It also warns below this free space, or a twentieth of the volume if that is less.
SLACK: Final = 1.25  # A warning ends with this multiple of its headroom, so that it does not flap.


def snapshot_headroom(member: Member) -> int:
    """The free space on the table's volume. With --wal-dir, the log's volume may have much less."""
    return max(member.host.store_free() - member.host.disk_margin, member.space.disk_headroom)


def largest_snapshot(member: Member) -> int:
    """The size of the largest group that can go on without this node."""
    groups = [(group, group.status()) for group in member.host.groups.values()]
    return max(
        [group.live_size() for group, status in groups if has_quorum_without(status.members, status.id)], default=0
    )


def data_limit(member: Member, snapshot: int, headroom: int) -> int:
    """The size of the data up to which a snapshot fits beside it. `snapshot`: its current size."""
    return int((member.space.state_size() + headroom) / _with_snapshot(member, snapshot))


def _with_snapshot(member: Member, snapshot: int) -> float:
    """The space of the data and one snapshot, as a multiple of the data.

    The snapshot is assumed to keep its share of the data. With 12 GB, the limit is 6 GB if one group has all data, and
    9 GB if the largest has a third. Subtracting its current size would give too high a limit, since it grows, too.
    """
    return 1 + snapshot / max(member.space.live_size(), snapshot, 1)


def space_for_history(member: Member, snapshot: int) -> int:
    """The free space below which a node drops history, so that a snapshot of this size keeps fitting."""
    return int(member.space.state_size() * (_with_snapshot(member, snapshot) / SHRINK_AT - 1))


def warning_threshold(member: Member, volume: int) -> int:
    """The free space below which `doctor` calls a disk nearly full."""
    return max(int(WARNING_SHARE * member.space.state_size()), min(WARNING_BYTES, volume // 20))


def needed_space(member: Member, for_history: int = 0, after_rewrite: bool = False) -> int:
    """The free space that unprotected backups leave. With it, a snapshot fits, and a node slows no writers.

    `for_history`: the `space_for_history`, while history is about to go. If it always counted, a large database with
    few changes would lose its backups, although it has no history worth dropping.
    `after_rewrite`: count obsolete rows as free space, and not as data.
    """
    size = member.space.state_size()
    obsolete = max(size - member.space.live_size(), 0) if after_rewrite else 0
    # The other rules for history apply only once the data exceeds its headroom. No snapshot is larger than the data.
    needed = int(max(SLACK * (size - obsolete) - obsolete, SLACK * for_history))
    return max(needed - member.host.log.wal.retained_size(), 0)  # Retained segments yield to the data by themselves.
