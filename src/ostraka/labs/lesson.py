"""The parts that all labs share: steps, exercises, and a simulated cluster that runs until something happens.

A lab is a generator. It runs a cluster of the production code until an event that matters, and then yields a `Step`
that explains it. So an explanation always describes something that has just happened.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, NamedTuple, Protocol, runtime_checkable
from zlib import crc32

from ostraka.consensus.raft import RAFT
from ostraka.labs.actions import Action, possible_actions
from ostraka.labs.clients import LEARNER, Call, Clients
from ostraka.labs.picture.labels import Labels
from ostraka.labs.picture.members import MemberStates, content_of, entries_of
from ostraka.labs.picture.scenes import Actor, Clip, SceneRecorder, Subject
from ostraka.model.consistency import Consistency
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Index, Instant, NodeId, Position, Rng
from ostraka.simulation.cluster.workload import Workload
from ostraka.simulation.cluster.world import World
from ostraka.simulation.trace import Answered, Arrived, Called, Event, Explained, Link, Lost, Sent, Sink, Violated

STEP_TIMEOUT: Final[Duration] = 10 * SECOND  # Maximum virtual time until the next event that a lab waits for.
ACTION_TIME: Final[Duration] = 500 * MILLISECOND  # Virtual time for which a cluster runs after a learner's action.
READY: Final = "The cluster is ready."  # The terminal does not show the events before this note.
SETTINGS: Final = Settings(heartbeat=50 * MILLISECOND, election_timeout=150 * MILLISECOND)
WEAKER_READS: Final = {f"read {level} at": level for level in Consistency if level is not Consistency.LINEARIZABLE}
"""The verbs of additional actions in a lab about reads. "read at" is linearizable, as in all labs."""


class Step(NamedTuple):
    """One step of a lab: an explanation, the state at this moment, and the way to it."""

    explained: Explained
    actors: Sequence[Actor]
    clip: Clip
    cluster: LabCluster  # The cluster stays in this step's state until the lab continues.
    messages: Collection[str] | None = None  # The messages that the picture shows. None: those of the lab.


Play = Callable[[Sink], Iterator[Step]]
"""Runs a lab step by step. The sink receives all events of the run."""


class Exercise(NamedTuple):
    """A run without one rule of the protocol. A check of the simulator detects the violation."""

    name: str
    removed: str  # The removed rule.
    question: str  # The learner guesses the answer before the run.
    without_rule: Callable[[], AbstractContextManager[object]]  # Removes the rule from the production code.
    play: Play
    answer: str
    paper: str
    messages: frozenset[str] | None = None  # The messages that matter. None: those of the lab.
    at_any_step: bool = False  # The learner can also remove the rule from the running cluster of the lab.

    def steps(self, sink: Sink) -> Iterator[Step]:
        """Run the exercise. The last step explains the violation."""
        with self.without_rule():
            try:
                yield from self.play(sink)
            except Violation as violation:
                yield violation.cluster.explain(f"{self.answer} {violation}", look_at="", paper=self.paper)
                return
        raise AssertionError(f"no check has detected the removed rule: {self.name}")


class Lab(NamedTuple):
    """A lab: one concept, as a run of the production code, and exercises that break it."""

    title: str
    introduction: str
    messages: frozenset[str]  # The messages that matter here. The terminal shows no others.
    play: Play
    exercises: tuple[Exercise, ...] = ()
    is_simulated: bool = True  # False: it runs real processes, so no two runs are the same.


def explained_at(
    now: Instant, text: str, look_at: str, function: Callable[..., Any] | None, paper: str, node: NodeId
) -> Explained:
    """The event with an explanation. `look_at` is the part of the state that shows the concept."""
    name = ""
    if function is not None:
        owner = getattr(function, "__objclass__", function)  # A compiled method has its module only in its class.
        name = f"{owner.__module__}.{function.__qualname__}"
    return Explained(now, f"{text} Look at {look_at}" if look_at else text, node, name, paper)


class LabCluster(Protocol):
    """A cluster that a lab runs: a simulated or a real one."""

    def explain(
        self, text: str, look_at: str, function: Callable[..., Any] | None = None, paper: str = "", node: NodeId = 0
    ) -> Step: ...

    def actions(self) -> list[Action]:
        """The actions that the learner can take now."""

    def act(self, action: Action) -> None:
        """Take one of these actions, and let the cluster react. Raises Violation if a check fails."""


@runtime_checkable
class HasActors(Protocol):
    """A workload with its own picture, which a lab shows instead of the members' logs."""

    def actors(self, scenes: SceneRecorder) -> list[Actor]:
        """The current state. Also adds the workload's messages since the last call to the scenes."""


