"""Log entries that were evicted from memory: loading them from the disk, and using them."""

from __future__ import annotations

from ostraka.consensus.raft.log import ENTRY_OVERHEAD_BYTES
from ostraka.consensus.raft.messages import Append, Appended, HardState, Logged
from ostraka.consensus.raft.roles import Progress
from ostraka.model.effects import Commit, Load, LoadRetained, TakeSnapshot
from ostraka.model.events import Applied, Loaded, SnapshotFetched, SnapshotInstalled
from ostraka.model.ids import ORIGIN, Position
from ostraka.model.requests import Entry, SnapshotMeta

from .lone import THREE, Lone, entries, logged

COMMITTED = 20


def lagging(**settings: int) -> tuple[Lone, tuple[Entry, ...]]:
    """A leader and its whole log. It has committed entries with n2, and holds few of them; n3 has not answered yet."""
    lone = Lone(**{"max_held": 4 * ENTRY_OVERHEAD_BYTES, "linger": 0, "follower_delay": 0, **settings}).lead()
    log = list(lone.replica.log.entries(1, 1))
    for token in range(2, COMMITTED + 1):
        lone.propose(token)
        log += lone.replica.log.entries(token, token)
        lone.save()
        lone.receive(2, Appended(1, True, token, 0))
    assert lone.replica.commit == COMMITTED
    return lone, tuple(log)


def asks_for_the_second(lone: Lone) -> Load:
    """Let n3 report that its log ends with the no-op. Return the load that follows."""
    lone.receive(3, Appended(1, False, COMMITTED, 0, Position(0, 2)))
    (load,) = lone.all(Load)
    return load


def to_n3(lone: Lone) -> list[Append]:
    return [send.message for send in lone.sends(Append) if 3 in send.to]  # type: ignore[misc]


def test_memory_is_bounded_however_late_the_state_becomes_durable() -> None:
    lone, _ = lagging()
    lone.do(Applied(COMMITTED, 0))
    log = lone.replica.log
    assert log.first == 1 and log.memory_bytes <= 4 * ENTRY_OVERHEAD_BYTES and log.evicted.index >= COMMITTED - 4
    assert log.position_at(3) == (1, 3)


def test_undecided_entries_stay_in_memory() -> None:
    lone = Lone(max_held=1).follow(*[1] * 30, commit=10)
    assert lone.replica.log.evicted == (1, 10)


def test_entries_that_a_follower_lacks_are_loaded_and_sent() -> None:
    lone, log = lagging()
    load = asks_for_the_second(lone)
    assert (load.first, load.last) == (2, lone.replica.log.evicted.index) and not to_n3(lone)
    lone.wake()
    assert not lone.all(Load), "one load at a time"
    assert [message.entries for message in to_n3(lone)] == [()], "n3 must still get heartbeats"
    lone.do(Loaded(load.token, log[1:6]))
    assert [(message.prev, message.entries) for message in to_n3(lone)] == [((1, 1), log[1:6])]
    lone.receive(3, Appended(1, True, 6, 0))
    (load,) = lone.all(Load)
    assert load.first == 7
    lone.do(Loaded(load.token, log[6 : lone.replica.log.evicted.index]))
    sent = [entry.index for message in to_n3(lone) for entry in message.entries]
    assert sent == list(range(7, COMMITTED + 1)), "the rest is sent from memory at once"


def test_more_is_loaded_than_fits_into_one_message() -> None:
    lone, log = lagging(max_append=1)
    load = asks_for_the_second(lone)
    lone.do(Loaded(load.token, log[1:6]))
    assert [message.entries for message in to_n3(lone)] == [log[1:2]]
    lone.receive(3, Appended(1, True, 2, 0))
    assert [load.first for load in lone.all(Load)] == [3]


def test_followers_that_lack_the_same_entries_share_one_load() -> None:
    lone, log = lagging()
    lone.replica.role.progress[2] = Progress(next=2, last_contact=lone.now)  # type: ignore[union-attr]
    load = asks_for_the_second(lone)
    lone.do(Loaded(load.token, log[1:4]))
    assert [send.to for send in lone.sends(Append)] == [(2, 3)]


