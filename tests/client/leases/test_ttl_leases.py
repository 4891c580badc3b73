"""The client's leases for `ttl=`, against the database alone: requests, late puts, and the memory of a long load."""

from bisect import bisect_left, insort
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.api.ttl_leases import key_ttl_of, new_ttl_lease_id, ttl_in_id
from ostraka.client import lease, ttl_leases
from ostraka.client.ttl_leases import write_with_ttls
from ostraka.database import commands as c
from ostraka.database.lease import FIRST_KEY_WAIT, MAX_TTL, NEXT_KEY_WAIT
from ostraka.errors import LeaseExists, LeaseNotFound
from ostraka.model.ids import SECOND
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.seeds import long_search

TTL = 14 * 86_400


class OrderedTable(DictTable):
    """A table whose scans don't sort all rows."""

    def __init__(self):
        super().__init__()
        self._keys = []

    def put(self, key, value):
        if key not in self.rows:
            insort(self._keys, key)
        self.rows[key] = value

    def delete(self, key):
        if self.rows.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]

    def scan(self, start, stop, reverse=False):
        keys = self._keys[bisect_left(self._keys, start) : None if stop is None else bisect_left(self._keys, stop)]
        return ((key, self.rows[key]) for key in (reversed(keys) if reverse else keys))


class Cluster:
    """A client's `Calls`, and the database behind them. `is_old`: it grants only ordinary leases."""

    def __init__(self, monkeypatch, is_old=False):
        self.store, self.is_old, self.requests = LocalDatabase(OrderedTable()), is_old, Counter()
        self.store.do(c.ClusterVersion(c.COMMAND_VERSION))
        self.leases = self.store.database._context.leases
        monkeypatch.setattr(lease, "clock", lambda: self.store.now / SECOND)
        monkeypatch.setattr(ttl_leases, "time", SimpleNamespace(time_ns=lambda: self.store.now))

    async def unary(self, path, request, timeout, **options):
        self.requests[path] += 1
        if path != lease.GRANT:
            return etcd.LeaseTimeToLiveResponse(TTL=self.store.do(c.LeaseTimeToLive(request.ID)).remaining)
        number = self.requests[path]
        granted = self.store.do(c.TtlLeaseGrant(number, request.TTL, 0 if self.is_old else key_ttl_of(request)))
        assert not isinstance(granted, c.Failure), granted
        return etcd.LeaseGrantResponse(ID=number)

    async def put(self, key, delay=0, other_lease=0, ttl=TTL):
        async def write(leases):
            self.wait(delay)
            self.requests["put"] += 1
            if isinstance(self.store.do(c.Put(key, b"", other_lease or leases[ttl])), c.Failure):
                raise LeaseNotFound("requested lease not found")

        await write_with_ttls(self, {ttl: [key]}, write)

    def wait(self, duration):
        self.store.now += duration
        while duration and (due := self.leases.due(self.store.now, 50)[0]):
            self.store.do(c.LeaseExpire(due))

    def seconds_left(self, key):
        return self.store.do(c.LeaseTimeToLive(self.store.read(key=key).kvs[0].lease)).remaining


