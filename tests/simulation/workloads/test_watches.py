"""Tests of watches in simulated clusters. A watch must receive all its events once, in order, and by whole revisions.

Mutants show that the checks find bugs. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ostraka.database import commands
from ostraka.database.execution import queries
from ostraka.database.watches import watch as watching
from ostraka.database.watches.history import read_page
from ostraka.database.watches.watch import ChangeBatch, Watcher, Watchers
from ostraka.database.watches.watch_index import WatchedRange
from ostraka.server.services.watch.service import Watch, WatchStream
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes, Fault, Partitions
from tests.seeds import long_search, until_seen

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 10
MUST_SEE = (
    "a stream that broke",
    "a stream ended: etcdserver: no leader",
    "a full stream",
    "a snapshot install with open watches",
    "a watch ended by compaction",
    "a progress notification",
)
Patch = pytest.MonkeyPatch
Kinds = tuple[type[Fault], ...] | None


def test_watches_receive_all_events(record_property: Callable[[str, object], None]) -> None:
    """Run the workload `Watches` with many seeds. Enough notable events must happen."""
    counts: Counter[str] = Counter()
    for seed in until_seen(range(SEEDS), counts, MUST_SEE):
        world = World(seed, workload="watches")
        world.run()
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    judged = f"{counts['a watch checked']} watches, {counts['an event received']} events"
    record_property("table", f"{seed + 1} simulated clusters with watchers ({judged}) saw {seen}")
    assert all(counts[what] for what in MUST_SEE), f"{seen}; {counts}"


# ---- Mutants ---------------------------------------------------------------------------------------------------------


def loses_events_of_a_full_stream(patch: Patch) -> None:
    park = Watchers._block

    def mutant(watchers: Watchers, watcher: Watcher) -> None:
        watcher.next_revision = watchers.revision + 1
        park(watchers, watcher)

    patch.setattr(Watchers, "_block", mutant)


def joins_before_catching_up(patch: Patch) -> None:
    def place(watchers: Watchers, watcher: Watcher) -> None:
        if watcher.next_revision > watchers.revision - 2:
            watchers._join(watcher)
        else:
            watchers._unsynced.add(watcher)

    patch.setattr(Watchers, "_assign", place)


def repeats_the_start_of_a_batch(patch: Patch) -> None:
    patch.setattr(ChangeBatch, "since", lambda batch, revision: batch)


def repeats_the_last_revision_after_a_reconnect(patch: Patch) -> None:
    place = Watchers._assign

    def mutant(watchers: Watchers, watcher: Watcher) -> None:
        watcher.next_revision = max(watcher.start, watcher.next_revision - 1)
        place(watchers, watcher)

    patch.setattr(Watchers, "_assign", mutant)


def truncates_history_within_a_revision(patch: Patch) -> None:
    def mutant(table, query, state, pending):
        page = read_page(table, query, state, pending)
        return replace(page, changes=page.changes[: query.max_changes])

    patch.setattr(queries, "read_page", mutant)


def announces_progress_too_early(patch: Patch) -> None:
    patch.setattr(watching, "_has_sent_exactly", lambda watcher, level: True)


def ignores_an_installed_snapshot(patch: Patch) -> None:
    patch.setattr(Watchers, "replace_state", lambda watchers, revision: setattr(watchers, "revision", revision))


def ignores_a_compaction(patch: Patch) -> None:
    def mutant(table, query, state, pending):
        return read_page(table, query, replace(state, compact_revision=-1), pending)

    patch.setattr(queries, "read_page", mutant)


def skips_unsent_events(patch: Patch) -> None:
    first_untold = WatchedRange.first_unsent

    def mutant(topic: WatchedRange, watcher: Watcher) -> int | None:
        found = first_untold(topic, watcher)
        return found + 1 if found is not None else None

    patch.setattr(WatchedRange, "first_unsent", mutant)


def reports_the_present_value_as_previous(patch: Patch) -> None:
    def previous(service: Watch, key: bytes, revision: int) -> commands.KeyValue | None:
        found = service.member.query(commands.Range(key))
        return found.kvs[0] if found.kvs else None

    patch.setattr(Watch, "previous_value", previous)


def drops_large_events(patch: Patch) -> None:
    deliver = WatchStream.deliver

    def mutant(stream: WatchStream, watcher: Watcher, batch: ChangeBatch) -> int:
        return 0 if stream.call.unsent > 50 else deliver(stream, watcher, batch)

    patch.setattr(WatchStream, "deliver", mutant)


MUTANTS: dict[Callable[[Patch], None], tuple[int, Kinds]] = {
    loses_events_of_a_full_stream: (10, ()),
    joins_before_catching_up: (5, ()),
    repeats_the_start_of_a_batch: (10, ()),
    repeats_the_last_revision_after_a_reconnect: (10, ()),
    truncates_history_within_a_revision: (10, ()),
    announces_progress_too_early: (10, ()),
    ignores_an_installed_snapshot: (40, (Partitions, Crashes)),
    ignores_a_compaction: (10, ()),
    skips_unsent_events: (10, ()),
    reports_the_present_value_as_previous: (10, ()),
    drops_large_events: (10, ()),
}


@long_search
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    most, kinds = MUTANTS[mutant]
    for seed in range(most):
        try:
            World(seed, faults=kinds, workload="watches").run()
        except SeedFailed:
            return
    raise AssertionError(f"not found in {most} seeds")
