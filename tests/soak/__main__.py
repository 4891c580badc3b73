"""Soak test: fault injection in a cluster of real processes with real clients. `python -m tests.soak --minutes 30`.

Each round injects one fault for some seconds, ends it, and waits until all nodes serve clients. After every fourth
round, the history of the clients must be linearizable. The last reads, at every node, are part of it. The exit code is
1 if the history is not linearizable, if a node ends by itself, or if the cluster does not recover.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import SERVE, MemberProcess
from ostraka.harness.proxies import Link, Proxied
from ostraka.harness.recorded_member import RECORDED
from ostraka.harness.recording import Recording
from tests.process.conftest import FAST
from tests.process.recorder import leader_of
from tests.soak.buckets import BucketClients
from tests.soak.clients import Clients
from tests.soak.places import INSIDE, Namespaces, available, enter

ROUNDS_PER_CHAPTER = 4
RECOVERY_TIMEOUT = 300.0  # Seconds. This is enough on a busy machine. The output shows the time that was needed.
SoakedCluster = Namespaces | Proxied


def choose_node(cluster: SoakedCluster) -> MemberProcess:
    """Choose a node: in half of the cases the leader, otherwise a random one."""
    leader = leader_of(cluster.nodes) if random.random() < 0.5 else None
    return leader or random.choice(cluster.nodes)


def select_links(cluster: SoakedCluster, cut: Callable[[int, int], bool]) -> list[Link]:
    """Put the nodes in a random order, and return the links between the positions for which `cut` is true."""
    places = list(enumerate(cluster.nodes))
    random.shuffle(places)
    order = [node for _, node in places]
    return [(a, b) for i, a in enumerate(order) for j, b in enumerate(order) if i != j and cut(i, j)]


def pause_randomly(cluster: SoakedCluster, shortest: float = 1.0, longest: float = 6.0) -> None:
    cluster.sleep(random.uniform(shortest, longest))


def kill_one(cluster: SoakedCluster) -> None:
    node = choose_node(cluster)
    node.kill()
    pause_randomly(cluster)
    cluster.launch(node)


def cut_the_power(cluster: SoakedCluster) -> None:
    """Kill all nodes. For the stored data, `kill -9` is the same as a power cut: see `storage.disk`."""
    for node in cluster.nodes:
        node.signal(signal.SIGKILL)
    for node in random.sample(cluster.nodes, len(cluster.nodes)):
        node.kill()
        cluster.launch(node)
        pause_randomly(cluster, 0, 1)


def kill_in_turns(cluster: SoakedCluster) -> None:
    """Kill one node after the other. Each has hardly restarted when the next one is killed."""
    for _ in range(4):
        node = choose_node(cluster)
        node.kill()
        pause_randomly(cluster, 0, 1)
        cluster.launch(node)
        pause_randomly(cluster, 0, 1)


def stop_the_leader(cluster: SoakedCluster) -> None:
    """Pause the leader's process, and then continue it."""
    node = leader_of(cluster.nodes) or choose_node(cluster)
    node.signal(signal.SIGSTOP)
    try:
        pause_randomly(cluster)
    finally:
        node.signal(signal.SIGCONT)


def isolate_one(cluster: SoakedCluster) -> None:
    isolated = choose_node(cluster)
    others = [node for node in cluster.nodes if node is not isolated]
    cluster.cut([link for other in others for link in ((isolated, other), (other, isolated))])
    pause_randomly(cluster)


def cut_one_direction(cluster: SoakedCluster) -> None:
    """Cut the links of one node in one direction: it can't send, or it can't receive."""
    isolated, incoming = choose_node(cluster), random.random() < 0.5
    others = [node for node in cluster.nodes if node is not isolated]
    cluster.cut([(other, isolated) if incoming else (isolated, other) for other in others])
    pause_randomly(cluster)


def leave_chain_of_links(cluster: SoakedCluster) -> None:
    """Cut links until the nodes form a chain."""
    cluster.cut(select_links(cluster, lambda i, j: abs(i - j) > 1))
    pause_randomly(cluster)


def flap(cluster: SoakedCluster) -> None:
    """Cut and restore random links, faster than an election takes."""
    for _ in range(10):
        cluster.cut(select_links(cluster, lambda i, j: random.random() < 0.4))
        pause_randomly(cluster, 0, 0.6)
        cluster.mend()
        pause_randomly(cluster, 0, 0.3)


def slow_down_one(cluster: SoakedCluster) -> None:
    cluster.slow_down(choose_node(cluster))
    pause_randomly(cluster)


