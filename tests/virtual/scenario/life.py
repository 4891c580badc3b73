"""The order of the scenario's steps, and its faults. A subclass has the steps that depend on the engine."""

import http.client
import math
import time
from abc import ABC, abstractmethod
from contextlib import closing, contextmanager, suppress

from tests.virtual.cluster import TIMEOUT, VirtualPlatform, until
from tests.virtual.system.world import OWN_ADDRESS

from .applications import Applications
from .audit import AuditLogs
from .bootstrap import DEFAULT_ELECTION_TIMEOUT, NAME

MAX_WATCH_DELAY = 7  # Seconds from a write's reply to its event, while one member is faulty.
TIMEOUTS_UNTIL_STREAMS_END = 5  # Election timeouts: up to two to notice that the leader is lost, and three without one.
MIN_LINK_DELAY = 0.001  # Seconds. With less, nearly all writes would end within the shortest timeout.
REPLY_LOSS_TIME = 2.6  # Seconds. With the default timeout, a session repeats its write after 2.5.


def passes_readyz(node):
    assert node.is_running, f"{node} has ended by itself:\n{node.output()[-2000:]}"
    with suppress(OSError), closing(http.client.HTTPConnection(node.endpoint, timeout=5)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


def initial_cluster(members):
    return "--initial-cluster=" + ",".join(f"{member}={member.peer_url}" for member in members)


class Life(ABC):
    size = 3  # The number of members.
    slowdown = 1  # Of the applications.

    def __init__(self, cluster, engine, random, bootstrap):
        self.cluster = cluster
        self.random = random
        self.bootstrap = bootstrap
        self.is_virtual = isinstance(cluster.platform, VirtualPlatform)
        self.engine_flag = f"--consensus={engine}"
        self.sync_time = random.choice([0.0002, 0.001, 0.01])  # Seconds. A server syncs a slow disk in a thread.
        self.max_link_delay = random.choice([0.002, 0.01, 0.03])  # Seconds.
        self.members = []  # The other nodes of the cluster are data nodes.
        self.keyspaces = ["default"]
        self.buckets = {}  # The TTL of each one, in seconds.
        self.client_options = {}
        self.applications = None
        self.audit_logs = None
        self.saved_until = 0  # A restore must have each write that was acknowledged before this time.
        self.note(engine, f"with links of up to {self.max_link_delay} s, and syncs of {self.sync_time} s")
        self.note(bootstrap)

    @abstractmethod
    def found(self):
        """Start the members, and call `use_new_cluster`."""

    def prepare_for_applications(self):  # noqa: B027 - PBFT needs nothing.
        """Add the data nodes, keyspaces and buckets."""

    @abstractmethod
    def use_new_cluster(self, member):
        """Use each feature of the engine at a member that has just become ready. No call is repeated."""

    @abstractmethod
    def add_member(self):
        """Add a member, and return its node, which does not run yet."""

    @abstractmethod
    def promote(self, node):
        """Return when an added member votes."""

    @abstractmethod
    def lose_disk(self, node):
        """Lose the node's disk, and prepare its next start."""

    @abstractmethod
    def back_up(self):
        """Get a backup that begins after this moment."""

    @abstractmethod
    def restore(self):
        """Start a new cluster from the newest backup, and call `check_restore`."""

    def use_audit_logs(self):
        self.note("with audit logs")
        self.audit_logs = AuditLogs(self.cluster, self.is_virtual)

    def run(self):
        random = self.random
        self.found()
        if self.bootstrap.loses_joiner:
            state = random.getstate()
            self.step(self.lose_joiner)
            random.setstate(state)  # So a seed has the same faults with and without this step.
        self.prepare_for_applications()
        applications = self.new_applications()
        with self.running_applications():
            with applications.without_faults():
                applications.fill()
            others = [self.crash, self.crash_all, self.pause, self.restart_in_turn, self.lose_disk, self.cut_one_way]
            faults = [self.lose_disk, self.partition, self.lose_replies, random.choice(others)]
            for fault in random.sample(faults, len(faults)):
                self.survive(fault)
            with applications.without_faults():
                self.saved_until = time.monotonic()
                self.step(self.back_up)
        self.survive_disaster()
        if random.random() < 0.3:  # The next disaster comes after a few writes, mostly before the next backup.
            with self.running_applications():
                self.wait(0.1)
            self.survive_disaster()
        with self.running_applications():
            self.survive(random.choice([self.crash, self.lose_disk]))
        for client in map(self.client, self.keyspaces):
            until(lambda client=client: not client.get_prefix("leased/").kvs)
        for log in self.cluster.directory.glob("*.log"):
            assert "Traceback" not in log.read_text(), f"{log} has a traceback"

    def survive(self, fault):
        """A fault of the leader or of any node. It has ended when all nodes are ready."""
        leader = self.cluster.leader(*self.members)
        self.step(fault, self.random.choice([leader, self.random.choice(self.cluster.nodes)]))
        with self.applications.without_faults():
            self.wait(1)

    def step(self, action, *arguments):
        """Do something, and wait until the manual allows the next step."""
        self.note(action.__name__, *arguments)
        action(*arguments)
        self.cluster.start()
        for node in self.cluster.nodes:
            until(lambda node=node: passes_readyz(node))
        if self.applications:
            self.applications.raise_failures()

    def note(self, *words):
        with (self.cluster.directory / "steps.log").open("a") as log:
            print(time.strftime("%F %T", time.localtime(time.time())), *words, file=log)

    def wait(self, most):
        time.sleep(self.random.uniform(0, most))

    def client(self, keyspace):
        return self.cluster.client(keyspace="" if keyspace == "default" else keyspace, **self.client_options)

    def new_applications(self):
        self.applications = Applications(
            self.client,
            self.keyspaces,
            self.buckets,
            self.random.random(),
            has_weak_reads="cluster_keys" not in self.client_options,
            slowdown=self.slowdown,
        )
        return self.applications

    @contextmanager
    def running_applications(self):
        with self.applications:
            yield
        if self.audit_logs:
            self.audit_logs.check(self.applications)

    # Machines.

    def add_node(self, *flags):
        """A new machine, with its own distance to each other one and to the clients."""
        others = [OWN_ADDRESS, *(each.address for each in self.cluster.nodes)]
        delays = [self.random.uniform(MIN_LINK_DELAY, self.max_link_delay) for _ in others]
        node = self.cluster.add(self.engine_flag, f"--election-timeout={self.bootstrap.election_timeout}", *flags)
        if self.audit_logs:
            node.flags.append(self.audit_logs.flag_of(node))
        if self.is_virtual:
            node.machine.sync_time = self.sync_time
            for other, delay in zip(others, delays, strict=True):
                self.link(node.address, other).delay = delay
                self.link(other, node.address).delay = delay
        return node

    def link(self, sender, receiver):
        return self.cluster.platform.world.network.links[sender, receiver]

    def add_founders(self, count, flags):
        self.members = [self.add_node(*flags) for _ in range(count)]
        for member in self.members:
            member.flags.append(initial_cluster(self.members))

    def new_token(self):
        return f"--initial-cluster-token={self.random.getrandbits(32):x}"

    def start_in_any_order(self, *flags_of_members, absent=None):
        for node in self.random.sample(self.cluster.nodes, len(self.cluster.nodes)):
            self.wait(1)
            if node is not absent:
                node.start(*(flags_of_members if node in self.members else ()))

    def run_at(self, nodes, *words):
        return self.cluster.run(*words, "--endpoints=" + ",".join(node.endpoint for node in nodes))

    # Bootstrap and growth.

    def start_initial_members(self, *flags):
        """The first calls go to the first member that is ready. An absent member starts at the end of the step."""
        index = self.bootstrap.absent_member
        absent = None if index is None else self.members[index]
        self.start_in_any_order(*flags, absent=absent)
        started = [member for member in self.members if member is not absent]
        self.use_new_cluster(until(lambda: next(filter(passes_readyz, started), None)))

    def commit_transaction(self, member):
        with self.cluster.client(member) as client, client.transaction() as transaction:
            assert transaction.get(NAME) is None
            transaction.put(NAME, "committed")

    def check_transaction(self, member):
        with self.cluster.client(member) as client:
            assert client.get(NAME).value == b"committed"

    def lose_joiner(self):
        """An added member dies once it has registered. Another one joins and serves, and then both are removed.

        Returns True in the hardest case: the dead member has stayed a learner, and has the lower id.
        """
        dead = self.add_member()
        dead.start()
        self.await_registration(dead)
        dead.kill()
        with self.cluster.client(*self.members) as client:
            client.put("missed", dead.name)
        time.sleep(self.bootstrap.election_timeout / 1000)  # The leader may begin a promotion.

        healthy = self.add_member()
        healthy.start()
        self.promote(healthy)
        until(lambda: passes_readyz(healthy))
        self.check_transaction(healthy)

        dead_entry, healthy_entry = self.list_entry(dead), self.list_entry(healthy)
        self.note(dead, "has died as a", "learner" if dead_entry.learner else "voter")
        self.remove_member(dead)
        self.remove_member(healthy)
        healthy.process.wait(TIMEOUT)
        return dead_entry.learner and dead_entry.id < healthy_entry.id

    def add_joining_node(self, *flags):
        node = self.add_node(*flags, "--initial-cluster-state=existing")
        node.flags.append(initial_cluster(self.cluster.nodes))
        return node

    def await_registration(self, node):
        """It polls without a pause, since the promotion follows soon."""
        deadline = time.monotonic() + TIMEOUT
        with self.cluster.client(self.cluster.leader(*self.members)) as client:
            while node.name not in [member.name for member in client.members()]:
                assert node.is_running and time.monotonic() < deadline, (
                    f"{node} has not joined:\n{node.output()[-2000:]}"
                )

    def list_entry(self, node):
        with self.cluster.client(*self.members) as client:
            [entry] = [member for member in client.members() if node.peer_url in member.peer_urls]
        return entry

    def remove_member(self, node):
        self.run_at(self.members, "member", "remove", node)
        self.cluster.nodes.remove(node)

    # Faults that lose no acknowledged write.

    def crash(self, node):
        with self.prompt_watches():
            node.kill()
            self.wait(4)
            self.perhaps_interrupt_start(node)

    def crash_all(self, _):
        for node in self.cluster.nodes:
            node.kill()
        self.start_in_any_order()

    def pause(self, node):
        if self.random.random() < 0.75:
            self.pause_for(node, self.random.uniform(0, 6))
            return
        for each in self.cluster.nodes:  # So the member that serves a watch is among them.
            self.step(self.pause_for, each, MAX_WATCH_DELAY + 4)

    def pause_for(self, node, seconds):
        with self.prompt_watches():
            node.pause()
            self.applications.wake()  # Only an early write shows a watch that stays at this node.
            time.sleep(seconds)
            node.resume()

    def restart_in_turn(self, _):
        for node in self.cluster.nodes:
            self.step(self.stop, node)

    def stop(self, node):
        assert node.stop() == 0, node.output()[-2000:]

    def perhaps_interrupt_start(self, node):
        if self.random.random() < 0.3:
            node.start()
            self.wait(self.random.choice([0.3, 3]))
            node.kill()

    def partition(self, node):
        """The node still answers probes, so a client that only watches stays until the node ends its stream."""
        longer_timeout = (self.bootstrap.election_timeout - DEFAULT_ELECTION_TIMEOUT) / 1000
        max_delay = MAX_WATCH_DELAY + TIMEOUTS_UNTIL_STREAMS_END * longer_timeout
        with self.prompt_watches(max_delay):
            self.cluster.isolate(node)
            # Only a partition that outlasts the limit can show a late watch.
            self.wait(10 * max_delay / MAX_WATCH_DELAY)
            self.cluster.heal()

    def cut_one_way(self, node):
        other = self.random.choice([each for each in self.cluster.nodes if each is not node])
        self.cluster.cut(*self.random.sample([[node], [other]], 2))
        self.wait(10)
        self.cluster.heal()

    def lose_replies(self, _):
        """The nodes execute the clients' requests, but no answer arrives. Real clients have no proxy for this."""
        if not self.is_virtual:
            return
        links = [self.link(node.address, OWN_ADDRESS) for node in self.cluster.nodes]
        for link in links:
            link.is_cut = True
        self.applications.wake()
        time.sleep(REPLY_LOSS_TIME)
        for link in links:
            link.is_cut = False

    @contextmanager
    def prompt_watches(self, max_delay=MAX_WATCH_DELAY):
        began = time.monotonic()
        yield
        if not self.is_virtual:  # A busy machine can delay anything.
            return
        for name, model in self.applications.keyspaces.items():
            for write in [each for each in model.writes.values() if each.began >= began and each.revision]:
                delay = self.applications.watched_at.get(write.value, time.monotonic()) - write.acknowledged
                assert delay < max_delay, f"the watch of {name} lags by {delay:.1f} s"

    # The loss of all disks.

    def survive_disaster(self):
        for node in self.cluster.nodes:
            node.lose_disk()
        self.restore()

    def check_restore(self):
        old, new = self.applications, self.new_applications()
        moments = [model.moment_of(new.keyspaces[name].initial) for name, model in old.keyspaces.items()]
        earliest, latest = zip(*moments, strict=True)
        assert max(earliest) <= min(latest), "the keyspaces are restored from different moments"
        assert self.saved_until <= min(latest), "a write from before the last backup is lost"
        for name, model in old.keyspaces.items():
            assert new.keyspaces[name].revision > model.revision, f"{name} repeats revisions after the restore"
        client = self.client("default")
        for (bucket, key), model in old.counters.items():
            [value] = until(lambda bucket=bucket, key=key: [client.bucket(bucket).counter(key).value()])
            least = model.least(self.saved_until) if model.ttl == math.inf else 0
            assert least <= value <= len(model.additions), f"{bucket} is restored with {value} in {key}"
