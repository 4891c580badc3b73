"""A simulated disk. A crash may lose any part of the data that was not synced.

Follows:  the contract of `storage.disk`, and the crash model of ALICE (Pillai et al., OSDI '14): after a crash, any
          subset of the unsynced sectors, and of the unsynced changes of file names, may be on the disk. After a failed
          sync, the data stays in the kernel's cache, marked as written (Rebello et al., ATC '20): processes can read
          it, but no later sync writes it to the disk.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ostraka.model.ids import MILLISECOND, Duration, Rng, roll
from ostraka.storage.disk import Done, Failed, Loaded

SECTOR: Final = 512  # Size of a disk sector in bytes.
SYNC_TIME: Final[Duration] = MILLISECOND // 4  # Minimum duration of a sync without faults.
READ_TIME: Final[Duration] = MILLISECOND // 10  # Minimum duration of a read.


class DiskOwner(Protocol):
    """The interface of a simulated disk to its computer."""

    def effect(self, name: str) -> None:
        """Count an effect of the process. Raises `Crashed` if the process crashes before this effect."""

    def after(self, delay: Duration, callback: Callable[[], None]) -> None:
        """Run the callback in a turn of the running process, after `delay`."""

    def count(self, event: str) -> None:
        """Count this event for the report of the run."""


class DiskFaults:
    """The current faults of one simulated disk. The classes in `simulation.faults` set them."""

    def __init__(self) -> None:
        self.torn = False  # True: a random part of the unsynced data survives a crash. False: none survives.
        self.latency: Duration = SYNC_TIME  # Minimum duration of a sync. The maximum is twice this value.
        self.added_latency: Duration = 0  # The same for each sync.
        self.stall_permille = 0
        self.stall: Duration = 0
        self.failing_permille = 0
        self.full = False  # True: every write that makes a file longer fails.


Operation = Callable[[dict[str, "Inode"]], None]
"""A change of the directory: it creates, renames or removes a file."""


class Inode:
    """The content of a file, independent of its name. It has durable, readable and unsynced bytes."""

    def __init__(self, size: int) -> None:
        self.size: Final = size  # Preallocated bytes. After a crash, the file may have extra zeros up to this size.
        self.durable = b""
        self.content = b""  # Bytes in the kernel's cache. They differ from `durable` after a failed sync or a crash.
        self.pending = bytearray()
        self.end = 0  # Offset at which `pending` will be written. In a reused file, earlier content follows.
        self.unreadable_sectors: set[int] = set()  # A sector is readable again after it is overwritten.
        # True: the kernel's cache has data that a failed sync did not write, marked as written.
        self.sync_failed = False

    def end_after_sync(self) -> int:
        """Offset behind the appended data after a successful sync."""
        return self.end + len(self.pending)

    def make_durable(self, end: int) -> None:
        """Write the appended data up to offset `end` to the disk."""
        if self.unreadable_sectors:
            self.unreadable_sectors = {
                sector for sector in self.unreadable_sectors if not self.end <= sector * SECTOR < end
            }
        self.write_to_cache(end)
        self.durable = self.content

    def write_to_cache(self, end: int) -> None:
        """Write the appended data up to offset `end` to the kernel's cache."""
        size = end - self.end
        self.content = self.content[: self.end] + self.pending[:size] + self.content[end:]
        self.end = end
        del self.pending[:size]


