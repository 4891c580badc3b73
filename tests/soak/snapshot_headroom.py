"""With --keep-history, lasting overwrites leave room for a snapshot on a real volume. Needs root."""

import argparse
import asyncio
import shutil
import tempfile
import time
from pathlib import Path

from ostraka.client import AsyncClient
from ostraka.harness.cluster import Cluster
from ostraka.server.tasks.disk_space import RECOVERED_FREE_BYTES
from tests.soak.half_full import MIB, Writers, table_bytes, volume
from tests.timeouts import FOR_BULK_WORK


async def exercise(cluster, options):
    data = cluster.nodes[0].data
    async with AsyncClient(cluster.endpoints[:1], timeout=FOR_BULK_WORK) as client:
        writers = Writers(client, options.value_bytes)
        while writers.keys * options.value_bytes < options.keys_mib * MIB:
            await writers.add_keys()
        began = time.monotonic()
        spare = []  # After each round: the free bytes beyond a copy of all files, which no snapshot exceeds.
        for _ in range(int(options.times * writers.keys / writers.per_round)):
            await writers.overwrite()
            spare.append(shutil.disk_usage(data).free - RECOVERED_FREE_BYTES - table_bytes(data))
    print(
        f"{time.monotonic() - began:.0f} s; the room was missing after {sum(each < 0 for each in spare)} of "
        f"{len(spare)} rounds; least spare room {min(spare) // MIB} MiB; slowest put {writers.longest:.1f} s"
    )
    assert "compacts early" in cluster.nodes[0].output(), "too few overwrites to need a compaction"
    assert min(spare) > 0, [each // MIB for each in spare]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--volume-mib", type=int, default=4200)
    parser.add_argument("--keys-mib", type=int, default=954)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--times", type=float, default=3, help="overwrites for each key")
    parser.add_argument("--keep-history", default="24h")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), 3, flags=(f"--keep-history={options.keep_history}",))
        with volume(cluster.nodes[0].data, options.volume_mib * MIB), cluster:
            cluster.start()
            asyncio.run(exercise(cluster, options))


if __name__ == "__main__":
    main()
