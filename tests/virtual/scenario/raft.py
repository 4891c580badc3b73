"""The operator's steps with Raft and Multi-Paxos: those of docs/operate/members.md and scaling.md."""

import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from ostraka.admin import Catalog
from ostraka.errors import OstrakaError
from tests.virtual.cluster import TIMEOUT, until

from .applications import PREFIX, SPLIT, key_of
from .bootstrap import BUCKET, NAME, call_concurrently
from .life import Life, passes_readyz

FLAGS_OF_INIT = (
    "--auto-join",
    "--await-restore",
    "--backup-incremental",
    "--backup-retention=7d",
    "--auto-compaction-retention=auto",
)
DEFAULT_BACKUP_INTERVAL = 60  # Seconds.


class RaftLife(Life):
    def __init__(self, cluster, engine, random, bootstrap):
        super().__init__(cluster, engine, random, bootstrap)
        self.keyspaces = random.choice([["default"], ["default", "orders"]])
        self.buckets = {"visits": 8, "totals": math.inf}
        self.has_data_node = random.random() < 0.3
        self.has_moved = False
        self.backups = cluster.directory / "backups"
        self.flags = [*FLAGS_OF_INIT, f"--backup-dir={self.backups}", self.new_token()]
        # Most seeds save more often than the default, so that their few faults meet backups.
        self.interval = DEFAULT_BACKUP_INTERVAL if random.random() < 0.1 else 10
        if self.interval != DEFAULT_BACKUP_INTERVAL:
            self.flags.append(f"--backup-interval={self.interval}s")

    # Bootstrap.

    def found(self):
        start = self.random.choice([self.found_three, self.grow_from_one])
        self.step(start if self.bootstrap.absent_member is None else self.found_with_majority)
        self.step(self.check_first_writes)

    def prepare_for_applications(self):
        if self.has_data_node:
            self.step(self.add_data_node)
        self.step(self.create_buckets)
        if "orders" in self.keyspaces:
            self.step(self.create_sharded_keyspace)

    def found_three(self):
        self.add_founders(3, self.flags)
        self.start_initial_members()

    def found_with_majority(self):
        """The members begin with etcd's defaults, since those of `init` wait for all members."""
        self.add_founders(3, self.flags)
        self.step(self.start_initial_members, "--auto-join=false", "--await-restore=false")
        self.restart_in_turn(None)

    def grow_from_one(self):
        self.add_founders(1, self.flags)
        [first] = self.members
        first.start()
        until(lambda: passes_readyz(first))
        self.use_new_cluster(first)
        for _ in range(2):
            node = self.add_joining_node(*self.flags)
            self.members.append(node)
            self.cluster.start(node)

    def add_data_node(self):
        self.add_node("--join=" + ",".join(f"http://{each.endpoint}" for each in self.members))

    def create_buckets(self):
        for name, ttl in self.buckets.items():
            self.cluster.run("bucket", "create", name, "--type=counter", *([f"--ttl={ttl}s"] if ttl < math.inf else []))

    def create_sharded_keyspace(self):
        self.cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split", key_of(SPLIT).decode())

    # The first calls.

    def use_new_cluster(self, member):
        calls = [self.add_user, self.add_role, self.commit_transaction, self.use_keyspace, self.use_bucket]
        call_concurrently(calls, member)
        self.run_at([member], "user", "grant-role", "root", "root")
        self.run_at([member], "auth", "enable")
        self.run_at([member], "auth", "disable", "--user=root:secret")

    def add_user(self, member):
        self.run_at([member], "user", "add", "root:secret")

    def add_role(self, member):
        self.run_at([member], "role", "add", NAME)

    def use_keyspace(self, member):
        self.run_at([member], "keyspace", "create", NAME, "--sharded", "--groups=1")
        with self.cluster.client(member, keyspace=NAME) as client:
            client.put(NAME, "sharded")

    def use_bucket(self, member):
        self.run_at([member], "bucket", "create", BUCKET, "--type=counter")
        with self.cluster.client(member) as client:
            client.bucket(BUCKET).counter(NAME).add(1)

    def check_first_writes(self):
        """The members that came later serve them, too. Then the keyspace and the bucket go, to save CPU time."""
        for member in self.members:
            self.check_transaction(member)
            with self.cluster.client(member, keyspace=NAME) as client:
                assert client.get(NAME).value == b"sharded"
            with self.cluster.client(member) as client:
                assert client.bucket(BUCKET).counter(NAME).value() == 1
        self.cluster.run("keyspace", "delete", NAME, "--yes")
        self.cluster.run("bucket", "delete", BUCKET, "--yes")

    # Growth.

    def add_member(self):
        node = self.add_joining_node(*self.flags)
        self.run_at(self.members, "member", "add", node, f"--peer-urls={node.peer_url}")
        return node

    def promote(self, node):
        until(lambda: not self.list_entry(node).learner)

    def remove_member(self, node):
        if not node.is_running and not self.list_entry(node).learner:  # Its promotion has come before its death.
            self.run_at(self.members, "bucket", "ring", "--drop", node, "--yes")
        super().remove_member(node)

    # The loss of one disk.

    def lose_disk(self, node):
        node.lose_disk()
        self.wait(3)
        if node in self.members:
            self.perhaps_interrupt_start(node)
        else:
            self.cluster.run("bucket", "ring", "--drop", node, "--yes")
            self.cluster.run("node", "remove", node)

    # The loss of all disks.

    def back_up(self):
        now = time.time()

        def is_saved():
            time.sleep(1)
            return Catalog(str(self.backups)).choose().began.timestamp() > now

        until(is_saved, 2 * self.interval + 60)  # Then `doctor` would report it.

    def restore(self):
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
            node = self.random.choice(self.members)
            node.kill()
            node.start("--auto-restore")

    def restore_newest(self):
        self.start_in_any_order()
        self.cluster.run("backup", "restore", "--newest", "--yes")

    def restore_elsewhere(self):
        """A script starts new machines and the restore at the same time."""
        self.has_moved = True
        self.cluster.nodes.clear()
        self.add_founders(3, [*self.flags, self.new_token()])
        if self.has_data_node:
            self.add_data_node()
        words, output = (
            ["backup", "restore", self.backups, "--yes"],
            self.cluster.directory / f"restore-{self.cluster.nodes[0]}.log",
        )
        command = self.cluster.spawn(words, output)
        self.wait(2)
        self.start_in_any_order()
        if self.random.random() < 0.3:
            self.await_restore()
            command.kill()
            command = self.cluster.spawn(words, output)
        assert command.wait(TIMEOUT) == 0 or "from this backup before" in output.read_text(), output.read_text()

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
