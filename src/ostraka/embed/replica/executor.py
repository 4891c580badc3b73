"""The execution of requests from the log: a member's role, the callers' results, and the checksums of all replies.

    PASSIVE --take_objects--> EXECUTING --fail--> FAILED --take_objects (of a clean stop)--> EXECUTING

A passive member also fails if it can't load the checkpoint. Each load begins with a new executor.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final
from weakref import WeakSet
from zlib import crc32

from ostraka.database.call_journal import PLAIN_CALLS
from ostraka.database.digest import TrackedTable
from ostraka.database.objects.methods import UnknownMethods
from ostraka.embed.classes.definition import encode
from ostraka.embed.classes.program import Program
from ostraka.embed.replica.checkpoints import (
    Checkpoint,
)
from ostraka.embed.replica.clean_stops import NO_POSITION, Stop
from ostraka.embed.replica.decoding import MALFORMED
from ostraka.embed.replica.envelopes import Envelope, Unfit, adapted_calls, unpack
from ostraka.embed.replica.instance import ReplicatedObject
from ostraka.embed.replica.instances import Instances
from ostraka.embed.replica.mode import Mode
from ostraka.embed.replica.outcome_record import OutcomeRecord
from ostraka.embed.replica.results import KeptResults, LocalResults, Results
from ostraka.embed.state.snapshots import Snapshot
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class Diverged(OstrakaError):
    """Most members agree on other objects than this one has."""


class Role(Enum):
    PASSIVE = auto()  # It has other code than the active one, and only adds to its journal.
    EXECUTING = auto()
    FAILED = auto()  # It can't decode a call, or has wrong objects. It acts as if passive until it gets a checkpoint.


class Executor:
    """Executes requests, if this member's role allows it."""

    def __init__(
        self,
        program: Program,
        mode: Mode,
        table: TrackedTable,
        awaited: WeakSet[LocalResults],
        outcome_record: OutcomeRecord | None,
    ) -> None:
        self._program: Final = program
        self._mode: Final = mode
        self._table: Final = table
        self._awaited: Final = awaited
        self._outcome_record: Final = outcome_record
        self.role = Role.PASSIVE
        self.failure: OstrakaError | None = None
        self.instances = Instances(program, mode, {})
        self.unused: dict[str, Snapshot] = {}  # Stored objects that this program does not have.
        self.kept = KeptResults()
        self.checksum = 0  # Of all replies.
        self.journal_checksum = 0  # Of the replies since the last checkpoint.
        self.has_other_outcome = False  # True if repeated calls had another outcome at first.
        self.verified_row = b""  # The repeated row after which the state had its recorded checksums.

    @property
    def executes(self) -> bool:
        return self.role is Role.EXECUTING

    @property
    def has_plain_calls(self) -> bool:
        """True if the objects are older than typed calls: see `PLAIN_CALLS`."""
        return self._table.get(PLAIN_CALLS) is not None

    # Changes of the role.

    def objects_in(self, checkpoint: Checkpoint) -> dict[str, ReplicatedObject]:
        """Restore the objects of a checkpoint. Raises ConfigurationError, NewerFormat, and the class's own errors."""
        definitions = self._program.definitions
        snapshots = checkpoint.snapshots_for(definitions, self._mode.code, self._mode.byzantine, self._outcome_record)
        return {
            definition.name: ReplicatedObject(definition, saved)
            for definition, saved in zip(definitions, snapshots, strict=True)
        }

    def take_objects(self, checkpoint: Checkpoint) -> None:
        assert self._mode.may_execute, "only the active code executes calls"
        objects = self.objects_in(checkpoint)
        self.instances = Instances(self._program, self._mode, objects)
        self.unused = {name: snapshot for name, snapshot in checkpoint.snapshots.items() if name not in objects}
        self.role = Role.EXECUTING
        self.failure = None

    def start_from(self, checkpoint: Checkpoint, checksum: int, kept: KeptResults) -> None:
        """Begin at the stored checkpoint. A member without the active code stays passive."""
        assert self.role is Role.PASSIVE, "the executor is new"
        self.checksum = checksum
        self.kept = kept
        if not self._mode.may_execute:
            return
        try:
            self.take_objects(checkpoint)
        except (NewerFormat, ConfigurationError) as error:
            # Code becomes active only after members have loaded the state with it. But with excluded parts, this member
            # may differ from those that have tried. It then keeps running, and passes its calls to them.
            if not self._mode.excluded:
                raise
            self.fail(error)

    def continue_from_stop(self, stop: Stop, checkpoint: Checkpoint) -> None:
        """Replace the outcome of the repeated calls by the one that a clean stop has saved."""
        assert checkpoint.header is not None, "`exported` writes one"
        self.take_objects(checkpoint)
        self.journal_checksum = stop.journal_checksum
        if stop.position != NO_POSITION:
            self.checksum = stop.checksum
            self.kept = KeptResults(checkpoint.header.results)

    def fail(self, error: OstrakaError) -> None:
        assert self.role is not Role.FAILED, "a failed member executes nothing"
        if self._mode.active_code:
            log.warning("this member passes calls of replicated objects to the others, since %s", error)
        self.instances = Instances(self._program, self._mode, {})
        self.role = Role.FAILED
        self.failure = error

    # Requests.

    def execute_envelope(self, packed: bytes) -> None:
        """Execute a request, and keep its results for the caller."""
        if not self.executes:
            return
        try:
            envelope = unpack(packed)
        except MALFORMED:  # Only a faulty member sends it, and all others skip it.
            return
        try:
            results = self._results_of(packed, envelope)
        except UnknownMethods as error:
            if self._mode.trusts_envelopes:
                self.fail(error)
            return
        if self._mode.byzantine:
            results.calls = envelope.digest()
        self.kept.keep(envelope.client, envelope.number, envelope.acked, results)

    def _results_of(self, packed: bytes, envelope: Envelope) -> Results:
        if envelope.code == self._mode.code and not envelope.is_remote:
            with suppress(UnknownMethods):  # Its parameters may only need to be adapted.
                return Results(self.answer(envelope.calls, envelope.calls, ()))
        results = Results()
        results.replies = self.answer(packed, envelope.calls, () if self.has_plain_calls else (results,))
        return results

    def answer(self, request: bytes, calls: bytes, copies: Sequence[Results]) -> bytes:
        """Execute a request, which is these calls or their envelope."""
        awaited = [waiter for waiter in self._awaited if waiter.calls == calls]
        replies = encode(self.instances.execute(request, [*awaited, *copies]))
        for waiter in awaited:
            waiter.end_execution(replies)
        self.checksum = crc32(replies, self.checksum)
        self.journal_checksum = crc32(replies, self.journal_checksum)
        return replies

    def read(self, envelope: Envelope) -> Results:
        assert self.executes, "other members ask through the log"
        return self.instances.read(envelope, self.has_plain_calls)

    def can_decode(self, envelope: Envelope) -> bool:
        return Unfit not in map(type, adapted_calls(envelope, self._program.by_key))

    def repeat_bare(self, calls: bytes) -> bytes:
        """Repeat calls from before the first active code. `checksum` has their replies. Raises UnknownMethods."""
        replies = encode(self.instances.execute(calls))
        self.journal_checksum = crc32(replies, self.journal_checksum)
        return replies

    # The outcome of repeated calls.

    def check_outcome(self, key: bytes) -> None:
        """Check the outcome of the journal up to this row. Raises ConfigurationError."""
        if self._outcome_record is None or not self.executes or not key:
            return
        total = self.checksum if self._mode.replays else None
        if not self._outcome_record.check(key, self.journal_checksum, total, self.instances.values()):
            self.note_other_outcome()
        if self._outcome_record.has_other_code and not self._mode.replays:
            return  # In an unfinished upgrade, an edited class may store the same state in another form.
        is_same = self._outcome_record.has_same_state(key, self.instances.checksums)
        if is_same:
            self.verified_row = key
        elif is_same is not None:
            self.note_other_outcome()

    def note_other_outcome(self) -> None:
        log.warning("calls of replicated objects were repeated with another outcome: has a class or a setting changed?")
        self.has_other_outcome = True
