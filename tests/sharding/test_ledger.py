"""Tests of the ledger. Their names are those of the protocol's traps: each fails if that rule is dropped."""

from __future__ import annotations

from typing import get_args

import msgspec
import pytest

from ostraka.database.commands import CompareStates, Failure, Put, ReportHash, ReportHashOfCopy
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import (
    ABORTED,
    Abort,
    AbortRequest,
    AddGroup,
    AnyCommand,
    BeginMove,
    Busy,
    Changed,
    Decide,
    Done,
    EndMove,
    ExecutedBefore,
    Floored,
    Forgotten,
    ListPrepared,
    Merge,
    NotMine,
    Outcome,
    PrepareAndDecide,
    RangeChanged,
    ReadClock,
    ReadRequest,
    RequestComparison,
    Split,
    Sweep,
    Swept,
)
from ostraka.sharding.groups.ledger import DIFFERENT_OWNERS, RANGE_CHANGED, RECENT_OWNER, UNKNOWN_GROUP

from .local_group import LocalGroup, key, make_ledger_shard, prepare, txn

HOUR = 3600 * SECOND


@pytest.fixture
def ledger() -> LocalGroup:
    return LocalGroup(make_ledger_shard)


def forget(ledger: LocalGroup, floor: int) -> None:
    for group in (2, 3):
        assert ledger.do(Floored(group, floor)) == Done()


def test_a_commit_gets_the_next_timestamp_and_says_what_replicas_need(ledger):
    assert ledger.clock() == 1
    assert ledger.do(Decide(txn(1), ((2, 812), (3, 655)))) == Outcome(2)
    assert ledger.do(Decide(txn(1, 2), ((2, 700),))) == Outcome(3)
    snapshot = ledger.read(ReadClock())
    assert snapshot.timestamp == 3
    assert snapshot.needed == {2: 812, 3: 655}
    assert [(each.start, each.end) for each in snapshot.ranges] == [(b"", b"m"), (b"m", b"")]


def test_a_repeated_decision_has_the_same_outcome(ledger):
    first = ledger.do(Decide(txn(1), ((2, 1),)))
    ledger.do(Decide(txn(1, 2), ()))
    assert ledger.do(Decide(txn(1), ((2, 1),))) == ledger.do(Abort(txn(1))) == ledger.outcome(txn(1)) == first
    assert ledger.clock() == 3


def test_an_abort_leaves_a_record(ledger):
    assert ledger.outcome(txn(1)) is None
    assert ledger.do(Abort(txn(1))) == Outcome(ABORTED)
    assert ledger.do(Decide(txn(1), ((2, 1),))) == ledger.outcome(txn(1)) == Outcome(ABORTED)
    assert ledger.clock() == 1


def test_a_forgotten_record_is_not_made_anew_and_does_not_mean_aborted(ledger):
    assert ledger.do(Decide(txn(1), ())) == Outcome(2)
    forget(ledger, 2)
    assert ledger.outcome(txn(1)) == ledger.do(Abort(txn(1))) == ledger.do(Decide(txn(1), ())) == Forgotten()
    assert ledger.do(Decide(txn(2), ())) == Outcome(3)


def test_the_ledger_forgets_only_after_all_groups(ledger):
    ledger.do(Decide(txn(1), ()))
    ledger.do(Floored(2, 9))
    assert ledger.outcome(txn(1)) == Outcome(2)
    ledger.do(Floored(3, 2))
    assert ledger.read(ReadClock()).forgotten == 2


def test_safe_points_never_fall(ledger):
    forget(ledger, 5)
    forget(ledger, 3)
    assert ledger.read(ReadClock()).forgotten == 5
    assert ledger.do(Abort(txn(4))) == Forgotten()


def test_the_clock_advances_without_commits_and_the_safe_point_follows_a_minute_later(ledger):
    assert ledger.do(Sweep()) == Swept(0)
    ledger.now += 59 * SECOND
    assert ledger.do(Sweep()) == Swept(0)
    ledger.now += SECOND
    assert ledger.do(Sweep()) == Swept(2)
    assert ledger.clock() == 4
    ledger.now += 60 * SECOND
    assert ledger.do(Sweep()) == Swept(4)


