"""A simulated cluster with a real server's timeouts, whose links get a bandwidth. Its judge bounds time and bytes."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

from msgspec.structs import replace

from ostraka.consensus.multipaxos.membership import ALPHA
from ostraka.database import commands
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.simulation.cluster.world import World

MB = 1_000_000


def no_clients(world, rng):
    ignored = dict.fromkeys(("serve", "begin", "died", "applied", "under_way"), lambda *arguments: ())
    return SimpleNamespace(served={}, **ignored)


class ThinLinks(World):
    def __init__(self, consensus, keeps_log=True, nodes=0):
        settings = Settings() if keeps_log else Settings(tail=1, tail_bytes=1, compact_every=1, checkpoint_every=8)
        nodes = nodes or (4 if consensus.signs else 3)
        super().__init__(1, consensus=consensus, nodes=nodes, faults=[], workload=no_clients, settings=settings)
        self.config.flush_policy = FlushPolicy(log_per_snapshot=1.0 if keeps_log else 0.0)
        self.config.flags = replace(self.config.flags, own_timeout=0)
        self.start()
        self.wait_until(self._all_know_the_leader, "nodes know the leader")
        self.run_for(SECOND)
        self.leader = next(node for node in self.nodes if self.leads(node))
        self.follower = next(node for node in reversed(self.nodes) if node != self.leader)
        self.keys, self.keeps_log = 0, keeps_log

    def links_of(self, *nodes):
        return [(a, b) for a in self.nodes for b in self.nodes if a != b and (a in nodes or b in nodes)]

    def narrow(self, links, bandwidth, round_trip_ms=0):
        self.network.faults.bandwidths = dict.fromkeys(links, bandwidth)
        self.network.faults.link_delays = dict.fromkeys(links, round_trip_ms * MILLISECOND // 2)

    def write(self, total, size=100_000):
        """Put values at the leader, one after the other."""
        member, errors = self.members[self.leader], []
        for _ in range(total // size):
            self.keys += 1
            request = Request(commands.encode(commands.Put(b"k%d" % self.keys, bytes(size))))
            member.post(lambda request=request: member.group.propose(request, lambda _, error: errors.append(error)))
            assert self.run_until(lambda: bool(errors), 30 * SECOND) and errors.pop() is None

    def write_at_once(self, node, total, size=100_000):
        """Put values at a node, without waiting for answers. All must succeed."""
        member, errors = self.members[node], []
        for _ in range(total // size):
            self.keys += 1
            request = Request(commands.encode(commands.Put(b"k%d" % self.keys, bytes(size))))
            member.post(partial(member.group.propose, request, lambda _, error: errors.append(error)))
            self.run_for(10 * MILLISECOND)
        assert self.run_until(lambda: len(errors) == total // size, 30 * SECOND) and not any(errors)

    def miss(self, total):
        """Let the follower miss this many bytes."""
        self.network.cut(self.links_of(self.follower))
        self.write(total)
        if not self.keeps_log:
            self.write(ALPHA + 16, size=1)  # Multi-Paxos and PBFT always keep their last entries.
            for member in self.members.values():
                member.post(partial(member.host.flusher.flush, lambda: None))
        self.run_for(SECOND)

    def judge_catching_up(self, seconds, most_bytes):
        """The follower must have all entries after this time, without an election, and with so much traffic."""
        group, epoch, length = self.members[self.follower].group, self.epoch, self.oracle.length
        self.network.heal()
        has_caught_up = self.run_until(lambda: group.applied >= length, int(seconds * SECOND))
        self.run_for(SECOND)
        sent = sum(size for (_, to), size in self.network.sent_bytes.items() if to == self.follower)
        assert sent <= most_bytes, f"{sent / MB:.1f} MB were sent"
        assert has_caught_up, f"after {seconds} s, n{self.follower} has {group.applied} of {length} entries"
        assert self.epoch == epoch, "there was an election"