@pytest.mark.parametrize("pause", [SECOND // 10, 10 * SECOND, 2 * NEXT_KEY_WAIT])
async def test_a_key_that_is_deleted_and_put_again_costs_no_more_requests(monkeypatch, pause):
    requests = []
    for is_old in (True, False):
        cluster = Cluster(monkeypatch, is_old)
        for _ in range(200):
            await cluster.put(b"hot")
            assert cluster.seconds_left(b"hot") >= TTL
            cluster.store.do(c.DeleteRange(b"hot"))
            cluster.wait(pause)
        requests.append(cluster.requests)
    assert requests[0] == requests[1] and requests[1][lease.GRANT] < 150 and len(cluster.leases) < 10


@pytest.mark.parametrize("ttl", [1, 50, MAX_TTL - 1, MAX_TTL])
async def test_a_ttl_that_is_accepted_once_is_accepted_again(monkeypatch, ttl):
    cluster = Cluster(monkeypatch)
    for _ in range(10):
        await cluster.put(b"k", ttl=ttl)
        assert cluster.seconds_left(b"k") >= ttl
        cluster.wait(3 * SECOND)


@pytest.mark.parametrize("ttl", [1, 2, 3, 64, 65, TTL, MAX_TTL])
def test_the_id_of_a_ttl_lease_tells_its_ttl(ttl):
    rng = Random(ttl)
    for number in {new_ttl_lease_id(ttl, rng.getrandbits) for _ in range(100)}:
        assert 0 < number < 1 << 63 and ttl <= ttl_in_id(number) < 2 * ttl


def test_other_ids_tell_no_ttl():
    rng = Random(0)
    chosen = [sign * ((1 << bits) + offset) for bits in range(64) for offset in (-1, 0, 1) for sign in (1, -1)]
    assert not any(map(ttl_in_id, chosen + [rng.getrandbits(62) + 1 for _ in range(20_000)]))
    assert sum(ttl_in_id(rng.getrandbits(63)) > 0 for _ in range(37_000)) < 25


async def test_a_grant_whose_id_is_taken_is_repeated(monkeypatch):
    cluster = Cluster(monkeypatch)

    async def refuse_once(*_arguments, **_options):
        del cluster.unary
        raise LeaseExists("lease already exists")

    cluster.unary = refuse_once
    await cluster.put(b"k")
    assert cluster.seconds_left(b"k") == TTL


@pytest.mark.parametrize(("delay", "requests"), [(FIRST_KEY_WAIT - 1, 2), (FIRST_KEY_WAIT, 5)])
async def test_a_late_put_succeeds(monkeypatch, delay, requests):
    cluster = Cluster(monkeypatch)
    await cluster.put(b"k", delay)
    assert cluster.requests.total() == requests and cluster.seconds_left(b"k") >= TTL - delay // SECOND - 1


@pytest.mark.parametrize("options", [{"delay": TTL * SECOND}, {"other_lease": 99}])
async def test_a_put_after_its_ttl_or_with_another_missing_lease_is_not_repeated(monkeypatch, options):
    cluster = Cluster(monkeypatch)
    with pytest.raises(LeaseNotFound):
        await cluster.put(b"k", **options)
    assert cluster.requests["put"] == cluster.requests[lease.GRANT] == 1


@pytest.mark.parametrize(
    ("sessions", "seconds"),
    [
        pytest.param(100, 400, marks=pytest.mark.medium),
        pytest.param(1000, 86_400, marks=[pytest.mark.slow, long_search]),
    ],
)
async def test_ten_saves_a_second_end_with_level_memory(monkeypatch, sessions, seconds):
    """Each twentieth save is followed by a logout. The history is compacted regularly."""
    cluster, rng = Cluster(monkeypatch), Random(1)
    store, leases, sizes = cluster.store, cluster.leases, []
    for second in range(1, seconds + 1):
        for _ in range(10):
            await cluster.put(key := b"session/%d" % rng.randrange(sessions))
            if rng.randrange(20) == 0:
                store.do(c.DeleteRange(key))
        cluster.wait(SECOND)
        if second % 50 == 0:
            store.do(c.Compact(store.read(key=b"none").revision))
            store.changes.clear()
            sizes.append((len(leases), len(leases._heap) + len(leases._early_heap), len(store.table.rows)))
    quarter = len(sizes) // 4
    peaks = [tuple(map(max, zip(*sizes[at * quarter : (at + 1) * quarter], strict=True))) for at in range(4)]
    print(f"leases, heap entries and rows at most, by quarter: {peaks}; grants: {cluster.requests[lease.GRANT]}")
    bound = 2 * sessions + 10 * NEXT_KEY_WAIT // SECOND
    assert all(count <= bound and entries <= 4 * bound + 200 for count, entries, _ in peaks)
    assert peaks[3][0] <= 1.1 * peaks[1][0] and peaks[3][2] <= 1.1 * peaks[1][2]
    assert cluster.requests[lease.GRANT] > 2 * bound
    assert cluster.requests["put"] == 10 * seconds, "no put has met an ended lease"


async def test_a_clone_does_not_reuse_a_lease_that_has_aged_since_its_snapshot(monkeypatch):
    cluster = Cluster(monkeypatch)
    monkeypatch.setattr(lease, "clock", lambda: 0.0)
    for _ in range(3):
        await cluster.put(b"k")
    assert cluster.requests[lease.GRANT] == 2
    cluster.wait(TTL * SECOND // 2)
    await cluster.put(b"k")
    assert cluster.requests[lease.GRANT] == 3