def test_a_retry_is_the_same_request(ledger):
    assert ledger.read(ReadRequest(b"request", 1)) is None
    ledger.do(Abort(txn(1)))
    assert ledger.do(Decide(txn(1), (), b"request", 1)) == Outcome(ABORTED)  # Aborted attempts don't count.
    assert ledger.do(Decide(txn(1, 2), (), b"request", 1)) == Outcome(2)
    assert ledger.do(Decide(txn(2, 3), (), b"request", 1)) == ExecutedBefore(2)
    assert ledger.read(ReadRequest(b"request", 1)) == ExecutedBefore(2)
    assert ledger.outcome(txn(2, 3)) is None
    assert ledger.do(Decide(txn(2, 4), (), b"other", 1)) == Outcome(3)


def test_requests_are_remembered_longer_than_outcomes(ledger):
    ledger.do(Decide(txn(1), (), b"request", 1))
    forget(ledger, 2)
    assert ledger.do(Decide(txn(1), (), b"request", 1)) == ExecutedBefore(2)
    assert ledger.do(Decide(txn(2), (), b"request", 1)) == ExecutedBefore(2)


def test_a_request_is_refused_an_hour_after_its_first_attempt(ledger):
    ledger.do(Decide(txn(1), (), b"request", 1))
    ledger.do(Sweep())
    ledger.now += HOUR - 1
    ledger.do(Sweep())
    assert ledger.do(Decide(txn(2), (), b"request", 1)) == ExecutedBefore(2)
    ledger.now += 1
    ledger.do(Sweep())
    assert not [key for key in ledger.table.rows if key.startswith((b"lq", b"lf"))]
    assert ledger.do(Decide(txn(2), (), b"request", 1)) == ledger.read(ReadRequest(b"request", 1)) == Forgotten()
    assert type(ledger.do(Decide(txn(2), ()))) is Outcome


def test_old_outcomes_are_deleted_in_steps(ledger):
    def rows() -> int:
        return sum(key.startswith(b"lt") for key in ledger.table.rows)

    ledger.submit(*[Decide(txn(1, number), ()) for number in range(250)])
    forget(ledger, 2)
    assert rows() == 150
    ledger.submit()
    ledger.submit(*[Decide(txn(2, number), ()) for number in range(3)])
    assert rows() == 3


def test_an_aborted_request_is_forgotten_with_the_transactions_of_its_start(ledger):
    ledger.do(AbortRequest(b"request", 1))
    ledger.machine.load(ledger.table)
    assert ledger.do(Decide(txn(1), (), b"request", 1)) == Forgotten()
    forget(ledger, 2)
    ledger.do(AbortRequest(b"late", 1))
    assert not any(key.startswith(b"lr") for key in ledger.table.rows)


def test_unknown_groups_and_commands_change_nothing(ledger):
    for command in (Decide(txn(1), ((2, 1), (9, 1))), Floored(9, 5), Put(b"a")):
        assert type(ledger.do(command)) is Failure
    assert ledger.clock() == 1
    assert ledger.outcome(txn(1)) is None


# ---- Range map -------------------------------------------------------------------------------------------------------


def ranges(ledger: LocalGroup) -> list[tuple[bytes, bytes, int, tuple[tuple[int, int], ...], int]]:
    return [msgspec.structs.astuple(each) for each in ledger.read(ReadClock()).ranges]


def test_a_range_is_split_and_merged_again(ledger):
    for _ in range(2):  # Repeated, both have no effect.
        assert ledger.do(Split(b"c")) == RangeChanged(1, 1)
    assert ranges(ledger) == [
        (b"", b"c", 1, ((0, 2),), 0),
        (b"c", b"m", 1, ((0, 2),), 0),
        (b"m", b"", 1, ((0, 3),), 0),
    ]
    for _ in range(2):
        assert ledger.do(Merge(b"c")) == RangeChanged(1, 1)
    assert ranges(ledger) == [(b"", b"m", 1, ((0, 2),), 0), (b"m", b"", 1, ((0, 3),), 0)]
    assert ledger.do(Merge(b"m")) == DIFFERENT_OWNERS
    assert ledger.do(Merge(b"")) == ledger.do(Split(b"")) == RangeChanged(1, 1)