def test_a_load_that_ends_too_late_is_dropped() -> None:
    lone, log = lagging()
    load = asks_for_the_second(lone)
    lone.receive(3, Appended(1, True, COMMITTED, 0))
    lone.do(Loaded(load.token, log[1:6]))
    assert not lone.effects, "n3 has these entries by now"
    lone, log = lagging()
    load = asks_for_the_second(lone)
    lone.receive(2, Append(2, Position(1, COMMITTED), (), 0, 0))
    lone.do(Loaded(load.token, log[1:6]))
    assert not lone.effects, "another member leads"
    lone.do(Loaded(99, log[1:6]))
    assert not lone.effects


def test_entries_that_were_compacted_during_a_load_are_sent_as_a_snapshot() -> None:
    lone, _ = lagging(tail=2, compact_every=1)
    load = asks_for_the_second(lone)
    lone.do(Applied(COMMITTED, COMMITTED))
    assert lone.replica.log.first == COMMITTED - 1
    lone.do(Loaded(load.token, ()))
    lone.wake()
    assert lone.all(TakeSnapshot) and not lone.all(Load)


# After a restart.


def restarted(count: int = 30) -> Lone:
    lone = Lone(logged(1, *[1] * count), max_held=4 * ENTRY_OVERHEAD_BYTES)
    assert lone.replica.log.memory_bytes <= 4 * ENTRY_OVERHEAD_BYTES and lone.replica.log.last == (1, count)
    return lone


def test_entries_to_execute_after_a_restart_are_loaded_piece_by_piece() -> None:
    lone = restarted()
    lone.receive(2, Append(2, Position(1, 30), (), 30, 0))
    (load,) = lone.all(Load)
    assert (load.first, load.last) == (1, lone.replica.log.evicted.index) and not lone.all(Commit)
    lone.do(Loaded(load.token, entries(*[1] * 30)[:10]))
    assert [entry.index for commit in lone.all(Commit) for entry in commit.entries] == list(range(1, 11))
    (load,) = lone.all(Load)
    assert load.first == 11
    lone.do(Loaded(load.token, entries(*[1] * 30)[10 : lone.replica.log.evicted.index]))
    assert [entry.index for commit in lone.all(Commit) for entry in commit.entries] == list(range(11, 31))


def test_a_log_with_evicted_entries_can_be_truncated() -> None:
    lone = restarted()
    lone.receive(2, Append(2, Position(1, 5), (Entry(6, 2, 77),), 6, 0))
    log = lone.replica.log
    (load,) = lone.all(Load)
    assert log.last == log.position_at(6) == (2, 6) and log.evicted == (1, 5) and log.stamp == 77
    assert (load.first, load.last) == (1, 5)


def test_a_configuration_in_an_evicted_entry_counts() -> None:
    past = [HardState(1, None), *(Logged(entry) for entry in entries(*[1] * 30))]
    members = Lone([*past[:3], Logged(Entry(3, 1, 3, members=THREE)), *past[4:]], max_held=1).replica.configurations
    assert members[-1] == (3, THREE)


def test_entries_loaded_for_a_replaced_state_are_dropped() -> None:
    lone = restarted()
    lone.receive(2, Append(2, Position(1, 30), (), 30, 0))
    (load,) = lone.all(Load)
    meta = SnapshotMeta(2, 40, 0, THREE)
    lone.replica.fetching = meta
    lone.do(SnapshotFetched(meta, True))
    lone.do(SnapshotInstalled(meta))
    lone.do(Loaded(load.token, entries(*[1] * 30)[:10]))
    assert not lone.all(Commit) and lone.replica.delivered == 40
    assert lone.replica.log.base != ORIGIN


def test_a_conflict_is_probed_at_the_oldest_retained_entry_before_a_snapshot_is_taken() -> None:
    lone, _ = lagging(tail=2, compact_every=1)
    lone.do(Applied(COMMITTED, COMMITTED, retained=10))
    lone.receive(3, Appended(1, False, COMMITTED, 0, Position(7, 2)))
    assert [each.first for each in lone.all(LoadRetained)] == [10] and not lone.all(TakeSnapshot)
