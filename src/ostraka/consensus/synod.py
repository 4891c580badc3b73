"""Single-decree Paxos: several acceptors choose one value. A test can explore all its possible runs.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.
Words:    a ballot is the paper's proposal number.
Departs:  the messages form a set that only grows, as in Lamport's TLA+ specification: each message may arrive at any
          time, any number of times, or never. So an acceptor is a function of its state and one message.
Evidence: tests/consensus/test_synod.py explores every run of three acceptors and a few ballots.

`consensus.multipaxos` extends this protocol to many values, disks, clocks and membership changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from ostraka.consensus.quorum import Quorum

Acceptor = str
Value = str
Ballot = int
"""A proposal number. Each belongs to one proposer, which proposes at most one value under it. -1 is lower than all."""


class Vote(NamedTuple):
    """The value that an acceptor has accepted under the highest ballot."""

    ballot: Ballot
    value: Value | None


NO_VOTE = Vote(-1, None)


class Prepare(NamedTuple):
    """Phase 1a: "a request for a promise never again to accept a proposal numbered less than `ballot`"."""

    ballot: Ballot


class Promise(NamedTuple):
    """Phase 1b: a promise, with the acceptor's vote under its highest ballot."""

    acceptor: Acceptor
    ballot: Ballot
    vote: Vote


class Accept(NamedTuple):
    """Phase 2a: the proposal of a value."""

    ballot: Ballot
    value: Value


class Accepted(NamedTuple):
    """Phase 2b: an acceptance. Learners count these messages."""

    acceptor: Acceptor
    ballot: Ballot
    value: Value


class Memory(NamedTuple):
    """The durable state of an acceptor. (§2.5)"""

    promised: Ballot = -1
    vote: Vote = NO_VOTE


# Acceptors: P1a, "an acceptor can accept a proposal numbered n iff it has not responded to a prepare request … > n".


def on_prepare(acceptor: Acceptor, memory: Memory, request: Prepare) -> tuple[Memory, Promise] | None:
    """Promise a ballot higher than the last promised one, and report the accepted value. (§2.2, phase 1b)"""
    if request.ballot <= memory.promised:
        return None
    return memory._replace(promised=request.ballot), Promise(acceptor, request.ballot, memory.vote)


def on_accept(acceptor: Acceptor, memory: Memory, request: Accept) -> tuple[Memory, Accepted] | None:
    """Accept, unless a higher ballot was promised. (§2.2, phase 2b)"""
    if request.ballot < memory.promised:
        return None
    return Memory(request.ballot, Vote(request.ballot, request.value)), Accepted(
        acceptor, request.ballot, request.value
    )


# Proposers: P2c, "either no acceptor in S has accepted … or v is the value of the highest-numbered proposal …".


def value_to_propose(promises: Iterable[Promise], quorum: Quorum, requested: Value) -> Value | None:
    """The value to propose after these promises. None: no quorum has promised yet. (§2.2, phase 2a)"""
    told = list(promises)
    if not quorum({promise.acceptor for promise in told}):  # type: ignore[misc]  # The ids are names here.
        return None
    highest = max((promise.vote for promise in told), key=lambda vote: vote.ballot)
    return requested if highest.value is None else highest.value


# Learners.


def chosen(accepted: Iterable[Accepted], quorum: Quorum) -> set[Value]:
    """The values that a quorum has accepted under one ballot: never more than one. (§2.3)"""
    by_ballot: dict[tuple[Ballot, Value], set[Acceptor]] = {}
    for acceptance in accepted:
        by_ballot.setdefault((acceptance.ballot, acceptance.value), set()).add(acceptance.acceptor)
    return {value for (_, value), acceptors in by_ballot.items() if quorum(acceptors)}  # type: ignore[arg-type]
