"""The resources that a node has used: CPU, memory and syncs. And a description of the machine."""

from __future__ import annotations

import os
import platform
import re
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import psutil

from ostraka.harness.cluster import ClusterFailed, MemberProcess

MAX_BUSY_PERCENT = 10  # Of all cores, on a machine that is quiet enough for a benchmark.
MAX_IDLE_CPU_US = 50_000  # CPU time of an idle node in a second.
IDLE_INTERVAL = 0.2  # Seconds: a multiple of the heartbeat interval.
IDLE_WITHIN = 3600.0  # Seconds. Filling the index of a large table takes minutes.
# File systems in memory. Syncs cost nothing there, because all data are lost at power-off.
IN_MEMORY = ("tmpfs", "ramfs", "devtmpfs")
TICK_US = 1_000_000 // os.sysconf("SC_CLK_TCK")

WAL_SYNCS = "etcd_disk_wal_fsync_duration_seconds_count"
TABLE_COMMITS = "etcd_disk_backend_commit_duration_seconds_count"


@dataclass(frozen=True)
class Usage:
    """One node's totals since its start. The counts are None if the node doesn't report them."""

    wal_syncs: int | None
    table_commits: int | None
    rss_kib: int
    peak_rss_kib: int


def usage_of(nodes: Sequence[MemberProcess]) -> list[Usage]:
    return [Usage(*counts_of(node), *memory_of(node)) for node in nodes]


def node_cpu_us(node: MemberProcess) -> int:
    """The CPU time of the node's processes in microseconds, with those that have ended."""
    return family_cpu_us(node.process.pid)


def family_cpu_us(pid: int) -> int:
    """The CPU time of a process and its descendants in microseconds, with those that have ended."""
    return sum(map(cpu_us, family(pid))) + _stat_us(Path(f"/proc/{pid}/stat"), 16)


def counts_of(node: MemberProcess) -> tuple[int | None, int | None]:
    """The numbers of the node's log syncs and of its table commits."""
    try:
        text = node.fetch("/metrics", 5.0)[1]
    except OSError:
        return None, None
    return metric(text, WAL_SYNCS), metric(text, TABLE_COMMITS)


def memory_of(node: MemberProcess) -> tuple[int, int]:
    """The resident memory of the node's processes in KiB, now and at its peak."""
    sizes = [memory_kib(pid) for pid in family(node.process.pid)]
    return sum(now for now, _ in sizes), sum(peak for _, peak in sizes)


def metric(text: str, name: str) -> int | None:
    """The value of a counter without labels in Prometheus' text format."""
    match = re.search(rf"^{re.escape(name)} (\S+)$", text, re.MULTILINE)
    return None if match is None else int(float(match[1]))


def family(pid: int) -> list[int]:
    """The process and all its descendants."""
    members = [pid]
    for parent in members:  # The list grows during the loop.
        for task in Path(f"/proc/{parent}/task").glob("*/children"):
            members += [int(child) for child in task.read_text().split()]
    return members


def cpu_us(pid: int) -> int:
    """User and system time of all threads in microseconds. Unlike the times in /proc, it is not rounded to 10 ms."""
    clock = ~pid << 3 | 2  # The result of Linux's clock_getcpuclockid(3), which Python lacks.
    return time.clock_gettime_ns(clock) // 1000


def written_bytes(pid: int) -> int:
    """The bytes that the process has passed to write calls, for files and sockets.

    The kernel's `write_bytes` has only files. It counts a whole folio, up to megabytes, for each small synced write.
    """
    return int(re.findall(r"^wchar: (\d+)$", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)[0])


def disk_read_bytes(node: MemberProcess) -> int:
    """The bytes that the node's processes have read from the disk. Hits of the page cache are not counted."""
    return _sum_in_family(node, "io", "read_bytes")


def anonymous_bytes(node: MemberProcess) -> int:
    """The resident memory of the node's processes, without mapped files."""
    return _sum_in_family(node, "status", "RssAnon") * 1024


def _sum_in_family(node: MemberProcess, file: str, field: str) -> int:
    texts = "".join(Path(f"/proc/{pid}/{file}").read_text() for pid in family(node.process.pid))
    return sum(map(int, re.findall(rf"^{field}:\s+(\d+)", texts, re.MULTILINE)))


