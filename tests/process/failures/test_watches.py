"""Watches on real processes that are killed. A watch that continues at another node gets each event once, in order."""

from __future__ import annotations

from collections.abc import Iterator

import grpc
import pytest

from ostraka.checkers.watch import Event, Request, check
from ostraka.harness.cluster import Cluster, MemberProcess
from tests.process.conftest import Start
from tests.process.failures.watchers import EVERYTHING, Listening, Watcher
from tests.process.faults import cut_the_power, kill_a_follower, kill_the_leader
from tests.process.recorder import Fate, Recorder, put, settled, until, verify

pytestmark = pytest.mark.slow


REQUESTS = (
    EVERYTHING,
    Request(b"counted/", b"counted0", 1, prev_kv=True),
    Request(b"unique/0/", b"unique/2", 1),
    Request(b"", b"\0", 1, puts=False),  # Gets only progress notifications.
)


def history(node: MemberProcess, revision: int) -> list[Event]:
    """All events up to this revision, from this node."""
    watcher = Watcher([node], EVERYTHING)
    until(lambda: watcher.reached >= revision, f"{node.name} has told all")
    watcher.stop()
    return [event for watch in watcher.records for each in watch.responses for event in each.events]


def watching(cluster: Cluster) -> Iterator[Watcher]:
    for request in REQUESTS:
        yield Watcher(cluster.nodes, request)


def test_watches_miss_no_event_although_nodes_are_killed(start: Start) -> None:
    cluster = start(3)
    watchers = list(watching(cluster))
    with Recorder(cluster) as load:
        for fault in (kill_the_leader, kill_a_follower, cut_the_power):
            load.wait_for_more()
            fault(cluster, load)
            cluster.await_ready()
        load.wait_for_more()
    verify(load)
    revision = settled(cluster)[cluster.nodes[0].name][0]

    def all_told() -> bool:
        for watcher in watchers:
            watcher.ask_for_progress()
        return all(watcher.reached >= revision for watcher in watchers)

    until(all_told, "all watchers have been told all", cluster)
    for watcher in watchers:
        watcher.stop()
    truth = history(cluster.nodes[0], revision)
    assert all(history(node, revision) == truth for node in cluster.nodes[1:])
    for each in load.puts:
        if each.fate is Fate.ACKNOWLEDGED:
            [event] = [event for event in truth if event.revision == each.revision]
            assert event.pair is not None and (event.key, event.pair.value) == (each.key, each.value)
    assert truth[-1].revision == revision == len(truth) + 1
    for watcher in watchers:
        for record in watcher.records:
            violation = check(record, truth) if record.responses else None
            assert violation is None, violation
        told = [event.revision for each in watcher.records for found in each.responses for event in found.events]
        assert told == [event.revision for event in truth if watcher.request.wants(event)]
    assert sum(watcher.breaks for watcher in watchers) >= len(watchers), "too little happened"


def test_only_watches_that_require_a_leader_end_without_one(start: Start) -> None:
    cluster = start(3)
    node, *others = cluster.nodes
    with grpc.insecure_channel(node.endpoint) as channel:
        strict, lenient = Listening(channel, ("hasleader", "true")), Listening(channel)
        until(lambda: strict.heard and lenient.heard, "both are told that they are created", cluster)
        for other in others:
            other.kill()
        until(lambda: strict.error is not None, "the stream ends", cluster)
        assert (strict.error.code(), strict.error.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        late = Listening(channel, ("hasleader", "true"))
        until(lambda: late.error is not None, "another one is refused", cluster)
        assert late.error.details() == "etcdserver: no leader"
        for other in others:
            cluster.launch(other)
        cluster.await_ready()
        put([other.endpoint for other in others], b"k", b"v")
        until(lambda: len(lenient.heard) > 1, "the other one goes on", cluster)
        lenient.stop()
