"""The reader's Raft on the labs' page: a running cluster for `--view`, or the recording of a failed run."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from ostraka.labs.actions import Action, possible_actions
from ostraka.labs.lesson import Lab, Step, explained_at
from ostraka.labs.page.document import fill
from ostraka.labs.page.runs import LabRun, PageStep
from ostraka.labs.raft.grader.grading import FailedRun, load, loaded_version
from ostraka.labs.raft.grader.guard import silenced, without_breakpoints
from ostraka.labs.raft.grader.observed import Checks, ObservedCluster
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.grader.stages import ALL_TIMERS, elect
from ostraka.labs.raft.picture import Picture
from ostraka.labs.raft.worker import Parent
from ostraka.model.engine import Consensus
from ostraka.model.ids import MILLISECOND, Instant, NodeId
from ostraka.simulation import trace
from ostraka.testing.directed_runs import MAX_WAIT, SETTINGS
from ostraka.text import shell_word

SEED: Final = 1
SETTLING: Final = 20  # Virtual milliseconds in which the members learn of a new leader.
WATCH_TIME: Final = 240  # Virtual milliseconds after an election or a request: a few heartbeats.
AT_FAILURE: Final = "the members and the last messages: the run has failed at this moment. Back shows earlier steps."
RELOAD: Final = "Save your file and reload this page to run it again."


class ShownCluster:
    """A `LabCluster` that runs the reader's Raft. A mistake ends the run."""

    def __init__(self, cluster: ObservedCluster, sink: trace.Sink) -> None:
        self.cluster: Final = cluster
        self.mistake: Mistake | None = None
        self._sink: Final = sink
        self._picture: Final = Picture(cluster)
        self._told: Final[set[trace.Explained]] = set()  # The story of the earlier steps.

    def explain(
        self, text: str, look_at: str, function: Callable[..., Any] | None = None, paper: str = "", node: NodeId = 0
    ) -> Step:
        return self.step(self.cluster.now, text, look_at, paper)

    def step(self, at: Instant, text: str, look_at: str = "", paper: str = "") -> Step:
        """The step that ends at this time. The sentences of the cluster's story follow its text."""
        news = [sentence for sentence in self.cluster.story if sentence.at <= at and sentence not in self._told]
        self._told.update(news)
        story = [sentence.text for sentence in news]
        clip, left_out = self._picture.clip(at)
        if left_out:
            story.append(f"The picture leaves out the first {left_out:,} messages of this step.")
        if self.mistake is not None:
            self._sink(_violated(at, self.mistake))
        explained = explained_at(at, " ".join([text, *story]).strip(), look_at, None, paper, 0)
        return Step(explained, (), clip, self, {flight.label.name for flight in clip.flights})

    def actions(self) -> list[Action]:
        members = self.cluster.members
        return possible_actions(list(members), [n for n in members if not members[n].engine], self.cluster.cut)

    def act(self, action: Action) -> None:
        """After a fault, the cluster runs until it has a new leader, or until each election timer could run out."""
        cluster = self.cluster
        cluster.set_cut(action.cut_after(cluster.cut, list(cluster.members)))
        faults: dict[str, Callable[[NodeId], object]] = {"crash": cluster.crash, "restart": cluster.start}
        requests: dict[str, Callable[[NodeId], object]] = {"write at": cluster.propose, "read at": cluster.read}
        try:
            if action.verb in requests:
                requests[action.verb](*action.nodes)
                cluster.run(WATCH_TIME)
                return
            if action.verb in faults:
                faults[action.verb](*action.nodes)
            old = cluster.leader()
            cluster.until(lambda: cluster.leader() not in (old, None), ALL_TIMERS)
            cluster.run(SETTLING)
        except Mistake as mistake:
            self.mistake = mistake


def _play(engine: Consensus, sink: trace.Sink) -> Iterator[Step]:
    # With `Checks.SAVES`, a Raft before stage 4 would end at its first commit.
    shown = ShownCluster(ObservedCluster(engine, SEED, nodes=3, checks=Checks.OWN_TERM), sink)
    try:
        yield from _first_steps(shown)
    except Mistake as mistake:
        shown.mistake = mistake
        yield shown.explain("", look_at=AT_FAILURE)


