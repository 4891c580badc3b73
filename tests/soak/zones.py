"""Nine processes in three zones run bank and list-append under `kill -9` and partitions. Then one zone is lost.

    python -m tests.soak.zones [--seconds 300] [--consensus multipaxos] [--seed N]

Two new data nodes and a new member replace the zone. The run fails unless each group, also the default one, gets a
replica on one of them, every read of the accounts has the same sum, the history of the lists is strictly serializable,
and no process ends by itself.
"""

from __future__ import annotations

import argparse
import itertools
import random
import shutil
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from ostraka.api import etcd
from ostraka.checkers.history import Event, Type, operations
from ostraka.checkers.isolation import Level
from ostraka.checkers.lists import check_list_append
from ostraka.client import Client
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.harness.cluster import MemberProcess, choose_addresses
from ostraka.harness.proxies import Proxied

KEYSPACE, GROUPS, ZONES, NEW_ZONE = "soak", 6, ("a", "b", "c"), "d"
ACCOUNTS = [f"{number % GROUPS}/account/{number}" for number in range(2 * GROUPS)]
CALLERS, PAUSE = 6, 0.1  # The pause between two transactions of a caller, in seconds.
APPENDS_PER_LIST = 30
TIMEOUT = 240  # Maximum seconds until all replicas have moved.


