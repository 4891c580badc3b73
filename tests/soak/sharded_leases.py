"""A full lease, and very many leases that end together, in a sharded keyspace on three real members.

python -m tests.soak.sharded_leases [KEYS [LEASES]]
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.errors import NotExecuted, OutcomeUnknown, Refused
from ostraka.harness.cluster import Cluster
from tests.client.conftest import create_keyspace

LEASE, KV = "/etcdserverpb.Lease/Lease", "/etcdserverpb.KV/"


async def attach(client, lease, numbers):
    puts = [{"request_put": {"key": b"%d/%d" % (each % 3, each), "lease": lease}} for each in numbers]
    await client.call(KV + "Txn", etcd.TxnRequest(success=puts))


async def wait_for_end(client, what):
    """Wait until no lease is left. Returns the revision."""
    began = time.monotonic()
    while True:
        with suppress(NotExecuted):
            listed = await client.call(LEASE + "Leases", etcd.LeaseLeasesRequest())
            if not listed.leases:
                assert not await count(client), "keys have outlived their leases"
                print(f"{what}: gone after {time.monotonic() - began:.1f} s", flush=True)
                return listed.header.revision
        await asyncio.sleep(0.5)


async def count(client):
    return (await client.call(KV + "Range", etcd.RangeRequest(key=b"0", range_end=b"3", count_only=True))).count


async def one_large_lease(client, keys):
    await client.call(LEASE + "Grant", etcd.LeaseGrantRequest(ID=-1, TTL=3600))
    for first in range(0, keys, 1000):
        try:
            await attach(client, -1, range(first, min(first + 1000, keys)))
        except Refused as error:
            assert "use several leases" in str(error) and first > 130_000, error
            keys = first
            break
    before = (await client.put("marker", "")).revision
    revoke = asyncio.create_task(client.call(LEASE + "Revoke", etcd.LeaseRevokeRequest(ID=-1)))
    after = await wait_for_end(client, f"a lease with {keys:,} keys")
    with suppress(OutcomeUnknown):
        await revoke
    samples = [b"%d/%d" % (each % 3, each) for each in (0, 1, 2, keys - 3, keys - 2, keys - 1)]
    for revision in range(before, after + 1):
        found = {bool(await client.get(key, revision=revision)) for key in samples}
        assert len(found) == 1, f"revision {revision} has only some of the keys"


async def many_leases(client, leases):
    async def create(ids):
        for each in ids:
            await client.call(LEASE + "Grant", etcd.LeaseGrantRequest(ID=each, TTL=max(int(end - time.monotonic()), 5)))
            await attach(client, each, [each])

    end = time.monotonic() + 20
    await asyncio.gather(*[create(range(first, leases + 1, 100)) for first in range(1, 101)])
    await asyncio.sleep(end - time.monotonic())
    await wait_for_end(client, f"{leases:,} leases")


async def run(endpoints, keys=200_000, leases=5_000):
    async with asyncio.timeout(300), AsyncClient(endpoints, keyspace="sharded", timeout=60) as client:
        await many_leases(client, leases)
        await one_large_lease(client, keys)


def main():
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(Path(directory) / "cluster", 3, flags=("--max-txn-ops", "1000")) as cluster,
    ):
        cluster.start()
        create_keyspace(cluster.nodes[0].endpoint, [b"1", b"2"])
        asyncio.run(run(cluster.endpoints, *map(int, sys.argv[1:])))


if __name__ == "__main__":
    main()
