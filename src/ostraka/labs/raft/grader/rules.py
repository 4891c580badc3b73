"""Raft's invariants, checked on the state of the reader's members after each step. (Raft, Figure 3)

They hold for any correct Raft. They don't look at messages, nor at the moment of a save, only at the consequences.
The causes are in `obligations`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from ostraka.labs.raft.member import Entry, RaftMember
from ostraka.labs.raft.replica import common_length, decode_command
from ostraka.model.ids import SECOND, Index, Instant, NodeId

HONEST_CONFIRMATION: Final = (
    "A follower checks prev_log_index and prev_log_term in each AppendEntries, also in a heartbeat without entries, "
    "and confirms no more than prev_log_index + len(entries)."
)


class Mistake(Exception):
    """A mistake in the reader's Raft: what has happened, the rule that prevents it, and its place in the paper."""

    def __init__(self, what: str, rule: str, paper: str = "") -> None:
        super().__init__(what)
        self.what: Final = what.encode(errors="backslashreplace").decode()  # The reader's text may have surrogates.
        self.rule: Final = rule
        self.paper: Final = paper and f"Raft, {paper}"


class State(NamedTuple):
    """A copy of a member's state."""

    role: str = "follower"
    term: int = 0
    voted_for: NodeId | None = None
    leader_id: NodeId | None = None
    commit: Index = 0
    log: tuple[Entry, ...] = (Entry(0),)

    @property
    def last(self) -> Index:
        return len(self.log) - 1

    def has(self, index: Index, entry: Entry) -> bool:
        return index <= self.last and self.log[index] == entry


class Committed(NamedTuple):
    """A committed entry, and the member that has committed it first."""

    entry: Entry
    by: NodeId
    in_term: int


def names(nodes: Iterable[NodeId]) -> str:
    *others, last = [f"n{node}" for node in sorted(nodes)] or ["no member"]
    return f"{', '.join(others)} and {last}" if others else last


def seconds(time: Instant) -> str:
    return f"{time / SECOND:.3f} s"


def state_of(member: RaftMember, before: State) -> State:
    """Raises Mistake if an attribute has a value that the engine can't use."""

    def require(is_valid: bool, name: str, value: object, expected: str) -> None:
        if not is_valid:
            raise Mistake(f"At n{member.id}, self.{name} is {value!r:.80}.", f"It must be {expected}.")

    role, log = member.role, member.log
    require(role in ("follower", "candidate", "leader"), "role", role, '"follower", "candidate" or "leader"')
    for name, value in (("current_term", member.current_term), ("commit_index", member.commit_index)):
        require(type(value) is int, name, value, "an int")
    for name, n in (("voted_for", member.voted_for), ("leader_id", member.leader_id)):
        require(n is None or (type(n) is int and n in (member.id, *member.peers)), name, n, "a member's id or None")
    expected = "a list that keeps Entry(0) at index 0. The first entry of a message belongs at prev_log_index + 1"
    require(type(log) is list and log[:1] == [Entry(0)], "log", log, expected)
    for index in range(common_length(before.log, log), len(log)):
        expected = "Entry(term, command), with a command from on_command, or with None for a no-op"
        require(_is_entry(log[index]), f"log[{index}]", log[index], expected)
    return State(role, member.current_term, member.voted_for, member.leader_id, member.commit_index, tuple(log))


def _is_entry(entry: object) -> bool:
    if not isinstance(entry, Entry) or type(entry.term) is not int:
        return False
    try:
        return entry.command in (None, b"") or bool(decode_command(entry.command or b""))
    except (msgspec.DecodeError, TypeError):
        return False


