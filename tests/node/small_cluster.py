"""A few nodes with all their groups in one process. Time is virtual; disks and messages have constant delays."""

from __future__ import annotations

import copy
import heapq
import itertools
import random

from ostraka.consensus.raft import RAFT
from ostraka.database import commands as c
from ostraka.model.engine import Settings
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND
from ostraka.model.requests import Members, Request
from ostraka.node.catalog.directory import CatalogDirectory
from ostraka.node.flush_policy import FlushPolicy
from ostraka.server.assembly.platform import Platform
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel
from tests.node.in_memory import PatchableStore, make_node
from tests.node.scripted import ManualDisk, ManualFile, ManualNetwork


class Loop:
    """The clock of all nodes."""

    def __init__(self):
        self.time, self.heap, self.count = 0, [], itertools.count()

    def now(self):
        return self.time

    def call_at(self, when, callback):
        timer = Timer((max(when, self.time), next(self.count), callback))
        heapq.heappush(self.heap, timer)
        return timer

    def call_soon(self, callback):
        self.call_at(self.time, callback)

    def turn(self):
        timer = heapq.heappop(self.heap)
        self.time = timer[0]
        if not timer.cancelled:
            timer[2]()


class Timer(tuple):
    cancelled = False

    def cancel(self):
        self.cancelled = True


