"""Statements of docs/reference/buckets.md about quorums and monitoring, compared with what replicas do."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ostraka.buckets.operations import ChangeSet
from ostraka.buckets.requests import Change, Changed, Found, Get
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.ids import SECOND

from .cluster import Cluster

PAGE = (Path(__file__).parents[2] / "docs/reference/buckets.md").read_text()
ROWS = re.findall(r"^\| (\d) \| (\d) \| (\d) \| (\d) \| (yes|no) \| (.+) \|$", PAGE, re.MULTILINE)


class Owners:
    """N members, which all own each key."""

    def __init__(self, replicas: int, quorum: int) -> None:
        self.all = range(1, replicas + 1)
        self.cluster = Cluster(1, replicas, Bucket("cart", 1, ValueType.ADD_WINS_SET, replicas, *[quorum] * 3))
        self.cluster.run(2)

    def only(self, *members: int) -> None:
        """Let only these members reach each other."""
        self.cluster.divide(members, [each for each in self.all if each not in members])

    def write(self, member: int, key: bytes) -> bool:
        return isinstance(self.cluster.ask(member, Change(1, key, ChangeSet((b"x",)))), Changed)

    def read(self, member: int, key: bytes, read: int = 0) -> object:
        """The value; False if the read is refused."""
        found = self.cluster.ask(member, Get(1, key, read))
        return found.value if isinstance(found, Found) else False

    def serve(self, count: int) -> bool:
        """True if a side with this number of owners executes both reads and writes."""
        self.only(*self.all[:count])
        return self.write(1, b"served") and self.read(1, b"served") is not False


def test_the_table_has_rows() -> None:
    assert len(ROWS) >= 9


@pytest.mark.parametrize(("n", "quorum", "down", "lost", "fresh", "partition"), ROWS)
def test_the_table_of_quorums_is_true(n: str, quorum: str, down: str, lost: str, fresh: str, partition: str) -> None:
    replicas, size = int(n), int(quorum)
    owners = Owners(replicas, size)
    assert [owners.serve(replicas - each) for each in range(replicas)] == [
        each <= int(down) for each in range(replicas)
    ]
    both_sides = any(owners.serve(each) and owners.serve(replicas - each) for each in range(1, replicas))
    assert partition.startswith("each side") == both_sides

    owners.only(*owners.all[:size])  # So the write is on no more disks than it needs.
    assert owners.write(1, b"key")
    owners.only(*owners.all[replicas - size :])
    assert bool(owners.read(replicas, b"key")) == (fresh == "yes")

    for losses in (int(lost), int(lost) + 1):
        owners = Owners(replicas, size)
        owners.only(*owners.all[:size])
        assert owners.write(1, b"key")
        rest = owners.all[losses:]
        owners.only(*rest)
        assert any(owners.read(each, b"key", read=1) for each in rest) == (losses == int(lost))


def test_only_replicas_that_were_not_compared_for_long_are_reported() -> None:
    cluster = Cluster(1, 3)
    cluster.run(60)
    cluster.buckets = (Bucket("cart", 1, ValueType.ADD_WINS_SET, 3, 2, 2, 2),)
    cluster.tell_all()
    assert cluster.run(1, lambda: any(each.replica.buckets for each in cluster.members.values()))
    assert max(each.replica.status().repair_lag for each in cluster.members.values()) <= SECOND, "a new bucket"
    cluster.run(2)
    cluster.divide([1], [2, 3])
    cluster.run(20)
    status = cluster.members[1].replica.status()
    assert status.repair_lag > 15 * SECOND and status.unreachable == (2, 3)
