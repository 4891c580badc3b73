"""Check that a Raft node remembers the promises in its messages after a crash.

This also proves that every Save was durable before the Send that depends on it. (Raft, Figure 2: "Updated on stable
storage before responding to RPCs")
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ostraka.consensus.raft.messages import (
    Append,
    Appended,
    PreVoteRequest,
    PreVoteResponse,
    RaftMessage,
    RequestVote,
    Term,
    Vote,
)
from ostraka.model.ids import Index, NodeId
from ostraka.simulation.oracles.frames import decode_message

_decode = msgspec.msgpack.Decoder(RaftMessage).decode


class PersistenceCheck:
    """The terms, votes and saved entries that the members of one group have reported in their messages."""

    def __init__(self) -> None:
        self.term: Final[dict[NodeId, Term]] = {}
        self.vote: Final[dict[tuple[NodeId, Term], NodeId]] = {}
        # The last index that each node has reported as saved in each term.
        self.match: Final[dict[NodeId, dict[Term, Index]]] = {}
        self.commit: Final[dict[NodeId, Index]] = {}

    def sent(self, node: NodeId, to: NodeId, frame: bytes) -> Any:
        """Record the promises in a frame that a node sends. Returns the message in the frame; None for other frames."""
        message = decode_message(frame, _decode)
        if message is None or isinstance(message, PreVoteRequest | PreVoteResponse):
            return message  # Messages of a pre-vote contain no promise.
        if message.term > self.term.get(node, 0):
            self.term[node] = message.term
        if isinstance(message, RequestVote):
            self._check_vote(node, message.term, node)
        elif isinstance(message, Vote) and message.granted:
            self._check_vote(node, message.term, to)
        elif isinstance(message, Appended) and message.ok:
            reported = self.match.setdefault(node, {})
            reported[message.term] = max(reported.get(message.term, 0), message.match)
        elif isinstance(message, Append):
            self.commit[node] = max(self.commit.get(node, 0), message.commit)
        return message

    def forget(self, node: NodeId) -> None:
        """Forget the promises of a node."""
        self.term.pop(node, None)
        self.match.pop(node, None)
        for key in [key for key in self.vote if key[0] == node]:
            del self.vote[key]

    def after_turn(self, node: NodeId, replica: Any) -> None:
        """Forget reported entries beyond the end of the log. A later leader may have truncated them."""
        self._truncate(node, replica.log.last.index)

    def began(self, node: NodeId, replica: Any) -> None:
        """Check that a restarted replica remembers all promises of its earlier processes. (Raft, Figure 2)"""
        term = self.term.get(node, 0)
        assert replica.term >= term, f"n{node} starts in term {replica.term}, but has sent messages in term {term}"
        voted = self.vote.get((node, replica.term))
        assert voted is None or replica.voted_for == voted, (
            f"n{node} has voted for n{voted} in term {replica.term}, but remembers {replica.voted_for}"
        )
        last = replica.log.last
        for reported_term, match in self.match.get(node, {}).items():
            # A later leader truncated the log in the turn in which the node crashed.
            truncated = last.epoch > reported_term
            assert truncated or last.index >= match or replica.recovery is not None, (
                f"n{node} starts with a log up to {last}, but has reported {match} as saved in term {reported_term}"
            )
        self._truncate(node, last.index)

    def _truncate(self, node: NodeId, last: Index) -> None:
        reported = self.match.get(node, {})
        for term, match in reported.items():
            reported[term] = min(match, last)

    def _check_vote(self, node: NodeId, term: Term, candidate: NodeId) -> None:
        """Check that a node votes for at most one candidate in a term. (Raft §5.2)"""
        first = self.vote.setdefault((node, term), candidate)
        assert first == candidate, f"n{node} votes for n{candidate} in term {term}, but has already voted for n{first}"
