"""A replica that has lost its log gets it back from the others, and never votes where it may have voted before."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.consensus.pbft.messages import Commit, HardState, NewView, Prepare, PrePrepare, ViewChange
from ostraka.testing.engine_cluster import EngineCluster

pytestmark = pytest.mark.medium


class Damaged(EngineCluster):
    """Four members, of which one loses all records but its hard state."""

    victim = high = 0

    def lose_log(self, victim):
        member = self.members[victim]
        self.crash(victim)
        member.disk = [each for each in member.disk if isinstance(each, HardState)][-1:]
        self.victim, self.high = victim, member.disk[0].stable.index + 2 * self.settings.checkpoint_every
        self.start(victim, recovering_log=True)

    def transmit(self, member, send):
        match send.message if member.id == self.victim else None:
            case Prepare(index=index) | Commit(index=index):
                assert index > self.high
            case PrePrepare(entry=entry):
                assert entry.index > self.high
            case ViewChange(stable=stable):
                assert stable.index >= self.high, "it would omit entries that it has prepared"
        super().transmit(member, send)


@pytest.mark.parametrize("victim", [1, 2])
@pytest.mark.parametrize("entries", [3, 13, 16])
def test_a_replica_abstains_up_to_its_old_high_water_mark_and_then_votes_again(victim, entries):
    cluster = Damaged(PBFT, entries, nodes=4)
    for _ in range(entries):
        cluster.propose(3)
        cluster.run(20)
    cluster.lose_log(victim)
    cluster.run(4000)
    assert "LogRecovered" in cluster.seen, "without any client"
    cluster.crash(4)
    [token] = cluster.propose(3)
    cluster.run(2000)
    assert cluster.ended[token] == "Commit"


def test_a_damaged_primary_neither_requests_a_view_nor_resumes_its_own():
    cluster = Damaged(PBFT, 1, nodes=4)
    cluster.run(100)
    cluster.crash(1)
    cluster.run(2000)
    opening = cluster.members[2].engine.opening
    assert isinstance(opening, NewView)
    cluster.lose_log(2)
    cluster.arrive(3, 2, cluster.encode(opening))
    cluster.run(3000)
    assert cluster.members[2].engine.status().recovering_log
    cluster.start(1)
    cluster.run(8000)
    assert not cluster.members[2].engine.status().recovering_log
