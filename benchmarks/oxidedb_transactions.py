"""Compares interactive transactions with those of oxidedb, a database in Python with Raft, two-phase commit and shards.

    .venv/bin/pip install oxidedb; .venv/bin/python benchmarks/oxidedb_transactions.py [--seconds 5] [--callers 1,16]

Both systems have three nodes in processes of their own, two shards, and a log on the disk. A transaction reads two of
1,000 keys, and sets them. All callers are threads of one process, with each system's own Python client.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from oxidedb.cli import RemoteNodeClientFactory, RoutingCache, SmartClient, _group_seeds
from versus.main import REPOSITORY, positive, positive_int, progress
from versus.usage import describe_machine

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.harness.cluster import Cluster

KEYS = [b"key/%04d" % number for number in range(1000)]
VALUE = bytes(256)
FIRST_PORT = 21_000

Transact = Callable[[list[bytes]], bool]


@contextmanager
def ostraka(directory: Path) -> Iterator[Transact]:
    """A cluster of Ostraka, with a function that runs a transaction on these keys."""
    with Cluster(directory / "ostraka", 3) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=30) as client:
            request = etcd.KeyspaceCreateRequest(name="bench", sharded=True, data_groups=2, splits=[KEYS[500]])
            client.call("/ostraka.v1.Keyspaces/Create", request)
        with Client(cluster.endpoints, timeout=30, keyspace="bench") as client:

            @client.transactional
            def transact(t, keys):
                for key in keys:
                    t.get(key)
                for key in keys:
                    t.put(key, VALUE)
                return True

            yield transact


@contextmanager
def oxidedb(directory: Path) -> Iterator[Transact]:
    """The same for oxidedb."""
    with ExitStack() as stack:
        addresses = {node: f"127.0.0.1:{FIRST_PORT + 2000 * node}" for node in (1, 2, 3)}
        for node in addresses:
            peers = ",".join(f"{other}@{address}" for other, address in addresses.items() if other != node)
            flags = ["--node-id", str(node), "--port", str(FIRST_PORT + 2000 * node), "--peers", peers]
            command = [
                sys.executable,
                "-m",
                "oxidedb.launcher",
                *flags,
                "--data-dir",
                str(directory / f"oxidedb{node}"),
            ]
            process = subprocess.Popen(
                [*command, "--no-stdin-watch"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.terminate)
        metadata, clock = _group_seeds(list(addresses.values()))
        factory = RemoteNodeClientFactory(metadata_seeds=metadata, tso_seeds=clock)
        table = RoutingCache(None, factory.metadata_client(), factory=factory)
        client = SmartClient(factory.tso_client(), None, router=table, factory=factory)

        def transact(keys: list[bytes]) -> bool:
            def work(txn: int) -> None:
                for key in keys:
                    client.read(txn, key)
                for key in keys:
                    client.add_write(txn, key, VALUE)

            return client.run(work)

        yield transact


def measure(transact: Transact, callers: int, seconds: float) -> tuple[int, int]:
    """The number of transactions that were committed and that failed."""
    end = time.monotonic() + seconds

    def call(number: int) -> tuple[int, int]:
        dice, committed, failed = random.Random(number), 0, 0
        while time.monotonic() < end:
            done = attempt(transact, dice.sample(KEYS, 2))
            committed += done
            failed += not done
        return committed, failed

    with ThreadPoolExecutor(callers) as threads:
        results = list(threads.map(call, range(callers)))
    return sum(committed for committed, _ in results), sum(failed for _, failed in results)


def attempt(transact: Transact, keys: list[bytes]) -> bool:
    """Run a transaction. False if it fails, for whatever reason."""
    try:
        return transact(keys)
    except Exception:  # noqa: BLE001 - oxidedb raises errors of many classes.
        return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=positive, default=5.0)
    parser.add_argument(
        "--callers", type=lambda text: [positive_int(each) for each in text.split(",")], default=[1, 16]
    )
    options = parser.parse_args()
    root = REPOSITORY / "build" / "bench"
    root.mkdir(parents=True, exist_ok=True)
    print(describe_machine(root))
    for system in (oxidedb, ostraka):
        with tempfile.TemporaryDirectory(dir=root) as directory, system(Path(directory)) as transact:
            give_up = time.monotonic() + 60
            while not attempt(transact, KEYS[:2]):
                assert time.monotonic() < give_up, f"{system.__name__} runs no transaction"
                time.sleep(0.2)
            for place in range(0, len(KEYS), 50):
                while not attempt(transact, KEYS[place : place + 50]):
                    progress("a transaction that writes the first values is repeated")
            for callers in options.callers:
                committed, failed = measure(transact, callers, options.seconds)
                rate = committed / options.seconds
                print(f"{system.__name__}, {callers} callers: {rate:,.0f} transactions/s, {failed} failed", flush=True)


if __name__ == "__main__":
    main()
