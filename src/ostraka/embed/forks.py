"""A forked child gives up the locks, ports, connections and files of its parent's members.

Otherwise a process pool would keep them after its parent was killed. No other worker could take over, and callers and
peers would wait at sockets that nobody reads.

The child searches its own descriptors. A list in the parent would miss connections that the event loop has just
accepted, and the files of RocksDB.

Evidence: tests/embed/test_forks.py.
"""

from __future__ import annotations

import os
import socket
import stat
import sys
import traceback
from collections.abc import Collection
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

from ostraka.client.connections.direct import uses_greenlets
from ostraka.errors import DirectoryInUse
from ostraka.server.connections.sockets import ALL_ADDRESSES, listening_addresses
from ostraka.storage.disk import LOCK
from ostraka.storage.log.wal import SEGMENT_NAME
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.text import escaping_logger
from ostraka.transport.peers.dialing import dialed

_inherited: Final[set[Path]] = set()  # The directories whose members were running when this process was forked.

log = escaping_logger("ostraka.server")


def release_members(directories: Collection[Path]) -> None:
    """Call this in a new child."""
    directories = [directory.resolve() for directory in directories]
    listening = listening_addresses()
    for descriptor, status in _open_descriptors().items():
        if stat.S_ISSOCK(status.st_mode):
            own, other = _addresses(descriptor)
            if _is_peer(other) or any(_is_served_at(address, own) for address in listening):
                _release(descriptor)
        elif stat.S_ISREG(status.st_mode):
            locked = [directory for directory in directories if _is_lock(status, directory)]
            _inherited.update(locked)
            if locked or _holds_data(descriptor, directories):
                _release(descriptor)


def refuse_inherited(directory: Path) -> None:
    """Raise DirectoryInUse if this process has a copy of the directory's open table, which lacks its threads."""
    if directory.resolve() in _inherited:
        raise DirectoryInUse(f"{directory} was in use when this process was forked; start its member in a new process")


def report_preloaded_greenlet() -> None:
    """Log an error if gunicorn's master runs a member under gevent. Call this in the parent of a fork.

    The member is a greenlet then, and the master waits in a queue that it has created before the patches. This is no
    refusal, since older masters wait in `select`, which lets the member run.
    """
    for frame, _ in traceback.walk_stack(sys._getframe()) if uses_greenlets() else ():
        is_arbiter = frame.f_globals.get("__name__") == "gunicorn.arbiter"
        # A worker has the frames of its master, too.
        if is_arbiter and getattr(frame.f_locals.get("self"), "pid", None) == os.getpid():
            log.error(
                "calls of Ostraka may all time out: gevent's patches have made the member a greenlet, and gunicorn's "
                "master can block it. Start gunicorn without --preload (preload_app)"
            )
            return


def _open_descriptors() -> dict[int, os.stat_result]:
    statuses = {}
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # The listing has had one, too.
            statuses[descriptor] = os.fstat(descriptor)
    return statuses


def _release(descriptor: int) -> None:
    """Replace it. If it were closed, its owner could later close another file with the same number."""
    with open(os.devnull, "r+b", buffering=0) as nothing:
        os.dup2(nothing.fileno(), descriptor, inheritable=False)


def _addresses(descriptor: int) -> tuple[Any, Any]:
    """The own and the other address of a stream socket; None for one that it lacks."""
    own = other = None
    timeout = socket.getdefaulttimeout()
    # A timeout would make the socket non-blocking, also for the parent. So would gevent's `socket.socket`.
    socket.setdefaulttimeout(None)
    with suppress(OSError), closing(socket.SocketType(fileno=os.dup(descriptor))) as copy:
        if copy.type == socket.SOCK_STREAM:
            own = copy.getsockname()
            other = copy.getpeername()
    socket.setdefaulttimeout(timeout)
    return own, other


def _is_peer(other: Any) -> bool:
    return (other[:2] if isinstance(other, tuple) else other) in dialed


def _is_served_at(listening: Any, own: Any) -> bool:
    """True for the own address of a listening socket, and of each connection that it has accepted."""
    if isinstance(listening, tuple) and isinstance(own, tuple) and listening[0] in ALL_ADDRESSES:
        return bool(own[1] == listening[1])
    return bool(own == listening)


def _is_lock(status: os.stat_result, directory: Path) -> bool:
    with suppress(OSError):
        return os.path.samestat(status, (directory / LOCK).stat())
    return False


def _holds_data(descriptor: int, directories: Collection[Path]) -> bool:
    """True for a file of the log or the table, whose space a deletion must free. Only Linux tells the path."""
    with suppress(OSError):
        path = Path(f"/dev/fd/{descriptor}").readlink()
        is_segment = path.parent in directories and SEGMENT_NAME.match(path.name) is not None
        return is_segment or any(path.is_relative_to(directory / STORE_DIRECTORY) for directory in directories)
    return False
