"""The production node on a clock, a disk, a store and a network that the test controls."""

from __future__ import annotations

import random

from ostraka.server.assembly.node import ServerNode
from ostraka.server.assembly.platform import Platform
from ostraka.server.basics.config import ServerConfig
from ostraka.storage.birth_record import Birth
from ostraka.storage.table.backing import Pinned
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.storage.table.table import Table


class PatchableStore:
    """A store in memory whose methods a test can replace, also in the compiled build."""

    def __init__(self, store: MemoryStore):
        self._store = store

    def __getattr__(self, name):
        return getattr(self._store, name)

    def pin(self, prefix):
        return Pinned(self.view(), prefix)

    def table(self, prefix, cache_size=0):
        return Table(self, prefix, cache_size)


def make_node(identity, members, urls, clock, disk, store, network, platform=None, **settings) -> ServerNode:
    """A node of a cluster that began with these members and peer URLs. `settings`: fields of `ServerConfig`.

    `node.start()` runs all of it. `node.host.start()` runs its groups and services without the tasks, so that the log
    has only the commands of the test.
    """
    name, own = f"n{identity.member}", (urls.get(identity.member, f"http://{identity.member}:2380"),)
    config = ServerConfig(name=name, initial_cluster={name: own}, initial_advertise_peer_urls=own, **settings)
    birth = Birth("token", members.voters, {node: (url,) for node, url in urls.items()}, name, keys=dict(members.keys))
    platform = platform or Platform(clock, random.Random(1))
    return ServerNode(config, identity, birth, clock, disk, store, network, platform)
