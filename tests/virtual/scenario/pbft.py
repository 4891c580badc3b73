"""The operator's steps with PBFT: those of docs/operate/signing.md and recovery.md."""

import re

from .life import Life

FLAGS_OF_RESTORE = ("--name", "--data-dir", "--initial-", "--consensus", "--node-key", "--cluster-keys")  # Prefixes.


class PbftLife(Life):
    slowdown = 2  # A request takes several times as much CPU time as with Raft.

    def __init__(self, cluster, engine, random):
        super().__init__(cluster, engine, random)
        self.clients_verify = random.random() < 0.5
        self.snapshot = cluster.directory / "snapshot.db"
        self.keys = None  # The directory with the keys of the present cluster.

    @property
    def keys_flag(self):
        return f"--cluster-keys={self.keys}/cluster.pub"

    def found(self):
        self.step(self.found_four)

    def found_four(self):
        self.add_founders_with_keys()
        self.start_in_any_order()

    def add_founders_with_keys(self):
        self.add_founders(4, [self.new_token()])
        self.keys = self.cluster.directory / f"keys-{self.members[0]}"
        self.cluster.run("keys", "init", self.keys, *self.members)
        for member in self.members:
            member.flags += [self.keys_flag, f"--node-key={self.keys}/{member}.key"]
        if self.clients_verify:
            self.note("clients verify")
            self.client_options = {"cluster_keys": self.keys / "cluster.pub"}

    def lose_disk(self, node):
        """A member with a new key replaces it. It keeps the name and the address, so the clients find it."""
        node.lose_disk()
        self.wait(3)
        (self.keys / f"{node}.key").unlink()
        line = self.cluster.run("keys", "new", self.keys, node)
        _, key = line.split()
        public = self.keys / "cluster.pub"
        public.write_text(re.sub(f"(?m)^{node} .*\n", line, public.read_text()))
        others = ",".join(each.endpoint for each in self.members if each is not node)
        self.cluster.run(
            "member", "replace", node, f"--key={key}", f"--peer-urls={node.peer_url}", f"--endpoints={others}"
        )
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
