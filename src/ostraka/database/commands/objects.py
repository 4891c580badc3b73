"""The commands that call replicated objects, and change their code."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands.base import Command, Reply, Unsigned

PROGRAM: Final = "\0program"  # Stands for the user in the calls of a member's own program.


class Calls(Command, frozen=True, tag=60):
    """Call methods of replicated objects: see `model.machine.Application`. Only members propose this command."""

    payload: bytes


class CallsDone(Reply, frozen=True, tag=60):
    """The result of `Calls`."""

    payload: bytes


class CallObjects(Command, frozen=True, tag=62):
    """Add calls to the journal. It replaces `Calls`. Its reply has no results, since not every member executes them."""

    payload: bytes
    code: str  # The code of the proposing member. The very first call may make it the active one.
    user: str = PROGRAM
    auth_revision: Unsigned = 0
    key: bytes = b""  # The key that the user must be allowed to read and write. Empty for a member's own program.


class AnnounceCode(Command, frozen=True, tag=63):
    """Record the code that a member runs: see `database.object_code`."""

    member: Unsigned
    code: str  # Empty: its program has no objects.
    run: Unsigned  # A random number for this start of the member.
    stopped_runs: tuple[Unsigned, ...] = ()  # Earlier runs that have stopped cleanly,
    stopped_at: Unsigned = 0  # and the position up to which they have executed the journal.
    objection: str = ""  # The reason why this code can't store the objects, or can't load them.
    needs_state: bool = False  # True if it can't execute its journal, and wants a checkpoint instead.
    is_unstorable: bool = False  # True if it has executed the journal, and can't store the objects.


class AnnounceMethods(Command, frozen=True, tag=69):
    """Record the methods that a member has, with the numbers of their parameters: see `database.object_methods`."""

    member: Unsigned
    methods: dict[str, Unsigned]


class CompareObjects(Command, frozen=True, tag=71):
    """Let the members report the checksums of their objects after this entry: see `embed.comparison`."""

    member: Unsigned


class ReportObjects(Command, frozen=True, tag=72):
    """The answer to `CompareObjects` at this log index: a checksum for each attribute."""

    member: Unsigned
    index: Unsigned
    checksums: dict[str, Unsigned]


class OfferObjects(Command, frozen=True, tag=64):
    """One part of a checkpoint, for the next code."""

    change: Unsigned
    position: Unsigned
    digest: bytes  # Of all parts.
    number: Unsigned
    is_last: bool
    part: bytes


class AdoptObjects(Command, frozen=True, tag=65):
    """Continue with the next code, which has loaded the offered checkpoint for a trial."""

    change: Unsigned


class SaveObjects(Command, frozen=True, tag=66):
    """Let the members that execute calls write a checkpoint."""


class AskObjects(Command, frozen=True, tag=67):
    """Ask the members with the active code for the results of a session's request, or of reads."""

    nonce: Unsigned
    client: Unsigned
    number: Unsigned
    reads: bytes


class AnswerObjects(Command, frozen=True, tag=68):
    """The answer to `AskObjects`. Empty: the results are not kept."""

    nonce: Unsigned
    results: bytes
