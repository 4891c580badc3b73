"""The operator's steps and the faults. The steps are those of docs/operate/cluster.md."""

import http.client
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from random import Random

from packaging.version import Version

import ostraka
from ostraka.admin import Catalog
from ostraka.errors import OstrakaError
from tests.virtual.cluster import TIMEOUT, VirtualPlatform, until

from .applications import BUCKET_TTLS, PREFIX, Applications, key_of

HAS_RETENTION = Version(ostraka.__version__) >= Version("0.8.0")  # With --release, the code may be older.
FLAGS_OF_INIT = (
    "--auto-join",
    "--await-restore",
    "--backup-incremental",
    *(["--backup-retention=7d"] if HAS_RETENTION else []),
    "--auto-compaction-retention=auto",
)
DEFAULT_BACKUP_INTERVAL = 60  # Seconds.
MAX_WATCH_DELAY = 7  # Seconds from a write's reply to its event, while one member is faulty.


def passes_readyz(node):
    assert node.is_running, f"{node} has ended by itself:\n{node.output()[-2000:]}"
    with suppress(OSError), closing(http.client.HTTPConnection(node.endpoint, timeout=5)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    return False


class Life:
    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.random = random = Random(seed)
        self.is_virtual = isinstance(cluster.platform, VirtualPlatform)
        self.sync_time = random.choice([0.0002, 0.001, 0.01])  # Seconds. A server syncs a slow disk in a thread.
        self.has_moved = False
        self.backups = cluster.directory / "backups"
        self.keyspaces = random.choice([["default"], ["default", "orders"]])
        self.flags = [*FLAGS_OF_INIT, f"--backup-dir={self.backups}", f"--initial-cluster-token=seed-{seed}"]
        self.flags += random.choice([[], [], ["--consensus=multipaxos"]])
        # Most seeds save more often than the default, so that their few faults meet backups.
        self.interval = DEFAULT_BACKUP_INTERVAL if random.random() < 0.1 else 10
        if self.interval != DEFAULT_BACKUP_INTERVAL:
            self.flags.append(f"--backup-interval={self.interval}s")
        self.applications = None
        self.saved_until = 0  # A restore must have each write that was acknowledged before this time.

    def run(self):
        random = self.random
        self.step(random.choice([self.found_three, self.grow_from_one]))
        self.create_data()
        with self.new_applications() as applications:
            applications.fill()
            others = [self.crash, self.crash_all, self.pause, self.restart_in_turn, self.lose_disk, self.cut_one_way]
            for fault in random.sample([self.lose_disk, self.partition, *random.sample(others, 2)], 4):
                self.step(fault, random.choice([self.cluster.leader(), random.choice(self.cluster.nodes)]))
            self.step(self.await_backup)
        self.survive_disaster()
        if random.random() < 0.3:  # The next disaster comes after a few writes, mostly before the next backup.
            with self.applications:
                self.wait(0.1)
            self.survive_disaster()
        with self.applications:
            self.step(random.choice([self.crash, self.lose_disk]), random.choice(self.cluster.nodes))
        for client in map(self.client, self.keyspaces):
            until(lambda client=client: not client.get_prefix("leased/").kvs)
        for log in self.cluster.directory.glob("*.log"):
            assert "Traceback" not in log.read_text(), f"{log} has a traceback"

    def step(self, action, *arguments):
        """Do something, and wait until the manual allows the next step."""
        self.note(action.__name__, *arguments)
        for node in self.cluster.nodes if self.is_virtual else ():
            node.machine.sync_time = self.sync_time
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
        return self.cluster.client(keyspace="" if keyspace == "default" else keyspace)

    def new_applications(self):
        self.applications = Applications(self.client, self.keyspaces, self.random.random())
        return self.applications

    # Founding.

    def found_three(self):
        self.add_founders(self.flags)
        self.start_in_any_order()

    def grow_from_one(self):
        self.cluster.found(1, *self.flags)
        for _ in range(2):
            node = self.cluster.add(*self.flags, "--initial-cluster-state=existing")
            node.flags.append(self.initial_cluster())
            self.cluster.start(node)

    def add_founders(self, flags):
        for node in [self.cluster.add(*flags) for _ in range(3)]:
            node.flags.append(self.initial_cluster())

    def initial_cluster(self):
        return "--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in self.cluster.nodes)

    def start_in_any_order(self, *flags):
        for node in self.random.sample(self.cluster.nodes, 3):
            self.wait(1)
            node.start(*flags)

    def create_data(self):
        for name, ttl in BUCKET_TTLS.items():
            self.cluster.run("bucket", "create", name, "--type=counter", *([f"--ttl={ttl}s"] if ttl < math.inf else []))
        for name in self.keyspaces[1:]:
            self.cluster.run("keyspace", "create", name, "--sharded", "--groups=2", "--split", key_of(50).decode())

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
            time.sleep(seconds)
            node.resume()

    def restart_in_turn(self, _):
        for node in self.cluster.nodes:
            self.step(self.stop, node)

    def stop(self, node):
        assert node.stop() == 0, node.output()[-2000:]

    def lose_disk(self, node):
        node.lose_disk()
        self.wait(3)
        self.perhaps_interrupt_start(node)

    def perhaps_interrupt_start(self, node):
        if self.random.random() < 0.3:
            node.start()
            self.wait(self.random.choice([0.3, 3]))
            node.kill()

    def partition(self, node):
        with self.prompt_watches():
            self.cluster.isolate(node)
            self.wait(10)
            self.cluster.heal()

    def cut_one_way(self, node):
        other = self.random.choice([each for each in self.cluster.nodes if each is not node])
        self.cluster.cut(*self.random.sample([[node], [other]], 2))
        self.wait(10)
        self.cluster.heal()

    @contextmanager
    def prompt_watches(self):
        began = time.monotonic()
        yield
        if not self.is_virtual:  # A busy machine can delay anything.
            return
        for name, model in self.applications.keyspaces.items():
            for write in [each for each in model.writes.values() if each.began >= began]:
                delay = self.applications.watched_at.get(write.value, time.monotonic()) - write.acknowledged
                assert delay < MAX_WATCH_DELAY, f"the watch of {name} lags by {delay:.1f} s"

    # The loss of all disks.

    def await_backup(self):
        """Wait for a regular backup that begins after this moment."""
        self.saved_until, now = time.monotonic(), time.time()

        def is_saved():
            time.sleep(1)
            return Catalog(str(self.backups)).choose().began.timestamp() > now

        until(is_saved, 2 * self.interval + 60)  # Then `doctor` would report it.

    def survive_disaster(self):
        for node in self.cluster.nodes:
            node.lose_disk()
        # Only a location names the backups of another cluster.
        own = [] if self.has_moved else [self.restore_by_itself, self.restore_newest]
        restore = self.random.choice([*own, self.restore_elsewhere])
        with ExitStack() as stack:
            seen = {name: stack.enter_context(self.forgotten_client(name)) for name in self.keyspaces}
            self.step(restore)
        self.step(self.check_restore)
        for name, counts in seen.items():
            whole = len(self.applications.keyspaces[name].initial)
            assert counts <= {whole}, f"during the restore, a client saw {counts} of the {whole} keys of {name}"

    def restore_by_itself(self):
        self.start_in_any_order("--auto-restore")
        if self.random.random() < 0.5:
            self.await_restore()
            node = self.random.choice(self.cluster.nodes)
            node.kill()
            node.start("--auto-restore")

    def restore_newest(self):
        self.start_in_any_order()
        self.cluster.run("backup", "restore", "--newest")

    def restore_elsewhere(self):
        """A script starts new machines and the restore at the same time."""
        self.has_moved = True
        self.cluster.nodes.clear()
        self.add_founders([*self.flags, f"--initial-cluster-token=other-{self.random.getrandbits(32)}"])
        words, output = (
            ["backup", "restore", self.backups],
            self.cluster.directory / f"restore-{self.cluster.nodes[0]}.log",
        )
        command = self.cluster.spawn(words, output)
        self.wait(2)
        self.start_in_any_order()
        if self.random.random() < 0.3:
            self.await_restore()
            command.kill()
            command = self.cluster.spawn(words, output)
        assert command.wait(TIMEOUT) == 0 or "has the whole backup already" in output.read_text(), output.read_text()

    def await_restore(self):
        """Wait for some moment after the beginning of a restore."""
        node = self.cluster.nodes[0]
        until(lambda: "the restore of a backup" in node.output().rpartition("has started with")[2] or node.is_ready())
        self.wait(0.2)

    @contextmanager
    def forgotten_client(self, keyspace):
        """A client that the operator has not stopped. Yields the numbers of keys that it has seen."""
        client, counts, stopping = self.client(keyspace), set(), threading.Event()

        def count():
            while not counts and not stopping.wait(0.02):
                with suppress(OstrakaError):
                    counts.add(client.range(prefix=PREFIX, count_only=True, timeout=0.1).count)

        with ThreadPoolExecutor(1) as thread:
            counting = thread.submit(count)
            try:
                yield counts
            finally:
                stopping.set()
        counting.result()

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
