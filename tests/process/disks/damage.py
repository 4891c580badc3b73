"""Damage to a data directory, and the log of the node that refuses it."""

from __future__ import annotations

import subprocess
from pathlib import Path

from ostraka.harness.cluster import MemberProcess

SEGMENT = "wal-0000000000000001"


def log_after_failure(node: MemberProcess) -> str:
    """The log of a node that must stop by itself with an error."""
    assert node.process is not None
    try:
        code = node.process.wait(60)
    except subprocess.TimeoutExpired:
        raise AssertionError(f"{node.name} goes on, though it should refuse.\n{node.log_tail()}") from None
    assert code > 0, f"{node.name} ended with {code}, which does not tell of a refusal.\n{node.log_tail()}"
    assert "Traceback" not in node.output(), node.log_tail()
    return node.output()


def bytes_of(directory: Path) -> dict[str, bytes]:
    """The contents of all files by name, except lock files. SQLite's also has an index, which each reader rebuilds."""
    files = (path for path in directory.rglob("*") if path.is_file() and path.name not in ("LOCK", "rows.sqlite-shm"))
    return {str(path): path.read_bytes() for path in files}


def flip(path: Path, *offsets: int) -> None:
    content = bytearray(path.read_bytes())
    for offset in offsets:
        content[offset] ^= 0x10
    path.write_bytes(content)


def make_unreadable(file: Path) -> None:
    """Make reads of the file fail with EIO, like a bad sector."""
    file.unlink()
    file.symlink_to("/proc/self/mem")
