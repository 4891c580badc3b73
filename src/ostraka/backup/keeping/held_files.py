"""Backups whose deletion frees no space, since hard links or a file system's snapshot hold their files.

Only an attempt reveals a snapshot. Its result must reach all members and the processes of their saves, or each would
delete more backups. So it is a marker in the directory. The marker is empty, since the disk may be full.

Evidence: tests/backup/test_daily_backups.py.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ostraka.system.files import PRIVATE

EVICTION_PAUSE: Final = 3600  # Seconds. Other writes may hide the return of the space, so a pause must also expire.
MIN_FREED_SHARE: Final = 0.125  # The part of the deleted bytes that must return. The file system may compress.
_MARKER: Final = re.compile(r"eviction-paused-at-(\d+)-until-(\d+)-free")


def has_hard_links(file: Path) -> bool:
    try:
        return file.stat().st_nlink > 1
    except FileNotFoundError:
        return False


def unused_space(directory: Path) -> int:
    """The free space with root's reserve. Once root has used that, a deletion adds nothing to the free space.

    The used space alone would mislead on ZFS: it falls with the volume's size although a snapshot holds the files.
    """
    usage = shutil.disk_usage(directory)
    return usage.total - usage.used


def freed_by(delete: Callable[[], int], directory: Path, readings: Iterable[int]) -> int | None:
    """Run a deletion, which returns its bytes, and wait until the `readings` of the `unused_space` show it.

    If they never do, this returns None, and pauses the eviction until the space is back. Raises OSError.
    """
    lowest = unused_space(directory)
    size = delete()
    expected = int(MIN_FREED_SHARE * size)
    for free in readings:
        lowest = min(lowest, free)  # Others may write until the file system reports the deletion.
        if free >= lowest + expected:
            return size
    with suppress(OSError):
        (directory / f"eviction-paused-at-{int(time.time())}-until-{lowest + expected}-free").touch(PRIVATE)
    return None


def check_pause(directory: Path, names: Iterable[str]) -> bool:
    """True if one of these files marks a pause. Deletes the markers of those that have ended. Raises OSError."""
    for marker in filter(None, map(_MARKER.fullmatch, names)):
        since, until_free = map(int, marker.groups())
        if abs(time.time() - since) < EVICTION_PAUSE and unused_space(directory) < until_free:
            return True
        with suppress(OSError):
            (directory / marker.string).unlink()
    return False
