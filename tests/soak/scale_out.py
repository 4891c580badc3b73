"""Kubernetes moves from etcd into a sharded keyspace under load, which then grows from three to six nodes.

    python -m tests.soak.scale_out [OBJECTS]

The move has the faults and checks of `mirror`. Lists in pages and watches must have each object exactly once: at the
first API server, which never lists again, and at two later ones, with and without a cache. Far fewer objects
than the default are too small to be balanced.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import sys
import tempfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.harness.cluster import HOST, free_ports
from tests.soak.kubernetes import MAX_WAIT, CustomResourceServer, follow
from tests.soak.mirror import MAX_DURATION, MAX_PAUSE, Move

KEYSPACE = "kubernetes"
PATH = CustomResourceServer.objects.format("many")
STORED = "/registry/apiextensions.kubernetes.io/example.org/things/many/"
PAGE_OBJECTS = 500
BALANCING_TIMEOUT = 600.0  # Seconds.
NO_COMPACTION = "--etcd-compaction-interval=0"


def thing(name):
    text = hashlib.shake_128(name.encode()).hexdigest(200)
    return dict(CustomResourceServer.kind, metadata={"name": name, "namespace": "many"}, data={"text": text})


def identity(found):
    """The name and version of an object, whose content must fit its name."""
    name = found["metadata"]["name"]
    assert found["data"] == thing(name)["data"], found
    return name, int(found["metadata"]["resourceVersion"])


def store(endpoints, names):
    """Put objects straight into etcd, which is many times quicker than creating them. Returns their identities."""
    written = []
    with Client(endpoints, timeout=60) as client:
        for start in range(0, len(names), 100):
            some, request = names[start : start + 100], etcd.TxnRequest()
            for name in some:
                (new := thing(name))["metadata"]["uid"] = str(uuid.uuid4())
                request.success.add(request_put={"key": (STORED + name).encode(), "value": json.dumps(new).encode()})
            revision = client.call("/etcdserverpb.KV/Txn", request).header.revision
            written += [(name, revision) for name in some]
    return written


def create(server, names):
    """Create objects through the API server. Returns their identities."""
    written = []
    with server.session() as session:
        for name in names:

            def exists(name=name):
                reply = session.post(server.url + PATH, json=thing(name), timeout=MAX_WAIT)
                reply = reply if reply.ok else session.get(f"{server.url}{PATH}/{name}", timeout=MAX_WAIT)
                written.extend([identity(reply.json())] if reply.ok else [])
                return reply.ok

            server.until(exists, f"{name} exists")
    return written


def listed(server):
    """All identities, read in pages."""
    found, token = [], ""
    with server.session() as session:
        while True:
            reply = session.get(server.url + PATH, params={"limit": PAGE_OBJECTS, "continue": token}, timeout=MAX_WAIT)
            page = reply.json()
            token = page["metadata"].get("continue")
            # After a compaction, the refusal has a token for the rest at the newest revision.
            assert reply.ok or (reply.status_code == 410 and token), page
            assert len(page.get("items", ())) <= PAGE_OBJECTS
            found += map(identity, page.get("items", ()))
            if not token:
                return found


class Watch:
    """A watch that lasts as long as its server. `version` "": it begins with all existing objects."""

    def __init__(self, server, version):
        self._server, self._events, self._end = server, [], None
        self._thread = threading.Thread(target=self._follow, args=(str(version),), daemon=True)
        self._thread.start()

    def _follow(self, version):
        try:
            follow(self._server, self._server.url + PATH, version, self._events, threading.Event(), seconds=3600)
        except requests.RequestException as error:
            self._end = error

    def check(self, expected):
        self._server.until(lambda: len(self._events) >= len(expected) or not self._thread.is_alive(), "all events")
        assert self._thread.is_alive(), f"the watch has ended: {self._end}"
        found = sorted(identity(each) for _, each in self._events)
        assert found == sorted(expected), f"{len(found)} events, which differ in {sorted({*found} ^ {*expected})[:9]}"


def grow(move, names, earlier):
    """Add three nodes while objects are created and listed. Returns their identities, and the new nodes' URLs."""

    def has_spread():
        described = client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=KEYSPACE))
        owners = {each.group for each in described.ranges}
        leaders = {each.leader for each in described.groups if each.id in owners} - {0}
        if layout != (found := [len(described.ranges), len(owners), len(described.groups), len(leaders)]):
            layout[:] = found
            print("{} ranges are in {} of {} groups, which {} nodes lead".format(*found), flush=True)
        return len(described.groups) >= 6 and len(leaders) > 3

    urls, layout = [f"http://{HOST}:{port}" for port in free_ports(3)], []
    for url in urls:
        move.new.add_data_node(flags=[f"--listen-keyspace-urls={KEYSPACE}={url}"])
    move.new.await_ready(MAX_WAIT)
    with (
        CustomResourceServer(move.directory / "direct", urls, ("--watch-cache=false", NO_COMPACTION)) as direct,
        Client(move.new.endpoints, timeout=60, keyspace=KEYSPACE) as client,
        ThreadPoolExecutor(8) as threads,
    ):
        watch = Watch(direct, client.range("k").revision)
        writers = [threads.submit(create, move.server, names[first::8]) for first in range(8)]
        meanwhile = listed(direct)
        later = [each for writer in writers for each in writer.result()]
        assert meanwhile == sorted({*earlier, *set(meanwhile).intersection(later)}), "a list during the growth differs"
        direct.until(has_spread, "new nodes lead groups with ranges", BALANCING_TIMEOUT)
        watch.check(later)
        assert listed(direct) == sorted(earlier + later), "the list from the store differs"
    return later, urls


def check_caches(move, urls, expected):
    assert listed(move.server) == expected, "the list of the first server differs"
    print(f"Kubernetes: {move.churn.check()}", flush=True)
    move.churn.__exit__()
    move.server.process.kill()  # Its compactions are too frequent for the first list of another server.
    with CustomResourceServer(move.directory / "cached", urls, [NO_COMPACTION]) as cached:
        assert listed(cached) == expected, "the list of a new server differs"
        Watch(cached, "").check(expected)
    move.new.check()
    print(f"all lists and watches are complete, with {len(expected):,} objects")


async def run(move, objects):
    names = [f"thing-{number:07}" for number in range(objects)]
    await move.begin()
    earlier = await asyncio.to_thread(store, move.old.endpoints, sorted({*names} - {*names[::20]}))
    watch = Watch(move.server, earlier[-1][1])
    pause = await move.move(has_faults=True)
    later, urls = await asyncio.to_thread(grow, move, names[::20], earlier)
    await asyncio.to_thread(watch.check, later)
    await asyncio.to_thread(check_caches, move, urls, sorted(earlier + later))
    assert pause < MAX_PAUSE


async def main(objects=100_000):
    if reason := CustomResourceServer.missing():
        print(f"skipped: {reason}")
        return
    with tempfile.TemporaryDirectory(prefix="scale-out-") as directory:
        async with Move(Path(directory), 3, KEYSPACE) as move, asyncio.timeout(MAX_DURATION):
            await run(move, objects)


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
