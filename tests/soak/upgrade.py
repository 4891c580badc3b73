"""Upgrade test: a cluster of the last release is upgraded member by member, under load. Older ones are stopped first.

All versions run as real processes. Writers use all kinds of keyspace that the release has, and repeat a failed write
until it succeeds. The exit code is 1 if a write fails for too long, if a member lacks an acknowledged write afterwards,
if the members' hashes differ, or if the command version does not rise. A release's data nodes are upgraded, too. Then
the old keyspace and the old bucket move to new data nodes, under the same load. A cluster of the last release is first
upgraded with `--hold-command-version`, and returns to that release. Watches of the sharded keyspace must miss nothing.
Meanwhile, this cluster's locks must stay with their owners, and their waiters must keep their places.
Command: `python -m tests.soak.upgrade`.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS
from ostraka.cli.__main__ import main as ostraka
from ostraka.client import Client, Delete, Put
from ostraka.database.commands import COMMAND_VERSION
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, Unavailable
from ostraka.harness.cluster import SERVE, Cluster, MemberProcess
from tests import releases
from tests.releases import RELEASES, commit_of, since

WRITERS = 2  # For each kind of keyspace.
PAUSE = 2.0  # Seconds of load before and after each upgrade of a member.
LOCK_TTL = 15  # Seconds: far less than an upgrade takes.
RETRY_TIMEOUT = 30.0  # Seconds within which a repeated write must succeed.


def install(release: str) -> tuple[str, ...]:
    """Install a release below build/, unless it is there. Returns the command that serves it."""
    return (str(releases.install(release)), "-P", "-m", "ostraka.cli", "serve")


class DefaultKeyspace:
    """Each write is a put of a new key."""

    creation: tuple[str, ...] = ()  # The command that creates the keyspace.
    keyspace = ""

    def write(self, client: Client, name: str) -> None:
        client.put(f"a/{name}", name)

    def names(self, client: Client) -> set[bytes]:
        """The names that the client's member has."""
        client.get("a")  # From now on, the member's own state has all acknowledged writes.
        return {each.value for each in client.get_prefix("a/", serializable=True).kvs}


class ShardedKeyspace(DefaultKeyspace):
    """Each write is a transaction over two groups, and a put that depends on its key.

    All writers also compete for a key in each group. So nodes die while they have locks, or places in wait queues.
    One of these transactions deletes a small range.
    """

    creation = ("keyspace", "create", "orders", "--sharded", "--split", "m")
    keyspace = "orders"

    def write(self, client: Client, name: str) -> None:
        with client.transaction() as transaction:
            transaction.put(f"a/{name}", name)
            transaction.put(f"z/{name}", name)
        client.put(f"z/{name}", name, prev_kv=True)
        client.txn().then(Put("busy", name), Put("wanted", name), Put(f"scratch/{name}/key", name)).commit()
        client.txn().then(Delete(prefix=f"scratch/{name}/"), Put("wanted", name)).commit()

    def names(self, client: Client) -> set[bytes]:
        undeleted = {each.value for each in client.get_prefix("scratch/").kvs}
        return (super().names(client) & {each.value for each in client.get_prefix("z/").kvs}) - undeleted


class Bucket(DefaultKeyspace):
    """Each write adds an element to one of ten sets."""

    creation = ("bucket", "create", "names", "--type", "set")

    def write(self, client: Client, name: str) -> None:
        client.bucket("names").set(name[-1]).add(name)

    def names(self, client: Client) -> set[bytes]:
        return {name for digit in "0123456789" for name in client.bucket("names").set(digit).value()}


@dataclass
class Row:
    name: str
    digit: str


class Rows(DefaultKeyspace):
    """Each write is a transaction in the default keyspace, which puts a row and its entry of an index."""

    def write(self, client: Client, name: str) -> None:
        client.collection("rows", Row, key="name", indexes=["digit"]).put(Row(name, name[-1]))

    def names(self, client: Client) -> set[bytes]:
        rows = client.collection("rows", Row, key="name", indexes=["digit"])
        return {row.name.encode() for row in rows.scan(index="digit")}


