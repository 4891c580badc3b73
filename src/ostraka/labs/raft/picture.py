"""The picture of the reader's Raft: it turns the events of an `ObservedCluster` into the clips of the labs' page."""

from __future__ import annotations

from itertools import count
from typing import Final

from msgspec.structs import asdict, replace

from ostraka.labs.picture.scenes import Actor, Cell, Clip, Label, SceneRecorder
from ostraka.labs.raft.grader.observed import ObservedCluster, Posted, Stepped
from ostraka.labs.raft.member import Message
from ostraka.model import events
from ostraka.model.ids import Instant, NodeId
from ostraka.simulation import trace

MAX_MESSAGES: Final = 300  # In one clip. Endless replies would fill it with tens of thousands.


class Picture:
    """Reads the events of one cluster, clip by clip."""

    def __init__(self, cluster: ObservedCluster) -> None:
        self._events: Final = cluster.events
        self._seen = 0  # The number of events in the clips so far.
        self._scenes: Final = SceneRecorder("own raft")
        self._actors: Final = {n: Actor(f"n{n}", "starting", {}) for n in cluster.members}
        self._cut: Final[set[trace.Link]] = set()
        self._labels: Final[dict[int, Label]] = {}
        self._ended: Final[set[int]] = set()  # The messages of which one copy has arrived, or is lost.
        self._copies: Final = count(-1, -1)  # Numbers for additional copies.
        self._capture(0)
        self._scenes.end_clip(0)

    def clip(self, until: Instant) -> tuple[Clip, int]:
        """The clip from the last one until this time, and the number of messages that it leaves out at its start."""
        due = [event for event in self._events[self._seen :] if event.at <= until]
        self._seen += len(due)
        posted = [event for event in due if isinstance(event, Posted)]
        left_out = max(0, len(posted) - MAX_MESSAGES)
        for event in due:
            if left_out and event is posted[left_out]:
                self._scenes.end_clip(event.at)
            self._add(event)
        self._capture(until)
        return self._scenes.end_clip(until), left_out

    def _add(self, event: trace.Event) -> None:
        match event:
            case Posted():
                self._labels[event.id] = _label(event.message)
                self._scenes.sent(event.id, f"n{event.sender}", f"n{event.to}", self._labels[event.id])
                return  # The sender's `Stepped` follows.
            case trace.Arrived() if self._actors[event.to].role != "down":
                self._end(event.id, event.sender, event.to, event.at, lost=False)
                return  # The receiver's `Stepped` follows.
            case trace.Arrived() | trace.Lost():
                self._end(event.id, event.sender, event.to, event.at, lost=True)
            case Stepped():
                self._actors[event.node] = _actor(event)
            case trace.Died():
                self._actors[event.node] = replace(self._actors[event.node], role="down", timeout_at=None)
            case trace.Cut():
                self._cut.update(event.links)
            case trace.Healed():
                self._cut.difference_update(event.links)
            case trace.Called() | trace.Answered():
                self._scenes.add_client_event(event)
        self._capture(event.at)

    def _end(self, number: int, sender: NodeId, to: NodeId, now: Instant, lost: bool) -> None:
        if number in self._ended:  # The network has duplicated this message.
            label = self._labels[number]
            number = next(self._copies)
            self._scenes.sent(number, f"n{sender}", f"n{to}", replace(label, name=f"{label.name} (duplicate)"))
            self._capture(now)
        self._ended.add(number)
        self._scenes.ended(number, lost)

    def _capture(self, now: Instant) -> None:
        self._scenes.capture(now, list(self._actors.values()), self._cut)


def _actor(stepped: Stepped) -> Actor:
    state = stepped.state
    facts = {
        "term": str(state.term),
        "voted for": f"n{state.voted_for}" if state.voted_for else "–",
        "follows": f"n{state.leader_id}" if state.leader_id and state.role != "leader" else "–",
        "commit index": str(state.commit),
    }
    log = tuple(
        Cell(index, "write" if entry.command else "no-op", f"term {entry.term}", index <= state.commit)
        for index, entry in enumerate(state.log[1:], 1)
    )
    timeout_at = None if state.role == "leader" else stepped.timeout_at
    return Actor(f"n{stepped.node}", state.role, facts, log=log, timeout_at=timeout_at)


def _label(message: events.Message) -> Label:
    """The stage shows a message's term. It takes the only boolean field of a message as its yes or no."""
    name = type(message).__name__
    if not isinstance(message, Message):
        return Label(name, fields="Ostraka sends this for a client. Your code does not see it.")
    values = asdict(message)
    flags = [value for value in values.values() if isinstance(value, bool)]
    fields = ", ".join(f"{field}={value!r}" for field, value in values.items())
    term = f"term {values['term']}" if "term" in values else ""
    if len(flags) != 1:
        return Label(name, term, None, fields)
    return Label(name, f"{term} {'✓' if flags[0] else '✕'}", flags[0], fields)
