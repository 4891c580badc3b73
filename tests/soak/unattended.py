"""A cluster is left alone under load, on a small quota, with backups to S3 and regular kills.

Its use of memory, files, disk and CPU must stay level. Then a collection is deleted and brought back, all disks are
destroyed, and the newest backup is restored. It needs boto3 and the program `minio`.
Command: `python -m tests.soak.unattended`.
"""

import argparse
import itertools
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import median

import psutil
import pytest

from ostraka.client import Client, unique
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster
from tests.backup.minio import running_minio
from tests.timeouts import DURING_FAULTS

QUOTA = 48 << 20
ACCOUNTS, BALANCE = 50, 1000
ROUNDS_PER_SECOND = 2
PERIOD = 60  # Seconds between two kills, two samples, and two backups.
MAX_GROWTH = 1.3  # From the second quarter of the run to the last one.
BACKUPS = "s3://backups/unattended"
FLAGS = ("--quota-backend-bytes", str(QUOTA), "--bcrypt-cost", "4")
SCHEDULE = ("--backup-dir", BACKUPS, "--backup-interval", f"{PERIOD}s", "--backup-keep", "3")


@dataclass
class Account:
    id: int
    card: str
    balance: int


def ostraka(cluster, line):
    options = ["--endpoints", ",".join(cluster.endpoints), "--user", "root:secret", "--timeout", str(DURING_FAULTS)]
    subprocess.run([sys.executable, "-P", "-m", "ostraka.cli", *line.split(), *options], check=True)


class Application:
    """Moves money in a sharded keyspace, and overwrites large values. A counter rises in both keyspaces in turn."""

    def __init__(self, stack, cluster):
        endpoints = [node.endpoint for node in cluster.all_nodes]
        self.default, self.shop = [
            stack.enter_context(Client(endpoints, keyspace=name, user="app", password="secret", timeout=DURING_FAULTS))
            for name in ("", "shop")
        ]
        self.accounts = self.shop.collection("accounts", Account, key="id", indexes=[unique("card")])
        self.rng, self.rounds, self.errors, self.is_running = Random(0), 0, Counter(), True

    def run(self):
        while self.is_running:
            due = time.monotonic() + 1 / ROUNDS_PER_SECOND
            try:
                self.shop.transactional(self.transfer)()
                for client in (self.default, self.shop):
                    client.put(f"large/{self.rounds % 30}", self.rng.randbytes(20_000))
                    client.transactional(self.count)(self.rounds + 1)
                self.rounds += 1
            except OstrakaError as error:
                self.errors[type(error).__name__] += 1
            time.sleep(max(0, due - time.monotonic()))

    def count(self, t, number):
        t.get("round")  # A late attempt has a conflict.
        t.put("round", str(number))

    def transfer(self, t):
        for number, amount in zip(self.rng.sample(range(ACCOUNTS), 2), (-7, 7), strict=True):
            balance = self.accounts.within(t).get(number).balance
            self.accounts.within(t).put(Account(number, self.rng.randbytes(8).hex(), balance + amount))

    def check(self):
        """Check the invariants. Returns the accounts and the round."""
        rows = list(self.accounts.scan())
        assert len(rows) == ACCOUNTS and sum(each.balance for each in rows) == ACCOUNTS * BALANCE
        assert list(self.accounts.scan(index="card")) == sorted(rows, key=lambda each: each.card)
        first, second = (int(client.get("round").value) for client in (self.default, self.shop))
        assert first - second in (0, 1), f"the keyspaces are from different moments: rounds {first} and {second}"
        return rows, second


def prepare(cluster):
    cluster.start()
    cluster.await_ready(nodes=[cluster.add_data_node() for _ in range(2)])
    for line in (
        "keyspace create shop --sharded --groups 2 --split b",
        *(f"user add {name}:secret" for name in ("root", "app")),
        "role add app",
        "role grant-permission app readwrite a z",
        "role grant-permission app readwrite a z --keyspace shop",
        "user grant-role app app",
        "auth enable",
    ):
        ostraka(cluster, line)


