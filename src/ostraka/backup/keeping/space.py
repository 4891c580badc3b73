"""The space for scheduled backups in a directory. Older ones yield to the member whose free space they take.

Device numbers don't tell which directories share their free space: btrfs subvolumes, ZFS datasets and a container's
layers each have their own. So it is measured. Leaving the member's space in every directory would need no measurement,
but a small volume for backups would then keep only one.

Two directories share their free space if they report the same amount of it, both before and after a file of 512 KiB is
written to one of them. btrfs and ZFS may report a change late, so a member waits up to 40 s for it, and deletes nothing
more meanwhile.

Evidence: tests/clusters/test_shared_space.py.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from math import ceil
from pathlib import Path
from typing import Final

from ostraka.backup.complete.manifest import Manifest
from ostraka.backup.complete.schedule import MemberSpace
from ostraka.backup.keeping.held_files import check_pause, freed_by, unused_space
from ostraka.backup.keeping.retention import Retention
from ostraka.system.files import sync_file

MIN_FREE_BYTES = 1 << 20  # The space for manifests and markers, on a disk without a member's data.
SMALL_SAVE_SHARE: Final = 0.01  # The part of the free space that a save may take although the member is short of it.
TRIAL_SHARE: Final = 0.1  # This part of a deletion comes first, and shows whether the rest would free space.
TOLERANCE_BYTES: Final = 128 << 10  # Two readings of one free space may differ by this much.
PROBE_BYTES: Final = 4 * TOLERANCE_BYTES  # The size of the file that shows whether two free spaces fall together.
ACCOUNTING_TIME = 40.0  # Seconds within which a file system reports a change. btrfs may take 30, and ZFS 5.
POLL_INTERVAL: Final = 0.1  # Seconds.


def free_space(directory: Path) -> int:
    return shutil.disk_usage(directory).free


def have_same_free_space(directory: Path, other: Path) -> bool:
    """That may be chance. A member writes meanwhile, so one figure is read before and after the other."""
    before, free, after = free_space(other), free_space(directory), free_space(other)
    return min(before, after) - TOLERANCE_BYTES <= free <= max(before, after) + TOLERANCE_BYTES


def reports_same_space(directory: Path, space: MemberSpace) -> bool:
    """True if one of the member's directories has as much free space as this one."""
    return any(have_same_free_space(directory, Path(other)) for other in space.directories)


def takes_members_space(directory: Path, space: MemberSpace) -> bool:
    """True if a file in this directory takes free space from the member."""
    if not reports_same_space(directory, space):
        return False
    before = free_space(directory)
    with suppress(OSError), tempfile.TemporaryFile(dir=directory) as probe:
        probe.write(os.urandom(PROBE_BYTES))  # The file system may compress.
        probe.flush()
        sync_file(probe.fileno())
        for free in _readings(free_space, directory):
            if abs(free - before) >= PROBE_BYTES // 2:
                break
        return reports_same_space(directory, space)
    return reports_same_space(directory, space)  # It is full. A disk of its own would hardly be full at the same time.


def _readings(measure: Callable[[Path], int], directory: Path) -> Iterator[int]:
    """Measurements, for as long as a file system may take to report a change."""
    deadline = time.monotonic() + ACCOUNTING_TIME
    yield measure(directory)
    while time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)
        yield measure(directory)


class BackupSpace:
    """The space in one directory, during one save or one pruning. Each method raises OSError."""

    def __init__(
        self,
        directory: Path,
        space: MemberSpace,
        retention: Retention | None,
        is_restorable: Callable[[Manifest], bool],
    ) -> None:
        """`retention`: None if the backups are not in this directory, so that their deletion frees nothing."""
        self._directory: Final = directory
        self._member: Final = space
        self._retention: Final = retention
        self._is_restorable: Final = is_restorable
        self.is_paused = retention is not None and check_pause(directory, retention.found.names)
        # A save only avoids making a shortage worse. The member ends it, since only the member knows whether it lasts.
        self._needed = max(min(space.needed, int((1 - SMALL_SAVE_SHARE) * free_space(directory))), space.margin)

    @cached_property
    def _is_shared(self) -> bool:
        return takes_members_space(self._directory, self._member)

    @property
    def margin(self) -> int:
        """The bytes that a save must leave free."""
        return self._member.margin if self._is_shared else MIN_FREE_BYTES

    def fits(self, size: int) -> bool:
        """True if `make` would do nothing."""
        free = free_space(self._directory)
        self._needed = max(min(self._needed, free), self._member.margin)  # Other files may have appeared.
        left = free - size
        return left >= max(self._needed, MIN_FREE_BYTES) or left >= self._target()

    def _target(self) -> int:
        return self._needed if self._is_shared else MIN_FREE_BYTES

    def spare_size(self) -> int:
        return self._retention.spare_size(self._is_restorable) if self._retention and not self.is_paused else 0

    def most_bytes(self) -> int:
        """A size beyond which no file can fit, whatever `make` deletes."""
        return free_space(self._directory) + (self._retention.size() if self._retention else 0)

    def require(self, size: int) -> None:
        """Make space for a file of this size, or raise an error that `LACKS_SPACE` finds."""
        if missing := self.make(size):
            reason = "deleting old backups would not help, since the newest and the daily ones stay"
            if self.is_paused:
                reason = "deleting an old backup has freed nothing, as if a snapshot of the volume held its files"
            raise OSError(
                f"{self._directory} lacks {ceil(missing / (1 << 20))} MiB for the backup, which must leave "
                f"{self.margin >> 20} MiB of that disk free, and {reason}; make room, as with "
                "`ostraka backup retire --delete` for an old series, or give --backup-dir a larger disk"
            )

    def make(self, size: int) -> int:
        """Make space for a file of this size. Returns the bytes that it lacks, even with all allowed deletions."""
        return 0 if self.fits(size) else self._delete_for(size)

    def _delete_for(self, size: int) -> int:
        if self._retention:
            self._retention.look()
        spare = self.spare_size()
        left = free_space(self._directory) - size
        if left + spare < self.margin and self._retention and not self.is_paused:
            self._retention.unprotect(self.margin - left, self._is_restorable)
            spare = self.spare_size()
        if left + spare < self.margin:  # Even all of them would not help.
            left += spare
        elif spare:
            left += self._free(ceil(TRIAL_SHARE * min(self._target() - left, spare)))
            left += self._free(self._target() - left)
        if left < self._needed:  # The backups have given what they can.
            self._needed = self._member.margin
        return max(self.margin - left, 0)

    def yield_to_member(self) -> None:
        """Delete backups if the member lacks space that they take."""
        self._needed = self._member.needed
        free = free_space(self._directory)
        if free < self._needed and self.spare_size() > max(self._member.margin - free, 0) and self._is_shared:
            self._delete_for(0)

    def _free(self, size: int) -> int:
        """Delete backups of at least this size, if there are that many. Returns the bytes that this has freed."""
        if self._retention is None or self.is_paused or size <= 0:
            return 0
        delete = partial(self._retention.free_up, size, self._is_restorable)
        freed = freed_by(delete, self._directory, _readings(unused_space, self._directory))
        self.is_paused = freed is None
        return freed or 0
