"""An exercise of the lab `safety`: a lock without fencing tokens, and a worker that is paused for too long."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from typing import Final
from unittest.mock import patch

from ostraka.client import AsyncClient, lease, locks
from ostraka.errors import Interrupted
from ostraka.labs.lesson import Exercise, SimulatedCluster, Step
from ostraka.labs.picture.scenes import Actor, Label, SceneRecorder
from ostraka.model.ids import SECOND, Rng
from ostraka.simulation.cluster.world import World
from ostraka.simulation.trace import Sink
from ostraka.simulation.workloads.locks import Resource
from ostraka.simulation.workloads.programs import Programs

TTL: Final = 1  # Seconds until a worker loses its lock if it does not renew its lease.


class Workers(Programs):
    """Two workers that write reports to one file, each while it holds the lock."""

    processes = 2
    client_faults = ()

    def __init__(self, world: World, rng: Rng) -> None:
        super().__init__(world, rng)
        self.file: Final = Resource()
        self.tokens: Final[dict[int, int]] = {}  # The fencing token that each worker has got.
        self.writes: Final[list[int]] = []  # The workers whose reports the file has accepted, in order.
        self.may_begin = False  # True once the cluster is ready.
        self._paused = 0
        self._messages: Final[list[tuple[str, str, Label]]] = []

    async def program(self, client: AsyncClient, number: int) -> None:
        while not self.may_begin or len(self.tokens) < number - 1:  # Worker 1 is the first, as in the lesson.
            await asyncio.sleep(0.01)
        lock = client.lock("report", ttl=TTL)
        await lock.acquire()
        self.tokens[number] = lock.token
        self._messages.append(("lock", f"worker {number}", Label("Granted", f"token {lock.token}")))
        await asyncio.sleep(0.05)  # The worker computes its report.
        accepted = self.file.write(lock.token)
        self._messages.append((f"worker {number}", "file", Label("Write", f"token {lock.token}")))
        self.world.note(
            f"worker {number} writes its report with token {lock.token}: {'accepted' if accepted else 'refused'}"
        )
        if accepted:
            self.writes.append(number)
        with suppress(Interrupted):  # The paused worker learns of the loss only now, after its write.
            await lock.release()
        await asyncio.sleep(3600)

    def stand_still(self, worker: int) -> None:
        self._paused = worker
        self._running[worker].pause(3 * TTL * SECOND)

    def verdict(self) -> None:
        """The file keeps the report of the last worker that got the lock."""
        newest = max(self.tokens, key=self.tokens.__getitem__)
        assert self.writes[-1] == newest, f"worker {self.writes[-1]} has overwritten the report of worker {newest}"

    def actors(self, scenes: SceneRecorder) -> list[Actor]:
        while self._messages:
            scenes.delivered(*self._messages.pop(0))
        actors = [Actor("lock", "", {"last holder": f"worker {[*self.tokens][-1]}" if self.tokens else "–"}, "thing")]
        for number in (1, 2):
            state = "paused" if number == self._paused and number not in self.writes else "running"
            facts = {"token": str(self.tokens.get(number, "–"))}
            if number == self._paused:  # A paused holder can't unlock, so a later holder means its lease expired.
                facts["lease"] = "valid" if number == [*self.tokens][-1] else "expired"
            actors.append(Actor(f"worker {number}", state, facts, "thing"))
        return [*actors, Actor("file", "", {"report of": f"worker {self.writes[-1]}" if self.writes else "–"}, "thing")]


def _play(sink: Sink) -> Iterator[Step]:
    """A worker is paused while it holds the lock, and continues after another worker has got the lock."""
    cluster = SimulatedCluster(sink, workload=Workers, subject="lock")
    workers = cluster.world.workload
    assert isinstance(workers, Workers)
    try:
        yield from _overwrite(cluster, workers)
    finally:  # The learner may leave before the end.
        workers.end()
        cluster.until(lambda: not workers.under_way())
    cluster.check_answers()


def _overwrite(cluster: SimulatedCluster, workers: Workers) -> Iterator[Step]:
    cluster.settle()
    workers.may_begin = True
    cluster.until(lambda: workers.tokens)
    first = next(iter(workers.tokens))
    workers.stand_still(first)
    yield cluster.explain(
        f"Two workers write reports to the same file. A lock lets only one of them write at a time. Worker {first} has "
        "the lock. Before it writes, its process is paused, for example by a long garbage collection.",
        look_at="the tokens: each holder of the lock gets a number.",
        function=locks.AsyncLock,
        paper="Kleppmann, How to do distributed locking",
    )
    cluster.until(lambda: workers.writes)
    second = workers.writes[0]
    yield cluster.explain(
        f"Worker {first} has not renewed its lease for {TTL} s. So the cluster has given the lock to worker {second}, "
        "which has written its report. Leases must expire: otherwise, if a worker crashed, the others would wait for "
        "the lock for ever.",
        look_at=f"the tokens: worker {second} has the greater one.",
        function=lease.AsyncLease,
        paper="Kleppmann, How to do distributed locking",
    )
    cluster.until(lambda: len(workers.writes) > 1)


def _accept_all(file: Resource, token: int) -> bool:
    return True


def _without_tokens() -> AbstractContextManager[object]:
    return patch.object(Resource, "write", _accept_all)


EXERCISE: Final = Exercise(
    "no-fencing",
    "a resource refuses a fencing token that is lower than the highest one so far",
    "A worker holds a lock, and is paused until its lease has expired. Another worker gets the lock, and writes its "
    "report to a file. Then the first worker continues. Which report is in the file at the end?",
    _without_tokens,
    _play,
    "The older one. The first worker did not notice that its lease had expired, and has overwritten the newer report. "
    "No lock service can prevent this, because the worker may be paused just before it writes. The file itself must "
    "refuse the lower token.",
    "Kleppmann, How to do distributed locking",
    frozenset(),
)