class Rules:
    """The last state of each member, also of a crashed one, and the history that the invariants need."""

    def __init__(self, nodes: Iterable[NodeId], checks_logs: bool) -> None:
        self.states: Final = dict.fromkeys(nodes, State())
        self.majority: Final = len(self.states) // 2 + 1
        self.checks_logs: Final = checks_logs
        self.committed: Final = [Committed(Entry(0), 0, 0)]
        self._votes: Final[set[tuple[NodeId, int, NodeId | None]]] = set()  # Each member, term and voted_for so far.
        self._leaders: Final[dict[int, tuple[NodeId, State]]] = {}  # Each term's leader, with its last state as such.
        self._entries: Final[dict[tuple[Index, int], tuple[NodeId, Entry, int]]] = {}  # With the preceding term.
        self._forgetful: Final[dict[int, NodeId]] = {}  # For a term, a member that has lost it, or its vote in it.

    def restarted(self, n: NodeId, state: State) -> None:
        """Check that a majority still has each committed entry."""
        before, self.states[n] = self.states[n], state
        if (state.term, state.voted_for) != (before.term, before.voted_for):
            self._forgetful[before.term] = n
        for index, (entry, by, *_) in enumerate(self.committed):
            if len(holders := self.holders(index, entry)) < self.majority:
                raise Mistake(
                    f"n{by} has committed entry {index}, but n{n} has lost it in its crash. Now it is only on "
                    f"{names(holders)}, so a later leader may lack it.",
                    "A follower saves entries before it confirms them. A leader saves its own before it counts them.",
                    "Figure 2, persistent state",
                )

    def changed(self, n: NodeId, state: State) -> None:
        before, self.states[n] = self.states[n], state
        self._votes.add((n, state.term, state.voted_for))
        if state.term < before.term:
            what = f"n{n} goes back from term {before.term} to term {state.term}."
            raise Mistake(what, "A term only grows. A message from an earlier term is refused or ignored.", "§5.1")
        if state.role == before.role == "leader" and state.term > before.term:
            what = f"n{n}, the leader of term {before.term}, still has the role of a leader in term {state.term}."
            raise Mistake(what, "A member that adopts a higher term becomes a follower.", "§5.1")
        if state.role == "leader":
            self._check_election(n, state)
        if self.checks_logs:
            self._check_log(n, before, state)
            self._check_commits(n, before, state)
        if state.role == "leader":
            if state.term not in self._leaders:  # A leader's log only grows, so a check at its election is enough.
                self._check_leader_completeness(n, state)
            self._leaders[state.term] = (n, state)

    def holders(self, index: Index, entry: Entry) -> list[NodeId]:
        return [n for n, state in self.states.items() if state.has(index, entry)]

    def _voters(self, term: int, voted_for: NodeId | None) -> set[NodeId]:
        return {n for n in self.states if (n, term, voted_for) in self._votes}

    def _check_election(self, n: NodeId, state: State) -> None:
        if state.term == 0:
            rule = (
                "A candidate begins the next term. Only self.current_term counts, not an attribute such as self.term."
            )
            raise Mistake(f"n{n} has become the leader, but its current_term is still 0.", rule, "§5.2")
        first, _ = self._leaders.get(state.term, (n, state))
        both = f"n{first} and n{n} have both become the leader of term {state.term}."
        if first != n and state.term in self._forgetful:
            raise Mistake(
                f"{both} n{self._forgetful[state.term]} has forgotten its part in this election.",
                "A member saves its term and its vote before it sends a message that depends on them. That includes "
                "a candidate's vote for itself.",
                "Figure 2, persistent state",
            )
        counting = "A candidate needs the votes of more than half of all members, each given in its present term."
        if first != n:
            of_first, of_second = (names(self._voters(state.term, leader)) for leader in (first, n))
            raise Mistake(
                f"{both} In this term, voted_for has been {first} at {of_first}, and {n} at {of_second}.",
                "A member votes for at most one candidate in a term: each vote sets voted_for, and only a higher term "
                f"clears it. {counting}",
                "§5.2",
            )
        # A member that votes only when it adopts a term needs no voted_for.
        voters = {n} | self._voters(state.term, n) | self._voters(state.term, None)
        if len(voters) < self.majority:
            raise Mistake(
                f"n{n} leads term {state.term}, but only {names(voters)} can have voted for it in this term.",
                f"{counting} A reply may be late, or arrive twice. Each election counts from zero. A vote sets "
                "voted_for.",
                "§5.2",
            )

    def _check_log(self, n: NodeId, before: State, state: State) -> None:
        kept = common_length(before.log, state.log)
        leader, of_leader = self._leaders.get(state.term, (0, State()))
        if kept <= before.last and of_leader.has(kept, before.log[kept]):
            raise Mistake(
                f"n{n} removes entry {kept}, although n{leader}, the leader of its term, has this entry.",
                "A follower removes entries only from the first conflict on: the same index with another term. An "
                "AppendEntries may be late, and end before entries that the follower has already confirmed. A leader "
                "never removes entries.",
                "§5.3, Figure 2",
            )
        for index in range(kept, len(state.log)):
            entry = state.log[index]
            actual = (entry, state.log[index - 1].term)
            other, *expected = self._entries.setdefault((index, entry.term), (n, *actual))
            is_from_leader = other == self._leaders.get(entry.term, (n if state.role == "leader" else 0,))[0]
            if tuple(expected) != actual or not is_from_leader:
                raise Mistake(
                    f"n{n} stores an entry of term {entry.term} at index {index}, but up to there its log differs from "
                    "that of this term's leader.",
                    "A follower accepts entries only if it has an entry with prev_log_term at prev_log_index. It "
                    "stores them from prev_log_index + 1 on, in place of those that conflict, and none twice. Only a "
                    "leader creates entries, with its current term.",
                    "§5.3, Log Matching",
                )

    def _check_commits(self, n: NodeId, before: State, state: State) -> None:
        rule = (
            f"Either a follower has confirmed too much, or the leader has miscounted. {HONEST_CONFIRMATION} "
            "A leader commits an entry when a majority has confirmed it in this term: match_index begins at 0 after "
            "each election, and grows only by what a reply confirms. A reply from an earlier term is ignored."
            if state.role == "leader"
            else "A follower commits up to leader_commit, but only after it has accepted the message and replaced each "
            "entry that conflicts with it, and only up to prev_log_index + len(entries). Its later entries may differ "
            "from the leader's. A heartbeat without entries needs the same checks."
        )
        if state.commit > state.last:
            what = f"n{n} sets commit_index to {state.commit}, but its log ends at {state.last}."
            raise Mistake(what, rule, "§5.3, Figure 2")
        checked = min(before.commit + 1, common_length(before.log, state.log))
        for index in range(checked, state.commit + 1):
            entry = state.log[index]
            if index == len(self.committed):
                if len(holders := self.holders(index, entry)) < self.majority:
                    what = f"n{n} commits entry {index} of term {entry.term}, which is only on {names(holders)}."
                    raise Mistake(what, rule, "§5.3, Figure 2")
                self.committed.append(Committed(entry, n, state.term))
            elif entry != (first := self.committed[index]).entry:
                raise Mistake(
                    f"n{n} commits entry {index} of term {entry.term}, but n{first.by} has committed another one "
                    f"there, of term {first.entry.term}.",
                    rule,
                    "§5.3, State Machine Safety",
                )

    def _check_leader_completeness(self, n: NodeId, state: State) -> None:
        for index, (entry, by, in_term) in enumerate(self.committed):
            if in_term >= state.term or state.has(index, entry):
                continue
            raise Mistake(
                f"n{n} leads term {state.term} without entry {index}, which n{by} has committed in term {in_term}.",
                "A member votes only for a candidate whose log is at least as up to date as its own. The log with "
                "the later last term is more up to date. Only if these terms are equal, the longer log is.",
                "§5.4.1",
            )
