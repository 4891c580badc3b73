"""Random runs of a simulated cluster: clients and faults at the same time, then peace, then the last checks."""

from __future__ import annotations

from typing import NamedTuple

from ostraka.buckets.operations import Add
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Found, Get
from ostraka.buckets.values import value
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.ids import SECOND
from ostraka.simulation.oracles.buckets import differences

from .cluster import Cluster, Faults
from .workloads import KEYS, CounterClient, Counters, SetClient, Sets

CONVERGENCE = 30
"""The maximum time in seconds, after the end of the faults, until all replicas are equal."""


class Plan(NamedTuple):
    """The probabilities of events in each second."""

    crash: float = 0.0
    partition: float = 0.0
    lost_disk: float = 0.0
    older_disk: float = 0.0
    ring_change: float = 0.0
    skew: float = 0.0
    update: float = 0.0


NO_FAULTS = Plan()
ALL_FAULTS = Plan(crash=0.1, partition=0.1, lost_disk=0.03, older_disk=0.1, ring_change=0.05, skew=0.02)


class World:
    """One run. The seed decides everything."""

    def __init__(self, seed: int, plan: Plan = ALL_FAULTS, seconds: float = 20, available: bool = False) -> None:
        first = Cluster(seed, 0)
        rng = first.rng
        size = rng.randint(5, 7) if available else rng.randint(3, 5)
        self.quorum = rng.choice((1, 2, 2, 3))
        # A sloppy quorum may be a single disk, so none is lost.
        self.plan = plan._replace(partition=0.4, lost_disk=0, older_disk=0, update=0.1) if available else plan
        read = rng.choice((1, 2))
        common = 3, read, self.quorum, min(self.quorum, rng.choice((1, 2, 3))), rng.random() < 0.8
        self.sets = Bucket("sets", 1, ValueType.ADD_WINS_SET, *common, available, even=available)
        self.counts = Bucket("counts", 2, ValueType.COUNTER, *common, available, even=available)
        self.tickets = Bucket("tickets", 3, ValueType.BOUNDED_COUNTER, *common)
        faults = Faults(*(rng.choice((0.0, 0.02, 0.1)) for _ in range(3))) if plan != NO_FAULTS else Faults()
        self.cluster = cluster = Cluster(rng.getrandbits(62), size, self.sets, self.counts, self.tickets, faults=faults)
        cluster.run(2)
        self.copy = cluster.members[1].copy_disk()  # None: a disk has gone back, or was lost.
        self.until = cluster.now + int(seconds * SECOND)
        self.all_sets = Sets(cluster, self.sets)
        self.all_counts, self.all_tickets = Counters(cluster, self.counts), Counters(cluster, self.tickets)
        for has_session in (True, True, False, False, False) if available else (True, True, False):
            SetClient(cluster, self.all_sets, self.until, has_session)
        CounterClient(cluster, self.all_counts, self.until, is_bounded=False)
        for _ in range(2):
            CounterClient(cluster, self.all_tickets, self.until, is_bounded=True)

    def run(self) -> None:
        """Run clients and faults, then end the faults, and check everything."""
        cluster = self.cluster
        while cluster.now < self.until:
            self.disturb()
            cluster.run(1)
        cluster.faults = Faults()
        cluster.heal()
        for member in cluster.members.values():
            if member.replica is None:
                member.start()
        cluster.run(8)  # The last requests end.
        assert cluster.run(CONVERGENCE, self.is_settled), f"not equal after {CONVERGENCE} s: {self.differences()}"
        self.check()

    def disturb(self) -> None:
        """Begin and end faults at random."""
        cluster, plan, rng = self.cluster, self.plan, self.cluster.rng
        for member in list(cluster.members.values()):
            if member.replica is None:
                if rng.random() < 0.3:
                    member.start()
            elif rng.random() < plan.crash:
                cluster.counts["crash"] += 1
                member.crash()
            elif rng.random() < 0.1:
                member.flush()
            if rng.random() < plan.skew:
                member.skew = rng.randint(-3600, 3600) * SECOND
        if rng.random() < plan.partition:
            cluster.counts["partition"] += 1
            numbers = rng.sample(sorted(cluster.members), len(cluster.members))
            cut = rng.randint(1, len(numbers) - 1)
            cluster.divide(numbers[:cut], numbers[cut:], noticed=rng.random() < 0.5)
        elif cluster.cut and rng.random() < 0.3:
            cluster.heal()
        if cluster.finish_ring_change():
            ring = {each.member for each in cluster.ring.members}
            may_lose = self.sets.durable_write > 1 and self.copy is not None
            if rng.random() < plan.older_disk and may_lose:
                cluster.counts["older disk"] += 1
                cluster.members[1].restart(self.copy)
                self.copy = None
            elif rng.random() < plan.lost_disk and self.sets.durable_write > 1 and not cluster.counts["older disk"]:
                cluster.counts["lost disk"] += 1
                self.copy = None
                cluster.replace(rng.choice(sorted(ring)))
            elif plan.update and rng.random() < plan.update:
                cluster.counts["update"] += 1
                quorums = dict.fromkeys(("read", "write", "durable_write"), rng.randint(1, 2))
                cluster.update(2, replicas=rng.randint(quorums["read"], 3), available=rng.random() < 0.7, **quorums)
            elif rng.random() < plan.ring_change:
                cluster.counts["ring change"] += 1
                others = set(cluster.members) - ring
                if others and rng.random() < 0.7:
                    cluster.change_ring(ring | {rng.choice(sorted(others))})
                elif len(ring) > 3:
                    cluster.change_ring(ring - {rng.choice(sorted(ring))})

    # ---- Checks ------------------------------------------------------------------------------------------------------

    def is_settled(self) -> bool:
        """True if the ring change has ended, and all owners have the same rows."""
        if self.cluster.now - self.last_check < SECOND // 2:
            return False
        self.last_check = self.cluster.now
        return self.cluster.finish_ring_change() and not self.differences()

    last_check = 0

    def differences(self) -> list[str]:
        """The partitions whose owners have different rows."""
        replicas = {number: member.replica for number, member in self.cluster.members.items()}
        behind = [number for number, replica in replicas.items() if replica.epoch != self.cluster.ring.epoch]
        return [f"members {behind} have an older ring"] if behind else differences(replicas, self.cluster.buckets)

    def check(self) -> None:
        """Check the last state of all keys, at all owners and through a read."""
        for key in KEYS:
            for member in self.cluster.members.values():
                assert member.replica is not None
                where = f"member {member.id}"
                if member.id not in member.replica.owners(self.sets, partition_of(key)).now:
                    continue
                row = member.replica.data.row(1, key)
                found = () if row is None else value(self.sets.type, row.cell)
                assert isinstance(found, tuple)
                self.all_sets.check_end(key, set(found), where)
                for bucket, counters in ((self.counts, self.all_counts), (self.tickets, self.all_tickets)):
                    row = member.replica.data.row(bucket.number, key)
                    total = 0 if row is None else value(bucket.type, row.cell)
                    assert isinstance(total, int)
                    counters.check_end(key, total, where)
                    assert total >= 0 or bucket is self.counts, f"{where}: a bounded counter is {total}"
            result = self.cluster.ask(min(self.cluster.members), Get(1, key))
            assert isinstance(result, Found), result
            self.check_rights(key)

    def check_rights(self, key: bytes) -> None:
        """Check that the whole value of a bounded counter can be subtracted."""
        member = self.cluster.rng.choice(sorted(self.cluster.members))
        stock = self.cluster.ask(member, Get(self.tickets.number, key)).value or 0
        result = self.cluster.ask(member, Change(self.tickets.number, key, Add(-stock)))
        assert isinstance(result, Changed) and not result.value, f"the stock {stock} of {key!r} is stranded: {result}"