class Workloads:
    """Callers that use any node."""

    def __init__(self, cluster):
        self.cluster, self.stopping = cluster, threading.Event()
        self.history, self.counts, self.numbers, self.appends = [], Counter(), itertools.count(1), 0

    def call(self, rng):
        while not self.stopping.is_set():
            with Client(rng.choice(self.cluster.all_nodes).endpoint, keyspace=KEYSPACE, timeout=2) as client:
                for work in rng.choices((self.transfer, self.audit, self.append, self.append), k=10):
                    try:
                        work(client, rng)
                    except (NotExecuted, OutcomeUnknown) as error:
                        self.counts[type(error).__name__] += 1
                        break
                    finally:
                        self.stopping.wait(PAUSE)
                    self.counts[work.__name__] += 1

    def transfer(self, client, rng):
        amount = rng.randint(1, 1000)
        with client.transaction() as t:
            for account, change in zip(rng.sample(ACCOUNTS, 2), (amount, -amount), strict=True):
                t.put(account, str(int(t.get(account).value) + change))

    def audit(self, client, rng):
        with client.transaction() as t:
            balances = [int(t.get(account).value) for account in ACCOUNTS]
        assert sum(balances) == 0, f"money was made or lost: {balances}"

    def append(self, client, rng):
        names = [self.appends // APPENDS_PER_LIST + rng.randrange(GROUPS) for _ in range(rng.randint(1, 3))]
        self.appends += 1
        self.run(client, [rng.choice((("append", name, next(self.numbers)), ("r", name, None))) for name in names])

    def run(self, client, steps):
        process, done = next(self.numbers), []
        self.history.append(Event(Type.INVOKE, process, "txn", tuple(steps)))
        try:
            with client.transaction() as t:
                for f, name, element in steps:
                    found = t.get(key := f"{name % GROUPS}/list/{name}")
                    text = found.value if found else b""
                    if f == "append":
                        t.put(key, text + b" %d" % element)
                    done.append((f, name, element or tuple(map(int, text.split()))))
        except OstrakaError as error:
            ended = Type.FAIL if isinstance(error, NotExecuted) else Type.INFO
            self.history.append(Event(ended, process, "txn", tuple(steps)))
            raise
        self.history.append(Event(Type.OK, process, "txn", tuple(done)))

    def check(self, node):
        with Client(node.endpoint, keyspace=KEYSPACE, timeout=60) as client:
            self.audit(client, None)
            self.run(client, [("r", name, None) for name in range(self.appends // APPENDS_PER_LIST + GROUPS)])
        verdict = check_list_append(operations(self.history))
        assert verdict.holds(Level.STRICT_SERIALIZABLE), verdict


def await_placement(client, zones):
    """Wait until each group has one complete replica in each of these zones, and all their nodes have some."""
    began, now = time.monotonic(), None
    while time.monotonic() < began + TIMEOUT:
        time.sleep(1)
        with suppress(NotExecuted, OutcomeUnknown):
            now = client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest(linearizable=True))
            zone_of = {each.id: each.zone for each in now.nodes}
            if all(each.replicas for each in now.nodes if each.zone in zones) and all(
                sorted(map(zone_of.get, each.nodes)) == sorted(zones) and not each.missing and not each.joining
                for each in now.groups
            ):
                print(f"after {time.monotonic() - began:.0f} s:", {each.name: each.replicas for each in now.nodes})
                return
    raise AssertionError(f"the replicas are not in the zones {zones}: {now}")


def inject_faults(cluster, rng, seconds):
    end = time.monotonic() + seconds
    for kills in itertools.cycle((True, False)):
        zone = rng.choice(ZONES)
        whole_zone = [each for each in cluster.all_nodes if each.zone == zone]
        victims = rng.choice((whole_zone, rng.sample(cluster.all_nodes, rng.randint(1, 2))))
        print("kill -9" if kills else "cut off", *[each.name for each in victims], flush=True)
        cluster.partition(() if kills else victims)
        for each in victims if kills else ():
            each.kill()
        time.sleep(rng.uniform(1, 6))
        cluster.mend()
        for each in victims if kills else ():
            cluster.launch(each)
        cluster.await_ready(TIMEOUT)
        time.sleep(2)
        if time.monotonic() > end:
            return


def replace_member(cluster, lost):
    new = MemberProcess("successor", choose_addresses(1)[0], cluster.directory)
    new.zone = NEW_ZONE
    with Client(cluster.endpoints[0], timeout=60) as client:
        (lost_id,) = [each.id for each in client.members() if each.name == lost.name]
        client.call("/etcdserverpb.Cluster/MemberRemove", etcd.MemberRemoveRequest(ID=lost_id))
        client.call("/etcdserverpb.Cluster/MemberAdd", etcd.MemberAddRequest(peerURLs=[new.peer_url]))
    cluster.nodes[cluster.nodes.index(lost)] = new
    cluster.launch(new, ["--initial-cluster-state", "existing"])
    cluster.await_ready(TIMEOUT, [new])


def replace_zone(cluster, client, load):
    lost = [each for each in cluster.all_nodes if each.zone == ZONES[-1]]
    print("lost for good:", *[each.name for each in lost], flush=True)
    for each in lost:
        each.kill()
        shutil.rmtree(each.data)
    before = load.counts["transfer"]
    cluster.await_ready(TIMEOUT, [cluster.add_data_node(NEW_ZONE) for _ in lost[1:]])
    await_placement(client, (*ZONES[:-1], NEW_ZONE))  # This needs no command.
    replace_member(cluster, lost[0])
    await_placement(client, (*ZONES[:-1], NEW_ZONE))
    assert load.counts["transfer"] > before, "nothing was committed without the zone"
    cluster.check([each for each in cluster.all_nodes if each not in lost])


def soak(cluster, rng, seconds):
    cluster.start()
    for _ in range(6):
        cluster.add_data_node()
    cluster.await_ready(TIMEOUT)
    load, splits = Workloads(cluster), [b"%d" % number for number in range(1, GROUPS)]
    with Client(cluster.data_nodes[0].endpoint, keyspace=KEYSPACE, timeout=30) as client:
        create = etcd.KeyspaceCreateRequest(name=KEYSPACE, sharded=True, data_groups=GROUPS, splits=splits)
        client.call("/ostraka.v1.Keyspaces/Create", create)
        for account in ACCOUNTS:
            client.put(account, "0")
        with ThreadPoolExecutor(CALLERS) as threads:
            callers = [threads.submit(load.call, random.Random(rng.random())) for _ in range(CALLERS)]
            try:
                await_placement(client, ZONES)
                inject_faults(cluster, rng, seconds)
                await_placement(client, ZONES)  # After a slow restart, a zone may have two replicas of a group.
                replace_zone(cluster, client, load)
            finally:
                load.stopping.set()
    for each in callers:
        each.result()
    for each in cluster.all_nodes:  # Now each group needs its restored replica.
        if each.zone == ZONES[0]:
            each.kill()
    load.check(cluster.data_nodes[-1])
    with Client(cluster.endpoints[-1], timeout=60) as client:
        assert client.get("absent") is None, "the default group has a quorum with the new member"
    assert not [each.name for each in cluster.directory.glob("*.log") if "Traceback" in each.read_text()]
    print("all checks pass:", dict(load.counts))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=300, help="duration of the faults before the zone is lost")
    parser.add_argument("--consensus", choices=("raft", "multipaxos"), default="raft")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="ostraka-zones-"))
    print(f"seed {options.seed}; after a failure, the logs stay in {directory}", flush=True)
    with Proxied(directory, len(ZONES), options.consensus, ("--repair-after", "10s"), zones=ZONES) as cluster:
        soak(cluster, random.Random(options.seed), options.seconds)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
