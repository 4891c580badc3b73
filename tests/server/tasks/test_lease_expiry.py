"""Expiry of leases: the leader proposes to end those that are due, a limited number in each entry."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.errors import Corruption, OutcomeUnknown
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.server.tasks import lease_expiry
from ostraka.server.tasks.lease_expiry import PAUSE_BETWEEN_ENTRIES, LeaseExpiry
from tests.server.scripted import World

ELECTION_TIMEOUT = 1 * SECOND


class Scene:
    """A leader with leases of these TTLs, whose clock advances in small steps."""

    def __init__(self, *ttls: int) -> None:
        self.world = World()
        self.host, self.group = self.world.host, self.world.group
        self.clock, self.engine = self.world.clock, self.world.engine
        self.clock.timers.clear()  # Only those of the task remain.
        for lease, ttl in enumerate(ttls, 1):
            self.propose(c.LeaseGrant(lease, ttl))
        self.engine.decide()
        self.expiry = LeaseExpiry(self.host, self.group, ELECTION_TIMEOUT)
        self.expiry.start()

    def propose(self, command: c.Command) -> None:
        self.group.propose(Request(c.encode(command)), lambda reply, error: None)

    def wait(self, until: int) -> list[c.Command]:
        """Advance the clock, and return the new proposals without committing them."""
        before = len(self.engine.proposed)
        while self.clock.time < until:
            self.clock.time = min(self.clock.time + PAUSE_BETWEEN_ENTRIES, until)
            self.clock.turn()
        return [c.decode_command(request.payload) for request, _ in self.engine.proposed[before:]]

    def leases(self) -> tuple[int, ...]:
        return tuple(self.group.query(c.ListLeases()).ids)


def test_a_lease_ends_when_it_is_due_and_not_before() -> None:
    scene = Scene(2)
    for second in range(1, 20):
        proposed = scene.wait(second * SECOND // 10)
        assert not [each for each in proposed if each != c.LeaseExpire()]
        scene.engine.decide()
        assert scene.leases() == (1,)
    scene.wait(2 * SECOND + ELECTION_TIMEOUT // 4 + PAUSE_BETWEEN_ENTRIES)
    scene.engine.decide()
    assert scene.leases() == ()


def test_a_renewed_lease_stays() -> None:
    scene = Scene(2)
    for second in range(1, 10):
        scene.wait(second * SECOND)
        scene.engine.decide()
        scene.propose(c.LeaseRenew((1,)))
        scene.engine.decide()
    assert scene.leases() == (1,)


def test_many_leases_end_in_several_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_expiry, "MAX_LEASES_PER_ENTRY", 4)
    scene = Scene(*[2] * 10)
    scene.wait(19 * SECOND // 10)
    scene.engine.decide()
    scene.wait(5 * SECOND)
    sizes = []
    while scene.leases():
        [(request, _)] = scene.engine.proposed
        sizes.append(len(c.decode_command(request.payload).ids))  # type: ignore[attr-defined]
        scene.engine.decide()
        assert not scene.engine.proposed
        scene.wait(scene.clock.time + PAUSE_BETWEEN_ENTRIES)
        scene.clock.turn()  # That of the scheduler.
    assert sizes == [4, 4, 2]


def test_only_the_leader_proposes() -> None:
    scene = Scene(2)
    scene.group.role = "follower"
    assert scene.wait(5 * SECOND) == []
    scene.group.role = "leader"
    assert scene.wait(5 * SECOND + ELECTION_TIMEOUT // 4) == [c.LeaseExpire((1,))]


def test_a_lost_proposal_is_repeated() -> None:
    scene = Scene(2)
    scene.wait(5 * SECOND)
    scene.engine.refuse(OutcomeUnknown("lost"))
    assert scene.wait(6 * SECOND) == [c.LeaseExpire((1,))]


def test_an_idle_cluster_with_leases_logs_timestamps() -> None:
    scene = Scene(3600)
    written = []
    for tenth in range(1, 51):
        written += scene.wait(tenth * SECOND // 10)
        scene.engine.decide()
    assert 3 <= len(written) <= 5 and set(written) == {c.LeaseExpire()}
    assert Scene().wait(60 * SECOND) == [], "without leases no timestamps are logged"


@pytest.mark.medium
def test_no_timestamps_are_logged_besides_other_writes() -> None:
    scene = Scene(3600)
    for tenth in range(1, 51):
        assert scene.wait(tenth * SECOND // 10) == []
        scene.propose(c.Put(b"k"))
        scene.engine.decide()


def test_a_damaged_state_stops_the_member() -> None:
    scene = Scene(2)
    damage = scene.world.damage_state(Corruption("block 7"))
    scene.wait(1 * SECOND)
    assert scene.host.failed is damage
    assert scene.wait(9 * SECOND) == [] and not scene.clock.timers


def test_the_expiry_ends_with_the_host() -> None:
    scene = Scene(2)
    scene.host.stopped = True
    assert scene.wait(9 * SECOND) == [] and not scene.clock.timers
