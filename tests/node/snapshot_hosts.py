"""Hosts that hold a snapshot, and the requests of a follower for it."""

from __future__ import annotations

from ostraka.model import effects
from ostraka.model.ids import SECOND
from ostraka.model.requests import SnapshotMeta
from ostraka.transport.peers import wire
from tests.node.scripted import MEMBERS, Scene, entry

META = SnapshotMeta(1, 5, 50, MEMBERS)


def holding(**flush_policy: int) -> Scene:
    """A host that holds a snapshot of five entries, in small pieces."""
    source = Scene(**{"chunk_bytes": 8, **flush_policy})
    source.does(effects.Commit(tuple(entry(index, b"x%d" % index) for index in range(1, 6))), effects.TakeSnapshot(5))
    source.network.sent.clear()
    return source


def question(follower: Scene) -> wire.ChunkRequest:
    """The follower's latest request."""
    ask = follower.network.sent[-1][1]
    assert isinstance(ask, wire.ChunkRequest)
    return ask


def asked(follower: Scene, seconds: int) -> list[int]:
    """The sources that the follower asks while it gets no reply."""
    sent = len(follower.network.sent)
    for _ in range(seconds):
        follower.clock.advance(follower.clock.time + SECOND)
    return [to for to, frame, *_ in follower.network.sent[sent:] if isinstance(frame, wire.ChunkRequest)]
