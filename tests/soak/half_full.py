"""A member with default flags, whose keys fill half of a real volume, accepts lasting overwrites. Needs root.

Afterwards, nine tenths of the keys are deleted and compacted, and their space must return without `defrag`.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

from ostraka.client import AsyncClient
from ostraka.harness.cluster import Cluster
from ostraka.system.whole_files import directory_size
from tests.soak.places import run
from tests.timeouts import FOR_BULK_WORK

MIB = 1 << 20
WRITERS = 32
RETURNS_WITHIN = 300  # Seconds.


@contextmanager
def volume(directory: Path, size: int) -> Iterator[None]:
    image = directory.with_name("image")
    directory.mkdir()
    run("truncate", "--size", size, image)
    run("mkfs.ext4", "-q", "-m0", "-Tlargefile", image)
    run("mount", "-o", "loop", image, directory)
    try:
        yield
    finally:
        run("umount", "--lazy", directory)


def table_bytes(data: Path) -> int:
    return directory_size(data / "table")


class Writers:
    """Puts values that can't be compressed. A refusal ends the run with its error."""

    def __init__(self, client: AsyncClient, value_bytes: int) -> None:
        self.client = client
        self.keys = 0
        self.longest = 0.0  # Seconds of the slowest put.
        self.per_round = 8 * MIB // value_bytes
        self._value_bytes = value_bytes
        self._rng = Random(0)

    async def add_keys(self) -> None:
        await self._put_all(iter(range(self.keys, self.keys + self.per_round)))
        self.keys += self.per_round

    async def overwrite(self) -> None:
        await self._put_all(self._rng.randrange(self.keys) for _ in range(self.per_round))

    async def _put_all(self, numbers: Iterator[int]) -> None:
        async def write() -> None:
            for number in numbers:
                began = time.monotonic()
                # The keys that stay at the end are spread over all files of the history.
                await self.client.put(f"{number % 10}/{number:09}", os.urandom(self._value_bytes))
                self.longest = max(self.longest, time.monotonic() - began)

        await asyncio.gather(*[write() for _ in range(WRITERS)])


async def exercise(cluster: Cluster, options: argparse.Namespace) -> None:
    data = cluster.nodes[0].data
    total = shutil.disk_usage(data).total
    async with AsyncClient(cluster.endpoints, timeout=FOR_BULK_WORK) as client:
        writers = Writers(client, options.value_bytes)
        while (filled := table_bytes(data)) < options.share * total:
            await writers.add_keys()
        print(f"{writers.keys} keys take {filled // MIB} of {total // MIB} MiB", flush=True)

        began = time.monotonic()
        for number in range(1, int(options.times * writers.keys / writers.per_round) + 1):
            await writers.overwrite()
            if number % 16 == 0:
                print(
                    f"{time.monotonic() - began:.0f} s: {8 * number} MiB overwritten, "
                    f"table {table_bytes(data) // MIB} MiB, free {shutil.disk_usage(data).free // MIB} MiB, "
                    f"slowest put {writers.longest:.1f} s",
                    flush=True,
                )
        assert "compacts early" in cluster.nodes[0].output(), "too few overwrites to need a compaction"
        assert "puts are refused" not in cluster.nodes[0].output()

        for tenth in range(1, 10):
            await client.delete(prefix=f"{tenth}/", timeout=RETURNS_WITHIN)
        await client.compact((await client.put("last", "")).revision)
        began = time.monotonic()
        while (left := table_bytes(data)) > filled // 4:
            assert time.monotonic() < began + RETURNS_WITHIN, f"the table still takes {left // MIB} MiB"
            await asyncio.sleep(1)
        print(f"{time.monotonic() - began:.0f} s after the compaction, the table takes {left // MIB} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--volume-mib", type=int, default=1024)
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--share", type=float, default=0.5, help="the part of the volume that the keys' files take")
    parser.add_argument("--times", type=float, default=3, help="overwrites for each key")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory), 1)
        with volume(cluster.nodes[0].data, options.volume_mib * MIB), cluster:
            cluster.start()
            try:
                asyncio.run(exercise(cluster, options))
            except Exception:
                print(cluster.nodes[0].output())
                raise


if __name__ == "__main__":
    main()