class Violation(Exception):
    """Raised when a check has failed. The message names the check, and the rule that it checks."""

    def __init__(self, cluster: LabCluster, check: str, rule: str) -> None:
        super().__init__(f'The check "{check}" has failed. Its rule: {rule}')
        self.cluster: Final = cluster


class _World(World):
    """A simulated cluster in which crashed members stay down until the lab starts them."""

    down: frozenset[NodeId] = frozenset()

    def boot(self, node: NodeId) -> None:
        if node not in self.down:
            super().boot(node)


class SimulatedCluster:
    """A simulated cluster for a lab. Members crash and links break only when the lab says so."""

    def __init__(
        self,
        sink: Sink,
        engine: Consensus = RAFT,
        nodes: int = 3,
        seed: int = 1,
        settings: Settings = SETTINGS,
        workload: Callable[[World, Rng], Workload] = Clients,
        subject: Subject = "logs",
    ) -> None:
        self._sink: Final = sink
        self._scenes: Final = SceneRecorder(subject)
        self._labels: Final = Labels(about_logs=subject == "logs")
        self._contents: Final[dict[int, object]] = {}  # The sent messages, by their checksums in the trace.
        self._in_flight: Final[dict[int, object]] = {}  # The same by their ids, until they arrive.
        self.world: Final = _World(
            seed, consensus=engine, nodes=nodes, faults=(), workload=workload, sink=self._record, settings=settings
        )
        # Don't check each sent message. Otherwise, an exercise would end before its consequence is visible.
        self.world.network.on_send = lambda sender, to, frame: None
        self.nodes: Final = tuple(self.world.nodes)
        self._cut: set[tuple[NodeId, NodeId]] = set()
        self._members: Final = MemberStates(self.world, subject)
        self._pictured: Final = self.world.workload if isinstance(self.world.workload, HasActors) else None
        self.world.network.add_rewrite(self._keep_content)  # This hook runs after a Byzantine node changed the frame.
        self.world.start()
        self.skip()

    def until(self, condition: Callable[[], Any]) -> None:
        """Run until the condition holds. Raises Violation if a check of the simulator fails."""

        def has_happened() -> bool:
            self._capture()
            return bool(condition())

        with self._checks():
            happened = self.world.run_until(has_happened, STEP_TIMEOUT)
        if not happened:
            raise TimeoutError(
                f"the lab ended, because its next event did not happen within {STEP_TIMEOUT // SECOND} virtual "
                "seconds: this is a fault of the lab; please report it"
            )

    def until_sent(self, name: str, arrived: int = 0) -> None:
        """Run until this step has a message with this name, and this number of them have arrived."""

        def is_sent() -> bool:
            flights = [flight for flight in self._scenes.flights if flight.label.name == name and not flight.lost]
            return bool(flights) and sum(flight.end is not None for flight in flights) >= arrived

        self.until(is_sent)

    def check_answers(self) -> None:
        """Let the workload check the answers that its clients have got. Raises Violation if they are wrong."""
        with self._checks():
            self.world.workload.verdict()

    @contextmanager
    def _checks(self) -> Iterator[None]:
        try:
            yield
        except AssertionError as error:
            check = self.world.oracle.violated_invariant(error)
            self.world.trace.add(Violated, str(error), check)
            oracle = self.world.oracle.checks().get(check)
            rule = self.world.workload.verdict if oracle is self.world.workload else type(oracle)
            sentence = (rule.__doc__ or "").partition("\n")[0].partition(" (")[0]
            raise Violation(self, check, sentence) from error

    def run_for(self, duration: Duration) -> None:
        """Run for this virtual time."""
        end = self.world.now + duration
        self.world.at(end, lambda: None)
        self.until(lambda: self.world.now >= end)

    def settle(self) -> NodeId:
        """Run until the cluster has a leader, and all members are registered in the log. Returns the leader."""
        self.until(self.leader)
        self.run_for(500 * MILLISECOND)
        self.world.note(READY)
        self.skip()
        return self.leader()

    def ignore(self, check: str) -> None:
        """Disable a check of the simulator, so that the run continues until a later check fails."""
        setattr(self.world.oracle.checks()[check], "observe", lambda replica: None)  # noqa: B010 [its type has no such]

    def run_on(self) -> None:
        """Run until a check fails, which ends an exercise."""
        self.until(lambda: False)

    def explain(
        self,
        text: str,
        look_at: str,
        function: Callable[..., Any] | None = None,
        paper: str = "",
        node: NodeId = 0,
        messages: Collection[str] | None = None,
    ) -> Step:
        """Explain what has just happened. `function` implements it, and `paper` is the section that describes it."""
        explained = explained_at(self.world.now, text, look_at, function, paper, node)
        self.world.trace.add(lambda at: explained)
        self._capture()
        return Step(
            explained, list(self._scenes.actors.values()), self._scenes.end_clip(self.world.now), self, messages
        )

    # The picture.

    def skip(self) -> None:
        """Leave the events since the last step out of the picture."""
        self._capture()
        self._scenes.end_clip(self.world.now)

    def shown(self, node: NodeId) -> Actor:
        """The state of a member in the picture."""
        return self._scenes.actors[f"n{node}"]

    def _capture(self) -> None:
        actors = self._members.actors() if self._pictured is None else self._pictured.actors(self._scenes)
        self._scenes.capture(self.world.now, actors, self._cut)

    def _keep_content(self, link: Link, frame: bytes) -> Sequence[bytes]:
        if self._pictured is None:
            self._contents[crc32(frame)] = self.world.trace.content_of(frame)
        return (frame,)

    def _record(self, event: Event) -> None:
        self._sink(event)
        match event:
            case Sent():
                message = self._in_flight[event.id] = self._contents.get(event.crc)
                if label := self._labels.of((event.sender, event.to), message):
                    self._scenes.sent(event.id, f"n{event.sender}", f"n{event.to}", label)
            case Arrived():
                self._members.arrived(event.sender, event.to, self._in_flight.pop(event.id))
                self._scenes.ended(event.id, lost=False)
            case Lost():
                self._scenes.ended(event.id, lost=True)
            case Called() | Answered() if isinstance(self.world.workload, Clients):
                self._scenes.add_client_event(event)
            case _:
                pass

    # The learner's actions.

    def actions(self) -> list[Action]:
        if not isinstance(self.world.workload, Clients):
            return []
        down = [node for node in self.nodes if not self.replica(node)]
        actions = possible_actions(self.nodes, down, self._cut)
        if self._scenes.subject == "reads":
            actions += [Action(verb, (node,)) for verb in WEAKER_READS for node in self.others(*down)]
        return actions

    def act(self, action: Action) -> None:
        self._set_cut(action.cut_after(self._cut, self.nodes))
        on_member: dict[str, Callable[[NodeId], None]] = {
            "crash": self.crash,
            "restart": self.restart,
            "write at": self.clients.write_for_learner,
            "read at": self.clients.read_for_learner,
        }
        if action.verb in on_member:
            on_member[action.verb](*action.nodes)
        elif action.verb in WEAKER_READS:
            self.get(action.nodes[0], "x", LEARNER, WEAKER_READS[action.verb])
        self.run_for(ACTION_TIME)
        self.check_answers()

    # The members.

    def replica(self, node: NodeId) -> Any:
        """The engine's replica on this member. None: the member is down."""
        group = self.world.members[node].group
        return None if group is None else group.engine

    def applied(self, node: NodeId) -> Index:
        """The last entry that this member has executed; 0: it is down."""
        group = self.world.members[node].group
        return 0 if group is None else group.applied

    def all_in_role(self, role: str) -> tuple[NodeId, ...]:
        """All members in this role."""
        groups = {node: self.world.members[node].group for node in self.nodes}
        return tuple([node for node, group in groups.items() if group is not None and group.role == role])

    def in_role(self, role: str) -> NodeId:
        """The member in this role with the latest term; 0: there is none."""
        return max(self.all_in_role(role), key=lambda node: self.replica(node).status().epoch, default=0)

    def leader(self) -> NodeId:
        """The member that leads the latest term; 0: there is none."""
        return self.in_role("leader")

    def others(self, *nodes: NodeId) -> tuple[NodeId, ...]:
        """All members except these."""
        return tuple([node for node in self.nodes if node not in nodes])

    def crash(self, node: NodeId) -> None:
        """Crash this member. It stays down until `restart`."""
        self.world.down |= {node}
        self.world.crash(node)
        self._capture()

    def restart(self, node: NodeId) -> None:
        """Start a crashed member, and run until it has read its log."""
        self.world.down -= {node}
        self.world.boot(node)
        self.until(lambda: self.replica(node))

    def elect(self, node: NodeId, voters: Collection[NodeId]) -> None:
        """Run until this member leads. The voters reach only this member, so no other can get a majority."""
        links = {(one, other) for one in self.nodes for other in self.nodes if one != other}
        self._set_cut({link for link in links if node not in link or not set(link) <= {node, *voters}})
        self.until(lambda: self.leader() == node)
        self.connect_only(node, *voters)

    def position(self, node: NodeId, content: str) -> Position | None:
        """The position of the entry with this content in a member's log; None: it has no such entry."""
        entries = entries_of(self.replica(node))
        return next((entry.position for entry in entries if content_of(entry) == content), None)

    def connect_only(self, *nodes: NodeId) -> None:
        """Let only these members exchange messages."""
        links = {(one, other) for one in self.nodes for other in self.nodes if one != other}
        self._set_cut({link for link in links if not set(link) <= set(nodes)})

    def _set_cut(self, links: set[Link]) -> None:
        self.world.network.heal(self._cut - links)
        self.world.network.cut(sorted(links - self._cut))
        self._cut = links

    def connect_all(self) -> None:
        self.connect_only(*self.nodes)

    # The clients.

    @property
    def clients(self) -> Clients:
        workload = self.world.workload
        assert isinstance(workload, Clients), "the clients of this run are not those of a lab"
        return workload

    def put(self, node: NodeId, key: str, value: str, client: str = "client") -> Call:
        """Let a client write a value at this member. Returns at once."""
        return self.clients.put(node, key, value, client)

    def write(self, node: NodeId, key: str, value: str, client: str = "client") -> None:
        """Let a client write a value at this member, and run until it has a successful answer."""
        call = self.put(node, key, value, client)
        self.until(lambda: call.done)

    def write_without(self, missing: Collection[NodeId], key: str, value: str, client: str = "client") -> None:
        """Disconnect these members from the others, and write a value at the leader. A majority is enough."""
        leader = self.leader()
        self.connect_only(*self.others(*missing))
        self.write(leader, key, value, client)

    def first_with(self, content: str, nodes: Sequence[NodeId]) -> NodeId:
        """Run until one of these members has the entry with this content in its log, and return the member."""
        self.until(lambda: any(self.position(node, content) for node in nodes))
        return next(node for node in nodes if self.position(node, content))

    def get(
        self, node: NodeId, key: str, client: str = "client", level: Consistency = Consistency.LINEARIZABLE
    ) -> Call:
        """Let a client read a key at this member. Returns at once."""
        return self.clients.get(node, key, client, level)
