"""The base class of the reader's Raft: the state of Figure 2, the handlers to fill in, and four actions."""

from __future__ import annotations

from typing import Any, Final, Protocol

import msgspec

from ostraka.model import events


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the log. `command` comes from `RaftMember.on_command`; None: the entry is a no-op."""

    term: int
    command: bytes | None = None

    def __repr__(self) -> str:
        """A command's bytes would fill a report, and say nothing to the reader."""
        command = f"<{len(self.command)} bytes>" if isinstance(self.command, bytes) else repr(self.command)
        return f"Entry({self.term!r}, {command})"


class Message(events.Message, frozen=True, tag=True):
    """The base class of messages. A subclass declares its fields with their types, as a dataclass does."""


class Actions(Protocol):
    """The engine that carries out the actions of a member."""

    def send(self, to: int, message: Message) -> None: ...
    def save(self) -> None: ...
    def reset_election_timer(self) -> None: ...
    def answer_read(self, read: Any) -> None: ...


class RaftMember:
    """One member of a Raft cluster. Its handlers are called one at a time, and never wait."""

    def __init__(self, own_id: int, peers: tuple[int, ...], actions: Actions) -> None:
        self.id: Final = own_id
        self.peers: Final = peers  # The ids of the other members.
        self.__actions: Final = actions  # No attribute of a subclass can collide with this name.

        # The persistent state. After a crash, it is that of the last `save`.
        self.current_term = 0
        self.voted_for: int | None = None
        self.log = [Entry(0)]  # Indexes begin at 1, as in the paper. The entry at 0 is a placeholder.

        # The volatile state.
        self.role = "follower"  # Or "candidate", or "leader".
        self.leader_id: int | None = None  # A follower's clients are forwarded to this member.
        self.commit_index = 0  # The entries up to here are applied, and their clients get their answers.

    # Handlers.

    def on_start(self) -> None:
        """Called first, also after a crash. The persistent state is already restored."""

    def on_election_timeout(self) -> None:
        """Called when the election timer of a follower or candidate runs out. The timer then begins again."""

    def on_heartbeat(self) -> None:
        """Called ten times a second while this member leads."""

    def on_message(self, sender: int, message: Any) -> None:
        """Called for each message. Messages may be lost, late, duplicated and out of order."""

    def on_command(self, command: bytes) -> None:
        """Called at the leader, once for each command of a client."""

    def on_read(self, read: Any) -> None:
        """Called at the leader when a client wants to read. If `answer_read` does not follow, the client asks again."""

    # Actions.

    def send(self, to: int, message: Message) -> None:
        """Send a message to a peer."""
        self.__actions.send(to, message)

    def save(self) -> None:
        """Write `current_term`, `voted_for` and `log` to disk. All that follows waits for it, also messages."""
        self.__actions.save()

    def reset_election_timer(self) -> None:
        """Let the election timer begin again, with a random timeout of one to two seconds."""
        self.__actions.reset_election_timer()

    def answer_read(self, read: Any) -> None:
        """Let a read from `on_read` proceed. It will see the entries up to the present `commit_index`."""
        self.__actions.answer_read(read)
