"""A real Kubernetes API server on a sharded keyspace, while ranges move, and nodes join and die.

    python -m tests.soak.sharded_kubernetes [WRITES_PER_STEP]

No object may be lost, and no watch may have a gap. Events have leases, so each must also vanish by itself.
"""

from __future__ import annotations

import sys
import tempfile
import threading
from collections import defaultdict
from contextlib import suppress
from itertools import count
from pathlib import Path

import requests

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.harness.cluster import HOST, Cluster, free_ports
from tests.client.conftest import create_keyspace

from . import kubernetes

MAPS, EVENTS = b"/registry/configmaps/default/w", b"/registry/events/default/e"
SPLITS = [MAPS + b"1", MAPS + b"2", MAPS + b"3", EVENTS + b"1", EVENTS + b"2"]
KEYSPACES = "/ostraka.v1.Keyspaces/"


class Events:
    """Creates events in several groups, and watches them. The API server has no cache for them."""

    def __init__(self, server):
        self._server, self._url = server, server.url + "/api/v1/namespaces/default/events"
        self._created, self._seen, self._stop = [], [], threading.Event()
        version = self._list()["metadata"]["resourceVersion"]
        self._watcher = threading.Thread(target=self._watch, args=(version,), daemon=True)
        self._writer = threading.Thread(target=self._write, daemon=True)
        self._watcher.start()
        self._writer.start()

    def check(self):
        self._stop.set()
        self._writer.join()
        self._server.until(lambda: not self._list()["items"], "all events have expired")
        self._server.until(self._has_seen_all, "the watch has each event's creation and deletion")
        assert self._created, "no event was created"
        return f"{len(self._created)} events were created, and have expired"

    def _has_seen_all(self):
        assert self._watcher.is_alive(), "the watch of the events has ended"
        kinds = defaultdict(list)
        for kind, each in self._seen[:]:
            kinds[each["metadata"]["name"]].append(kind)
        return all(kinds[name] == ["ADDED", "DELETED"] for name in self._created)

    def _list(self):
        with self._server.session() as session:
            return session.get(self._url, timeout=60).json()

    def _watch(self, version):
        """One long call: Kubernetes can't resume a watch in the middle of a revision, such as the end of a lease."""
        with suppress(requests.RequestException):  # It ends with the server.
            kubernetes.follow(self._server, self._url, version, self._seen, threading.Event(), seconds=3600)

    def _write(self):
        with self._server.session() as session:
            for number in count():
                if self._stop.wait(0.1):
                    return
                name = f"e{number % 3}-{number}"
                event = {"metadata": {"name": name}, "involvedObject": {"namespace": "default"}}
                if session.post(self._url, json=event, timeout=kubernetes.MAX_WAIT).ok:
                    self._created.append(name)


def move(server, client, key):
    """Give the range with this key to another group."""

    def describe():
        found = client.call(KEYSPACES + "Describe", etcd.KeyspaceDescribeRequest(name="sharded"))
        return [each for each in found.ranges if each.key <= key][-1], [each.id for each in found.groups]

    def has_moved():
        owned, groups = describe()
        for group in [each for each in groups if each != source] if owned.group == source else ():
            with suppress(NotExecuted, OutcomeUnknown):  # It is moving already, or the group has had it recently.
                client.call(KEYSPACES + "Move", etcd.KeyspaceMoveRequest(name="sharded", key=owned.key, group=group))
        return owned.group != source

    source = describe()[0].group
    server.until(has_moved, f"{key} has moved")


def run(directory, writes=500):
    urls = [f"http://{HOST}:{port}" for port in free_ports(3)]
    with Cluster(directory / "cluster", 3, flags=("--repair-after", "10s")) as cluster:

        def launch(place):
            cluster.launch(cluster.nodes[place], ("--listen-keyspace-urls", f"sharded={urls[place]}"))

        for place in range(3):
            launch(place)
        cluster.await_ready()
        create_keyspace(cluster.endpoints[0], SPLITS)
        with (
            kubernetes.ApiServer(directory, urls, ("--event-ttl=5s", "--lease-reuse-duration-seconds=1")) as server,
            kubernetes.Churn(server) as churn,
            Client(cluster.endpoints, timeout=60) as client,
        ):
            events = Events(server)
            joined = [cluster.add_data_node() for _ in range(2)]
            for place, key in enumerate((EVENTS + b"1", MAPS + b"2", EVENTS + b"2")):
                move(server, client, key)
                cluster.nodes[place].kill()
                churn.advance(writes)
                launch(place)
                cluster.await_ready()
                churn.advance(writes)
            joined[0].kill()
            move(server, client, MAPS + b"1")
            churn.advance(writes)
            print(churn.check(), events.check(), sep="\n")
            cluster.check([*cluster.nodes, joined[1]])


def main():
    if reason := kubernetes.ApiServer.missing():
        print(f"skipped: {reason}")
        return
    with tempfile.TemporaryDirectory(prefix="kubernetes-") as directory:
        run(Path(directory), *map(int, sys.argv[1:]))


if __name__ == "__main__":
    main()
