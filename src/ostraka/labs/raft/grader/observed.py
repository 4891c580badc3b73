"""The cluster of the engines' contract, observed: it checks Raft's rules, and keeps a story and a trace of its run."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import IntEnum
from functools import partial
from typing import Final

from msgspec.structs import asdict, replace

from ostraka.labs.raft.grader.guard import guarded
from ostraka.labs.raft.grader.obligations import ReadObligation, Stamp, check_saved, check_term
from ostraka.labs.raft.grader.rules import Mistake, Rules, State, names, seconds, state_of
from ostraka.labs.raft.replica import common_length
from ostraka.model import effects, events
from ostraka.model.engine import Consensus
from ostraka.model.ids import Duration, Instant, NodeId, Token
from ostraka.simulation import trace
from ostraka.testing.directed_runs import DirectedCluster
from ostraka.testing.engine_cluster import EngineMember

MAX_MESSAGES: Final = 50_000  # In one run. The solution sends at most a few thousand.
MAX_TRACED_BYTES: Final = 4096  # The trace abridges a larger message. Whole ones could fill a gigabyte.
ENDLESS_REPLIES: Final = (
    "Messages must die down when all logs are equal. Send AppendEntries in response to a reply only if that follower "
    "still lacks entries, and never reply to a reply otherwise."
)


class Checks(IntEnum):
    """The rules that a cluster checks. Each level includes the lower ones. Reads are checked whenever there are any."""

    ELECTIONS = 1
    LOGS = 2
    OWN_TERM = 3  # No entry of an earlier term is committed by counting.
    SAVES = 4


class Stepped(trace.Event, frozen=True):
    """A member has handled its events, or has failed at one."""

    node: NodeId
    state: State
    timeout_at: Instant  # The end of its election timer.


class Posted(trace.Event, frozen=True):
    """A member has sent a message. Later events about it have the same `id`."""

    id: int
    sender: NodeId
    to: NodeId
    message: events.Message


class _Frame(bytes):
    """An encoded message, which knows its event in the trace."""

    sent: Posted
    stamp: Stamp | None  # Ostraka's own messages have none.


class ObservedCluster(DirectedCluster):
    """Each method may raise `Mistake`. The members begin to run with `heal`."""

    def __init__(self, consensus: Consensus, seed: int, nodes: int, checks: Checks) -> None:
        everyone = tuple(range(1, nodes + 1))
        self.rules: Final = Rules(everyone, checks_logs=checks >= Checks.LOGS)
        self.states: Final = self.rules.states
        self.events: Final[list[trace.Event]] = []  # For the page.
        self.story: Final[list[trace.Explained]] = []
        self.messages = 0
        self.roles_of_senders: Final[set[str]] = set()
        self._checks: Final = checks
        self._reads: Final = ReadObligation(everyone, lambda: self.now)
        self._highest_commit = 0  # Of any member, even if it still waits for a save.
        self._calls: Final[dict[Token, trace.Called]] = {}
        self._term_began_at: Final = dict.fromkeys(everyone, 0)
        self._is_created = False
        super().__init__(consensus, seed, nodes)
        self._is_created = True  # The report of a mistake needs this object, so its constructor runs no handler.

    def tell(self, text: str) -> None:
        """Add a sentence to the story."""
        self.story.append(trace.Explained(self.now, text))

    # The members.

    def start(self, n: NodeId, recovering_log: bool = False) -> None:
        if self._is_created:
            with guarded(f"n{n}"):
                super().start(n)

    def crash(self, n: NodeId) -> None:
        if self.members[n].engine is not None:
            self.events.append(trace.Died(self.now, n))
            self.tell(f"n{n} crashes.")
            for token in [token for token, (owner, _) in self.open.items() if owner == n]:
                self._answered(token, "crashed")
            super().crash(n)

    def time_out(self, n: NodeId) -> None:
        """Let a member's election timer run out now. Raft must be safe with any timing."""
        self.tell(f"The election timer of n{n} runs out.")
        self.members[n].engine.election_at = 0
        self.wake_later(self.members[n])

    def timeout_at(self, n: NodeId) -> Instant:
        """The end of a running member's election timer. Each member has its own clock."""
        election_at: Instant = self.members[n].engine.election_at
        return election_at - self.members[n].clock

    def turn(self, member: EngineMember) -> None:
        try:
            super().turn(member)
        finally:
            self.events.append(Stepped(self.now, member.id, self.states[member.id], self.timeout_at(member.id)))

    def term_age(self, n: NodeId) -> Duration:
        """The time since a member has entered its current term."""
        return self.now - self._term_began_at[n]

    def step(self, member: EngineMember, happened: Sequence[events.Event]) -> list[effects.Effect]:
        n, replica = member.id, member.engine
        if not happened:  # Only the first step of an incarnation has no event.
            replica.observer = self._reads
            self._restored(n, state_of(replica.member, State()), is_first=member.incarnation == 1)
        try:
            with guarded(f"n{n}"):
                issued = super().step(member, happened)
            state = state_of(replica.member, self.states[n])
            if self._reads.mistake is not None:
                raise self._reads.mistake
        except Mistake:
            if replica.handling is not None:
                self.tell(f"n{n} gets {type(replica.handling).__name__}: {trace.fields_of(replica.handling)}")
            self.states[n] = state_of(replica.member, self.states[n])  # An invalid attribute is the likelier cause.
            raise
        term, decided = self.states[n].term, state  # A later handler of this step may have raised the term.
        if member.saving or any(isinstance(effect, effects.Save) for effect in issued):
            # A commit that follows a save does not count before the save is durable.
            state = state._replace(commit=min(state.commit, max(self.states[n].commit, replica.status().commit)))
        self._changed(n, state)
        if self._checks >= Checks.OWN_TERM and self._highest_commit < decided.commit <= decided.last:
            self._highest_commit = decided.commit
            check_term(self.rules, n, term, decided)
        return issued

    def _restored(self, n: NodeId, state: State, is_first: bool) -> None:
        before = self.states[n]
        lost = []
        if state.term != before.term:
            lost.append(f"its term {before.term}")
        if before.voted_for and (state.term, state.voted_for) != (before.term, before.voted_for):
            lost.append(f"its vote for n{before.voted_for}")
        if (kept := common_length(before.log, state.log)) <= before.last:
            lost.append(_entries(kept, before.last))
        if not is_first:
            self.tell(f"n{n} restarts{', and has lost ' if lost else ''}{' and '.join(lost)}.")
        self.rules.restarted(n, state)

    def _changed(self, n: NodeId, state: State) -> None:
        before = self.states[n]
        if state == before:
            return
        if state.term != before.term:
            self._term_began_at[n] = self.now
        if state.role == "leader" and (before.role, before.term) != ("leader", state.term):
            voters = [voter for voter, other in self.states.items() if (other.term, other.voted_for) == (state.term, n)]
            votes = f", with the votes of {names(voters)}" if len(voters) > 1 else ""
            self.tell(f"n{n} becomes the leader of term {state.term}{votes}.")
        committed = len(self.rules.committed)
        if self.rules.checks_logs and committed <= state.commit:
            text = f"n{n} commits the entries up to "
            if self.story and self.story[-1].text.startswith(text):
                self.story.pop()
            self.tell(f"{text}{state.commit}.")
        self.rules.changed(n, state)
        if self._checks >= Checks.SAVES and committed <= state.commit:
            check_saved(self.members.values(), n, state.commit, state.log[state.commit])

    def apply(self, member: EngineMember, commit: effects.Commit) -> None:
        if self.rules.checks_logs:
            super().apply(member, commit)
            if len(set(self.executed)) < len(self.executed):
                raise Mistake("A command is in the log twice.", "The leader appends each command once.", "§5.3")

    # The network.

    def connect(self, *sides: Collection[NodeId]) -> None:
        before = self.cut
        super().connect(*sides)
        if self.cut == before:
            return
        self._trace_links(before)
        connected = ", and ".join(names(side) for side in sides if len(side) > 1)
        if not self.cut:
            self.tell("All members are connected again.")
        else:
            self.tell(f"The network connects only {connected}." if connected else "All links are cut.")

    def set_cut(self, links: set[trace.Link]) -> None:
        """Cut exactly these links."""
        before, self.cut = self.cut, links
        self._trace_links(before)

    def _trace_links(self, before: set[trace.Link]) -> None:
        for kind, links in ((trace.Healed, before - self.cut), (trace.Cut, self.cut - before)):
            if links:
                self.events.append(kind(self.now, tuple(sorted(links))))

    def heal(self) -> None:
        self.connect(self.members)
        self.delay()
        super().heal()

    def delay(self, *senders: NodeId) -> None:
        for n in senders:
            role, term, *_ = self.states[n]
            self.tell(f"n{n} is a {role} in term {term}. Its messages get stuck in the network.")
        super().delay(*senders)

    def release(self, sender: NodeId, to: NodeId) -> None:
        self.tell(f"The stuck messages of n{sender} reach n{to}.")
        super().release(sender, to)

    def transmit(self, member: EngineMember, send: effects.Send) -> None:
        self.messages += 1
        self.roles_of_senders.add(self.states[member.id].role)
        if self.messages > MAX_MESSAGES:
            raise Mistake(f"The members have sent more than {MAX_MESSAGES} messages.", ENDLESS_REPLIES)
        (to,) = send.to
        frame = _Frame(self.encode(send.message))
        traced = send.message if len(frame) <= MAX_TRACED_BYTES else _abridged(send.message)
        frame.sent = Posted(self.now, self.messages, member.id, to, traced)
        frame.stamp = self._reads.stamps.pop(id(send.message), None)
        self.events.append(frame.sent)
        delays = self.draw_delays()
        for delay in delays:
            self.later(delay, partial(self.arrive, member.id, to, frame))
        if not delays:
            self.lose(member.id, to, frame)

    def receive(self, sender: NodeId, to: NodeId, data: bytes) -> None:
        assert isinstance(data, _Frame)
        self.events.append(trace.Arrived(self.now, data.sent.id, sender, to, type(data.sent.message).__name__))
        member, message = self.members[to], self.message(data)
        if data.stamp is not None:
            self._reads.stamps[id(message)] = data.stamp
        self.happens(member, member.incarnation, events.Receive(sender, message))

    def lose(self, sender: NodeId, to: NodeId, data: bytes) -> None:
        assert isinstance(data, _Frame)
        why = "the link is cut" if (sender, to) in self.cut else "at random"
        self.events.append(trace.Lost(self.now, data.sent.id, sender, to, type(data.sent.message).__name__, why))

    # The clients.

    def write(self, n: NodeId, count: int = 1) -> None:
        if self.rules.checks_logs:
            size = f" of {self.padding >> 10} KiB" if self.padding else ""
            self.tell(f"n{n} gets {'a write' if count == 1 else f'{count} writes'}{size}.")
            super().write(n, count)

    def propose(self, n: NodeId, count: int = 1) -> list[Token]:
        tokens = super().propose(n, count)
        for token in tokens:
            self._called(token, n, f"write {token}")
        return tokens

    def read(self, n: NodeId) -> Token | None:
        token = super().read(n)
        if token is not None:
            self._called(token, n, "read")
        return token

    def answer_reads(self, member: EngineMember) -> None:
        applied, executed = member.state
        for index, token, _ in member.reads:
            if index <= applied.index and len(executed) < self.floor[token]:
                raise Mistake(
                    f"A read at n{member.id} is stale. It began at {seconds(self._calls[token].at)}, and is answered "
                    f"with the entries up to {applied.index}. By then, a later write had been acknowledged.",
                    "Before a leader answers a read, it must have committed an entry of its own term. A leader that "
                    "steps down forgets its reads.",
                    "§8",
                )
        super().answer_reads(member)

    def end(self, token: Token, how: str) -> None:
        super().end(token, how)
        self._answered(token, how)

    def _called(self, token: Token, n: NodeId, asks: str) -> None:
        self._calls[token] = trace.Called(self.now, token, f"client of n{n}", n, asks)
        self.events.append(self._calls[token])

    def _answered(self, token: Token, how: str) -> None:
        call = self._calls[token]
        done = {"Commit": True, "ReadAt": True, "Rejected": False}.get(how)
        self.events.append(trace.Answered(self.now, token, call.client, call.node, "done" if done else how, done))


def _abridged(message: events.Message) -> events.Message:
    """A copy for the page, with only the length of each list."""
    lengths = {name: len(value) for name, value in asdict(message).items() if isinstance(value, (list, tuple))}
    return replace(message, **{name: f"a list of {length}" for name, length in lengths.items()})


def _entries(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"
