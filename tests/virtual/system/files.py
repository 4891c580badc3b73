"""Files are real. Their syncs take virtual time, and a process that ends loses its locks and RocksDB's memory."""

import builtins
import errno
import fcntl
import io
import os
import re
import shutil
from contextlib import suppress
from glob import glob
from pathlib import Path
from time import sleep as really_sleep

import rocksdict
from rocksdict import Rdict

from .machines import wall_clock_ns
from .replacements import redirected, replace, replaces
from .sockets import Socket, as_file, failure, socket_pair

BLOCK_BYTES = 4096
HIDDEN = ("/proc/self/statm", "/sys/fs/cgroup/")  # They describe the real process.


@replaces(os, "fsync", "fdatasync")
def sync(world, file):
    now = wall_clock_ns(world)
    with suppress(PermissionError):  # A directory of another user.
        os.utime(file if isinstance(file, int) else file.fileno(), ns=(now, now))
    wait_for_disk(world, world.process.random.uniform(0.5, 1.5))


def wait_for_disk(world, syncs):
    if seconds := world.process.machine.sync_time * syncs:
        world.sleep(seconds)


@replaces(os, "pwritev")
def write_and_sync(world, descriptor, pieces, offset, flags=0):
    written = write_and_sync.real(descriptor, pieces, offset)
    if flags:
        sync(world, descriptor)
    return written


@replaces(os, "posix_fallocate")
def allocate(world, descriptor, offset, size):
    os.ftruncate(descriptor, max(offset + size, os.fstat(descriptor).st_size))


@replaces(os, "statvfs")
def disk_space(world, path):
    os.stat(path)  # It may be missing.
    machine, files = world.process.machine, 10**6
    volume = next((each for each in machine.volumes if each.has(path)), None)
    blocks = (volume.size if volume else machine.disk_bytes) // BLOCK_BYTES
    free = (volume.free() if volume else machine.free_bytes) // BLOCK_BYTES
    return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, blocks, free, free, files, files, files, 0, 255))


@replaces(builtins, "open")
@replaces(io, "open")
def open_file(world, file, mode="r", *arguments, **named):
    if isinstance(file, int) and file in world.process.endpoints:
        return as_file(Socket(fileno=file), mode)
    if isinstance(file, str | Path) and str(file).startswith(HIDDEN):
        raise failure(errno.ENOENT)
    opened = open_file.real(file, mode, *arguments, **named)
    world.descriptors.discard(opened.fileno())  # The object closes it.
    if world.process is not world.main.process:
        world.files.add(opened)
    return opened


@replaces(os.path, "isfile")
def is_file(world, path):
    folder, _, name = str(path).rpartition("/")
    return False if folder == "/dev/fd" and int(name) in world.process.endpoints else NotImplemented


@replaces(os, "open")
def open_descriptor(world, *arguments, **named):
    descriptor = open_descriptor.real(*arguments, **named)
    if world.process is not world.main.process:
        world.descriptors.add(descriptor)
    return descriptor


@replaces(os, "close")
def close(world, descriptor):
    world.descriptors.discard(descriptor)
    return world.process.close(descriptor) if descriptor in world.process.endpoints else NotImplemented


@replaces(os, "pipe")
def pipe(world):
    return tuple(each.detach() for each in socket_pair(world))


@replaces(os, "dup")
def duplicate(world, descriptor):
    endpoint = world.process.endpoints.get(descriptor)
    return world.process.open(endpoint) if endpoint else NotImplemented


@replaces(os, "read")
def read(world, descriptor, size):
    return Socket(fileno=descriptor).recv(size) if descriptor in world.process.endpoints else NotImplemented


@replaces(fcntl, "flock")
def lock(world, file, operation):
    while True:
        try:
            lock.real(file, operation | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
            world.sleep(0.001)
    world.file_locks[file if isinstance(file, int) else file.fileno()] = world.process


def unlock_files(world, process):
    for descriptor in [each for each, owner in world.file_locks.items() if owner is process]:
        del world.file_locks[descriptor]
        with suppress(OSError):  # It was closed.
            lock.real(descriptor, fcntl.LOCK_UN)


class Database:
    """An open RocksDB. It flushes when it is closed, but a killed process must not flush.

    So RocksDB knows its directory only by a link. After a kill, that path leads to a directory that nobody reads.
    """

    def __init__(self, world, path, options, **named):
        self._directory = Path(path).absolute()
        self._directory.mkdir(parents=True, exist_ok=True)
        self._link = world.scratch / str(next(world.numbers))
        self._link.symlink_to(self._directory)
        options.set_db_log_dir(str(world.scratch))  # This log has real times, so the directory's size would vary.
        self.handle = Rdict(str(self._link), options, **named)
        finish_compactions(self.handle)

    def abandon(self):
        try:
            finish_compactions(self.handle)
        except rocksdict.DbClosedError:
            return
        self._link.unlink()
        self._link.mkdir()
        for file in filter(Path.is_file, list(self._directory.glob("*"))):
            moved = shutil.move(file, self._link)  # RocksDB may still write to the files that it has open.
            shutil.copy2(moved, file)
        # RocksDB flushes when it closes, so do that flush now. After the world has ended, the directory is deleted, and
        # the flush would wait for ever.
        self.handle.cancel_all_background(True)


@replaces(rocksdict.AccessType, "read_only")
def read_only(world, *arguments):
    """Remember this mode, since it can't be told from the others."""
    world.process.read_only_mode = read_only.real(*arguments)
    return world.process.read_only_mode


def open_database(world, path, *arguments, **named):
    if world.process.read_only_mode in named.values():
        return NotImplemented
    database = Database(world, path, *arguments, **named)
    world.process.at_exit.append(database.abandon)
    return database.handle


def finish_compactions(database):
    """Wait for RocksDB's threads, which are real, while the virtual time stands still."""
    counters = "rocksdb.num-running-flushes", "rocksdb.num-running-compactions"
    while is_rocksdb_awake() or any(map(database.property_int_value, counters)):
        really_sleep(0.001)


def is_rocksdb_awake():
    """True if a RocksDB thread is awake. RocksDB's counters miss a job whose thread still waits for a core.

    This check works only on Linux.
    """
    for file in glob("/proc/self/task/*/stat"):
        with suppress(OSError), io.FileIO(file) as status:  # The thread may have ended.
            if re.match(rb"\d+ \(rocksdb:.*\) [^S]", status.read()):
                return True
    return False


@replaces(Rdict, "set_options")
def set_options(world, database, options):
    set_options.real(database, options)  # The new options may enable compactions.
    finish_compactions(database)


@replaces(Rdict, "flush")
def flush(world, database, *arguments):
    flush.real(database, *arguments)
    finish_compactions(database)
    wait_for_disk(world, 1)


_open_database = redirected(Rdict, open_database)
_open_database.list_cf = Rdict.list_cf
replace(rocksdict, "Rdict", _open_database)
