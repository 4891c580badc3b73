"""Measures how long other clients wait during each kind of large deletion, and while the keys are restored.

The waits are measured as in the benchmark `pauses`: 200 puts/s of other keys in the same keyspace, until the last step
of the deletion. A mirror gets reads instead. During a restore, the puts go to the default keyspace.
A line's elections and transfers are those of all groups. A new keyspace has its leaders before a run begins.
"""

from __future__ import annotations

import subprocess
import sys
import time

from benchmarks.harness.causes import await_leaders
from benchmarks.harness.cluster import Cluster, until
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import metric
from benchmarks.suite.pauses import HEADER, put, row
from ostraka.client import AsyncClient, Client, Put, Txn
from ostraka.errors import OstrakaError

KEYS, KEYS_PER_TXN = 100_000, 100
PREFIX = "key/"
SPLITS = (f"{PREFIX}033", f"{PREFIX}066")


async def get(client: AsyncClient) -> None:
    await client.get("other")


def counters(cluster: Cluster, name: str) -> list[int]:
    """A metric of each member."""
    values = [metric(node.fetch("/metrics", 5.0)[1], name) for node in cluster.nodes]
    assert None not in values, f"a member lacks {name}"
    return [value or 0 for value in values]


def fill(client: Client) -> None:
    for first in range(0, KEYS, KEYS_PER_TXN):
        client.commit(Txn().then(*[Put(f"{PREFIX}{first + offset:06}", bytes(100)) for offset in range(KEYS_PER_TXN)]))


def delete(cluster: Cluster, keyspace: str, prev_kv: bool) -> None:
    name = f"a deletion{' with prev_kv' * prev_kv}, {'sharded' if keyspace else 'default'}"
    with (
        Client(cluster.endpoints, keyspace=keyspace, timeout=120) as client,
        row(name, cluster, put, keyspace),
    ):
        assert client.delete(prefix=PREFIX, prev_kv=prev_kv).deleted == KEYS
        assert client.range(prefix=PREFIX, count_only=True).count == 0  # In a sharded keyspace, it waits for the steps.


def no_work(cluster: Cluster, keyspace: str) -> None:
    with row(f"no work, {'sharded' if keyspace else 'default'}", cluster, put, keyspace):
        time.sleep(3)


def default(cluster: Cluster) -> None:
    no_work(cluster, "")
    for prev_kv in (False, True):
        with Client(cluster.endpoints) as client:
            fill(client)
        delete(cluster, "", prev_kv)


def sharded(cluster: Cluster) -> None:
    file = str(cluster.directory / "backup.db")
    for name in ("first", "restored"):
        cluster.create_sharded(name, 3, SPLITS)
    await_leaders(cluster)
    no_work(cluster, "first")
    with Client(cluster.endpoints, keyspace="first") as client:
        fill(client)
    cluster.ostraka("snapshot", "save", file, "--keyspace", "first")
    delete(cluster, "first", False)
    with row("a restore", cluster, put):
        cluster.ostraka("keyspace", "restore", "restored", file)
    delete(cluster, "restored", True)


def mirror(cluster: Cluster, keyspace: str = "") -> None:
    def await_count(expected: int) -> None:
        def has_count() -> bool | None:
            try:
                return copy.range(prefix=PREFIX, count_only=True).count == expected or None
            except OstrakaError:  # It refuses reads while it is loading.
                return None

        until(has_count, 0.2)

    if keyspace:
        cluster.ostraka("keyspace", "create", keyspace, "--sharded", "--mirror", "--groups", "3", "--split", *SPLITS)
        await_leaders(cluster)
    with (
        Cluster(cluster.system, 1) as source,
        Client(source.endpoints, timeout=120) as client,
        Client(cluster.endpoints, keyspace=keyspace, timeout=120) as copy,
    ):
        fill(client)
        sides = ("--from", source.endpoints[0], "--endpoints", cluster.endpoints[0])
        command = [sys.executable, "-P", "-m", "ostraka.cli", "mirror", "follow", *sides]
        command += ["--keyspace", keyspace] if keyspace else []
        with subprocess.Popen(command, stdout=sys.stderr) as follower:
            try:
                await_count(KEYS)
                with row(f"a deletion at a mirror, {'sharded' if keyspace else 'default'}", cluster, get, keyspace):
                    client.delete(prefix=PREFIX)
                    await_count(0)
                    until(lambda: min(counters(cluster, "etcd_mvcc_delete_total")) >= KEYS or None, 0.5)
            finally:
                follower.kill()


def sharded_mirror(cluster: Cluster) -> None:
    mirror(cluster, "copy")


def main() -> None:
    parts = {part.__name__.replace("_", "-"): part for part in (default, sharded, mirror, sharded_mirror)}
    parser = new_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--members", type=int, default=1, help="each needs a core, or the waits are for one")
    options = parser.parse_args()
    print(HEADER)
    for name in options.only:
        with Cluster(find_ostraka(), options.members) as cluster:
            parts[name](cluster)
