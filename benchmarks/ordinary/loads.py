"""The loads of clusters and directories. Each is something that an ordinary program does, so no call should fail."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from benchmarks.harness.jobs import Data, Job


@dataclass(frozen=True)
class Load:
    summary: str
    jobs: Sequence[Job]
    data: Sequence[Data] = ()
    members: int = 3
    splits: Sequence[str] = ()  # The bounds between the groups of a sharded keyspace. Empty: the default keyspace.
    share: float = 1.0  # The part of the time in which the members run.
    cap: int = 0  # Percent of a node's time for the jobs with the default address. 0: no cap.
    is_secured: bool = False  # The cluster has the certificates of `ostraka init`, and the jobs are an application's.


PODS = "/pods/"
NODES = "/nodes/"
BYSTANDER = Job("other program", "put", 15, rate=5, timeout=5, connections=3, address=5)
IMPORT = Job("import", "import", 600, "/import/", keys=10**7, size=200, callers=16)
LOCKS = Job("locks", "lock", 6000, "/locks/", keys=10**6, size=1, callers=64)
APP = Data(Job.prefix, Job.keys, Job.size)
RESTORED = Data("/keys/", 200_000, 100, unordered=True)


def changed_pages(keys: int, size: int) -> Load:
    """About five keys of a page change between two reads of it."""
    return Load(
        f"pages of 500 objects of {size // 1000} kB, which change between two lists",
        [
            Job("pages", "walk", 300, PODS, keys, limit=500, rate=60),
            Job("changes", "scatter", 60, PODS, keys, size, batch=25, rate=12),
        ],
        [Data(PODS, keys, size)],
        members=1,
    )


LOADS = {
    "lists": Load(
        "short lists, while the same caller runs four long ones",
        [
            Job("long lists", "list", 32, PODS, callers=4, connections=4),
            Job("short lists", "list", 20, NODES, rate=5, timeout=5, delay=0.3),
        ],
        [Data(PODS, 50_000, 500), Data(NODES, 1000, 500)],
        members=1,
    ),
    "apiserver": Load(
        "an API server's updates beside its own lists of 30 MB",
        [
            Job("updates", "update", 3000, PODS, 10_000, 3000, watch=1, callers=200, timeout=34, client="pods"),
            Job("gets", "get", 60, PODS, rate=20, client="pods"),
            Job("pages", "list", 9, PODS, limit=500, rate=3, timeout=60, client="pods"),
            Job("lists", "list", 24, PODS, callers=4, timeout=60, client="pods"),
            Job("leases", "update", 60, "/leases/", rate=20, timeout=5, connections=3),
        ],
        [Data(PODS, 10_000, 3000)],
    ),
    "poller": Load(
        "40 programs list without a deadline, beside an impatient poller at their address",
        [
            Job("poller", "list", 120, PODS, rate=30, connections=4, timeout=0.3, abandons=True),
            Job("lists", "list", 80, PODS, callers=40, connections=40, delay=0.3),
        ],
        [Data(PODS, 20_000, 500)],
        members=1,
    ),
    "burst": Load(
        "700 Txns at once without a deadline, with a fifth of a core",
        [replace(IMPORT, count=700, callers=700, size=20), BYSTANDER],
        share=0.2,
    ),
    "cap": Load(
        "a cap of 2 percent on a program with 2,000 watches",
        [
            Job("capped gets", "get", 10, watch=2000, rate=2, timeout=5),
            replace(BYSTANDER, count=250, rate=50),
        ],
        members=1,
        cap=2,
    ),
    "stream": Load(
        "a list inside the loop of a stream of 40 MB",
        [Job("lists", "list-in-stream", 1, PODS, timeout=5)],
        [Data(PODS, 10_000, 4000)],
        members=1,
    ),
    "import": Load(
        "an import, with locks and puts on its connection",
        [
            replace(IMPORT, client="app"),
            replace(LOCKS, count=40, rate=20, timeout=5, client="app"),
            Job("puts", "put", 40, rate=20, timeout=5, client="app"),
            BYSTANDER,
        ],
    ),
    "fleet": Load(
        "a busy program beside the gets of 50 others",
        [
            Job("puts", "put", 10_000, callers=64),
            Job("gets", "get", 20_000, callers=64),
            Job("lists", "list", 10, PODS),
            Job("fleet", "get", 3000, rate=1000, timeout=5, connections=50, address=5, spread=True),
        ],
        [Data(PODS, 20_000, 500)],
    ),
    "locks": Load("64 callers take free locks", [LOCKS, BYSTANDER]),
    "traced": Load(
        "gets with a changing `traceparent` header",
        [Job("gets", "get", 30_000, callers=256, connections=2, timeout=30, traced=True)],
        [APP],
        members=1,
    ),
    "pages": changed_pages(10_000, 3000),
    "large-pages": changed_pages(5000, 6000),
    "connections": Load(
        "a new TLS connection for each get",
        [Job("gets", "connect", 1000, callers=32, connections=0, timeout=30)],
        [APP],
        members=1,
        is_secured=True,
    ),
    "overlapping": Load(
        "100 callers put five of 200 keys at a time, in three groups",
        [Job("transactions", "scatter", 1000, keys=200, batch=5, callers=100, connections=3)],
        splits=["/app/00000067", "/app/00000133"],
    ),
}

SERVICE_LOADS = {
    "service": "the README's service inserts and finds 2,000 bookings, one by one",
    "service-threads": "the same calls from 40 threads",
    "service-puts": "2,000 puts on a directory, one by one",
    "service-burst": "three bursts of 10,000 puts on a directory, with asyncio",
    "node-burst": "the same bursts at a shared node that runs in the program's event loop",
}
"""The summaries of the loads of service.py. They run uncompiled, as after `pip install`."""
