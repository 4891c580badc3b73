"""The commands that call replicated objects, and change their code."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned

PROGRAM: Final = "\0program"  # Stands for the user in the calls of a member's own program.
LOGIC: Final = "!"  # Begins the hash of a part of a `Fingerprint` that is no configuration, such as a function.


class Calls(Command, frozen=True, tag=60):
    """Call methods of replicated objects: see `model.machine.Application`. Only members propose this command."""

    payload: bytes


class CallsDone(Reply, frozen=True, tag=60):
    """The result of `Calls`."""

    payload: bytes


class CallObjects(Command, frozen=True, tag=62):
    """Add calls to the journal. It replaces `Calls`. Its reply has no results, since not every member executes them."""

    payload: bytes
    user: str = PROGRAM
    auth_revision: Unsigned = 0
    key: bytes = b""  # The key that the user must be allowed to read and write. Empty for a member's own program.


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The code of a member's program."""

    name: str  # Empty: it has no objects.
    parts: dict[str, str] = {}  # A hash for each method, global and library that counts.
    methods: str = ""  # A hash of their names and parameters. Members must agree on the calls that they refuse.
    # The other fields need `Feature.VALUES_AS_CODE`.
    values: dict[str, str] = {}  # A hash for each loaded value: see `database.objects.values`.
    former_name: str = ""  # The name and the parts that the same program has without that feature.
    former_parts: dict[str, str] = {}
    agreed: tuple[tuple[str, str], ...] = ()  # The database sets it: see `agreed_values`.

    def former(self) -> Fingerprint:
        """The fingerprint that this program has in logs and rows before `Feature.VALUES_AS_CODE`."""
        return Fingerprint(self.former_name or self.name, self.former_parts or self.parts, self.methods)

    def swapped(self) -> Fingerprint:
        """Convert to the form in a proposal, or back. Version 15 applies only its first three fields.

        The proposer can't choose one form: after a crash, its table may not know that the upgrade has ended.
        """
        if not self.former_name:
            return self
        return Fingerprint(self.former_name, self.former_parts, self.methods, self.values, self.name, self.parts)


class AnnounceCode(Command, frozen=True, tag=63):
    """Record the code that a member runs: see `database.objects.code`."""

    member: Unsigned
    fingerprint: Fingerprint  # In a proposal, it is `swapped`.
    run: Unsigned  # A random number for this start of the member.
    stopped_runs: tuple[Unsigned, ...] = ()  # Earlier runs that have stopped cleanly,
    stopped_at: Unsigned = 0  # and the position up to which they have executed the journal.
    objection: str = ""  # The reason why this code can't store the objects, or can't load them.
    needs_state: bool = False  # True if it can't execute its journal, and wants a checkpoint instead.
    is_unstorable: bool = False  # True if it has executed the journal, and can't store the objects.
    is_leaving: bool = False  # True if it is about to stop.
    edited: tuple[str, ...] = ()  # The database sets it: see `database.objects.choice.edited_parts`.


class AnnounceMethods(Command, frozen=True, tag=69):
    """Record the methods that a member has, with the numbers of their parameters: see `database.objects.methods`."""

    member: Unsigned
    methods: dict[str, Unsigned]


class CompareObjects(Command, frozen=True, tag=71):
    """Let the members report the checksums of their objects after this entry: see `embed.deploying.comparison`."""

    member: Unsigned


class ReportObjects(Command, frozen=True, tag=72):
    """The response to `CompareObjects` at this log index: a checksum for each attribute."""

    member: Unsigned
    index: Unsigned
    checksums: dict[str, Unsigned]


class OfferObjects(Command, frozen=True, tag=64):
    """Offer a checkpoint: see `database.objects.transfer`. `step` and `position` are those of `ActiveCode`."""

    member: Unsigned
    step: Unsigned
    position: Unsigned
    hashes: tuple[bytes, ...]  # Of its parts. There are none if the objects can't be stored.
    outcome: bytes = b""  # A hash of only the states and replies, which other code can reproduce.


class SendObjects(Command, frozen=True, tag=73):
    """One part of an offered checkpoint."""

    member: Unsigned
    step: Unsigned
    part: bytes


class AdoptObjects(Command, frozen=True, tag=65):
    """Vote to continue with the next code, which has loaded the offered checkpoint for a trial."""

    member: Unsigned
    step: Unsigned


class SaveObjects(Command, frozen=True, tag=66):
    """Vote for a checkpoint."""

    member: Unsigned
    step: Unsigned


class AskObjects(Command, frozen=True, tag=67):
    """Ask the members with the active code for the results of a session's request, or of reads."""

    nonce: Unsigned
    client: Unsigned
    number: Unsigned
    reads: bytes


class AnswerObjects(Command, frozen=True, tag=68):
    """The response to `AskObjects`. Empty: the results are not kept."""

    member: Unsigned
    question: bytes  # Its hash, since a faulty member could use its nonce for another one.
    results: bytes
