"""The room for regular backups in a directory. Older ones yield to the member whose free space they take.

Device numbers don't tell which directories share their free space: btrfs subvolumes, ZFS datasets and a container's
layers each have their own. So it is measured. Leaving the member's room in every directory would need no measurement,
but a small volume for backups would then keep only one.

Evidence: tests/clusters/test_shared_space.py.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final

from ostraka.backup.keeping.retention import Retention
from ostraka.backup.whole.manifest import Manifest
from ostraka.backup.whole.schedule import MemberSpace

MIN_FREE_BYTES = 1 << 20  # The room for manifests and markers, on a disk without a member's data.
MIN_GAIN: Final = 0.25  # The part by which backups must enlarge a member's room, if they can't give all that it needs.
TOLERANCE_BYTES: Final = 128 << 10  # Two readings of one free space may differ by this much.
PROBE_BYTES: Final = 4 * TOLERANCE_BYTES  # The size of the file that shows whether two free spaces fall together.
ACCOUNTING_TIME = 40.0  # Seconds within which a file system reports a change. btrfs may take 30, and ZFS 5.
POLL_INTERVAL: Final = 0.1  # Seconds.


def free_space(directory: Path) -> int:
    return shutil.disk_usage(directory).free


def reports_same_space(directory: Path, space: MemberSpace) -> bool:
    """True if one of the member's directories has as much free space as this one. That may be chance."""
    for other in map(Path, space.directories):
        # The member writes meanwhile, so its figure is read before and after.
        before, free, after = free_space(other), free_space(directory), free_space(other)
        if min(before, after) - TOLERANCE_BYTES <= free <= max(before, after) + TOLERANCE_BYTES:
            return True
    return False


def takes_members_space(directory: Path, space: MemberSpace) -> bool:
    """True if a file in this directory takes free space from the member."""
    if not reports_same_space(directory, space):
        return False
    before = free_space(directory)
    with suppress(OSError), tempfile.TemporaryFile(dir=directory) as probe:
        probe.write(os.urandom(PROBE_BYTES))  # The file system may compress.
        probe.flush()
        os.fsync(probe.fileno())
        _await_change(directory, before, PROBE_BYTES)
        return reports_same_space(directory, space)
    return reports_same_space(directory, space)  # It is full. A disk of its own would hardly be full at the same time.


def _await_change(directory: Path, before: int, size: int) -> None:
    """Wait until the free space shows that this number of bytes was written or deleted, or a larger change hides it."""
    deadline = time.monotonic() + ACCOUNTING_TIME
    while abs(free_space(directory) - before) < size // 2 and time.monotonic() < deadline:
        time.sleep(POLL_INTERVAL)


def bytes_to_free(free: int, spare: int, space: MemberSpace) -> int:
    """The bytes of backups that go. `spare`: those that may go, which are all but the newest."""
    if free + spare < space.margin:  # Even all of them would not help.
        return 0
    if free + spare >= space.needed:
        return max(space.needed - free, 0)
    # A week of small backups must not go for a member that lacks a thousand times their size.
    if spare >= MIN_GAIN * max(free - space.margin, space.margin):
        return spare
    return max(space.margin - free, 0)


class BackupRoom:
    """The room in one directory, during one save or one thinning. Each method raises OSError."""

    def __init__(
        self, directory: Path, space: MemberSpace, retention: Retention | None, is_whole: Callable[[Manifest], bool]
    ) -> None:
        """`retention`: None if the backups are not in this directory, so that their deletion frees nothing."""
        self.deleted = 0  # The number of backups.
        self._directory: Final = directory
        self._member: Final = space
        self._retention: Final = retention
        self._is_whole: Final = is_whole
        self._needed = max(space.needed, space.margin)  # Only the margin, once the backups have given what they can.

    @cached_property
    def _is_shared(self) -> bool:
        return takes_members_space(self._directory, self._member)

    @property
    def margin(self) -> int:
        """The bytes that a save must leave free."""
        return self._member.margin if self._is_shared else MIN_FREE_BYTES

    def fits(self, size: int) -> bool:
        """True if `make` would do nothing."""
        left = free_space(self._directory) - size
        return left >= max(self._needed, MIN_FREE_BYTES) or left >= self._limits().needed

    def spare_size(self) -> int:
        return self._retention.spare_size(self._is_whole) if self._retention else 0

    def make(self, size: int) -> int:
        """Make room for a file of this size. Returns the bytes that it still lacks."""
        if self.fits(size):
            return 0
        if self._retention:
            self._retention.look()
        spare, limits = self.spare_size(), self._limits()
        left = free_space(self._directory) - size
        freed = bytes_to_free(left, spare, limits)
        self._delete(freed)
        if left + freed < limits.needed:
            self._needed = self._member.margin
        return max(limits.margin - left - freed, 0)

    def yield_to_member(self) -> None:
        """Delete backups if the member lacks room that they take."""
        if free_space(self._directory) >= self._needed:
            return
        spare = self.spare_size()
        if not bytes_to_free(free_space(self._directory), spare, self._member):  # This spares the probe.
            self._needed = self._member.margin
        elif self._is_shared:
            self.make(0)

    def _limits(self) -> MemberSpace:
        return MemberSpace((), self.margin, self._needed if self._is_shared else self.margin)

    def _delete(self, size: int) -> None:
        if self._retention and size:
            before = free_space(self._directory)
            self.deleted += self._retention.make_room(size, self._is_whole)
            _await_change(self._directory, before, size)  # Or the next check would delete more for the same lack.
