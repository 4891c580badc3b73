"""The lab `cap`: reads and writes of a keyspace and of a bucket on real members, during a network partition."""

from __future__ import annotations

import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final

from ostraka.api import etcd
from ostraka.buckets.background import repair
from ostraka.buckets.serving import writing
from ostraka.client import Client, KeyValue
from ostraka.consensus.raft import reads, replication
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.labs.actions import Action, possible_actions
from ostraka.labs.lesson import READY, Exercise, Lab, Step, Violation, explained_at
from ostraka.labs.picture.scenes import Actor, Label, SceneRecorder
from ostraka.labs.printing import network_line
from ostraka.model.ids import NodeId
from ostraka.simulation.trace import Link, Note, Sink
from ostraka.testing.cluster import ClusterUnderTest

TIMEOUT: Final = 10.0  # Seconds until a client stops waiting for an answer. A busy disk can take several.
CUT_OFF_TIMEOUT: Final = 1.5  # The same if a call needs a majority at a member that is cut off.
WAIT_TIMEOUT: Final = 30.0  # Seconds for an election or a merge that the lesson needs.
ACTION_TIME: Final = 2.0  # Seconds for an election or a merge after a learner's action.
GILBERT_LYNCH: Final = "Gilbert and Lynch, Brewer's Conjecture, §3"


class RealCluster:
    """Three members in processes of their own, on loopback, and the recording of their run."""

    def __init__(self, sink: Sink) -> None:
        self._sink: Final = sink
        self._directory: Final = tempfile.TemporaryDirectory(prefix="ostraka-lab-")
        self._members: Final = ClusterUnderTest(Path(self._directory.name))
        self._recording: Final = self._members.record(sink, "real members")
        self._scenes: Final = SceneRecorder("sides")
        self._answers: Final[dict[NodeId, dict[str, str]]] = defaultdict(dict)  # The last answers of each member.
        self._cut: set[Link] = set()
        self._has_cart = False
        self._has_ended = False
        self._items = 0  # The number of items that the learner has added.
        self.nodes: Final = tuple(range(1, 1 + len(self._members.nodes)))

    def __enter__(self) -> RealCluster:
        with ExitStack() as stack:  # Also after a failed start, the members end before their directory is deleted.
            stack.callback(self._directory.cleanup)
            stack.callback(self._members.close)
            self._members.start()
            self._recorder = stack.enter_context(self._recording)
            self._recorder.add(Note(self._recorder.clock(), READY))
            self.skip()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._has_ended = True
        self._stack.__exit__(kind, error, at)

    def create_bucket(self, name: str, value_type: str) -> None:
        """Create a bucket with sloppy quorums, so that a member that is cut off answers alone."""
        request = etcd.BucketCreateRequest(name=name, type=value_type, available=True)
        with Client(self._members.endpoints) as client:
            client.call("/ostraka.v1.Buckets/Create", request, 10.0)
        self._has_cart |= name == "cart"

    def move_leader(self, node: NodeId) -> None:
        """Try to make this member the leader. On a busy machine, another one may win the election."""
        [target] = [member for member, name in self._members.ids.items() if name == f"n{node}"]
        with suppress(OstrakaError), Client([self._members.leader().endpoint]) as client:
            client.call("/etcdserverpb.Maintenance/MoveLeader", etcd.MoveLeaderRequest(targetID=target), TIMEOUT)

    def cut_off(self, node: NodeId) -> None:
        """Let this member exchange no messages with the others."""
        self._set_cut(Action("disconnect", (node,)).cut_after(self._cut, self.nodes))

    def heal(self) -> None:
        for answers in self._answers.values():
            answers.pop("eventual stock", None)
        self._set_cut(set())
        self._members.heal()

    def _set_cut(self, links: set[Link]) -> None:
        members = self._members.nodes
        self._members.cut_only([(members[one - 1], members[other - 1]) for one, other in links])
        self._cut = links
        self._recorder.add(Note(self._recorder.clock(), network_line(self.nodes, links)))
        self._capture()

    def _down(self) -> list[NodeId]:
        return [node for node in self.nodes if self._members.nodes[node - 1].pid is None]

    def ask(self, node: NodeId, asks: str, call: Callable[[Client], Any], needs_majority: bool = False) -> str:
        """Let a client ask one member. Returns the answer, or the name of the error."""
        is_alone = all(other == node or other in self._down() or (node, other) in self._cut for other in self.nodes)
        name = f"client at n{node}"
        self._scenes.delivered(name, f"n{node}", Label(asks))
        self._capture()
        endpoint = self._members.nodes[node - 1].endpoint
        with Client([endpoint], timeout=CUT_OFF_TIMEOUT if is_alone and needs_majority else TIMEOUT) as client:
            self._recorder.observe(client, name)
            try:
                outcome, ok = _words(call(client)), True
            except OstrakaError as error:
                outcome, ok = "NotExecuted" if isinstance(error, NotExecuted) else type(error).__name__, False
        self._recorder.add(Note(self._recorder.clock(), f"{name}: {asks} → {outcome}"))
        verb, _, what = asks.partition(" ")
        if verb == "get":
            self._answers[node][what] = outcome if ok else "refused"
        self._scenes.delivered(f"n{node}", name, Label(f"{what if verb == 'get' else verb}:", outcome, ok))
        self._capture()
        return outcome

    def skip(self) -> None:
        """Leave the events since the last step out of the picture."""
        self._capture()
        self._scenes.end_clip(self._recorder.clock())

    def _capture(self) -> None:
        if self._has_ended:  # A violation is explained after the end. Its picture must not show the stopped members.
            return
        down = self._down()
        actors = [Actor(f"n{node}", "down" if node in down else "", dict(self._answers[node])) for node in self.nodes]
        self._scenes.capture(self._recorder.clock(), actors, self._cut)

    def actions(self) -> list[Action]:
        return possible_actions(self.nodes, self._down(), self._cut) if self._has_cart else []

    def act(self, action: Action) -> None:
        """Take the action. Then read the stock and the cart at each running member, or at the chosen one."""
        self._set_cut(action.cut_after(self._cut, self.nodes))
        match action:
            case Action("crash", (node,)):
                self._members.kill(self._members.nodes[node - 1])
            case Action("restart", (node,)):
                self._members.launch(self._members.nodes[node - 1])
            case Action("write at", (node,)):
                self._items += 1
                self.ask(node, f"add item {self._items}", partial(_add, f"item {self._items}"))
            case _:
                pass
        self._capture()
        time.sleep(ACTION_TIME)
        self._answers.clear()
        for node in action.nodes if action.verb == "read at" else self.nodes:
            if node not in self._down():
                self.ask(node, "get stock", _get_stock, needs_majority=True)
                self.ask(node, "get cart", _read_cart)

    def explain(
        self, text: str, look_at: str, function: Callable[..., Any] | None = None, paper: str = "", node: NodeId = 0
    ) -> Step:
        """Explain what has just happened, with the last answers of the members."""
        self._capture()
        now = self._recorder.clock()
        self._recorder.flush(now)
        explained = explained_at(now, text, look_at, function, paper, node)
        self._sink(explained)
        return Step(explained, list(self._scenes.actors.values()), self._scenes.end_clip(now), self)

    def violated(self, what: str, rule: str) -> Violation:
        """The error for an answer that breaks a rule."""
        self._recorder.violate(what, "answers to clients", rule)
        return Violation(self, "answers to clients", rule)


