"""With PBFT, no single member raises the version or an alarm, ends a lease, or picks a revision."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import digest, error_messages, results
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.cluster.consent import CONSENT_LIFETIME
from ostraka.database.deletions import steps
from ostraka.database.machine import Database
from ostraka.database.state import RESTORED_KEY
from ostraka.errors import NewerFormat
from ostraka.model.ids import SECOND
from ostraka.model.requests import Entry, Kind, Members
from ostraka.simulation.faults.arbitrary import arbitrary
from tests.database.dict_table import DictTable
from tests.database.pbft_database import LEARNER, RISE, Four


def test_the_version_rises_once_all_voters_have_announced_it_and_an_older_program_then_refuses_the_table():
    four = Four(upgraded=(1, 2, 3))
    assert four.status.cluster_version == 0, "a voter that has never started counts, too"
    four.start(3, c.VERSION_12)
    four.start(4, c.COMMAND_VERSION)
    assert isinstance(four.do(1, RISE), c.Failure), "a return to an older program withdraws the announcement"
    four.start(3, c.COMMAND_VERSION)
    four.start(1, 99)
    assert all(isinstance(four.do(1, c.ClusterVersion(each)), c.Failure) for each in (99, c.VERSION_12, 5))
    assert four.do(2, RISE) == c.Done()
    assert {each.member.peer_urls for each in four.read(c.ListMembers()).registrations} == {("url",)}
    four.database.version = c.VERSION_12
    with pytest.raises(NewerFormat, match="start the newer version"):
        four.database.load(four.table)


def test_results_are_limited(monkeypatch):
    monkeypatch.setattr(results, "MAX_RESULT_BYTES", 1000)
    four = Four()
    four.do(1, c.Put(b"k", bytes(600)))
    assert four.do(1, c.Txn((), (c.Range(b"k"),) * 2)) == error_messages.RESULTS_TOO_LARGE


def test_an_alarm_needs_two_voters_at_about_the_same_time():
    four = Four()
    raised, cleared = (c.SetAlarm(0, AlarmKind.CORRUPT, each) for each in (True, False))
    assert {four.do(each, raised) for each in (1, 1, LEARNER)} == {error_messages.NEEDS_CONSENT}
    four.now += CONSENT_LIFETIME + 1
    assert four.do(2, raised) == error_messages.NEEDS_CONSENT
    four.restart()
    for node, command in (3, raised), (4, raised), (2, cleared):
        four.do(node, command)
        assert four.status.alarms
    four.do(3, cleared)
    four.do(1, raised)
    assert not four.status.alarms, "the late consent of member 4 is not kept"


def test_a_full_learner_does_not_count_and_a_former_members_alarm_stays_cleared():
    four = Four()
    for node, refused in (1, False), (LEARNER, False), (2, True):
        four.do(node, c.Alarm(node, True))
        four.restart()
        assert four.status.puts_refused == refused
    four.database.apply(Entry(99, 0, 0, Kind.MEMBERS, (), Members((1, 3, 4, 6))), four.table)
    four.restart()
    assert four.status.full_members == (1,)


def test_a_lease_ends_by_two_reports_of_its_last_renewal_and_never_by_the_primarys_time():
    four = Four()
    four.do(2, c.LeaseGrant(7, 10))
    granted, four.now = four.index, 11 * SECOND
    assert not four.do(1, c.LeaseExpire((7,))).expired
    assert not four.do(2, c.LeasesOver((7,), granted)).expired
    four.do(2, c.LeaseRenew((7,)))
    for node, applied in (1, 1 << 60), (1, 1 << 60), (LEARNER, four.index), (3, granted):
        assert not four.do(node, c.LeasesOver((7,), applied)).expired
    four.restart()
    assert four.do(3, c.LeasesOver((7,), four.index)).expired == (7,), "although the primary's time stands still"
    assert not list(four.table.scan(b"zx", b"zy"))


@pytest.mark.parametrize(("lie", "chosen"), [(0, 1000), (c.MAX_RAISED_REVISION, 1002)])
def test_a_restored_cluster_continues_at_a_correct_members_clock(lie, chosen):
    four = Four()
    four.table.put(RESTORED_KEY, b"")
    for node, revision in (1, lie), (2, 1000), (3, 1002):
        four.do(node, c.RaiseRevision(revision))
    assert four.status.revision == chosen


def test_an_automatic_compaction_keeps_what_all_correct_members_keep():
    four = Four()
    for _ in range(9):
        four.do(1, c.Put(b"k"))
    for node, revision, compacted in (1, 9, -1), (2, 4, 4):
        four.do(node, c.ForServer(c.Compact(revision)))
        assert four.status.compact_revision == compacted


def test_no_command_of_one_member_changes_the_cluster_or_another_member():
    four, rng = Four(), Random(1)

    def catalog():
        queries = c.ListKeyspaces(), c.ListBuckets(), c.ListPlacements(), *map(c.FindNode, (2, 3, 4))
        alarms = [each for each in four.status.alarms if each != (AlarmKind.NOSPACE, 1)]
        return [*map(four.read, queries), alarms, four.status.puts_refused, list(four.table.scan(b"p", b"q"))]

    before = catalog()
    for _ in range(3000):
        four.do(1, arbitrary(c.AnyCommand, rng))
    assert catalog() == before
    assert four.do(1, c.UpdateMember(1, ("x" * 10_000,))) == error_messages.RECORD_TOO_LARGE


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_digests_and_certified_snapshots_are_right_during_a_deletion_in_steps(seed, monkeypatch):
    for name in ("ROWS_PER_ENTRY", "MIN_ROWS", "ROWS_PER_STEP"):
        monkeypatch.setattr(steps, name, 2)
    monkeypatch.setattr(digest, "MEAN_PIECE_BYTES", 200)
    monkeypatch.setattr(digest, "MAX_UNSAVED_BYTES", 0)
    four, rng, everything, hidden = Four(), Random(seed), c.Range(b"0", b"a"), 0
    for _ in range(300):
        key = b"%02d" % rng.randrange(40)
        [command] = rng.choices([c.Put(key), c.DeleteRange(key, b"a"), c.Sweep()], [20, 1, 2])
        hidden += isinstance(four.do(1, command), c.Deleting)
        if rng.random() < 0.05:
            four.restart()
        if rng.random() < 0.2:
            assert four.database.digest(four.table) == digest.digest_of(four.table)
            copy = DictTable()
            for name, row in [*four.table.scan(b"h", b"i"), *four.table.scan(b"l", b"{")]:
                copy.put(name, row)
            list(Database(copy, byzantine=True).rebuild_indexes(copy))
            assert Database(copy, byzantine=True).read(everything, copy) == four.read(everything)
    assert hidden
