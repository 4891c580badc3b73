"""Commands that read and write one range at the same time all commit, and their results are serializable."""

from __future__ import annotations

from collections import Counter

import pytest

from ostraka.database.commands import Compare, DeleteRange, LeaseGrant, Put, Range, Txn, TxnDone
from ostraka.database.etcd_enums import CompareTarget, SortOrder, SortTarget
from ostraka.errors import OutcomeUnknown
from ostraka.node.placement import placer
from ostraka.sharding import footprints
from ostraka.sharding.commands import BeginSession, ReadClock, SessionRequest
from ostraka.sharding.groups import deletions
from ostraka.sharding.permissions import permitted, require
from ostraka.sharding.recovery import propose
from tests.node.remote.spread import Spread
from tests.virtual.inside import close_clusters  # noqa: F401

from .local_keyspace import LEDGER, RIGHT, LocalKeyspace
from .sweeps import SEEDS
from .works import tampered
from .worlds import World

pytestmark = pytest.mark.medium


def join(key, start, end, lease=0):
    """The transaction with which etcd's `Mutex` joins the queue of a lock."""
    owner = Range(start, end, 1, 0, SortOrder.ASCEND, SortTarget.CREATE)
    return Txn((Compare(key, target=CompareTarget.CREATE),), (Put(key, b"", lease), owner), (Range(key), owner))


@pytest.mark.slow
@pytest.mark.parametrize("has_session", [False, True])
@pytest.mark.parametrize(("start", "end"), [(b"q", b"r"), (b"l", b"r")], ids=["one group", "two groups"])
def test_all_callers_of_a_mutex_join_its_queue_with_few_commands(start, end, has_session, monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    cluster, callers, commands = Spread(), 30, []

    def finish(*started):
        cluster.until(lambda: all(started))
        return [result for [result] in started]

    _, session = finish(
        cluster.launch(1, cluster.at(1).coordinator.leases.grant(LeaseGrant(7, 60))),
        cluster.launch(1, propose(LEDGER, BeginSession(1))),
    )
    for group in cluster.at(3).groups.values():
        group.observers.append(lambda _, outcome: commands.extend(map(len, outcome.replies)))
    started = []
    for number in range(callers):
        node, command = 1 + 2 * (number % 3), join((start, b"q")[number % 2] + b"%d" % number, start, end, 7)
        request = SessionRequest(session.client, number + 1, 0) if has_session else None
        started.append(cluster.launch(node, cluster.at(node).coordinator.execute(command, request)))
    found = [each.responses[1] for each in sorted(finish(*started), key=lambda each: each.revision)]
    assert [each.count for each in found] == list(range(1, callers + 1))
    assert {each.kvs[0].create_revision for each in found} == {found[0].revision}
    assert sum(commands) < callers


def test_a_change_of_users_after_the_commit_does_not_repeat_the_transaction():
    keyspace = LocalKeyspace()

    def change_users(step):
        if (yield step).timestamp > 1:
            yield from require(LEDGER, 5)
        return (yield step)

    work = permitted(LEDGER, 0, keyspace.coordinator.execute(join(b"b", b"a", b"c")))
    assert keyspace.run(
        tampered(work, lambda step: getattr(step, "query", 0) == ReadClock() and change_users(step))
    ).succeeded


def test_a_failed_read_after_the_commit_does_not_deny_the_commit():
    keyspace = LocalKeyspace()
    keyspace.silence(RIGHT)
    with pytest.raises(OutcomeUnknown, match="was executed"):
        keyspace.run(keyspace.coordinator.execute(join(b"b", b"a", b"z")))


def draw_command(rng):
    start, end = rng.choice(((b"a", b"b"), (b"b", b"c"), (b"a", b"c")))
    puts = [Put(key, rng.randbytes(4)) for key in rng.sample([b"a1", b"a2", b"a3", b"b1", b"b2", b"b3"], 4)]
    read, deletion = Range(start, end, rng.randrange(2)), DeleteRange(start, end, rng.random() < 0.5)
    return Txn((), rng.choice(((*puts,), (puts[0], read), (read, puts[0]), (deletion,), (read, Range(puts[0].key)))))


def check_result(world, command, done):
    """Execute the command on the state before its revision."""
    writes = any(isinstance(each, Put) for each in command.success) or getattr(done.responses[0], "deleted", 0)
    state = world.state_at(done.revision - bool(writes))
    for operation, response in zip(command.success, done.responses, strict=True):
        if isinstance(operation, Put):
            state[operation.key] = operation.value
            continue
        end = operation.range_end or operation.key + b"\0"
        pairs = sorted(each for each in state.items() if operation.key <= each[0] < end)
        if isinstance(operation, Range):
            count, shown, expected = response.count, response.kvs, pairs[: operation.limit or None]
        else:
            count, shown, expected = response.deleted, response.previous, pairs * operation.prev_kv
            state = dict(state.items() - set(pairs))
        assert (count, [(each.key, each.value) for each in shown]) == (len(pairs), expected)
    assert state == world.state_at(done.revision)


def call_commands(world, results, left):
    command = draw_command(world.rng)

    def answered(done, error):
        if isinstance(done, TxnDone):
            results.append((command, done))
        if left:
            call_commands(world, results, left - 1)

    world.call(lambda coordinator: coordinator.execute(command), answered)


@pytest.mark.slow
def test_deletions_and_reads_of_busy_ranges_are_serializable_under_all_faults(monkeypatch):
    monkeypatch.setattr(deletions, "ROWS_PER_ENTRY", 1)
    monkeypatch.setattr(deletions, "MIN_ROWS", 1)
    monkeypatch.setattr(footprints, "MAX_LISTED_KEYS", 1)
    counts = Counter()
    for seed in range(SEEDS):
        world, results = World(seed), []
        for _ in range(5):
            call_commands(world, results, 5)
        world.finish()
        for command, done in results:
            check_result(world, command, done)
        counts += world.counts + Counter(results=len(results))
    assert counts["LockFirst"] > 3 * SEEDS and counts["results"] > 10 * SEEDS, counts