def _words(response: Any) -> str:
    """An answer in a few words."""
    match response:
        case None:
            return "nothing"
        case KeyValue():
            return response.value.decode()
        case bytes():
            return response.decode()
        case set() | frozenset() | list() | tuple():
            return ", ".join(sorted(map(_words, response))) or "nothing"
        case _:
            return str(response)


def play(sink: Sink) -> Iterator[Step]:
    """A shop during a network partition.

    Real members can't return to an earlier step, so a learner's action repeats the steps before it. Therefore each
    run must reach the same states, whichever member wins the first election.
    """
    with RealCluster(sink) as cluster:
        cluster.create_bucket("cart", "set")
        alone, _, near = cluster.nodes
        cluster.move_leader(near)  # Then the partition needs no election.
        for node in (alone, near):
            cluster.ask(node, "put stock=1", partial(_put_stock, "1"))
            cluster.ask(node, "get stock", _get_stock)
            cluster.ask(node, "get cart", _read_cart)
        yield cluster.explain(
            "Three members in real processes store the data of a shop. The stock is in the default keyspace, where "
            "each answer needs a majority. The carts are in an --available bucket, which each member can serve alone. "
            "The network works, so you get both consistency and availability: all answers are correct, and each member "
            "answers.",
            look_at="the answers of the members.",
            function=replication.advance_commit_index,
            paper="docs/start/cap.md",
        )
        cluster.cut_off(alone)
        yield from _ask_both_sides(cluster, alone, near)
        yield from _merge(cluster, alone, near)


def _ask_both_sides(cluster: RealCluster, alone: NodeId, near: NodeId) -> Iterator[Step]:
    """The answers for both kinds of data during a partition."""
    sell_out = partial(_put_stock, "0")
    _await_equal(cluster, (near,), "put stock=0", sell_out, expected="done")  # This side may need an election first.
    _await_equal(cluster, (near,), "get stock", _get_stock, expected="0")
    written = cluster.ask(alone, "put stock=0", sell_out, needs_majority=True)
    read = cluster.ask(alone, "get stock", _get_stock, needs_majority=True)
    assert written != "done" and read not in ("0", "1"), (written, read)
    yield cluster.explain(
        f"A network partition separates n{alone} from the two others. Clients write and read the stock on each side. "
        f"The side with the majority answers. n{alone} does not know the writes of the other side, so its answers "
        "might be wrong. Therefore its client gets no success for the write, and the read is refused.",
        look_at=f"the answers of n{alone}. `NotExecuted` means that the request was not executed, and never will be.",
        function=reads.confirm,
        paper=GILBERT_LYNCH,
        node=alone,
    )
    cluster.ask(alone, "add book", partial(_add, "book"))
    cluster.ask(near, "add tea", partial(_add, "tea"))
    carts = {cluster.ask(node, "get cart", _read_cart) for node in (alone, near)}
    assert carts == {"book", "tea"}, carts
    old = cluster.ask(alone, "get eventual stock", lambda client: client.get("stock", consistency="eventual"))
    yield cluster.explain(
        "Ada adds an item to her cart on each side. Both sides answer at once, and each side shows only its own item. "
        "These answers are not linearizable, but for a cart they are better than no answer. You can also choose for "
        f"each read of a keyspace: n{alone} returns the old stock ({old}) if the client accepts old data.",
        look_at="the carts: they differ.",
        function=writing.begin,
        paper=GILBERT_LYNCH,
        node=alone,
    )