def table_bytes(node):
    """The size of a node's files. The log is left out: it grows to its own limit, which this load doesn't reach."""
    total = 0
    for path in node.data.rglob("*"):
        with suppress(FileNotFoundError):
            total += 0 if path.name.startswith(("wal", "reserve")) else path.stat().st_size
    return total


def sample(cluster, survivors, application):
    """Wait for one period. Memory and files are those of the nodes that are never killed."""
    everyone, lasting = ([psutil.Process(node.pid) for node in nodes] for nodes in (cluster.all_nodes, survivors))
    rounds, seconds = application.rounds, sum(sum(each.cpu_times()[:2]) for each in everyone)
    time.sleep(PERIOD)
    cluster.check()
    assert application.rounds > rounds, f"no progress: {application.errors}"
    seconds = sum(sum(each.cpu_times()[:2]) for each in everyone) - seconds
    return {
        "memory, MB": sum(each.memory_info().rss for each in lasting) >> 20,
        "open files": sum(each.num_fds() for each in lasting),
        "disk without logs, MB": sum(map(table_bytes, cluster.all_nodes)) >> 20,
        "CPU ms for a round": round(1000 * seconds / (application.rounds - rounds)),
    }


def leave_alone(cluster, application, minutes):
    """Returns the problems."""
    survivors, samples, end = (cluster.nodes[0], cluster.data_nodes[0]), [], time.monotonic() + 60 * minutes
    victims = itertools.cycle([node for node in cluster.all_nodes if node not in survivors])
    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(application.run)
        try:
            while time.monotonic() < end:
                (victim := next(victims)).kill()
                cluster.launch(victim)
                cluster.await_ready(nodes=[victim])
                samples.append(sample(cluster, survivors, application))
                print(samples[-1], application.rounds, dict(application.errors), flush=True)
        finally:
            application.is_running = False
            load.result()
    problems, quarter = ["writes were refused for space"] * bool(application.errors["NoSpace"]), len(samples) // 4
    for name in samples[0] if quarter else ():
        early, late = (
            median(each[name] for each in part) for part in (samples[quarter:][:quarter], samples[-quarter:])
        )
        print(f"{name}: {early} in the second quarter, {late} in the last")
        problems += [f"{name} grows"] * (late > MAX_GROWTH * early)
    return problems


def run(directory, minutes):
    with Cluster(directory / "old", 3, flags=(*FLAGS, *SCHEDULE)) as cluster, ExitStack() as stack:
        prepare(cluster)
        application = Application(stack, cluster)
        for number in range(ACCOUNTS):
            application.accounts.put(Account(number, str(number), BALANCE))
        problems = leave_alone(cluster, application, minutes)
        before = application.check()
        time.sleep(3)  # A time selects a state that may be a second older.
        good = time.strftime("%Y-%m-%dT%H:%M:%S%z")
        ostraka(cluster, "del accounts/ --prefix --keyspace shop")
        ostraka(cluster, f"undo --collection accounts --keyspace shop --to {good} --yes")
        assert application.check() == before
        application.is_running = True  # The newest backup must be from after the undo, and made under load.
        problems += leave_alone(cluster, application, 2 * PERIOD / 60)
        for node in cluster.all_nodes:
            node.kill()
            shutil.rmtree(node.data)
    with Cluster(directory / "new", 3, flags=FLAGS) as cluster, ExitStack() as stack:
        cluster.start()
        ostraka(cluster, f"backup restore {BACKUPS}")
        _, restored = Application(stack, cluster).check()
    print(f"round {restored} of {application.rounds} is restored")
    return problems + ["the newest backup is too old"] * (restored <= before[1])


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak.unattended", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    minutes, directory = parser.parse_args().minutes, Path(tempfile.mkdtemp(prefix="unattended-"))
    print(f"after a failure, the logs stay in {directory}", flush=True)
    with pytest.MonkeyPatch.context() as patch, running_minio(directory, patch):
        problems = run(directory, minutes)
    if problems:
        sys.exit("\n".join(problems))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
