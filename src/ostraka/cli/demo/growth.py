"""The additional steps of a large demo: data nodes join under load, one is killed, and its replicas are restored."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from rich.console import Console

from ostraka.api import etcd
from ostraka.cli.demo.failover import LATER_REQUEST_PAUSE, STOP_TIMEOUT, FailoverDemo
from ostraka.cli.demo.load import Load
from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness.proxies import Proxied

ZONES: Final = ("east", "north", "west")  # Each has one member.
FLAGS: Final = ("--repair-after", "5s")
KEYSPACE: Final = "growing"
GROUPS: Final = 6
PLACEMENT_TIMEOUT: Final = 120.0  # Maximum seconds until all replicas have moved.
PLACEMENT_INTERVAL: Final = 0.5  # Seconds between two requests for the placement.


class GrowthDemo(FailoverDemo):
    """The demonstration of a failover, and then of a cluster that grows and heals."""

    def __init__(self, cluster: Proxied, console: Console, record: str | None, nodes: int) -> None:
        """`nodes`: the number of members and data nodes at the end."""
        super().__init__(cluster, console, record)
        self._data_nodes: Final = nodes - len(cluster.nodes)

    def run(self) -> None:
        super().run()
        self.completed = False
        load = Load(self.cluster.endpoints, GROUPS, KEYSPACE)
        self.load.pause = load.pause = LATER_REQUEST_PAUSE
        with Client(self.cluster.endpoints, timeout=PLACEMENT_TIMEOUT / 10) as client:
            listed = client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces
            if all(keyspace.name != KEYSPACE for keyspace in listed):
                splits = [load.prefix + b"%d" % caller.number for caller in load.callers[1:]]
                create = etcd.KeyspaceCreateRequest(name=KEYSPACE, sharded=True, data_groups=GROUPS, splits=splits)
                client.call("/ostraka.v1.Keyspaces/Create", create)
            self.say(f"{GROUPS} more callers use the sharded keyspace {KEYSPACE}: {GROUPS} groups of 3 replicas.")
            load.start()
            try:
                self._grow(client)
                self._heal(client, load)
            finally:
                load.stop(STOP_TIMEOUT)
        self.completed = True

    def _grow(self, client: Client) -> None:
        self._await_placement(client, lambda placement: True)
        for _ in range(self._data_nodes):
            node = self.cluster.add_data_node()
            self.say(f"ostraka serve --join {self.cluster.nodes[0].client_url} --zone {node.zone}: {node.name} joins.")
        self.cluster.await_ready()
        self._await_placement(client, _is_even)

    def _heal(self, client: Client, load: Load) -> None:
        lost, *others = self.cluster.data_nodes
        self.say(f"kill -9 {lost.pid}: this was {lost.name}. After {' '.join(FLAGS)}, others take its replicas.")
        lost.kill()
        self._await_placement(
            client, lambda now: not any(node.replicas for node in now.nodes if node.name == lost.name)
        )
        self._verify(others, load)
        self.cluster.launch(lost)
        self.say(f"Restarted {lost.name}. In {KEYSPACE}, {load.summary()}.")

    def _await_placement(self, client: Client, is_wanted: Callable[[Any], bool]) -> None:
        """Wait until the placement is as wanted and nothing moves, and print it."""

        def is_reached() -> bool:
            self.cluster.sleep(PLACEMENT_INTERVAL)
            with suppress(OstrakaError):
                now = client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest(linearizable=True))
                if is_wanted(now) and not any(group.joining or group.leaving for group in now.groups):
                    counts = [(node.zone, f"{node.name} {node.replicas}") for node in now.nodes]
                    zones = [f"{zone}: {', '.join(text for own, text in counts if own == zone)}" for zone in ZONES]
                    self.say(f"Replicas in {'; '.join(zones)}.")
                    return True
            return False

        self._wait_until(is_reached, PLACEMENT_TIMEOUT, "the replicas have not moved")


def _is_even(placement: Any) -> bool:
    """True if all nodes have replicas, and those of one zone about equally many."""
    keyspaces = len({group.keyspace for group in placement.groups})
    counts = [[node.replicas for node in placement.nodes if node.zone == zone] for zone in ZONES]
    return all(min(in_zone) and max(in_zone) - min(in_zone) <= keyspaces for in_zone in counts)
