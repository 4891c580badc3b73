"""The state machine of a mirror, and the merge of snapshots, without processes."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database import error_messages, mvcc
from ostraka.database.access.tokens import token_digest
from ostraka.database.access.users import ReadAuth, Role, User
from ostraka.database.call_journal import OBJECT_ROWS
from ostraka.database.machine import Database
from ostraka.database.mirror import actions as a
from ostraka.database.mirror import steps
from ostraka.errors import Refused
from ostraka.mirror import snapshots
from ostraka.mirror.clusters import FIRST_PART_BYTES, PART_BYTES, Target
from ostraka.mirror.snapshots import batches
from ostraka.model.ids import SECOND
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.mirror.local_mirror import ALL, Mirror, created, snapshot_of


@pytest.fixture
def mirror():
    leases = a.SetLeases([(7, 10), (8, 10)], [])
    return Mirror(a.Claim(99, 1), a.Loaded(1, 0), leases, a.Append([created(b"a", 2, 7), created(b"b", 2, 8)]))


@pytest.mark.parametrize("caller", [lambda command: command, c.ForServer], ids=["client", "server"])
def test_a_fence_stops_keys_and_expiry_but_not_users_or_renewals(caller):
    source = Mirror()
    for command in (c.LeaseGrant(7, 1), c.Put(b"k", b"v", 7)):
        source.do(command)
    for action in (a.Fence(1, True), a.Fence(2, True), a.Fence(1, False)):
        assert source.begin(action) == c.Done()
    source.database = Database(source.table)
    for command in (c.DeleteRange(b"k"), c.Txn((), (c.Put(b"k"),))):
        assert source.do(caller(command)) == steps.FENCED
    assert source.do(c.Put(b"k")) == source.do(c.LeaseRevoke(7)) == steps.FENCED
    assert source.do(c.LeaseRenew((7,))).ttls == (1,) and not isinstance(source.do(c.RoleAdd("new")), c.Failure)
    source.now += 5 * SECOND
    for count in (1, 0):
        source.do(c.LeaseExpire((7,)))
        assert source.read(**ALL).count == count
        source.begin(a.Fence(2, False))


def test_a_copied_revocation_ends_the_tokens_of_its_user(mirror):
    users = [User("ann"), User("bob")]
    assert mirror.step(a.SetUsers(users, [], True, 8)) == c.Done()
    for user in users:
        mirror.ask(ReadAuth()).tokens.create(token_digest(user.name), user.name, 1, 300, mirror.now)
    revocation = a.SetUsers(users, [Role("revoked-keys:ann@1=2000000000")], True, 9)
    assert mirror.do(c.ForServer(c.MirrorStep(1, mirror.number, c.encode(revocation)))) == c.Done()
    auth = mirror.ask(ReadAuth())
    assert auth.token("bob.1") and not auth.token("ann.1")


def test_other_writes_are_refused_until_the_switch(mirror):
    writes = [
        *(c.Put(b"k"), c.DeleteRange(b"a"), c.Txn((), (), (c.Txn((), (c.DeleteRange(b"a"),)),))),
        *(c.CommitTransaction(2, (), (c.Put(b"k"),)), c.Compact(2), c.UserAdd("u"), c.RoleAdd("r")),
        *(c.LeaseGrant(9, 5), c.LeaseRenew((7,)), c.LeaseRevoke(7)),
        *(c.ForServer(c.Put(b"k")), c.ForUser("u", 1, c.Put(b"k"))),
    ]
    for each in (*writes, c.Calls(b""), c.CreateKeyspace("k", 1, (), ())):
        assert mirror.do(each) == steps.READ_ONLY, each
    assert mirror.do(c.Txn((), (c.Range(b"a"),))).responses[0].count == 1
    assert mirror.step(a.Switch(3)) == steps.OTHER_HISTORY
    assert mirror.step(a.Switch(2)) == c.Done()
    assert not [each for each in writes if isinstance(mirror.do(each), c.Failure)]
    assert mirror.step(a.SetLeases([], [8])) == mirror.begin(a.Claim(99, 2)) == steps.SUPERSEDED


@pytest.mark.parametrize("used", [c.Put(b"k"), c.LeaseGrant(1, 5), c.UserAdd("u")])
def test_only_a_new_cluster_becomes_a_mirror(used):
    mirror = Mirror()
    mirror.do(used)
    assert mirror.step(a.Claim(99, 1)) == steps.NOT_NEW
    assert mirror.begin(a.FailOver(5)) == steps.NO_MIRROR


def test_a_claim_ends_the_previous_copier_and_drops_its_parts(mirror):
    mirror.step(b"part", more=True)
    assert mirror.begin(a.Claim(98, 2)) == steps.OTHER_SOURCE
    assert mirror.begin(a.Claim(99, 2)) == mirror.begin(a.Claim(99, 2)) == c.Done()
    assert mirror.begin(a.Claim(99, 2), copier=3) == mirror.step(a.Switch(2)) == steps.SUPERSEDED
    assert not list(mirror.table.scan(b"pp", b"pq"))


def test_a_revision_in_repeated_parts_appears_at_once(mirror, monkeypatch):
    data = c.encode(a.Append([created(b"%d" % each, 3) for each in range(9)]))
    for part in (data[:20], data[20:40], data[40:]):
        assert (mirror.revision, mirror.read(**ALL).count) == (2, 2)
        mirror.step(part, more=len(part) == 20)
        mirror.number -= 1
        assert mirror.step(part, more=len(part) == 20) == c.Done()
    assert (mirror.revision, mirror.read(**ALL).count, len(mirror.changes)) == (3, 11, 11)
    monkeypatch.setattr(a, "MAX_ACTION_BYTES", 30)
    assert [mirror.step(data[:20], more=True) for _ in range(2)] == [c.Done(), steps.ACTION_TOO_LARGE]


async def test_the_step_that_executes_a_large_revision_gets_the_time_of_all_its_parts():
    timeouts = []

    async def unary(path, step, timeout=None, repeatable=False):
        timeouts.append(timeout or 5)
        return etcd.MirrorStatus()

    target = Target(SimpleNamespace(unary=unary, timeout=5))
    await target.send(a.Append([c.KeyValue(b"k", 2, 2, 1, bytes(1 << 20))]))
    await target.send(a.Switch(2))
    assert timeouts == [5, 5, 15, 5]


@pytest.mark.parametrize(("seconds", "largest"), [(0.1, PART_BYTES), (3, FIRST_PART_BYTES)])
async def test_a_backlog_is_sent_in_whole_steps_that_grow_unless_they_are_slow(monkeypatch, seconds, largest):
    sent, high = [], 1 << 60

    async def unary(path, step, timeout=None, repeatable=False):
        sent.append(step)
        return etcd.MirrorStatus()

    monkeypatch.setattr("ostraka.mirror.clusters.time", SimpleNamespace(monotonic=lambda: seconds * len(sent)))
    target = Target(SimpleNamespace(unary=unary, timeout=5))
    pairs = [c.KeyValue(b"k", high, high + number, high, bytes(10_000), high) for number in range(600)]
    for batch in batches(pairs, target):
        await target.send(a.Append(batch))
    assert [pair for step in sent for pair in a.decode_action(step.action).pairs] == pairs
    assert 0.75 * largest < max(len(step.action) for step in sent) <= largest


@pytest.mark.parametrize(
    "wrong",
    [
        *({"key": b""}, {"key": b"a"}, {"version": 0}, {"version": 2}, {"version": -1}, {"lease": 1 << 63}),
        *({"mod_revision": each, "create_revision": each} for each in (-1, 2, 5, 1 << 63)),
    ],
)
def test_changes_that_do_not_continue_the_history_change_nothing(mirror, wrong):
    before = mirror.database.digest(mirror.table)
    pairs = [created(b"c", 3), msgspec.structs.replace(created(b"d", 4), **wrong)]
    assert mirror.step(a.Append(pairs)) == steps.OTHER_HISTORY
    assert mirror.step(b"\xc1") == mirror.step(b"") == mirror.step(a.Finish()) == error_messages.UNKNOWN_COMMAND
    assert mirror.database.digest(mirror.table) == before


def test_a_copied_lease_expires_only_after_its_renewal_or_the_finish(mirror):
    def expired():
        mirror.now += 11 * SECOND
        due = mirror.ask(c.ListDueLeases(mirror.now, 9)).ids
        assert mirror.do(c.LeaseExpire((7, 8))).expired == due
        return due

    mirror.step(a.SetLeases([], [7]))  # Its key is not deleted yet.
    assert (expired(), mirror.do(c.LeaseTimeToLive(7)).remaining) == ((), 10)
    assert mirror.begin(a.Finish()) == steps.NOT_SWITCHED
    mirror.step(a.Switch(2))
    mirror.do(c.LeaseRenew((7,)))
    assert (expired(), expired()) == ((7,), ())
    mirror.begin(a.Finish())
    assert (mirror.do(c.LeaseExpire((8,))).expired, expired()) == ((), (8,))


def test_an_incomplete_or_full_mirror_stays_closed(mirror):
    mirror.do(c.Alarm(1, True))
    assert mirror.step(a.Append([created(b"c", 3)])) == mirror.step(a.Switch(2)) == error_messages.NO_SPACE
    assert mirror.step(a.CompactHistory(2)) == c.Done()
    mirror.do(c.Alarm(1, False))
    mirror.step(a.Load([created(b"c", 5)], 9))
    assert mirror.step(a.Switch(5)) == mirror.begin(a.FailOver(50)) == steps.INCOMPLETE


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_interrupted_loads_of_a_compacting_source_end_with_its_history(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "BATCH_CHANGES", 1 + seed % 3)
    monkeypatch.setattr(snapshots, "MAX_LISTED_DELETIONS", 0)
    rng, source, mirror, revision = Random(seed), LocalDatabase(DictTable()), Mirror(a.Claim(99, 1)), 1
    for turn in range(12):
        for _ in range(rng.randrange(1, 30)):
            key = bytes([rng.randrange(1, 12)])
            change = c.DeleteRange(key, bytes([key[0] + 2])) if rng.random() < 0.25 else c.Put(key, rng.randbytes(2))
            revision = source.do(change).revision
        source.do(c.Compact(max(revision - rng.randrange(12), 1)))
        snapshot = snapshot_of(source, tmp_path / str(turn))
        mirror.steps_until_crash = rng.randrange(1, 7) if turn % 3 < 2 else -1
        try:
            await snapshots.load(snapshot, mirror)
        except InterruptedError:
            continue
        for each in range(max(snapshot.compact_revision - 1, 1), revision + 1):
            assert mirror.read(**ALL, revision=each) == source.read(**ALL, revision=each)
    mirror.step(a.Switch(revision))
    for each in (source, mirror):
        each.do(c.Compact(revision))
        while each.do(c.Sweep()).more:
            pass
    assert list(mvcc.history(mirror.table, 0)) == list(mvcc.history(source.table, 0))


@pytest.mark.parametrize("key", [b"a", b"other"])
async def test_a_snapshot_of_another_history_changes_nothing(mirror, tmp_path, key):
    source = LocalDatabase(DictTable())
    for command in (c.Put(key), c.Put(b"x"), c.Put(b"x"), c.Compact(4)):
        source.do(command)
    with pytest.raises(Refused, match="history differs"):
        await snapshots.load(snapshot_of(source, tmp_path / "file"), mirror)
    assert (mirror.revision, mirror.status.phase) == (2, a.Phase.FOLLOWING)


def test_the_data_that_is_not_copied_is_stored_once_all_members_can_do_that():
    report = a.ReportNotCopied(["cart (bucket)"])
    mirror = Mirror(a.Claim(5, 1), report)
    assert mirror.ask(a.ReadCoverage()) == a.Coverage(report.parts, has_objects=False, fences=[])
    mirror.step(a.LoadObjects([(OBJECT_ROWS[0] + b"counter", b"")]))
    assert mirror.ask(a.ReadCoverage()).has_objects
    older = LocalDatabase(DictTable())
    older.do(c.ClusterVersion(c.VERSION_12))
    done = [older.do(c.MirrorStep(1, number, c.encode(each))) for number, each in enumerate((a.Claim(5, 1), report))]
    assert done == [c.Done(), error_messages.UNKNOWN_COMMAND]


@pytest.mark.parametrize("seed", range(20))
def test_a_restore_stores_the_same_rows_without_its_lookups_and_sweeps(seed):
    rng = Random(seed)
    restore = Mirror(a.Claim(99, 1, restores=True))
    plain = Mirror(a.Claim(99, 1))
    versions = {}
    for revision in range(2, 22):
        key = b"%d" % rng.randrange(30)
        versions[key] = 0 if rng.random() < 0.1 else versions.get(key, 0) + 1
        pair = c.KeyValue(key, versions[key] and 2, revision, versions[key], b"")
        action = a.Load([pair], revision if rng.random() < 0.9 else 0)
        if revision == seed:
            restore.database = Database(restore.table)
        assert restore.do(c.MirrorStep(1, revision - 1, c.encode(action))) == plain.step(action) == c.Done()
    restore.number = plain.number
    for each in restore, plain:
        each.step(a.Loaded(50, 50))
        each.do(c.Sweep())
    assert list(restore.table.scan(b"c", b"i")) == list(plain.table.scan(b"c", b"i")) != []