class Writers:
    """Threads that write new names until `stop`."""

    def __init__(self, endpoints: list[str], kinds: list[DefaultKeyspace]) -> None:
        self.endpoints = endpoints
        self.written: dict[DefaultKeyspace, list[str]] = {kind: [] for kind in kinds}  # The acknowledged names.
        self.retries = 0
        self.failures: list[str] = []
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(kind, number)) for kind in kinds for number in range(WRITERS)
        ]
        for thread in self._threads:
            thread.start()

    def _run(self, kind: DefaultKeyspace, writer: int) -> None:
        with Client(self.endpoints, keyspace=kind.keyspace) as client:
            while not self._stopping.is_set() and not self.failures:
                self._write(client, kind, f"{writer}/{len(self.written[kind])}")

    def _write(self, client: Client, kind: DefaultKeyspace, name: str) -> None:
        """Write the name, and repeat that after errors that a retry can cure."""
        deadline = time.monotonic() + RETRY_TIMEOUT
        while True:
            try:
                kind.write(client, name)
                self.written[kind].append(name)
                return
            except (NotExecuted, OutcomeUnknown, Unavailable) as error:
                self.retries += 1
                if time.monotonic() > deadline:
                    self.failures.append(f"{type(kind).__name__}: no write succeeded for {RETRY_TIMEOUT} s: {error}")
                    return
            except OstrakaError as error:
                self.failures.append(f"{type(kind).__name__}: {type(error).__name__}: {error}")
                return

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()


class Watches:
    """A watch of the sharded keyspace at each of these nodes. It resumes there after a restart."""

    def __init__(self, endpoints: list[str], stack: ExitStack) -> None:
        self._events: dict[Client, list[tuple[int, bytes, int]]] = {}
        for endpoint in endpoints:
            client = stack.enter_context(Client([endpoint], keyspace=ShardedKeyspace.keyspace))
            watch = client.watch(prefix="")
            events = (
                (each.revision, each.key, each.kv.version) for each in watch if not each.key.startswith(b"scratch/")
            )
            thread = threading.Thread(target=self._events.setdefault(client, []).extend, args=(events,))
            thread.start()
            stack.callback(thread.join)
            stack.callback(watch.close)

    def check(self) -> None:
        """Each watch must get each version of each lasting key once, and in order."""
        for client, events in self._events.items():
            written = [(each.key, 1 + older) for each in client.get_prefix("").kvs for older in range(each.version)]
            wait_until(lambda: sorted(each[1:] for each in events) == written, "a watch is complete")  # noqa: B023
            assert events and events == sorted(events, key=lambda each: each[0])


class HeldLock:
    """A lock with an owner and a waiter, from before the upgrade until `check`."""

    def __init__(self, endpoints: list[str], keyspace: str, name: str, stack: ExitStack) -> None:
        threads = stack.enter_context(ThreadPoolExecutor(1))  # It ends last: closing the clients ends the wait.
        clients = [stack.enter_context(Client(endpoints, keyspace=keyspace)) for _ in range(2)]
        self._owner, self._waiter = [client.lock(name, ttl=LOCK_TTL) for client in clients]
        self._owner.acquire()
        self._acquired = threads.submit(self._waiter.acquire)
        self._queue = lambda: clients[0].get_prefix(f"{name}/").kvs
        wait_until(lambda: len(self._queue()) == 2, f"the lock {name} has a waiter")
        self._before = self._queue()

    def check(self) -> None:
        """The queue must be unchanged, and the waiter must get the lock only now."""
        assert not self._owner.lost.is_set(), self._owner.lost.reason
        assert not self._acquired.done() and self._queue() == self._before, (self._acquired, self._before)
        token = self._owner.token
        self._owner.release()
        assert self._acquired.result(RETRY_TIMEOUT) and self._waiter.token > token
        self._waiter.release()


def losses(endpoints: list[str], written: dict[DefaultKeyspace, list[str]]) -> list[str]:
    """A problem for each member that lacks acknowledged writes, and one if the members' hashes differ."""
    problems, hashes = [], set()
    for endpoint in endpoints:
        for kind, names in written.items():
            with Client([endpoint], keyspace=kind.keyspace) as client:
                found = kind.names(client)
            if missing := [name for name in names if name.encode() not in found]:
                problems.append(f"{type(kind).__name__}: {endpoint} lacks {len(missing)} writes, such as {missing[0]}")
        with Client([endpoint]) as client:
            hashes.add(client.call("/etcdserverpb.Maintenance/HashKV", etcd.HashKVRequest()).hash)
    return problems + ["the members have different hashes"] * (len(hashes) > 1)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + RETRY_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"after {RETRY_TIMEOUT} s still not: {what}"
        time.sleep(PAUSE)


def await_newest_version(cluster: Cluster) -> None:
    """It asks the members, since a cluster that begins with this version logs no event for it."""

    def has_newest(node: MemberProcess) -> bool:
        with Client([node.endpoint], timeout=RETRY_TIMEOUT) as client:
            return client.call(MIRROR_STATUS, etcd.MirrorStatusRequest()).command_version == COMMAND_VERSION

    wait_until(lambda: all(map(has_newest, cluster.nodes)), f"all members use command version {COMMAND_VERSION}")