def main_thread_cpu_us(pid: int) -> int:
    """User and system time of the main thread in microseconds. In a member of Ostraka, it runs the event loop."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) // 1000


def _stat_us(stat: Path, field: int) -> int:
    """The sum of a user time and the system time after it. `field`: its number in proc_pid_stat(5)."""
    fields = stat.read_text().rpartition(")")[2].split()  # The second field is a name, which may contain spaces.
    return (int(fields[field - 3]) + int(fields[field - 2])) * TICK_US


def await_idle(nodes: Sequence[MemberProcess], seconds: float) -> None:
    """Wait until the nodes use almost no CPU time for this many seconds. Raises ClusterFailed after an hour."""
    give_up = time.monotonic() + IDLE_WITHIN
    while time.monotonic() < give_up:
        before = sum(map(node_cpu_us, nodes))
        time.sleep(seconds)
        if sum(map(node_cpu_us, nodes)) - before < MAX_IDLE_CPU_US * seconds * len(nodes):
            return
    raise ClusterFailed(f"the nodes were still busy {IDLE_WITHIN:.0f} s after their load had ended")


def idle_cpu_us_per_second(nodes: Sequence[MemberProcess]) -> list[float]:
    """Each idle node's CPU time in µs per second. The median of short intervals excludes occasional work."""
    intervals = []
    for _ in range(5):
        before = list(map(node_cpu_us, nodes))
        time.sleep(IDLE_INTERVAL)
        intervals.append([node_cpu_us(node) - began for node, began in zip(nodes, before, strict=True)])
    return [statistics.median(used) / IDLE_INTERVAL for used in zip(*intervals, strict=True)]


def memory_kib(pid: int) -> tuple[int, int]:
    """Resident memory of one process in KiB, now and at its peak."""
    text = Path(f"/proc/{pid}/status").read_text()
    now = re.search(r"^VmRSS:\s+(\d+) kB$", text, re.MULTILINE)
    peak = re.search(r"^VmHWM:\s+(\d+) kB$", text, re.MULTILINE)
    return (int(now[1]) if now else 0, int(peak[1]) if peak else 0)


@dataclass(frozen=True)
class Machine:
    cores: int
    processor: str
    kernel: str
    file_system: str
    sync_us: float
    load: float

    def __str__(self) -> str:
        return (
            f"{self.cores} cores ({self.processor}), Linux {self.kernel}, {self.file_system}; a 4 KiB append with"
            f" fdatasync takes {self.sync_us:.0f} µs (median of 200); load average before the start {self.load:.2f}"
        )


def describe_machine(directory: Path) -> Machine:
    match = re.search(r"^model name\s*:\s*(.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return Machine(
        cores=len(os.sched_getaffinity(0)),
        processor=match[1].strip() if match else platform.machine(),
        kernel=platform.release(),
        file_system=file_system(directory),
        sync_us=sync_latency_us(directory),
        load=os.getloadavg()[0],
    )


def is_machine_busy() -> bool:
    """Watch all cores for a second. The load average would not do: it stays high for minutes after a benchmark."""
    return psutil.cpu_percent(interval=1) > MAX_BUSY_PERCENT


def file_system(directory: Path) -> str:
    """The type of the file system that holds the directory: the one with the longest mount point above it."""
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    # Mount points have \040 instead of spaces. Later mounts cover earlier ones, so of equal ones the last counts.
    points = [(Path(fields[1].replace("\\040", " ")), fields[2]) for fields in mounts]
    above = [(len(point.parts), order, kind) for order, (point, kind) in enumerate(points) if holds(point, directory)]
    return max(above)[2]


def holds(mount: Path, directory: Path) -> bool:
    return directory.resolve().is_relative_to(mount)


def sync_latency_us(directory: Path, count: int = 200) -> float:
    """The median time in microseconds of an append of 4 KiB with its sync."""
    path = directory / "sync-latency"
    took = []
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o600)
    try:
        for _ in range(count):
            begin = time.perf_counter()
            os.write(file, bytes(4096))
            os.fdatasync(file)
            took.append((time.perf_counter() - begin) * 1e6)
    finally:
        os.close(file)
        path.unlink()
    return statistics.median(took)
