"""The labels of the engines' messages in a picture."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.consensus.multipaxos import messages as paxos
from ostraka.consensus.pbft import messages as pbft
from ostraka.consensus.pbft.certificates import digest_of
from ostraka.consensus.raft import messages as raft
from ostraka.labs.picture.members import ballot_name, content_of
from ostraka.labs.picture.scenes import Label
from ostraka.model.ids import Index
from ostraka.model.requests import Entry
from ostraka.simulation.trace import Link


class Labels:
    """Labels the messages of one run, in the order in which they are sent."""

    def __init__(self, about_logs: bool) -> None:
        """`about_logs`: requests for votes and heartbeats show positions in the log, and not terms."""
        self._about_logs: Final = about_logs
        self._unanswered: Final[dict[Link, tuple[Index, str]]] = {}  # The last entries that were sent on each link.
        self._contents: Final[dict[bytes, str]] = {}  # PBFT's entries by their digests.

    def of(self, link: Link, message: object) -> Label | None:
        """None: no lab shows this message, such as the answer to a heartbeat."""
        name = type(message).__name__
        match message:
            case raft.PreVoteResponse() | raft.Vote():
                return Label(name, "yes" if message.granted else "no", message.granted)
            case raft.Append(entries=()):
                return Label("Heartbeat", f"commit {message.commit}" if self._about_logs else f"term {message.term}")
            case paxos.Accept(values=()):
                return Label("Heartbeat", f"chosen {message.chosen}")
            case raft.Appended(ok=False) | paxos.Nack():
                return Label(name, "no", False)
            case raft.Appended(match=index) | paxos.Accepted(last=index):
                back = (link[1], link[0])
                is_answer = back in self._unanswered and index >= self._unanswered[back][0]
                return Label(name, self._unanswered.pop(back)[1], True) if is_answer else None
            case _:
                detail = self._detail(link, message)
                return Label(name, detail) if detail else None

    def _detail(self, link: Link, message: object) -> str:
        match message:
            case raft.PreVoteRequest() | raft.RequestVote():
                return f"last {message.last.epoch}.{message.last.index}" if self._about_logs else f"term {message.term}"
            case raft.Append(entries=entries) | paxos.Accept(values=entries) if content := _contents(entries):
                self._unanswered[link] = (entries[-1].index, content)
                return content
            case paxos.Prepare():
                return ballot_name(message.ballot)
            case paxos.Promise():
                accepted = _contents([pvalue.value for pvalue in message.accepted])
                return ballot_name(message.ballot) + (accepted and f", has {accepted}")
            case pbft.PrePrepare():
                return self._contents.setdefault(digest_of(message.entry), content_of(message.entry))
            case pbft.Prepare() | pbft.Commit():
                return self._contents.get(message.digest, "")
            case pbft.ViewChange() | pbft.NewView():
                return f"view {message.view}"
            case _:
                return ""


def _contents(entries: Sequence[Entry]) -> str:
    """The contents of the last two entries, without a repetition."""
    return ", ".join(dict.fromkeys([content for entry in entries if (content := content_of(entry))][-2:]))
