"""The operator's steps with PBFT: those of docs/reference/signing.md and restores.md."""

import re

from tests.virtual.cluster import until

from .bootstrap import NAME, call_concurrently
from .life import Life, passes_readyz

FLAGS_OF_RESTORE = ("--name", "--data-dir", "--initial-", "--consensus", "--node-key", "--cluster-keys")  # Prefixes.


class PbftLife(Life):
    size = 4
    slowdown = 2  # A request takes several times as much CPU time as with Raft.

    def __init__(self, cluster, engine, random, bootstrap):
        super().__init__(cluster, engine, random, bootstrap)
        self.clients_verify = random.random() < 0.5
        self.snapshot = cluster.directory / "snapshot.db"
        self.keys = None  # The directory with the keys of the present cluster.

    @property
    def keys_flag(self):
        return f"--cluster-keys={self.keys}/cluster.pub"

    def found(self):
        self.step(self.found_four)
        for member in self.members:
            self.check_transaction(member)

    def found_four(self):
        self.add_founders_with_keys()
        self.start_initial_members()

    def add_founders_with_keys(self):
        self.add_founders(4, [self.new_token(), "--max-learners=2"])  # A dead learner counts, as in etcd.
        self.keys = self.cluster.directory / f"keys-{self.members[0]}"
        self.cluster.run("keys", "init", self.keys, *self.members)
        for member in self.members:
            member.flags += [self.keys_flag, f"--node-key={self.keys}/{member}.key"]
        if self.clients_verify:
            self.note("clients verify")
            self.client_options = {"cluster_keys": self.keys / "cluster.pub"}

    def use_new_cluster(self, member):
        """Without a bootstrap file, users and transactions need all voters to have started once."""
        for absent in [node for node in self.members if not node.is_running]:
            with self.cluster.client(member) as client:
                client.put("missed", absent.name)
            absent.start()
            until(lambda absent=absent: passes_readyz(absent))
        call_concurrently([self.add_user, self.commit_transaction], member)

    def add_user(self, member):
        """Two organisations consent."""
        _, key = self.cluster.run("keys", "new", self.keys, NAME).split()
        words = ["user", "add", NAME, f"--public-key={key}", self.keys_flag]
        first, second = (f"--user-key={self.keys}/{node}.key" for node in self.members[:2])
        assert "your consent is recorded" in (output := self.cluster.run(*words, first, code=1)), output
        self.cluster.run(*words, second)

    def add_member(self):
        node = self.add_joining_node(self.keys_flag)
        node.flags.append(f"--node-key={self.keys}/{node}.key")
        line = self.cluster.run("keys", "new", self.keys, node)
        _, key = line.split()
        with (self.keys / "cluster.pub").open("a") as public:
            public.write(line)
        self.run_at(self.members, "member", "add", node, f"--key={key}", f"--peer-urls={node.peer_url}")
        return node

    def promote(self, node):
        until(node.is_ready)
        self.run_at(self.members, "member", "promote", node)

    def remove_member(self, node):
        super().remove_member(node)
        self.replace_public_key(node, "")

    def replace_public_key(self, node, line):
        public = self.keys / "cluster.pub"
        public.write_text(re.sub(f"(?m)^{node} .*\n", line, public.read_text()))

    def lose_disk(self, node):
        """A member with a new key replaces it. It keeps the name and the address, so the clients find it."""
        node.lose_disk()
        self.wait(3)
        (self.keys / f"{node}.key").unlink()
        line = self.cluster.run("keys", "new", self.keys, node)
        _, key = line.split()
        self.replace_public_key(node, line)
        others = [member for member in self.members if member is not node]
        timeout = f"--timeout={5 * self.bootstrap.election_timeout / 1000}"  # The command may wait for a view change.
        self.run_at(others, "member", "replace", node, f"--key={key}", f"--peer-urls={node.peer_url}", timeout)
        node.flags.append("--initial-cluster-state=existing")
        self.perhaps_interrupt_start(node)

    def back_up(self):
        self.cluster.run("snapshot", "save", self.snapshot, self.keys_flag)

    def restore(self):
        self.step(self.restore_snapshot)
        self.step(self.check_restore)

    def restore_snapshot(self):
        self.cluster.nodes.clear()
        self.add_founders_with_keys()
        for member in self.members:
            flags = [each for each in member.flags if each.startswith(FLAGS_OF_RESTORE)]
            self.cluster.run("snapshot", "restore", self.snapshot, *flags)
        self.start_in_any_order()
