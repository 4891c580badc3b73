"""A virtual cluster for tests that need its internals: they propose commands, read a node's state, and drop frames.

    cluster = InspectedCluster()
    cluster.do(Put(b"a", b"1"))
    leader = cluster.leader(DEFAULT_GROUP)
    cluster.restart(leader.number)

The nodes are those of `cluster.py`, with their start-up, handshakes and tasks. Three things differ:

- A node's id is its number, instead of a hash. So a test can name the nodes, and knows their order.
- Syncs take no time. So the test runs only between two callbacks of a node, and may call any of its objects.
- A test can change settings that have no flag.

A file that uses this module must also import its fixture `close_clusters`.
"""

import itertools
import shutil
import time
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.state_location import group_prefix
from ostraka.server.assembly.node import ServerNode
from ostraka.server.basics import identity
from ostraka.server.process import server
from ostraka.server.services.cluster import joining
from ostraka.storage.table.table import STORE_DIRECTORY
from tests.virtual.cluster import Node, virtual_cluster
from tests.virtual.frames import Frames, InterceptedNetwork

KEYSPACE_PORT = 2381
MIN_PAUSE, MAX_PAUSE = 0.0002, 0.02  # Seconds between two checks of a condition.

_opened = ExitStack()
_directories = None


@pytest.fixture(autouse=True)
def close_clusters(tmp_path):
    """A cluster ends with its test, or when the test makes the next one. A failed test keeps the nodes' logs."""
    global _directories
    _directories = (tmp_path / f"cluster-{number}" for number in itertools.count(1))
    with _opened:
        yield
    _directories = None


class Patchable:
    """A proxy for an object, so that a test can replace its methods even in the compiled build."""

    def __init__(self, target):
        self._target = target

    def __getattr__(self, name):
        return getattr(self._target, name)


class InspectedNode:
    """The objects of one process. They remain after the process has ended, but its store may then be closed."""

    def __init__(self, number, machine, node, said, deaf_groups):
        self.number = number
        self.process = machine.process
        self.data = machine.data
        self.server = node
        self.host, self.store, self.member = node.host, node.host.store, node.member
        self.default, self.keyspaces, self.buckets = node.group, node.keyspaces, node.buckets
        self.said = said  # Its warnings.
        self.deaf_groups = deaf_groups  # The groups whose messages to it are lost.
        self.failures = []  # The reasons why the node has stopped by itself.
        node.on_failure.append(lambda reason: self.failures.append(self.host.failed or reason))
        self.is_ready = False
        node.on_ready.append(partial(setattr, self, "is_ready", True))

    def __repr__(self):
        return f"n{self.number}"

    def has_rows(self, group):
        """True if its store has rows of a group. `live_size` would only estimate, and only from the files."""
        return any(self.store.table(group_prefix(group)).scan(b"", None))

    def segments(self):
        """The files of its log, from the oldest on."""
        return sorted(self.data.glob("wal-*"))

    def erase_log(self):
        for segment in self.segments():
            segment.write_bytes(bytes(segment.stat().st_size))

    def lose_table(self):
        shutil.rmtree(self.data / STORE_DIRECTORY)


def flip_bit(file, offset):
    content = bytearray(file.read_bytes())
    content[offset] ^= 1
    file.write_bytes(content)


