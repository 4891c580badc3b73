"""The clocks, random numbers and hardware of virtual machines."""

import ctypes
import gc
import os
import random
import resource
import socket
import sys
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.system import clocks

from .replacements import redirected, replace, replaces, this_thread
from .scheduler import SECOND

EPOCH = int(datetime(2040, 1, 1, tzinfo=UTC).timestamp()) * SECOND
MEMORY_BYTES = 8 << 30
CORES = 2


@dataclass
class Volume:
    """A disk whose free space follows the files in some directories. It is only reported: no write fails."""

    size: int
    directories: list[Path]
    other_bytes: int = 0  # The files of other programs.

    def has(self, path):
        return any(Path(path).is_relative_to(each) for each in self.directories)

    def free(self):
        return max(self.size - self.other_bytes - sum(map(bytes_in, self.directories)), 0)


def bytes_in(directory):
    size = 0
    with suppress(FileNotFoundError):
        for each in list(os.scandir(directory)):
            with suppress(FileNotFoundError):
                size += bytes_in(each.path) if each.is_dir() else each.stat().st_size
    return size


@dataclass
class Machine:
    """A test may change each field but the address at any time."""

    address: str
    sync_time: float = 0.001  # Average seconds for an fsync. With 0, no other thread runs during an fsync.
    clock_error: float = 0.0  # Seconds by which its wall clock is ahead.
    boots: int = 0  # A test counts its reboots here. The monotonic clocks go on.
    disk_bytes: int = 100 << 30
    free_bytes: int = 80 << 30  # Only reported: writes neither change it nor fail.
    volumes: list[Volume] = field(default_factory=list)  # They replace these two figures for their directories.


@replaces(time, "monotonic_ns", "perf_counter_ns")
def monotonic_ns(world):
    return world.now


@replaces(time, "monotonic", "perf_counter")
def monotonic(world):
    return world.now / SECOND


@replaces(time, "time_ns")
def wall_clock_ns(world):
    return EPOCH + world.now + int(world.process.machine.clock_error * SECOND)


@replaces(time, "time")
def wall_clock(world):
    return wall_clock_ns(world) / SECOND


def any_clock_ns(clock, real=time.clock_gettime_ns):
    """The virtual `clock_gettime_ns`. It avoids the cost of `replaces`: servers call it for each message and timer."""
    world = this_thread.world
    if world is None:
        return real(clock)
    return wall_clock_ns(world) if clock == time.CLOCK_REALTIME else world.now


replace(time, "clock_gettime_ns", any_clock_ns)


@replaces(time, "clock_gettime")
def any_clock(world, clock):
    return any_clock_ns(clock) / SECOND


@replaces(clocks, "boot_id")
def boot_id(world):
    machine = world.process.machine
    return f"{machine.address} {machine.boots}".encode()


@replaces(time, "sleep")
def sleep(world, seconds):
    world.sleep(seconds)


@contextmanager
def virtual_datetime():
    """Replace `datetime.now`, which asks the kernel. The class is immutable, and msgspec would refuse a subclass."""
    [attributes] = gc.get_referents(vars(datetime))
    real = attributes["now"]

    def now(world, cls, tz=None):
        return cls.fromtimestamp(wall_clock(world), tz)

    def use(method):
        attributes["now"] = method
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(datetime))

    use(classmethod(redirected(real, now)))
    try:
        yield
    finally:
        use(real)


@replaces(os, "urandom")
def urandom(world, size):
    # Only the first world of a real process loads a module. Its draws would shift all later ones.
    frame = sys._getframe()
    while frame := frame.f_back:
        if frame.f_code.co_name == "_find_and_load":
            return urandom.real(size)
    return world.process.random.randbytes(size)


@replaces(random.Random, "seed")
def seed(world, generator, a=None, version=2):
    seed.real(generator, urandom(world, 8) if a is None else a, version)


@replaces(Ed25519PrivateKey, "generate")
def generate_key(world):
    """OpenSSL has its own source of random numbers. With PBFT, the keys decide the ids of the members."""
    return Ed25519PrivateKey.from_private_bytes(urandom(world, 32))


@replaces(time, "process_time", "thread_time")
def cpu_time(world):
    return 0.0


@replaces(resource, "getrusage")
def usage(world, who):
    return resource.struct_rusage((0,) * 16)


@replaces(os, "sysconf")
def sysconf(world, name):
    return MEMORY_BYTES // resource.getpagesize() if name == "SC_PHYS_PAGES" else NotImplemented


@replaces(os, "sched_getaffinity")
def cores(world, process):
    return set(range(CORES))


@replaces(socket, "gethostname")
def host_name(world):
    return world.process.machine.address


@replaces(gc, "enable", "disable", "freeze", "set_threshold")
@replaces(os, "sched_setscheduler")
@replaces(sys, "setswitchinterval")
def ignore_tuning(world, *_):
    """A virtual process must not tune the real one."""