def test_a_range_moves_at_a_timestamp_and_earlier_snapshots_read_it_at_its_source(ledger):
    for _ in range(2):
        assert ledger.do(BeginMove(b"m", 1, 2)) == RangeChanged(2, 1)
    assert ledger.do(Split(b"x")) == ledger.do(Merge(b"m")) == ledger.do(BeginMove(b"m", 2, 2)) == RANGE_CHANGED
    assert ranges(ledger)[1] == (b"m", b"", 2, ((0, 3),), 2)
    for _ in range(2):
        assert ledger.do(EndMove(b"m", 2, loaded=7)) == RangeChanged(3, 2)
    assert ledger.read(ReadClock()).needed == {2: 7, 3: 0}
    assert ranges(ledger)[1] == (b"m", b"", 3, ((0, 3), (2, 2)), 0)
    assert ledger.do(EndMove(b"m", 2, cancel=True)) == RANGE_CHANGED
    assert ledger.do(BeginMove(b"m", 1, 2)) == RANGE_CHANGED  # A late repetition.
    assert ledger.do(BeginMove(b"m", 3, 3)) == RECENT_OWNER
    assert ledger.do(Merge(b"m")) == DIFFERENT_OWNERS

    forget(ledger, 2)
    assert ranges(ledger)[1] == (b"m", b"", 3, ((0, 2),), 0)
    assert ledger.do(Merge(b"m")) == RangeChanged(3, 2)
    assert ranges(ledger) == [(b"", b"", 3, ((0, 2),), 0)]


def test_a_cancelled_move_can_not_be_completed(ledger):
    ledger.do(BeginMove(b"m", 1, 2))
    for _ in range(2):
        assert ledger.do(EndMove(b"m", 2, cancel=True)) == RangeChanged(4, 0)
    assert ledger.do(EndMove(b"m", 2)) == RANGE_CHANGED
    assert ledger.do(BeginMove(b"m", 1, 2)) == RANGE_CHANGED
    assert ledger.do(BeginMove(b"m", 4, 9)) == UNKNOWN_GROUP
    assert ledger.do(BeginMove(b"m", 4, 2)) == RangeChanged(5, 1)


# ---- A ledger with keys ----------------------------------------------------------------------------------------------


def test_a_ledger_with_keys_commits_and_writes_in_one_step():
    group = LocalGroup(make_ledger_shard)
    commit = PrepareAndDecide(prepare(txn(1), reads="a", writes="ab", value=b"1"), Decide(txn(1), ((3, 655),)))
    assert group.do(commit) == group.outcome(txn(1)) == Outcome(2)
    assert [(each.revision, each.key) for each in group.changes] == [(2, b"a"), (2, b"b")]
    assert (group.get(b"a", 1), group.get(b"a", 2), group.get(b"b", 2)) == (None, b"1", b"1")
    assert group.read(ReadClock()).needed[3] == 655 and group.read(ListPrepared()) == ()
    assert group.do(commit) == Outcome(2) and not group.changes, "a repetition has no effect"


def test_a_ledger_with_keys_checks_them_like_every_data_group():
    group = LocalGroup(make_ledger_shard)
    group.do(prepare(txn(1), writes="a"))
    group.do(PrepareAndDecide(prepare(txn(1, 2), writes="b"), Decide(txn(1, 2), ())))
    for reads, writes, refusal in (("", "a", Busy(txn(1), 1)), ("b", "c", Changed(key(b"b"))), ("", "z", NotMine)):
        refused = group.do(PrepareAndDecide(prepare(txn(1, 3), reads, writes), Decide(txn(1, 3), (), b"request", 1)))
        assert refusal in (refused, type(refused))
    assert group.clock() == 2 and group.outcome(txn(1, 3)) is None and group.read(ReadRequest(b"request", 1)) is None
    group.do(Abort(txn(1, 3)))
    assert group.do(PrepareAndDecide(prepare(txn(1, 3), writes="c"), Decide(txn(1, 3), ()))) == Outcome(ABORTED)


def test_a_new_group_can_get_ranges_and_never_lowers_the_floor():
    ledger = LocalGroup(make_ledger_shard)
    ledger.submit(Floored(2, 5), Floored(3, 5))
    assert ledger.do(AddGroup(4, 4)) == Forgotten()
    ledger.submit(AddGroup(4, 5), Floored(2, 9), Floored(3, 9))
    ledger.machine.load(ledger.table)
    assert ledger.read(ReadClock()).forgotten == 5 and ledger.do(BeginMove(b"m", 1, 4)).epoch == 2


def test_each_command_of_a_sharded_keyspace_has_a_handler():
    of_every_group = {RequestComparison, CompareStates, ReportHash, ReportHashOfCopy}
    assert {*LocalGroup(make_ledger_shard).machine.commands, *of_every_group} == set(get_args(AnyCommand))