class SimulatedDisk:
    """The disk of one simulated computer. It survives crashes. Implements `storage.disk.Disk`."""

    def __init__(self, computer: DiskOwner, rng: Rng) -> None:
        self.faults: Final = DiskFaults()
        self._computer: Final = computer
        self._rng: Final = rng
        self._names: dict[str, Inode] = {}  # Files by name, as the running process sees them.
        self._durable_names: dict[str, Inode] = {}
        # Operations of earlier processes that are only in the kernel's cache.
        self._cached_operations: list[Operation] = []
        self._pending: list[Operation] = []  # Operations since the last sync of the directory.
        self._sync_failed = False  # True: the kernel has marked the directory as written after a failed sync.
        self._failure: OSError | None = None
        # Syncs that wait until `resume` is called. None: the disk is not stalled.
        self._stalled: list[Callable[[], None]] | None = None

    def create(self, name: str, size: int = 0, reuse: bool = False) -> SimulatedFile:
        self._computer.effect(f"create {name}")
        inode = self._names[name] if reuse and name in self._names else Inode(size)
        inode.end = 0
        inode.pending.clear()
        self._change(lambda names: names.__setitem__(name, inode))
        return SimulatedFile(self, name, inode)

    def reopen(self, name: str, end: int, size: int) -> SimulatedFile:
        self._computer.effect(f"reopen {name}")
        self._computer.count("a sealed log continued")
        inode = self._existing(name)
        inode.end = end
        inode.pending.clear()
        return SimulatedFile(self, name, inode)

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        self._computer.effect(f"read {name}")
        assert not self._pending, f"{name} was read before a change of the directory was synced"
        return self._readable(name, offset, size if size >= 0 else 1 << 40)

    def load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        self._computer.effect(f"load {name} {offset}")
        self._computer.after(READ_TIME + roll(self._rng, READ_TIME), partial(self._load, name, offset, size, done))

    def _load(self, name: str, offset: int, size: int, done: Loaded) -> None:
        try:
            data = self._readable(name, offset, size)
        except OSError as failure:
            done(b"", failure)
        else:
            self._computer.count("entries loaded from the log")
            if name.startswith("wal.retained-"):
                self._computer.count("entries loaded from a retained segment")
            done(data, None)

    def _readable(self, name: str, offset: int, size: int) -> bytes:
        inode = self._existing(name)
        if any(
            offset < (sector + 1) * SECTOR and sector * SECTOR < offset + size for sector in inode.unreadable_sectors
        ):
            self._computer.count("a sector that can't be read")
            raise OSError(errno.EIO, os.strerror(errno.EIO), name)
        return inode.content[offset : offset + size]

    def names(self) -> list[str]:
        self._computer.effect("names")
        assert not self._pending, "files were listed before a change of the directory was synced"
        return sorted(self._names)

    def overwrite(self, name: str, data: bytes, failed: Failed) -> None:
        """The data is durable at once, so it overtakes all syncs that are under way."""
        if self.faults.full and name not in self._names:
            self._computer.after(SYNC_TIME, partial(failed, OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))))
            return
        inode = self._names[name] = self._durable_names[name] = Inode(0)
        inode.durable = inode.content = data

    def rename(self, old: str, new: str) -> None:
        self._computer.effect(f"rename {old} {new}")
        self._change(partial(_rename, old, new, self._existing(old)))

    def remove(self, name: str) -> None:
        self._computer.effect(f"remove {name}")
        self._existing(name)
        self._change(partial(_remove, name))

    def sync_dir(self, done: Done, point: str) -> None:
        self._computer.effect(f"sync_dir {point}")
        count = len(self._pending)
        self.perform(partial(self._sync_names, count), done)

    def flush_dir(self, point: str) -> None:
        self._computer.effect(f"flush_dir {point}")
        self._sync_names(len(self._pending))
        self._computer.effect(f"flushed_dir {point}")

    def close(self) -> None:
        """Close the disk. Unsynced data is lost as in a crash."""

    # Damage to stored data. The classes in `simulation.faults` call these methods.

    def durable_names(self, prefix: str) -> list[str]:
        """The sorted names of all files that survive any crash and have this prefix."""
        return sorted(name for name in self._durable_names if name.startswith(prefix))

    def durable(self, name: str) -> bytes:
        """The bytes of a file that survive any crash."""
        return self._durable_names[name].durable

    def image(self) -> dict[str, tuple[int, bytes]]:
        """An image of the disk: the preallocated size and the durable bytes of each file."""
        return {name: (inode.size, inode.durable) for name, inode in sorted(self._durable_names.items())}

    def restore(self, image: dict[str, tuple[int, bytes]]) -> None:
        """Replace the content of the disk by an earlier image. No process may be running."""
        self._names = {}
        for name, (size, data) in image.items():
            inode = self._names[name] = Inode(size)
            inode.durable = inode.content = data
        self._durable_names = dict(self._names)
        self._cached_operations, self._pending = [], []

    def flip_bits(self, name: str, at: int, bits: int) -> None:
        """Flip bits of one byte. The damage is detected only when the file is read."""
        self._overwrite(name, at, bytes([self.durable(name)[at] ^ bits]))

    def make_unreadable(self, name: str, at: int) -> None:
        """Make the sector at this offset unreadable."""
        self._durable_names[name].unreadable_sectors.add(at // SECTOR)

    def misdirect(self, source: tuple[str, int], target: tuple[str, int], clear_source: bool) -> bool:
        """Simulate a misdirected write: copy the sector at `source` to `target`.

        With `clear_source`, the sector at `source` is then filled with zeros. Returns False, and writes nothing, if the
        bytes at `target` would not change.
        """
        (name, offset), (target_name, target_offset) = source, target
        sector = self.durable(name)[offset : offset + SECTOR]
        overwritten = self.durable(target_name)[target_offset : target_offset + SECTOR]
        if overwritten == sector[: len(overwritten)]:
            return False
        self._overwrite(target_name, target_offset, sector)
        if clear_source:
            self._overwrite(name, offset, bytes(SECTOR))
        return True

    def _overwrite(self, name: str, at: int, data: bytes) -> None:
        """Overwrite durable bytes. The file does not grow."""
        inode = self._durable_names[name]
        inode.durable = _overwritten(inode.durable, at, data)
        inode.content = _overwritten(inode.content, at, data)

    def effect(self, name: str) -> None:
        self._computer.effect(name)

    def perform(self, job: Callable[[], None], done: Done) -> None:
        """Run `job` after the duration of a sync, and pass its error to `done`. A crash cancels the job."""
        faults = self.faults
        delay = faults.added_latency + faults.latency + roll(self._rng, faults.latency)
        if faults.stall_permille and roll(self._rng, 1000) < faults.stall_permille:
            delay += roll(self._rng, faults.stall)
            self._computer.count("a stalled sync")
        if self._stalled is not None:
            self._stalled.append(partial(self._computer.after, delay, partial(self._finish, job, done)))
        else:
            self._computer.after(delay, partial(self._finish, job, done))

    def stall(self) -> None:
        """Stall the disk: syncs that are requested from now on wait until `resume` is called."""
        if self._stalled is None:
            self._stalled = []

    def resume(self) -> None:
        """End the stall, and run the syncs that wait."""
        stalled, self._stalled = self._stalled, None
        for begin in stalled or ():
            begin()

    def draw_error(self, grows: bool = False) -> OSError | None:
        """Draw a random I/O error for a write. Returns None if the write succeeds.

        `grows` is True if the write makes the file longer. On a full disk, such a write always fails.
        """
        if grows and self.faults.full:
            self._computer.count("a write to a full disk")
            return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        permille = self.faults.failing_permille
        if permille and roll(self._rng, 1000) < permille:
            self._computer.count("a failed sync")
            return OSError(errno.EIO, os.strerror(errno.EIO))
        return None

    def crash(self) -> None:
        """Simulate a crash of the process or the computer. All synced data survives, and a part of the unsynced data.

        The part is random. Sometimes it is only in the kernel's cache: processes can read it, but another crash may
        lose it.
        """
        if self._stalled is not None:
            self._stalled = []  # The disk is still stalled when the next process starts.
        survived = self._cached_operations + self._pending
        if not self._sync_failed or self._rng.getrandbits(1):
            if not self.faults.torn:
                survived = []
            survived = [operation for operation in survived if self._rng.getrandbits(1)]
        self._names = dict(self._durable_names)
        for operation in survived:
            operation(self._names)
        self._pending.clear()
        self._cached_operations = survived
        if self._rng.getrandbits(1):
            self._durable_names = dict(self._names)
            self._cached_operations = []
        inodes = [names[name] for names in (self._durable_names, self._names) for name in sorted(names)]
        # Each inode is visited once, in a deterministic order.
        for inode in {id(inode): inode for inode in inodes}.values():
            self._crash(inode)
        self._failure = None

    def _crash(self, inode: Inode) -> None:
        if not inode.pending and inode.content == inode.durable:
            return
        if inode.sync_failed and self._rng.getrandbits(1):
            self._computer.count("a cache with unwritten data of a failed sync")
            inode.pending.clear()
            return
        inode.sync_failed = False
        inode.content = self._torn(inode) if self.faults.torn else inode.durable
        if self.faults.torn and len(inode.content) < inode.size and self._rng.getrandbits(1):
            zeros_end = min(inode.size, -(-len(inode.content) // SECTOR) * SECTOR + SECTOR * roll(self._rng, 8))
            inode.content += bytes(max(0, zeros_end - len(inode.content)))
        if self._rng.getrandbits(1):
            inode.durable = inode.content
        inode.pending.clear()

    def _torn(self, inode: Inode) -> bytes:
        """The content after a torn write. Each unsynced sector has its old or its new data, and gaps are zeros."""
        end = inode.end_after_sync()
        if inode.pending and inode.end < len(inode.durable):
            self._computer.count("a torn write over old content")
        old, new = inode.durable, inode.content[: inode.end] + bytes(inode.pending) + inode.content[end:]
        # Style 0: no new sector was written; 1: all of them; 2: the first ones; 3: a random subset.
        style = (0, 1, 2, 2, 2, 3, 3, 3)[roll(self._rng, 8)]
        if style < 2:
            return (old, new)[style]
        image = bytearray(old)
        changed = [at for at in range(0, len(new), SECTOR) if old[at : at + SECTOR] != new[at : at + SECTOR]]
        if style == 2:
            changed = changed[: roll(self._rng, len(changed) + 1)]
        for start in changed:
            if style == 2 or self._rng.getrandbits(1):
                sector = new[start : start + SECTOR]
                image.extend(bytes(max(0, start + len(sector) - len(image))))
                image[start : start + len(sector)] = sector
        return bytes(image)

    def _existing(self, name: str) -> Inode:
        if name not in self._names:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
        return self._names[name]

    def _change(self, operation: Operation) -> None:
        operation(self._names)
        self._pending.append(operation)

    def _sync_names(self, count: int) -> None:
        self._failure = self._failure or self.draw_error()
        if self._failure is not None:
            self._sync_failed = True
            raise self._failure
        if self._sync_failed and not count:
            return
        self._sync_failed = False
        for operation in self._cached_operations + self._pending[:count]:
            operation(self._durable_names)
        self._cached_operations.clear()
        del self._pending[:count]

    def _finish(self, job: Callable[[], None], done: Done) -> None:
        try:
            job()
        except OSError as failure:
            done(failure)
        else:
            done(None)


class SimulatedFile:
    """A file on a simulated disk. Implements `storage.disk.File`."""

    def __init__(self, disk: SimulatedDisk, name: str, inode: Inode) -> None:
        self._disk: Final = disk
        self._name: Final = name
        self._inode: Final = inode
        self._busy = False
        self._closed = False
        self._failure: OSError | None = None

    def append(self, data: bytes) -> None:
        self._disk.effect(f"append {self._name} {len(data)}")
        self._inode.pending += data

    def sync(self, done: Done, point: str) -> None:
        self._disk.effect(f"sync {self._name} {point}")
        assert not self._busy and not self._closed, f"{self._name}: sync during another sync, or after close"
        self._busy = True
        self._disk.perform(partial(self._make_durable, self._inode.end_after_sync()), partial(self._synced, done))

    def flush(self, point: str) -> None:
        self._disk.effect(f"flush {self._name} {point}")
        assert not self._busy and not self._closed, f"{self._name}: flush during a sync, or after close"
        self._make_durable(self._inode.end_after_sync())
        self._disk.effect(f"flushed {self._name} {point}")

    def close(self) -> None:
        self._closed = True

    def _make_durable(self, end: int) -> None:
        self._failure = self._failure or self._disk.draw_error(grows=end > len(self._inode.content))
        if self._failure is not None:
            if self._failure.errno == errno.EIO:
                self._inode.write_to_cache(end)
                self._inode.sync_failed = True
            raise self._failure
        self._inode.make_durable(end)

    def _synced(self, done: Done, failure: OSError | None) -> None:
        self._busy = False
        done(failure)


def _overwritten(content: bytes, at: int, data: bytes) -> bytes:
    return (content[:at] + data + content[at + len(data) :])[: len(content)]


def _remove(name: str, names: dict[str, Inode]) -> None:
    names.pop(name, None)


def _rename(old: str, new: str, inode: Inode, names: dict[str, Inode]) -> None:
    """Rename a file. This works even if the crash has lost the creation of the file under its old name."""
    names[new] = inode
    if names.get(old) is inode:
        del names[old]
