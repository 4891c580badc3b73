"""The cores and the memory of this process, and the limits that follow them. Limits of containers need cgroup v2."""

from __future__ import annotations

import mmap
import os
from pathlib import Path
from typing import Final

from ostraka.system.resources import physical_memory_bytes

CGROUP: Final = Path("/sys/fs/cgroup")  # In a container, this is the container's own group.
OWN_CGROUP: Final = Path("/proc/self/cgroup")
DEFAULT_CACHE_BYTES: Final = 64 << 20
MIN_CACHE_BYTES: Final = 16 << 20
MAX_CACHE_BYTES: Final = 1 << 30
MIN_ROW_CACHE_SCALE: Final = 0.5
MAX_ROW_CACHE_SCALE: Final = 4.0  # Half of a cache is freed in one turn, which must stay short.
MIN_THREADS: Final = 2  # One for flushes, and one for compactions.
MAX_THREADS: Final = 6
MIN_CONNECTIONS: Final = 4096  # Only a lack of open files lowers the limit of client connections below this.
CONNECTION_BYTES: Final = 48 << 10  # The memory of a connection with a watch over HTTP. One for gRPC needs less.
RESERVED_FILES: Final = 640  # Open files for the table (512 at most), the log and the peers.


def block_cache_bytes(cgroup: Path = CGROUP) -> int:
    """A sixteenth of the container's memory limit. Without a limit, the memory may belong to other programs."""
    limits = _memory_limits(cgroup)
    return min(max(min(limits) // 16, MIN_CACHE_BYTES), MAX_CACHE_BYTES) if limits else DEFAULT_CACHE_BYTES


def row_cache_scale(memory: int) -> float:
    """The factor for the caches of rows, whose sizes are chosen for a process with 1 GiB of memory."""
    return min(max(memory / (1 << 30), MIN_ROW_CACHE_SCALE), MAX_ROW_CACHE_SCALE)


def background_threads(cgroup: Path = CGROUP) -> int:
    """Half of the cores that this process may use."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for quota, period in _limits(cgroup, "cpu.max"):
        cores = min(cores, quota // period)
    return min(max(cores // 2, MIN_THREADS), MAX_THREADS)


def memory_bytes(cgroup: Path = CGROUP) -> int:
    """The memory of the machine, or the container's limit."""
    return min([physical_memory_bytes(), *_memory_limits(cgroup)])


def resident_bytes() -> int | None:
    """The memory of this process. None on other systems than Linux."""
    pages = _read_numbers(Path("/proc/self/statm"))
    return pages[1] * mmap.PAGESIZE if pages else None


def _memory_limits(cgroup: Path) -> list[int]:
    return [numbers[0] for numbers in _limits(cgroup, "memory.max")]


def _limits(cgroup: Path, name: str) -> list[list[int]]:
    """The limits in the files with this name: of this process's group, such as a systemd unit, and of all above it."""
    own = _own_group()
    limits = [_read_numbers(cgroup / group / name) for group in (own, *own.parents)]
    return [numbers for numbers in limits if numbers]


def _own_group() -> Path:
    """The group of this process, relative to `CGROUP`."""
    try:
        lines = os.fsdecode(OWN_CGROUP.read_bytes()).splitlines()
    except OSError:
        return Path()
    return next((Path(line.removeprefix("0::/")) for line in lines if line.startswith("0::/")), Path())


def _read_numbers(path: Path) -> list[int]:
    """The numbers in a file of the kernel. Empty if the file is missing, or says `max`."""
    try:
        return [int(word) for word in path.read_text().split()]
    except (OSError, ValueError):
        return []


def connections_allowed(files: int, memory: int, forwards: bool = False) -> int:
    """The most client connections for a limit of open files, and for half of these bytes of memory.

    `forwards`: each may need a second connection, to a member.
    """
    free = files - reserved_files(files)
    by_files = free * 9 // 10 // (2 if forwards else 1)  # The rest is for connections that are being refused.
    return min(free, max(MIN_CONNECTIONS, min(by_files, memory // 2 // CONNECTION_BYTES)))


def reserved_files(files: int) -> int:
    """The open files that are reserved for the table, the log and the peers."""
    return min(RESERVED_FILES, files // 2)