def _first_steps(shown: ShownCluster) -> Iterator[Step]:
    """A start, an election and a write, as far as the reader's Raft gets."""
    cluster = shown.cluster
    cluster.heal()
    cluster.run(SETTLING)
    yield shown.explain(
        "Three members have started with your code, and `on_start` was called. Each has an election timer, with a "
        "random timeout of one to two seconds.",
        look_at="the timers, and press Next.",
    )
    if not cluster.messages:
        first = min(cluster.members, key=cluster.timeout_at)
        timeout_at = cluster.timeout_at(first)
        cluster.until(lambda: cluster.now >= timeout_at)
        cluster.run(0)
        yield shown.explain(
            f"The timer of n{first} runs out first, so `on_election_timeout` is called. "
            + ("Your code sends these messages." if cluster.messages else "Your code sends no message yet."),
            look_at=f"the role and the term of n{first}: it must become a candidate in the next term.",
            paper="Raft §5.2",
        )
    give_up = cluster.now + MAX_WAIT * MILLISECOND
    try:
        leader = elect(cluster)
    except Mistake as mistake:
        if cluster.now < give_up:
            raise
        # Without a leader, no rule is violated. So the reader can still try actions.
        yield shown.explain(f"{mistake.what} {mistake.rule}", look_at="", paper=mistake.paper)
        return
    cluster.run(WATCH_TIME)
    yield shown.explain("Your Raft has elected a leader.", look_at="the votes, and at the heartbeats that follow.")
    (token,) = cluster.propose(leader)
    cluster.run(WATCH_TIME)
    is_committed = cluster.ended.get(token) == "Commit"
    yield shown.explain(
        f"A client writes at n{leader}, so `on_command` is called. "
        + ("The client has its answer." if is_committed else "The write is not committed: that is stage 2."),
        look_at=f"the logs. Then try the buttons below: crash n{leader}, or cut its links.",
        paper="Raft §5.3",
    )


def failure_page(file: Path, failed: FailedRun) -> str:
    """The page of a run of the grader. Each moment of its story ends a step, and the mistake ends the last one."""
    cluster = failed.cluster

    def play(sink: trace.Sink) -> Iterator[Step]:
        shown = ShownCluster(cluster, sink)
        for at in sorted({sentence.at for sentence in cluster.story} - {cluster.now}):
            yield shown.step(at, "")
        shown.mistake = failed.mistake
        yield shown.step(cluster.now, "", look_at=AT_FAILURE)

    with closing(LabRun(Lab("", "", frozenset(), play))) as run:
        return _page(file, f"The grader's run: {failed.summary}", run.follow(), has_server=False)


def _violated(at: Instant, mistake: Mistake) -> trace.Violated:
    return trace.Violated(at, mistake.what, rule=mistake.rule, paper=mistake.paper)


def _page(file: Path, introduction: str, steps: list[PageStep], has_server: bool, **data: object) -> str:
    return fill(
        f"Your Raft: {file.name}",
        name=f"raft {shell_word(file)}",
        introduction=introduction,
        runs={"": steps},
        hasServer=has_server,
        isOwnRaft=True,
        longestTimeout=2 * SETTINGS.election_timeout,
        **data,
    )


def mistake_page(file: Path, mistake: Mistake) -> str:
    """The page of a file that does not load, or whose run does not end."""
    return _page(file, RELOAD, [], has_server=True, failure=_violated(0, mistake))


# The jobs of a `RaftProcess`.


def first_page(file: Path, source: bytes, parent: Parent) -> str:
    with without_breakpoints():
        try:
            run = _start(file, source)
        except Mistake as mistake:
            return mistake_page(file, mistake)
        version = loaded_version()
        with closing(run):
            return _page(file, f"Three members run your code. {RELOAD}", run.follow(), has_server=True, version=version)


def steps_after(file: Path, source: bytes, version: str, step: int, actions: list[str], parent: Parent) -> bytes:
    """Repeat the run of a page silently, and take its last action. Returns all steps.

    After an edit of the file, an earlier action may meet a mistake. The run then ends there.
    No run is kept, since several tabs may show different ones.
    """
    with silenced():
        try:
            run = _start(file, source)
        except Mistake:
            run = None
        if run is None or version != loaded_version():
            raise ValueError("This page shows an earlier version of your file. Reload it.")
        run.follow(step)
        for action in actions[:-1]:
            _act_unless_failed(run, action)
    with closing(run), without_breakpoints():
        _act_unless_failed(run, actions[-1])
    return msgspec.json.encode(run.steps)


def _act_unless_failed(run: LabRun, action: str) -> None:
    if not any(step.failure for step in run.steps):
        run.act(action)


def _start(file: Path, source: bytes) -> LabRun:
    return LabRun(Lab("", "", frozenset(), partial(_play, load(file, source))))
