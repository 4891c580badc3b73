"""A simulated cluster with short logs and small segments, in which one follower misses writes."""

from functools import partial

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database import commands
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.simulation.cluster.world import World
from tests.simulation.faults.thin_links import no_clients

each_engine = pytest.mark.parametrize("engine", sorted(ENGINES))
MISSED = 150  # More entries than any engine keeps here.
VALUE = 1000


class Absence(World):
    def __init__(self, engine, stored=400_000, nodes=0, log_per_snapshot=1, **settings):
        consensus = ENGINES[engine]
        settings = Settings(tail=4, compact_every=1, checkpoint_every=8, **settings)
        nodes = nodes or (4 if consensus.signs else 3)
        super().__init__(1, consensus=consensus, nodes=nodes, faults=[], workload=no_clients, settings=settings)
        self.config.flush_policy = FlushPolicy(
            flush_interval=100 * MILLISECOND,
            check_interval=100 * MILLISECOND,
            segment_size=20_000,
            chunk_bytes=20_000,
            log_per_snapshot=log_per_snapshot,
        )
        self.start()
        self.wait_until(self._all_know_the_leader, "nodes know the leader")
        self.absent = self.members[next(node for node in reversed(self.nodes) if not self.leads(node))]
        self.others = [each for each in self.members.values() if each is not self.absent]
        self.keys = 0
        self.write(10, stored // 10)
        self.run_for(SECOND)

    @property
    def leader(self):
        assert self.run_until(lambda: any(self.leads(each.node) for each in self.others), 10 * SECOND)
        return next(each for each in self.others if self.leads(each.node))

    def do(self, command):
        member, answers = self.leader, []
        member.post(partial(member.group.propose, Request(commands.encode(command)), lambda *got: answers.append(got)))
        assert self.run_until(lambda: bool(answers), 30 * SECOND)
        [(reply, error)] = answers
        assert error is None and not isinstance(commands.decode_reply(reply), commands.Failure), (reply, error)

    def write(self, count=MISSED, size=VALUE):
        for _ in range(count):
            self.keys += 1
            self.do(commands.Put(b"k%d" % self.keys, bytes(size)))

    def leave(self):
        self.network.cut([pair for each in self.others for pair in self._links(each)])

    def _links(self, other):
        return (other.node, self.absent.node), (self.absent.node, other.node)

    def miss(self):
        """Let the follower miss more entries than the engines keep."""
        self.leave()
        self.write()
        self.run_for(SECOND)
        assert all(each.group.status().first > self.absent.group.applied + 1 for each in self.others)

    def miss_more_than_a_snapshot(self):
        """The requests are large, but add no data."""
        self.leave()
        for _ in range(20):
            self.do(commands.DeleteRange(bytes(150_000)))
        self.miss()

    def restart(self, member):
        member.crash()
        member.boot()
        self.run_for(4 * SECOND)

    def come_back(self, seconds=10):
        """Returns the number of snapshots that the follower has needed."""
        length = self.oracle.length
        self.network.heal()
        assert self.run_until(lambda: self.absent.group.applied >= length, seconds * SECOND)
        return self.absent.host.metrics.snapshots_installed

    def narrow(self, bandwidth):
        self.network.faults.bandwidths = {pair: bandwidth for each in self.others for pair in self._links(each)}

    def sent_to_absent(self):
        return sum(size for (_, to), size in self.network.sent_bytes.items() if to == self.absent.node)

    def retained(self):
        """The number of retained segments of each other member."""
        return [len(each.disk.durable_names("wal.retained-")) for each in self.others]

    def lag_report(self):
        return " ".join(each.what for key, each in self.absent.host.problems.items() if key.startswith("lag"))
