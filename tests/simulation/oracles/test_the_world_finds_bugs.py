"""Tests of the simulator itself: it must find each mutant of the production code with one of the first seeds.

Each mutant has a kind of bug that a real system once had. The numbers limit the seeds that are tried.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any

import pytest

from ostraka.consensus import pending_requests
from ostraka.consensus.raft import election, messages, reads, replication
from ostraka.consensus.raft.engine import ON_MESSAGE
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.shared import log_recovery
from ostraka.node.flushing import Flusher
from ostraka.node.group import Group
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.data_loss import BitRot, LastCopies, LostDisks
from ostraka.simulation.faults.faults import (
    Crashes,
    CrashesAtSyncs,
    CrashesInside,
    Delays,
    Duplicates,
    Fault,
    Losses,
    Partitions,
    PowerCuts,
    Relapses,
    SlowDisks,
    TornWrites,
)
from ostraka.storage.log import hard_state
from ostraka.storage.log.wal import SYNC_POINTS
from ostraka.transport.peers import wire
from tests.seeds import with_long_searches
from tests.simulation.lying_disk import skip_sync
from tests.simulation.mutations import Patch, executes_a_retry_again, reads_without_a_quorum, rewrite

pytestmark = pytest.mark.medium


Kinds = tuple[type[Fault], ...] | None
# `import_module` is needed because the package also has a function with this name.
RESTORE = import_module("ostraka.consensus.raft.restore")


def sends_before_it_saves(patch: Patch) -> None:
    def send(group: Any, effect: Any) -> None:
        frame = wire.encode_message(group.id, effect.message)
        for member in effect.to:
            group._host.network.send(member, frame)

    patch.setattr(Group, "_send", send)


def acknowledges_before_it_saves(patch: Patch) -> None:
    patch.setattr(Replica, "send", lambda replica, to, message: replica.send_now((to,), message))


def counts_its_own_copy_before_it_saves(patch: Patch) -> None:
    append = Replica.append

    def mutant(replica: Replica, entries: Any) -> None:
        append(replica, entries)
        replica.saved = replica.log.last.index

    patch.setattr(Replica, "append", mutant)


def votes_twice(patch: Patch) -> None:
    def on_request_vote(replica: Replica, sender: int, ask: messages.RequestVote) -> None:
        replica.voted_for = None
        election.on_request_vote(replica, sender, ask)

    patch.setitem(ON_MESSAGE, messages.RequestVote, on_request_vote)


def forgets_its_vote(patch: Patch) -> None:
    replay = RESTORE.replay

    def mutant(records: Any) -> Any:
        term, _, base, entries = replay(records)
        return term, None, base, entries

    patch.setattr(RESTORE, "replay", mutant)


def votes_for_every_candidate(patch: Patch) -> None:
    for name, message in (("on_request_vote", messages.RequestVote), ("on_pre_vote_request", messages.PreVoteRequest)):
        rewrite(patch, election, name, " and request.last >= replica.log.last", "")
        patch.setitem(ON_MESSAGE, message, getattr(election, name))


def commits_uncompared_entries(patch: Patch) -> None:
    rewrite(patch, replication, "learn_commit", "follower.verified)", "replica.log.last.index)")


def commits_on_a_minority(patch: Patch) -> None:
    def committable(quorum: Any, match: Any, log: Log, term: int, commit: int) -> int:
        return max(commit, sorted(match.values())[-2])

    patch.setattr(replication, "committable", committable)


def truncates_matching_entries(patch: Patch) -> None:
    def accept(replica: Replica, entries: Any) -> bool:
        if entries and entries[0].index <= replica.log.last.index:
            replica.truncate(entries[0].index)
        replica.append(entries)
        return bool(entries)

    patch.setattr(replication, "append_missing", accept)


def accepts_a_forward_twice(patch: Patch) -> None:
    patch.setattr(pending_requests.SeenNumbers, "first_time", lambda seen, number: True)


def reads_before_its_term_has_committed(patch: Patch) -> None:
    rewrite(patch, reads, "confirm", " or replica.commit < role.first", "")


def releases_the_log_before_the_table_is_flushed(patch: Patch) -> None:
    flush = Flusher.flush

    def mutant(flusher: Flusher, done: Callable[[], None]) -> None:
        for group in flusher._host.drivers.values():
            group.on_flushed(group.applied)
        flush(flusher, done)

    patch.setattr(Flusher, "flush", mutant)


def answers_twice(patch: Patch) -> None:
    propose = Group.propose

    def mutant(group: Group, request: Any, answer: Any, requester: Any = None) -> None:
        def both(reply: Any, error: Any) -> None:
            answer(reply, error)
            answer(reply, error)

        propose(group, request, both)

    patch.setattr(Group, "propose", mutant)


def denies_possible_executions(patch: Patch) -> None:
    rewrite(
        patch, pending_requests, "PendingRequests.lose_submitted", "Lost(tokens)", "Rejected(tokens, Why.NO_LEADER)"
    )


def votes_before_log_recovery(patch: Patch) -> None:
    for name, message in (("on_request_vote", messages.RequestVote), ("on_pre_vote_request", messages.PreVoteRequest)):
        rewrite(patch, election, name, " and replica.recovery is None", "")
        patch.setitem(ON_MESSAGE, message, getattr(election, name))


def continues_with_a_damaged_log(patch: Patch) -> None:
    patch.setattr(log_recovery, "begin", lambda replica: None)


def accepts_every_peer(patch: Patch) -> None:
    patch.setattr("ostraka.server.assembly.handshakes.disk_conflict", lambda host, group, node, disk: "")


DISORDER = (Losses, Duplicates, Delays)
ROT = (BitRot, LastCopies)
MUTANTS: dict[Callable[[Patch], None], tuple[int, Kinds]] = {
    sends_before_it_saves: (20, None),
    acknowledges_before_it_saves: (50, None),
    counts_its_own_copy_before_it_saves: (40, None),
    votes_twice: (20, None),
    forgets_its_vote: (50, None),
    votes_for_every_candidate: (40, None),
    commits_uncompared_entries: (50, (Partitions, Crashes)),
    commits_on_a_minority: (20, None),
    truncates_matching_entries: (50, (*DISORDER, Crashes, SlowDisks)),
    accepts_a_forward_twice: (10, DISORDER),
    executes_a_retry_again: (20, None),
    reads_without_a_quorum: (50, (Partitions,)),
    reads_before_its_term_has_committed: (50, None),
    releases_the_log_before_the_table_is_flushed: (40, (Crashes, PowerCuts, CrashesAtSyncs)),
    answers_twice: (5, None),
    denies_possible_executions: (20, None),
    votes_before_log_recovery: (20, ROT),
    continues_with_a_damaged_log: (20, ROT),
    accepts_every_peer: (20, (LostDisks, Partitions, Crashes)),
}
CASES = with_long_searches(MUTANTS, commits_uncompared_entries, votes_before_log_recovery)


@pytest.mark.slow
@pytest.mark.parametrize("mutant", CASES, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    first_failure(*MUTANTS[mutant])


@pytest.mark.parametrize("point", hard_state.SYNC_POINTS)
def test_a_missing_sync_of_the_second_copy_is_found(point: str, monkeypatch: Patch) -> None:
    skip_sync(monkeypatch, point)
    first_failure(10, ROT)


@pytest.mark.slow
@pytest.mark.parametrize(
    "point", [point for point in SYNC_POINTS if not point.startswith("wal.recovery") and point != "identity.name"]
)
def test_a_missing_sync_is_found(point: str, monkeypatch: Patch) -> None:
    """The disk reports the syncs at `point` as done without executing them.

    `test_disk` tests the sync points of a log recovery, and the sync of the identity file's name.
    """
    skip_sync(monkeypatch, point)
    first_failure(40, (Crashes, CrashesInside, CrashesAtSyncs, TornWrites, Relapses))


def first_failure(most: int, kinds: Kinds) -> int:
    """The first seed that fails with these faults. None: each seed draws its own faults."""
    for seed in range(most):
        try:
            World(seed, faults=kinds).run()
        except SeedFailed:
            return seed
    raise AssertionError(f"not found in {most} seeds")