def move_to_data_nodes(cluster: Cluster) -> None:
    """Give the keyspace three replicas, and move all data to the first member and two new data nodes."""
    options = ["--endpoints", cluster.endpoints[0], "--timeout", "30"]
    first, *others = cluster.all_nodes
    cluster.await_ready(nodes=(added := [cluster.add_data_node() for _ in range(2)]))
    assert ostraka(["keyspace", "update", ShardedKeyspace.keyspace, "--replicas", "3", *options]) == 0
    with Client(cluster.endpoints) as client:
        listed = partial(client.call, "/ostraka.v1.Nodes/List", etcd.NodeListRequest(linearizable=True))
        wait_until(lambda: all(each.stores_buckets or each.draining for each in listed().nodes), "the ring has grown")
        for node in others:
            assert ostraka(["node", "drain", node.name, *options]) == 0
        now = listed()
    holders = {each.name for each in now.nodes if each.replicas or each.stores_buckets}
    assert now.groups and holders == {each.name for each in (first, *added)}, now


def replace_nodes(old: Cluster, new: Cluster) -> None:
    """Restart each node with another version. One data node comes before the members, and the others after them."""
    for node in (*old.data_nodes[:1], *old.nodes, *old.data_nodes[1:]):
        time.sleep(PAUSE)
        node.kill()
        if node in old.nodes:
            new.launch(new.nodes[old.nodes.index(node)])
        else:
            new.add_data_node()  # It has the directory and the ports of the old one.
        new.await_ready()
    time.sleep(PAUSE)


def restart_nodes(old: Cluster, new: Cluster) -> None:
    """Kill all nodes, and then start them with another version."""
    time.sleep(PAUSE)
    for node in old.all_nodes:
        node.kill()
    new.start()
    new.await_ready(nodes=[new.add_data_node() for _ in old.data_nodes])
    time.sleep(PAUSE)


def upgrade(release: str, consensus: str, directory: Path) -> list[str]:
    """Upgrade a cluster of this release and consensus. Returns the problems."""
    size = 4 if consensus == "pbft" else 3
    placed = [ShardedKeyspace(), Bucket()] if release in since("76601742") and consensus != "pbft" else []
    kinds = [DefaultKeyspace(), *placed, *([Rows()] if release in since("77ad1288") else [])]
    cluster = partial(Cluster, directory, size, consensus=consensus)
    with cluster(command=install(release)) as old, ExitStack() as stack:
        old.start()
        for kind in placed:
            assert ostraka([*kind.creation, "--endpoints", old.endpoints[0], "--timeout", "30"]) == 0
        if placed and release in since("77ad1288"):
            move_to_data_nodes(old)
        with cluster(command=SERVE) as new:
            endpoints = [node.endpoint for node in old.all_nodes]
            watches, writers = Watches(endpoints if placed else [], stack), Writers(endpoints, kinds)
            locks: list[HeldLock] = []
            try:
                if release == RELEASES[-1]:  # It refuses to start if the hold has failed.
                    locks.append(HeldLock(endpoints, "", "lock", stack))
                    for name in ("lock", "order") if placed else ():  # In the ledger, and in the other group.
                        locks.append(HeldLock(endpoints, ShardedKeyspace.keyspace, name, stack))
                    held = stack.enter_context(cluster(command=SERVE, flags=["--hold-command-version"]))
                    replace_nodes(old, held)
                    replace_nodes(held, old := stack.enter_context(cluster(command=install(release))))
                    replace_nodes(old, new)
                else:
                    restart_nodes(old, new)
                await_newest_version(new)
                if placed:
                    move_to_data_nodes(new)
            finally:
                writers.stop()
            watches.check()
            for lock in locks:
                lock.check()
            return report(f"{release}, {consensus}", writers)


def report(name: str, writers: Writers) -> list[str]:
    """Check the members after the writers have stopped, and print a summary. Returns the problems."""
    problems = writers.failures + losses(writers.endpoints, writers.written)
    counts = " + ".join(f"{len(names):,}" for names in writers.written.values())
    print(f"{name}: {counts} writes, {writers.retries} retries, {len(problems)} problems")
    return problems


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.upgrade", description="Upgrade clusters under load.")
    parser.add_argument("consensus", nargs="*", default=["raft", "multipaxos", "pbft"], help="by default all")
    parser.add_argument("--release", action="append", type=commit_of, choices=RELEASES, help="or last; by default all")
    options = parser.parse_args()
    problems = []
    for release in options.release or RELEASES:
        for consensus in options.consensus:
            with tempfile.TemporaryDirectory(prefix="upgrade-") as directory:
                problems += upgrade(release, consensus, Path(directory) / "cluster")
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