class Disk(ManualDisk):
    """A disk whose syncs take a tenth of a millisecond."""

    def __init__(self, loop, files=None):
        super().__init__()
        self.loop, self.files, self.process_ended = loop, files or {}, False

    def create(self, name, size=0, reuse=False):
        self.files[name] = bytearray()
        return File(self, self.files[name])

    def load(self, name, offset, size, done):
        def read():
            error = None if name in self.files else FileNotFoundError(name)
            done(bytes(self.files.get(name, b"")[offset : offset + size]), error)

        self.loop.call_soon(read)

    def sync_dir(self, done, point):
        self.loop.call_at(self.loop.time + MILLISECOND // 10, lambda: self.process_ended or done(None))


class File(ManualFile):
    def sync(self, done, point):
        self.disk.sync_dir(done, point)


class Network(ManualNetwork):
    """Connections between all running nodes that know each other."""

    def __init__(self, cluster, node):
        super().__init__()
        self.deaf_groups = set()  # The groups of this node whose messages are lost.
        self.cluster, self.node, self.members, self.receiver = cluster, node, {}, None
        self.gate, self.disk, self.will_redial = None, cluster.disks.get(node, 100 + node), False

    def start(self, receiver):
        self.receiver, self.connected = receiver, receiver._host.connected
        self.cluster.networks[self.node] = self

    def connect(self, members, configured=0):
        self.members = members
        if self in self.cluster.cut_off.values():
            return
        for other in self.cluster.networks.values():
            linked = other is not self and self.node in other.members and other.node in members
            if other is not self and other.node not in self.connected and (linked or members.get(other.node)):
                linked = self.greet(other) and other.greet(self) and linked
            for one, peer in ((self, other.node), (other, self.node)):
                if linked and peer not in one.connected:
                    one.gate.linked(peer, self.cluster.networks[peer].gate.greeting())
                    one.receiver.link_up(peer)
                elif not linked and peer in one.connected:
                    one.receiver.link_down(peer)

    def greet(self, other):
        if objection := other.gate.objection(self.node, self.disk, self.gate.greeting()):
            self.gate.refused(other.node, other.gate.greeting(), objection)
            self.redial_later()
            other.redial_later()
        return not objection

    def call_itself(self, url, done):
        done(True)

    def redial_later(self):
        def redial():
            self.will_redial = False
            if self.cluster.networks.get(self.node) is self:
                self.connect(self.members)

        if not self.will_redial:
            self.will_redial = True
            self.cluster.loop.call_at(self.cluster.loop.time + SECOND // 2, redial)

    def disconnect(self, peer):
        if peer in self.connected:
            self.receiver.link_down(peer)
            self.cluster.networks[peer].receiver.link_down(self.node)
        if peer in self.cluster.networks:
            self.cluster.networks[peer].redial_later()

    def loses(self, frame):
        said = wire.decode_frame(frame) if self.deaf_groups else None
        return isinstance(said, wire.ConsensusMessage) and said.group in self.deaf_groups

    def send(self, to, frame, channel=Channel.CONSENSUS):
        def arrive():
            other = self.cluster.networks.get(to)
            if other is not None and self.node in other.connected and not other.loses(frame):
                other.receiver.received(self.node, frame)

        self.cluster.loop.call_at(self.cluster.loop.time + MILLISECOND // 20, arrive)


class Node:
    """A running node, without the tasks of a server."""

    def __init__(self, cluster, number, disk, store, voters):
        self.number, self.disk, self.store = number, disk, PatchableStore(store)
        self.said, self.failures = [], []
        network = Network(cluster, number)
        platform = Platform(cluster.loop, random.Random(f"{number} {cluster.loop.time}"))
        platform.flush_policy, platform.say = cluster.upkeep, self.said.append
        platform.secrets = random.Random(next(cluster.loop.count))
        self.server = make_node(
            Identity(7, number, network.disk),
            Members(voters),
            {each: f"http://{each}:2380" for each in (1, 2, 3)},
            *(cluster.loop, disk, self.store, network, platform),
            consensus=cluster.consensus.name,
            settings=cluster.settings,
            join=("http://1",) if number in cluster.data_nodes else (),
        )
        self.host, self.default = self.server.host, self.server.group
        self.keyspaces, self.buckets = self.server.keyspaces, self.server.buckets
        self.server.on_failure.append(lambda reason: self.failures.append(self.host.failed))
        self.host.start(CatalogDirectory(self.host, self.default, self.host.initial_addresses))


class Cluster:
    """Three nodes, and others that join them."""

    def __init__(self, consensus=RAFT, settings=None, version=c.COMMAND_VERSION, **upkeep):
        self.loop, self.consensus, self.settings = Loop(), consensus, settings or Settings()
        self.upkeep = FlushPolicy(**upkeep)
        self.networks, self.nodes, self.cut_off = {}, {}, {}
        self.data_nodes = set()
        self.disks = {}  # The ids of disks, if they are not the first ones.
        for number in (1, 2, 3):
            self.start(number)
        self.until(lambda: self.leader(DEFAULT_GROUP))
        self.do(c.InitialMembers(tuple((number, (f"http://{number}:2380",)) for number in (1, 2, 3))))
        self.do(c.ClusterVersion(version))

    def start(self, number, files=None, store=None, voters=(1, 2, 3)):
        """Start a node, by default with an empty disk and table."""
        store = store or MemoryStore(self.loop.call_soon)
        self.nodes[number] = Node(self, number, Disk(self.loop, files), store, voters)
        return self.nodes[number]

    def join(self, number, zone="", machine=0):
        """Add a data node, start it, and wait until it has the catalog."""
        row = c.Node(number, f"n{number}", (f"http://{number}:2380",), (), zone, machine or number, 100 + number)
        assert self.do(c.AddNode(row)) == c.Done()
        self.data_nodes.add(number)
        node = self.start(number)
        self.until(lambda: node.default.query(c.FindNode(number)))
        return node

    def kill(self, number):
        """Kill a node. Its files stay as they are, and its table reverts to the last flush."""
        node = self.nodes.pop(number)
        node.disk.process_ended = True
        del self.networks[number]
        for other in self.networks.values():
            if number in other.connected:
                other.receiver.link_down(number)
        node.host.stop()
        node.store.crash()
        return node

    def disconnect(self, number):
        """Cut the connections of a running node."""
        network = self.networks.pop(number)
        self.cut_off[number] = network
        for peer in sorted(network.connected):
            network.receiver.link_down(peer)
            self.networks[peer].receiver.link_down(number)

    def connect(self, number):
        """Connect a node again."""
        network = self.networks[number] = self.cut_off.pop(number)
        network.connect(network.members)

    def restart(self, number):
        node = self.kill(number)
        return self.start(number, node.disk.files, node.store)

    def stop_and_copy(self, number):
        """Kill a node, and return its stored data for `start_from`."""
        node = self.kill(number)
        return node.disk.files, node.store

    def start_from(self, number, image):
        files, store = image
        return self.start(number, copy.deepcopy(files), store.copy())

    def until(self, condition, seconds=30):
        """Let time pass until the condition holds, and return its value."""
        end = self.loop.time + seconds * SECOND
        while not (found := condition()):
            assert self.loop.time < end, f"not within {seconds} virtual seconds"
            for _ in range(20):
                self.loop.turn()
        return found

    def wait(self, seconds):
        end = self.loop.time + seconds * SECOND
        while self.loop.time < end:
            self.loop.turn()

    def leader(self, group):
        """The node that leads a group; None if its connected voters do not agree on one."""
        for node in self.nodes.values():
            found = node.host.groups.get(group)
            if found is not None and found.role == "leader":
                voters = [self.nodes[each] for each in found.status().members.voters if each in self.networks]
                if all(group in each.host.groups and each.host.groups[group].leader == node.number for each in voters):
                    return node
        return None

    def do(self, command, group=DEFAULT_GROUP):
        """Execute a command at the leader of a group."""
        answers = []
        self.leader(group).host.groups[group].propose(Request(c.encode(command)), lambda *got: answers.append(got))
        self.until(lambda: answers)
        [(reply, error)] = answers
        assert error is None, error
        return c.decode_reply(reply)

    def create(self, name="orders", data_groups=3, splits=(b"m",)):
        """Create a keyspace, and wait until all nodes have opened it."""
        voters = self.until(lambda: self.leader(DEFAULT_GROUP)).default.meta.members.voters
        keyspace = self.do(c.CreateKeyspace(name, data_groups, splits, voters)).keyspace
        self.until(lambda: all(each.keyspaces.get(name) for each in self.nodes.values()))
        self.until(lambda: all(self.leader(group) for group in keyspace.groups))
        return keyspace

    def run(self, node, work, name="orders"):
        """Run a work of a node's coordinator to its end, and return its result."""
        answers = []
        self.nodes[node].keyspaces.get(name).run(work, lambda *got: answers.append(got))
        self.until(lambda: answers)
        [(result, error)] = answers
        if error is not None:
            raise error
        return result

    def put(self, node, key, value):
        return self.run(node, self.nodes[node].keyspaces.get("orders").coordinator.execute(c.Put(key, value)))

    def get(self, node, key):
        """The value of a key, read at this node; None: it does not exist."""
        found = self.run(node, self.nodes[node].keyspaces.get("orders").coordinator.read(c.Range(key)))
        return found.kvs[0].value if found.kvs else None