class InspectedCluster:
    """A cluster that starts with the members 1, 2 and so on. They are ready, and know the cluster's version."""

    has_keyspace_ports = False  # True if each node has a port for the keyspace `orders`.

    def __init__(self, consensus="raft", *flags, members=3, version=c.COMMAND_VERSION, tail=None, **flush_policy):
        """`version`: the newest command version that the nodes announce.

        `tail`: the number of applied entries that a log keeps in memory. `flush_policy`: fields of `FlushPolicy`.
        """
        self.flags = [f"--consensus={consensus}", *flags, *(["--snapshot-count=1"] if tail is not None else [])]
        self.version = version
        self.machines = {}  # The `cluster.Node` of each number.
        self.nodes = {}  # The last process of each number, unless the test has killed it.
        self.frames = Frames()
        self._tail = tail
        self._flush_policy = flush_policy
        self._first_processes = {}  # See `add_data_node`.
        self._disconnected = set()
        self._open()
        self.found(*range(1, members + 1))

    def _open(self):
        assert _directories, "import the fixture close_clusters"
        _opened.close()
        self.outside = _opened.enter_context(virtual_cluster(next(_directories)))
        self.world = self.outside.platform.world
        _opened.callback(vars(self).clear)  # pytest keeps a fixture's value, which would keep the nodes in memory.
        _opened.callback(self._check_logs)
        _opened.enter_context(patch.object(identity, "member_id", _number_of_machine))
        _opened.enter_context(patch.object(server, "ServerNode", self._assemble))
        _opened.enter_context(patch.object(joining, "_node_of", partial(self._describe_joining, joining._node_of)))

    def _check_logs(self):
        for machine in self.machines.values():
            _, found, rest = machine.output().partition("Traceback")
            assert not found, f"{machine} had an internal error{rest[:5000]}"

    def _assemble(self, config, own, birth, clock, disk, store, network, platform):
        number, said, say = own.member, [], platform.say
        platform.say = lambda line: (said.append(line), say(line))
        platform.version = self.version
        platform.flush_policy = replace(platform.flush_policy, **self._flush_policy)
        if self._tail is not None:
            config = replace(config, settings=replace(config.settings, tail=self._tail))
        birth = replace(birth, machine=self._first_processes.get(number, birth.machine))
        network = InterceptedNetwork(network, number, self.frames)
        node = ServerNode(config, own, birth, clock, disk, Patchable(store), network, platform)
        deaf_groups = self.frames.deaf_groups[number]
        self.nodes[number] = InspectedNode(number, self.machines[number], node, said, deaf_groups)
        self.world.inspected[self.world.thread] = None
        self.world.wake(self.world.main)
        return node

    def _describe_joining(self, describe, *request):
        node = describe(*request)
        return replace(node, machine=self._first_processes.get(node.id, node.id), version=self.version)

    # Time.

    @property
    def now(self):
        """Nanoseconds on the clock of all nodes."""
        return self.world.now

    def wait(self, seconds):
        time.sleep(seconds)

    def until(self, condition, seconds=30):
        """Let time pass until the condition holds, and return its value. It may wait an eighth longer than needed."""
        began = self.now
        while not (found := condition()):
            waited = (self.now - began) / SECOND
            assert waited < seconds, f"not within {seconds} virtual seconds"
            self.wait(min(max(waited / 8, MIN_PAUSE), MAX_PAUSE))
        return found

    def step_until(self, condition, seconds=30):
        """Like `until`, but it checks after each turn of a node and each packet. That costs more."""
        deadline = self.now + seconds * SECOND
        while not (found := condition()):
            assert self.now < deadline, f"not within {seconds} virtual seconds"
            self.world.step()
        return found

    def result(self, begin, seconds=30):
        """Call `begin` with a callback, and wait until that is called. Returns the callback's argument or arguments."""
        answers, waiters = [], []

        def done(*answer):
            answers.append(answer)
            self.world.wake_all(waiters)

        begin(done)
        assert self.world.wait_for(lambda: answers, waiters, seconds), f"no answer within {seconds} virtual seconds"
        [answer] = answers
        return answer if len(answer) != 1 else answer[0]

    # New nodes.

    def add_initial_members(self, *numbers):
        machines = [self._add_machine(number) for number in numbers]
        for machine in machines:
            machine.flags.append(_initial_cluster(machines))

    def found(self, *numbers):
        """Start the first members, and wait until they have agreed on the version."""
        self.add_initial_members(*numbers)
        nodes = self.start_all(numbers)
        self.until(lambda: all(each.is_ready for each in nodes))
        self.until(lambda: all(each.default.query(c.ReadStatus()).cluster_version == self.version for each in nodes))

    def join(self, *numbers, **attributes):
        """Start data nodes, and return the last one when they serve clients."""
        for number in numbers:
            self.add_data_node(number, **attributes)
        nodes = self.start_all(numbers)
        self.until(lambda: all(each.is_ready for each in nodes))
        return nodes[-1]

    def add_data_node(self, number, zone="", machine=0):
        """Add a data node without starting it. With `machine`, it counts as one of that node's `--processes`."""
        members = [self.machines[each.number] for each in self.nodes.values() if each.keyspaces.is_member]
        self._add_machine(number, "--join=" + ",".join(f"http://{each.endpoint}" for each in members), f"--zone={zone}")
        self._first_processes[number] = machine or number

    def add_member(self, number, is_learner=True):
        """Add a member as `ostraka member add` does, and start it. `change_members` can make a learner a voter."""
        leader = self.until(lambda: self.leader(DEFAULT_GROUP))
        machine = self._add_machine(number, "--initial-cluster-state=existing")
        machine.flags.append(
            _initial_cluster([self.machines[each] for each in (*leader.default.meta.members.everyone(), number)])
        )
        request = etcd.MemberAddRequest(peerURLs=[machine.peer_url], isLearner=is_learner)
        self.outside.client(self.machines[leader.number]).call("/etcdserverpb.Cluster/MemberAdd", request)
        return self.start(number)

    def _add_machine(self, number, *flags):
        machine = self.machines[number] = Node(self.outside, number, [*self.flags, *flags])
        machine.machine.sync_time = 0
        if self.has_keyspace_ports:
            machine.flags.append(f"--listen-keyspace-urls=orders=http://{machine.address}:{KEYSPACE_PORT}")
        self.outside.nodes = list(self.machines.values())
        return machine

    # Starts, kills and disks.

    def start(self, number):
        """Start a node, and return it before it has heard from any other one."""
        return self.start_all([number])[0]

    def start_all(self, numbers):
        for number in numbers:
            self.machines[number].start()
        for number in numbers:
            machine, deadline = self.machines[number], self.now + 60 * SECOND
            while number not in self.nodes:
                assert machine.is_running and self.now < deadline, f"{machine} does not start:\n{machine.output()}"
                self.world.wait(self.now + SECOND)
        self.nodes = dict(sorted(self.nodes.items()))
        return [self.nodes[number] for number in numbers]

    def kill(self, number):
        """Kill a node. Its files stay as they are, so its table reverts to the last flush."""
        self.machines[number].kill()
        del self.frames.deaf_groups[number]
        return self.nodes.pop(number)

    def restart(self, number):
        self.kill(number)
        return self.start(number)

    def flush(self):
        """Let all nodes flush their tables."""
        for node in self.nodes.values():
            self.result(node.host.flusher.flush)

    def copy_of(self, number):
        """A copy of a running node's disk, just after RocksDB has flushed by itself."""
        assert self.result(self.nodes[number].store.flush) is None
        return self.machines[number].copy_disk()

    def stop_and_copy(self, number):
        self.kill(number)
        return self.machines[number].copy_disk()

    def start_from(self, number, copy):
        """Start a node from a copy of its disk. If it runs, kill it first."""
        return self.start_all_from({number: copy})[0]

    def start_all_from(self, copies):
        for number, copy in copies.items():
            if number in self.nodes:
                self.kill(number)
            self.machines[number].restore_disk(copy)
        return self.start_all(copies)

    # The network. `frames` has further faults.

    def disconnect(self, number):
        """Cut a node off from the others. Both sides know that at once, as after a reset of their connections."""
        self._disconnected.add(number)
        self._cut_links()
        for other in self.nodes.values():
            other.host.network.disconnect(number)
            self.nodes[number].host.network.disconnect(other.number)
        self.until(lambda: not self.nodes[number].host.connected)

    def connect(self, number):
        self._disconnected.remove(number)
        self._cut_links()

    def _cut_links(self):
        self.outside.heal()
        for number in self._disconnected:
            self.outside.isolate(self.machines[number])

    # Groups.

    def leader(self, group):
        """The node that leads a group; None if its connected voters do not agree on one."""
        running = {number: node for number, node in self.nodes.items() if not node.failures}
        for node in running.values():
            found = node.host.groups.get(group)
            if found is not None and found.role == "leader":
                voters = (running.keys() - self._disconnected) & {*found.status().members.voters}
                replicas = [running[each].host.groups.get(group) for each in voters]
                if all(each is not None and each.leader == node.number for each in replicas):
                    return node
        return None

    def do(self, command, group=DEFAULT_GROUP):
        """Execute a command at the leader of a group."""
        replica = self.until(lambda: self.leader(group)).host.groups[group]
        reply, error = self.result(partial(replica.propose, Request(c.encode(command))))
        assert error is None, error
        return c.decode_reply(reply)

    def change_members(self, members):
        """Change the members of the default group. Retries while other groups still apply the previous change."""

        def is_changed():
            leader = self.leader(DEFAULT_GROUP)
            return leader and self.result(partial(leader.default.change_members, members)) is None

        self.until(is_changed)

    # Sharded keyspaces.

    def create(self, name="orders", data_groups=3, splits=(b"m",)):
        """Create a keyspace with a replica on each member, and wait until all nodes have opened it."""
        voters = self.until(lambda: self.leader(DEFAULT_GROUP)).default.meta.members.voters
        keyspace = self.do(c.CreateKeyspace(name, data_groups, splits, voters)).keyspace
        self.await_keyspace(keyspace)
        return keyspace

    def place_keyspace(self, groups, splits=(), name="orders"):
        """Create a keyspace whose groups are on these nodes, and wait until each group's first node is its leader."""
        keyspace = self.do(c.CreatePlacedKeyspace(name, splits, len(groups[0]), groups)).keyspace
        self.await_keyspace(keyspace)
        leaders = {group: self.nodes[nodes[0]] for group, nodes in zip(keyspace.groups, groups, strict=True)}
        self.until(lambda: all(self.leader(group) is node for group, node in leaders.items()))
        return keyspace

    def await_keyspace(self, keyspace):
        self.until(lambda: all(each.keyspaces.get(keyspace.name) for each in self.nodes.values()))
        self.until(lambda: all(self.leader(group) for group in keyspace.groups))

    def at(self, number):
        """The keyspace `orders` at a node, as soon as the node has opened it."""
        return self.until(lambda: self.nodes[number].keyspaces.get("orders"))

    def run(self, number, work):
        """Run an operation of a node's coordinator to its end, and return its result."""
        result, error = self.result(partial(self.at(number).run, work))
        if error is not None:
            raise error
        return result

    def launch(self, number, work):
        """Start a coordinator's operation. Its result or error is appended to the returned list when it ends."""
        results = []
        self.at(number).run(work, lambda result, error: results.append(error or result))
        return results

    def put(self, number, key, value):
        return self.run(number, self.at(number).coordinator.execute(c.Put(key, value)))

    def get(self, number, key):
        """The value of a key, read at this node; None: it does not exist."""
        found = self.run(number, self.at(number).coordinator.read(c.Range(key)))
        return found.kvs[0].value if found.kvs else None


def _number_of_machine(peer_urls, token):
    [url] = peer_urls
    return int(url.rpartition(":")[0].rpartition(".")[2])


def _initial_cluster(machines):
    return "--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in machines)
