"""Replicas of a replicated object in processes with other hashes of strings, and so with other orders of sets.

All simulated members share the hashes of one process. Real members don't. The processes have fixed hashes, and serve
all runs of this one.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import pickle
import subprocess
import sys
from functools import cache
from typing import Final
from zlib import crc32

from ostraka.database.digest import TrackedTable
from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.storage.table.memory_store import MemoryStore

HASH_SEEDS: Final = (1, 2)

Checksums = dict[str, int]


def new_replica(definition: Definition) -> ReplicatedObjects:
    """A replica in this process, with the initial state."""
    return ReplicatedObjects([definition], TrackedTable(MemoryStore(lambda callback: callback()).table(b"")), False)


def checksums(definition: Definition, replica: ReplicatedObjects) -> Checksums:
    """The checksums of a replica's attributes, by names such as `Hall.seats`."""
    attributes = definition.encoded_attributes(replica.objects[definition.name].value)
    return {f"{definition.cls.__name__}.{name}": crc32(value) for name, value in attributes.items()}


def effects(definition: Definition, replica: ReplicatedObjects, payload: bytes) -> Checksums:
    """Execute a list of calls. Returns the checksums of the attributes after it, and that of its replies."""
    replies = replica.execute(payload)
    return checksums(definition, replica) | {"the result": crc32(replies)}


def differences(one: Checksums, other: Checksums) -> list[str]:
    """The names whose checksums differ."""
    return sorted({name for name, _ in one.items() ^ other.items()})


def execute(cls: type, payloads: list[bytes]) -> list[list[Checksums]]:
    """Execute lists of calls in each other process. Returns the `effects` of each list there.

    The result is empty if other processes can't import the class, as in a function or a notebook.
    """
    if cls.__module__ == "__main__" or "<locals>" in cls.__qualname__:
        return []
    results = []
    for seed in HASH_SEEDS:
        process = _process(seed, os.getpid())
        assert process.stdin is not None and process.stdout is not None, "both are pipes"
        pickle.dump((sys.path, pickle.dumps(cls), payloads), process.stdin)
        process.stdin.flush()
        result = pickle.load(process.stdout)
        assert not isinstance(result, str), f"{cls.__name__} has failed in another process: {result}"
        results.append(result)
    return results


@cache
def _process(seed: int, parent: int) -> subprocess.Popen[bytes]:
    """The process with these hashes. `parent`: a fork of this process needs its own."""
    environment = {**os.environ, "PYTHONHASHSEED": str(seed), "PYTHONPATH": os.pathsep.join(sys.path)}
    command = [sys.executable, "-c", f"import {__name__} as module; module.serve()"]
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
    atexit.register(process.communicate)
    return process


def serve() -> None:
    """Answer the requests of `execute`, until its process ends."""
    responses = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # Methods may print.
    with responses, contextlib.suppress(EOFError, KeyboardInterrupt):
        while True:
            sys.path[:], cls, payloads = pickle.load(sys.stdin.buffer)
            result: object
            try:
                definition = Definition(pickle.loads(cls))
                replica = new_replica(definition)
                result = [effects(definition, replica, payload) for payload in payloads]
            except Exception as error:  # noqa: BLE001 - the class is the user's.
                result = repr(error)
            pickle.dump(result, responses)
            responses.flush()
