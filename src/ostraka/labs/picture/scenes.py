"""Scenes: the state of a lab's cluster at each moment, and the messages that travel between the moments."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from ostraka.model.ids import Index, Instant
from ostraka.simulation.trace import Answered, Called, Link

Subject = Literal["election", "logs", "reads", "sides", "accounts", "lock", "own raft"]
"""The kind of picture. page/panels.js draws each one."""

CONNECTION_LOST: Final = "connection lost"  # A call ends with this if its member crashes.


class Tally(Struct, frozen=True):
    """A quorum that fills."""

    name: str
    voters: list[int]
    needed: int


class Cell(Struct, frozen=True, omit_defaults=True):
    """An entry in a member's log."""

    index: Index
    content: str
    epoch: str  # Such as "term 2" or "ballot 2.3". PBFT has the entry's phase here.
    committed: bool  # As far as this member knows.
    tallies: tuple[Tally, ...] = ()
    unsaved: bool = False  # A crash may lose it. Set only for a leader of Multi-Paxos.


class Actor(Struct, frozen=True, omit_defaults=True):
    """A member, or another thing that has a state and gets messages: a group, a worker, a file."""

    name: str
    role: str
    facts: dict[str, str]
    kind: str = "member"
    log: tuple[Cell, ...] = ()
    tally: Tally | None = None
    timeout_at: Instant | None = None  # The end of the election timer.
    lies: bool = False


class Label(Struct, frozen=True, omit_defaults=True):
    """The name of a message, and the part of its content that matters."""

    name: str
    detail: str = ""
    ok: bool | None = None  # For answers: yes or no.
    fields: str = ""  # The whole content, for the list of messages.


class Flight(Struct, omit_defaults=True):
    """A message on its way. `start` and `end` are positions in the scenes of a step; None: in another step."""

    sender: str
    to: str
    label: Label
    start: int | None
    end: int | None = None
    lost: bool = False
    between_members: bool = False


class ClientCall(Struct, frozen=True):
    """A client's request, and its answer if there is one."""

    client: str
    member: str
    asks: str
    answer: Label | None = None


class Scene(Struct, frozen=True, omit_defaults=True):
    """The changes at one moment. The first scene of a step has the whole state."""

    at: Instant
    actors: dict[str, Actor] = {}
    calls: dict[int, ClientCall] = {}
    cut: list[Link] | None = None  # All links that are cut. None: the same as before.


class Clip(Struct, frozen=True):
    """The scenes and the messages of one step."""

    subject: Subject
    scenes: list[Scene]
    flights: list[Flight]


class SceneRecorder:
    """Collects the scenes of a run, and divides them into clips."""

    def __init__(self, subject: Subject) -> None:
        self.subject: Final = subject
        self.actors: Final[dict[str, Actor]] = {}
        self.flights: list[Flight] = []
        self._scenes = [Scene(0, cut=[])]
        self._calls: Final[dict[int, ClientCall]] = {}
        self._cut: list[Link] = []
        self._in_flight: Final[dict[int, Flight]] = {}
        self._of_clients: Final[list[Called | Answered]] = []  # Events since the last scene.
        self._needs_scene = False  # A flight refers to the next scene.

    def sent(self, number: int, sender: str, to: str, label: Label) -> None:
        """Add a message between members, which `ended` completes."""
        self._in_flight[number] = Flight(sender, to, label, len(self._scenes), between_members=True)
        self.flights.append(self._in_flight[number])
        self._needs_scene = True

    def ended(self, number: int, lost: bool) -> None:
        if flight := self._in_flight.pop(number, None):
            flight.end, flight.lost = len(self._scenes), lost
            self._needs_scene = True

    def delivered(self, sender: str, to: str, label: Label) -> None:
        """Add a message of which only the arrival is known. The next scene shows its effect."""
        self.flights.append(Flight(sender, to, label, len(self._scenes) - 1, len(self._scenes)))
        self._needs_scene = True

    def add_client_event(self, event: Called | Answered) -> None:
        self._of_clients.append(event)

    def capture(self, now: Instant, actors: Sequence[Actor], cut: Collection[Link]) -> None:
        """Add a scene if something has changed, and one for each new request and answer."""
        changed = {actor.name: actor for actor in actors if self.actors.get(actor.name) != actor}
        links = sorted(cut)
        if changed or links != self._cut or self._needs_scene:
            self._scenes.append(Scene(now, changed, cut=None if links == self._cut else links))
        self.actors.update(changed)
        for event in self._of_clients:
            if isinstance(event, Called):
                call = ClientCall(event.client, f"n{event.node}", event.asks)
                self.delivered(call.client, call.member, Label(call.asks))
            else:
                reply = Label(event.how, ok=bool(event.done))
                call = replace(self._calls[event.id], answer=reply)
                self.delivered(call.member, call.client, reply)
            self._calls[event.id] = call
            self._scenes.append(Scene(now, calls={event.id: call}))
        self._of_clients.clear()
        self._cut, self._needs_scene = links, False

    def end_clip(self, now: Instant) -> Clip:
        """Return all since the last clip. Messages that are on their way continue in the next one."""
        clip = Clip(self.subject, [*self._scenes, Scene(now)], self.flights)
        self._scenes = [Scene(now, dict(self.actors), dict(self._calls), self._cut)]
        self._in_flight.update({number: replace(flight, start=None) for number, flight in self._in_flight.items()})
        self.flights = list(self._in_flight.values())
        return clip
