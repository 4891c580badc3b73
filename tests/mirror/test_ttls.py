"""A failover in the middle of a catch-up ends no TTL early, and frees the locks that the source had released."""

import asyncio
import random
import time
from collections import Counter, defaultdict
from typing import NamedTuple
from unittest.mock import patch

import pytest

from ostraka.database.lease import NEXT_KEY_WAIT
from ostraka.mirror import snapshots
from ostraka.mirror.copier import POLL_INTERVAL
from ostraka.mirror.deletions import send_changes
from ostraka.model.ids import SECOND
from tests.seeds import until_seen
from tests.virtual.cluster import until, virtual_cluster

DAY = 86_400
LEASES_END = NEXT_KEY_WAIT // SECOND + 5  # Seconds after which the lease of a replaced key is gone.
NEVER = float("inf")

pytestmark = pytest.mark.slow
in_both_kinds = pytest.mark.parametrize("keyspace", ["", "orders"])


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(snapshots, "BATCH_CHANGES", 4)


class Sites:
    """A source and its standby, which has loaded the empty keyspace. `old` and `new` are their clients."""

    def __init__(self, cluster, keyspace):
        self.cluster = cluster
        [self.source] = cluster.found(1)
        if keyspace:
            cluster.run("keyspace", "create", keyspace, "--sharded", "--groups=2", "--split", "k2")
        [self.mirror] = cluster.found(1)
        self.old = cluster.client(self.source, keyspace=keyspace)
        self.new = cluster.client(self.mirror, keyspace=keyspace)
        self.old.put("first", "")
        copier = self.follow()
        until(lambda: "first" in cluster.run("get", "first", *self._at_mirror(keyspace), code=None).split())
        time.sleep(2)
        copier.kill()

    def _at_mirror(self, keyspace=""):
        return ["--endpoints", self.mirror.endpoint, *(["--keyspace", keyspace] if keyspace else [])]

    def follow(self):
        words = ["mirror", "follow", "--from", self.source.endpoint, *self._at_mirror()]
        return self.cluster.spawn(words, self.cluster.directory / "follow.log")

    def fail_over_after(self, revision):
        """Let the mirror catch up, and lose the source once the batch with this revision is copied."""
        copied = []

        async def send_and_stop(target, action):
            await asyncio.sleep(1.5 * POLL_INTERVAL)  # A poll would now remove the ended leases without keys.
            await send_changes(target, action)
            if action.pairs[-1].mod_revision >= revision:
                copied.append(action)
                await asyncio.Event().wait()

        with patch("ostraka.mirror.copier.send_changes", send_and_stop):
            copier = self.follow()
            until(lambda: copied)
        self.source.kill()
        copier.kill()
        self.cluster.run("mirror", "failover", "--source-is-down", *self._at_mirror())

    def pad(self):
        """Let the next write fall into another batch."""
        for _ in range(snapshots.BATCH_CHANGES):
            self.old.put("padding", "")

    def values(self):
        return {pair.key.decode(): pair.value.decode() for pair in self.new.range(prefix="k").kvs}


@in_both_kinds
def test_outdated_keys_outlive_the_leases_that_the_source_has_ended(tmp_path, keyspace):
    with virtual_cluster(tmp_path) as cluster:
        sites, keys = Sites(cluster, keyspace), [f"k{number}" for number in range(5)]
        revision = max(sites.old.put(key, "first", ttl=DAY).revision for key in keys)
        sites.pad()
        sites.old.delete("k3")
        sites.old.delete("k4")
        for key, ttl in {"k0": DAY, "k1": None, "k2": 5, "k3": DAY}.items():
            sites.old.put(key, "second", ttl=ttl)
        time.sleep(LEASES_END)
        sites.fail_over_after(revision)
        time.sleep(10)
        assert sites.values() == dict.fromkeys(keys, "first")


@in_both_kinds
def test_a_lock_that_the_source_has_released_is_free_after_the_failover(tmp_path, keyspace):
    with virtual_cluster(tmp_path) as cluster:
        sites = Sites(cluster, keyspace)
        with sites.old.lease(DAY) as lease:
            sites.old.put("k-lock", "holder", lease=lease.id)
            revision = sites.old.put("k-status", "running", lease=lease.id).revision
            sites.pad()
            sites.old.put("k-status", "done")
        sites.fail_over_after(revision)
        assert sites.values() == {"k-lock": "holder", "k-status": "running"}
        time.sleep(5)
        assert not sites.values()


class Write(NamedTuple):
    """A put, or with the TTL 0 a deletion."""

    value: str
    sent: float
    ttl: float


def write_and_fail_over(sites, rng):
    """Returns the writes of each key."""
    writes, revisions = defaultdict(list), []
    for number in range(60):
        key, ttl, sent = f"k{rng.randrange(8)}", rng.choice([0, 10, 40, DAY, DAY, DAY, NEVER]), time.monotonic()
        done = sites.old.put(key, str(number), ttl=None if ttl == NEVER else ttl) if ttl else sites.old.delete(key)
        writes[key].append(Write(str(number), sent, ttl))
        revisions.append(done.revision)
        time.sleep(rng.choice([0, 0, 0, 1]))
    time.sleep(rng.choice([0, LEASES_END, LEASES_END]))
    for node in (sites.source, sites.mirror):
        node.machine.clock_error += rng.choice([-DAY, 0, DAY])
    sites.fail_over_after(rng.choice(revisions[10:40]))
    return writes


@in_both_kinds
def test_a_copied_key_lives_for_its_ttl_and_at_most_twice_as_long(tmp_path, keyspace):
    seen, wanted = Counter(), ["outdated key survives", "key expires"]
    for seed in until_seen(range(6), seen, wanted):
        print("seed", seed)
        with virtual_cluster(tmp_path / str(seed), seed) as cluster:
            sites = Sites(cluster, keyspace)
            writes = write_and_fail_over(sites, random.Random(seed))
            opened_at, copied = time.monotonic(), sites.values()
            for pause in (5, 20, 65):
                time.sleep(pause)
                values, now = sites.values(), time.monotonic()
                for key, value in copied.items():
                    [write] = [write for write in writes[key] if write.value == value]
                    if key in values:
                        assert now < opened_at + 2 * 1.02 * write.ttl + 3, f"{key} has expired"
                        seen["outdated key survives"] += write is not writes[key][-1]
                    else:
                        assert now >= write.sent + write.ttl, f"{key} has ended early"
                        seen["key expires"] += 1
    assert all(seen[what] for what in wanted), seen