def _merge(cluster: RealCluster, alone: NodeId, near: NodeId) -> Iterator[Step]:
    """The partition ends, and both sides merge their data."""
    cluster.heal()
    _await_equal(cluster, (alone, near), "get cart", _read_cart, expected="book, tea")
    _await_equal(cluster, (alone,), "get stock", _get_stock, expected="0")
    yield cluster.explain(
        f"The network works again. The members compare their carts, and merge them, so no item is lost. n{alone} has "
        "got the new stock from the log, and serves it again. During a partition, a system must choose between "
        "consistency and availability. Without a partition, you can have both, but a consistent answer takes longer, "
        "because it needs a majority.",
        look_at="the carts: both sides have all items.",
        function=repair.compare,
        paper="docs/use/buckets.md",
    )


def _await_equal(
    cluster: RealCluster, nodes: Sequence[NodeId], asks: str, call: Callable[[Client], Any], expected: str | None = None
) -> str:
    """Ask these members until they give the same answer: the wanted one, or any but "nothing"."""
    deadline = time.monotonic() + WAIT_TIMEOUT
    while True:
        outcome, *others = {cluster.ask(node, asks, call) for node in nodes}
        if not others and outcome != "nothing" and expected in (None, outcome):
            return outcome
        if time.monotonic() > deadline:
            raise TimeoutError(f"`{asks}` did not get the expected answer in {WAIT_TIMEOUT:.0f} s: run the lab again")
        time.sleep(0.2)


# The exercise.


def _play_last_writer_wins(sink: Sink) -> Iterator[Step]:
    """A client on each side writes the same register, and the later write replaces the other one."""
    with RealCluster(sink) as cluster:
        cluster.create_bucket("titles", "last-writer-wins-register")
        alone, _, near = cluster.nodes
        for node in (alone, near):
            cluster.ask(node, "get title", _read_title)  # Until a member has answered, it may not know the bucket.
        cluster.skip()
        cluster.cut_off(alone)
        for node in (alone, near):
            cluster.ask(node, f"put title=by n{node}", partial(_write_title, f"by n{node}"))
            cluster.ask(node, "get title", _read_title)
        yield cluster.explain(
            "During a network partition, a client on each side writes the title of the same book. Both get the answer: "
            "done.",
            look_at="the answers.",
            function=writing.begin,
            paper="docs/use/buckets.md",
        )
        cluster.heal()
        title = _await_equal(cluster, (alone, near), "get title", _read_title)
        lost = {f"by n{alone}", f"by n{near}"} - {title}
        if lost:
            raise cluster.violated(
                f"only the title {title!r} is left", "An acknowledged write is visible until it is replaced."
            )


def _put_stock(stock: str, client: Client) -> str:
    client.put("stock", stock)
    return "done"


def _get_stock(client: Client) -> object:
    return client.get("stock")


def _add(item: str, client: Client) -> str:
    client.bucket("cart").set("ada").add(item)
    return "done"


def _read_cart(client: Client) -> object:
    return client.bucket("cart").set("ada").value()


def _read_title(client: Client) -> object:
    return client.bucket("titles").register("book").value()


def _write_title(title: str, client: Client) -> str:
    client.bucket("titles").register("book").assign(title)
    return "done"


LAB = Lab(
    "The CAP theorem: consistency or availability during a partition",
    "The CAP theorem says that during a network partition, a system can't be both consistent and available. This lab "
    "starts three real members, disconnects one of them, and sends requests to both sides.",
    frozenset(),
    play,
    (
        Exercise(
            "last-writer-wins",
            "concurrent writes are both kept",
            "During a network partition, two clients write the same key on different sides, and both get a success. "
            "The bucket keeps the later write, by the clocks of the members. What do the clients read when the network "
            "works again?",
            nullcontext,
            _play_last_writer_wins,
            "Only one of the two values. The other write was acknowledged, and is lost without an error. A bucket of "
            "the type `register` would keep both values until a client replaces them.",
            "docs/use/buckets.md",
        ),
    ),
    is_simulated=False,
)