def fill_a_disk(cluster: SoakedCluster) -> None:
    """Fill the disk of one node, and free the space again. The node must then serve clients without a restart."""
    assert isinstance(cluster, Namespaces)
    node = choose_node(cluster)
    ballast = node.data / "ballast"
    with contextlib.suppress(OSError), ballast.open("wb", buffering=0) as file:
        while True:
            file.write(bytes(1 << 16))
    with Client(cluster.endpoints, timeout=1.0) as client, contextlib.suppress(OstrakaError):
        for _ in range(40):
            client.put("large", bytes(100_000))
    pause_randomly(cluster, 1, 4)
    ballast.unlink(missing_ok=True)  # The file may not exist, because the disk may have been full before.
    assert node.pid is not None, node.log_tail()


FAULTS: tuple[Callable[[SoakedCluster], None], ...] = (
    kill_one,
    cut_the_power,
    kill_in_turns,
    stop_the_leader,
    isolate_one,
    cut_one_direction,
    leave_chain_of_links,
    flap,
    slow_down_one,
    fill_a_disk,
)


def soak(
    cluster: SoakedCluster, clients: Clients, buckets: BucketClients | None, seconds: float, max_rounds: int
) -> None:
    """Inject faults for this time or this number of rounds. Raises AssertionError or ClusterFailed if a check fails.

    `buckets`: None with PBFT, which has none.
    """
    kinds = [kind for kind in FAULTS if kind is not fill_a_disk or isinstance(cluster, Namespaces)]
    start, done, recovery, next_kinds = time.monotonic(), Counter[str](), 0.0, list(kinds)
    while time.monotonic() < start + seconds and sum(done.values()) < max_rounds:
        next_kinds = next_kinds or random.sample(kinds, len(kinds))
        kind = next_kinds.pop()
        done[kind.__name__] += 1
        kind(cluster)
        cluster.mend()
        healed_at = time.monotonic()
        cluster.await_ready(RECOVERY_TIMEOUT)
        recovery = max(recovery, time.monotonic() - healed_at)
        pause_randomly(cluster, 0, 2)
        assert not clients.errors, clients.errors
        assert buckets is None or not buckets.errors, buckets.errors
        for node in cluster.nodes:
            assert "Traceback" not in node.output(), node.log_tail()
        if sum(done.values()) % ROUNDS_PER_CHAPTER == 0:
            judge(cluster, clients, buckets)
        print(
            f"{time.monotonic() - start:6.0f} s  {sum(done.values()):4} faults, {clients.answered} answers, "
            f"{clients.unknown} unknown, {clients.judged} checked, recovery within {recovery:.1f} s;"
            f" {kind.__name__}",
            flush=True,
        )
    judge(cluster, clients, buckets)
    added = 0 if buckets is None else buckets.added
    print(f"no violation: {clients.judged} requests are linearizable, and {added} writes to buckets are kept", end="")
    print(f", under {dict(done)}")


def judge(cluster: SoakedCluster, clients: Clients, buckets: BucketClients | None) -> None:
    clients.judge_chapter(cluster.directory)
    if buckets is not None:
        buckets.judge()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--rounds", type=int, default=1_000_000, help="maximum number of faults")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--clients", type=int, default=3, help="clients for each node")
    parser.add_argument("--pause", type=float, default=0.05, help="seconds between two requests of a client")
    parser.add_argument("--consensus", default="raft")
    parser.add_argument("--proxies", action="store_true", help="cut links with proxies instead of network namespaces")
    parser.add_argument(
        "--record", metavar="FILE", help="with --proxies: record messages and faults; FILE.html is a page"
    )
    options = parser.parse_args()
    inside = INSIDE in os.environ
    if not inside and not options.proxies and available():
        return enter(sys.argv[1:])
    directory = Path(tempfile.mkdtemp(prefix="soak-"))  # The directory is kept if the test fails.
    place, command = directory / "cluster", SERVE if options.record is None else RECORDED
    wanted = (place, options.nodes, options.consensus, FAST)
    with Namespaces(*wanted) if inside else Proxied(*wanted, command) as cluster:
        print(f"{type(cluster).__name__} in {directory}", flush=True)
        cluster.start()
        with contextlib.ExitStack() as stack:
            if options.record is not None and isinstance(cluster, Proxied):
                stack.enter_context(Recording(cluster, options.record, "soak"))
            clients = stack.enter_context(Clients(cluster.endpoints, options.clients, options.pause))
            buckets = None
            if options.consensus != "pbft":
                buckets = stack.enter_context(BucketClients(cluster.endpoints, options.pause))
            soak(cluster, clients, buckets, 60 * options.minutes, options.rounds)
    shutil.rmtree(directory, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
