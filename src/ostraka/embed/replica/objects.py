"""The replicated objects of one member: an `Application` that executes calls, and stores the objects in the table.

The table has a checkpoint of all objects, and a journal of the calls since then. A start restores the checkpoint, and
repeats the calls. A checkpoint is written when the journal is several times as large as the last checkpoint, so its
cost per call is constant. It also replaces the objects with restored ones, whose sets may have another order. So all
members must write it after the same log entry, and only a new command version may change the rule
(`_is_checkpoint_due`). If an object can't be stored, no checkpoint is written, and the journal keeps its state.

A member that doesn't run the active code (`database.objects.code`) has no objects in memory, and only adds to its
journal. If it starts with the active code again, it writes the checkpoints that it has missed. A member that
can't decode a call does the same, until it gets a checkpoint from another one.

If a method raises, the object is restored from its last saved state, and the calls since then are repeated. So the
state is a function of the log alone, if the methods are deterministic. If they are not, the replies of the members
differ. The row `w` has a checksum of all replies, so a comparison of the members' rows finds that
(`server.tasks.corruption_check`).

The other rows depend on the versions of the classes, which differ during an upgrade. So their keys begin with a zero
byte, which excludes them from comparisons. Where members may lie, digests must include them. So once there is an active
code, a member only prepares a checkpoint, and the database stores it when enough members have sent the same.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from types import MethodType
from typing import Annotated, Any, Final, Union
from weakref import WeakSet
from zlib import crc32

import msgspec

from ostraka.database.call_journal import CHECKSUM, ENVELOPE, PLAIN_CALLS, SAVE
from ostraka.database.call_journal import EXACT as EXACT
from ostraka.database.commands import Fingerprint
from ostraka.database.digest import TrackedTable
from ostraka.database.features import Feature
from ostraka.database.objects.choice import version_of
from ostraka.database.objects.code import Codes, member_ids
from ostraka.database.objects.methods import UnknownMethods, signatures_in
from ostraka.embed.classes.definition import Definition, Failed, Replies, encode, failure_of
from ostraka.embed.classes.fingerprint import digest_of
from ostraka.embed.replica.checkpoints import (
    NO_POSITION,
    Checkpoint,
    Header,
    PendingCheckpoint,
    Stop,
    StopRows,
    with_foreign_fields,
)
from ostraka.embed.replica.envelopes import Envelope, Unfit, adapted_calls, unpack
from ostraka.embed.replica.instance import ReplicatedObject as ReplicatedObject
from ostraka.embed.replica.results import KeptResults, LocalResults, Results
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.replica.witness import Witness, contradicts_sessions
from ostraka.embed.state.snapshots import Snapshot
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.model.ids import Index
from ostraka.model.shapes import SCALARS

CHECKPOINT_BYTES: Final = 256 << 10  # Minimum size of the journal at which a checkpoint is written.
ROW_BYTES: Final = 256 << 10  # Maximum size of a row of a checkpoint.

LONG_JOURNAL_RATIO: Final = 8  # The size of a long journal, relative to the checkpoint.
LONG_JOURNAL_BYTES: Final = 16 << 20  # Maximum size of a long journal. A start repeats its calls in about 0.1 s.
LONG_JOURNAL_ENTRIES: Final = 1_000  # Maximum log entries in a long journal. A checkpoint deletes a row for each.
CONFIRMED_JOURNAL_FACTOR: Final = 4  # A checkpoint that travels through the log costs more, so it is this much rarer.

TRIAL_BYTES: Final = 256 << 10  # After a start, objects are stored for a trial after each entry, up to this total size.
MIN_TRIAL_BYTES: Final = 1 << 10  # Each trial counts as at least this size.

MAX_UNSTORED_BYTES: Final = 64 << 20  # From this size of the journal on, calls are refused if a checkpoint fails.
MAX_REPEATED_CALLS: Final = 16  # When failures have repeated more calls in total, the object's state is saved.

MALFORMED: Final = msgspec.DecodeError, UnicodeDecodeError, RecursionError
# After a checkpoint that could not be written, this row has the size of the journal for the next attempt.
_POSTPONED: Final = b"p"
_NO_CALLS: Final = Annotated[list[None], msgspec.Meta(max_length=0)]

decode_replies: Final = msgspec.msgpack.Decoder(Replies[msgspec.Raw]).decode

log = logging.getLogger("ostraka.server")


def code_of(definitions: Sequence[Definition]) -> str:
    """The name of a program's code; "" if it has no objects."""
    return digest_of(sorted((each.name, each.fingerprint) for each in definitions)) if definitions else ""


def fingerprint_of(definitions: Sequence[Definition], code: str) -> Fingerprint:
    """`code`: the user's name for this version, if any."""
    methods = digest_of(sorted((one.key, *one.parameters) for each in definitions for one in each.methods.values()))
    if code:
        # Each name is a part of its own. As values of one part, three names would make a setting.
        return Fingerprint(code, {f"code {code}": ""}, methods)
    parts = {f"{each.name}:{part}": digest for each in definitions for part, digest in each.parts.items()}
    return Fingerprint(code_of(definitions), parts, methods)


def parts_of(checkpoint: bytes) -> list[bytes]:
    return [checkpoint[start : start + ROW_BYTES] for start in range(0, len(checkpoint), ROW_BYTES)]


def _refusal(reason: str) -> Failed:
    return msgspec.structs.replace(failure_of(TypeError(reason)), type="")


class ReplicatedObjects:
    """All replicated objects of a member. Implements `model.machine.Application`."""

    def __init__(
        self,
        definitions: Sequence[Definition],
        table: TrackedTable,
        byzantine: bool,
        checkpoint_bytes: int = CHECKPOINT_BYTES,
        code: str = "",
        replays: bool = False,
        witness: Witness | None = None,
    ) -> None:
        """Restore the objects. Raises NewerFormat if a newer version of a class has written them.

        `code`: replaces the fingerprints. `replays`: execute the journal of any code, and leave the table unchanged.
        """
        self.fingerprint: Final = fingerprint_of(definitions, code)
        self.codes: Final = Codes(table, byzantine)
        self._rows: Final = self.codes.rows
        self._given_code: Final = code
        self._definitions: Final = definitions
        self._replays: Final = replays
        self._trusts_envelopes: Final = replays or not byzantine  # A faulty member's envelope must stop nobody.
        self._witness: Final = witness
        self._checkpoint_bytes: Final = checkpoint_bytes
        self._byzantine: Final = byzantine
        self._may_be_exact: Final = Feature.EXACT_OBJECTS.works_with(byzantine)
        self._journal_ratio: Final = 1 if byzantine else 2  # The size of a full journal, relative to the checkpoint.
        self._compared: Final = table
        self._by_key: Final = {method.key: method for each in definitions for method in each.methods.values()}
        self.signatures: Final = {key: len(each.types) for key, each in self._by_key.items()}
        self.stops: Final = StopRows(table.table, byzantine)
        methods = [(each.name, method) for each in definitions for method in each.methods.values()]
        self._methods: Final = {method.call_type: (name, method) for name, method in methods}
        if Feature.TYPED_CALLS.works_with(byzantine):
            self._methods.update((method.corrected_call_type, (name, method)) for name, method in methods)
        self._reads: Final = {kind for kind, (_, method) in self._methods.items() if method.reads}
        self.awaited: Final[WeakSet[LocalResults]] = WeakSet()  # One for each open request of this member's program.
        self._decode_calls: Final[Callable[[bytes], list[Any]]] = msgspec.msgpack.Decoder(
            list[Union[tuple(self._methods)]] if methods else _NO_CALLS  # type: ignore[misc]  # noqa: UP007
        ).decode
        self._executed: list[bytes] = []  # The calls of the present log entry.
        self.has_other_outcome = False  # True if repeated calls had another outcome at first.
        self.load()

    def load(self) -> None:
        self._load()
        for request in self._executed:  # The journal gets them only at the end of their entry.
            if request.startswith(ENVELOPE):
                self._execute_envelope(request)
        if self._witness is None or not self.executes or self._replays or self._executed or not self._journal_keys:
            return
        if not self._active_code and self._witness.is_blank:
            self._check_earlier_release()
        self._witness.note(self._journal_keys[-1], self._journal_checksum)

    def _load(self) -> None:
        active = self.codes.active()
        self._active_code = "" if active is None else active.code.name
        self._settings = () if active is None else active.code.settings
        self.code = version_of(self.fingerprint, self._settings).name
        self.executes = active is None or self.code == self._active_code or self._replays
        self._needs_confirmation = self._byzantine and active is not None
        self.pending: PendingCheckpoint | None = None
        self.failure: OstrakaError | None = None  # The reason why this member has stopped executing calls.
        self.depends_on_stop = False  # True if this code can't get the objects from checkpoint and journal alone.
        self._postponed = 0 if self._needs_confirmation else int.from_bytes(self._rows.get(_POSTPONED) or b"", "big")
        self._stored_checksum = int.from_bytes(self._compared.get(CHECKSUM) or b"", "big")
        self.checksum = self._stored_checksum if active is None else active.first_checksum  # Of all replies.
        self._load_checkpoint()
        self._journal: list[bytes] = []  # The executed lists of calls since the last checkpoint.
        self._journal_keys: list[bytes] = []  # The keys of the journal's rows.
        self.journal_size = 0
        self._journal_checksum = 0  # Of the replies since the last checkpoint.
        self._last_replies: list[bytes] = []  # The replies to the last repeated row, if it has no envelopes.
        self.unsaved_requests = 0  # The number of envelopes in the journal.
        self._repeat_journal()
        self.refusal = ""  # The reason why this member proposes no more calls.
        self._limit_journal()

    def _repeat_journal(self) -> None:
        rows = list(self._rows.journal())
        for key, row in rows[self._repeat_until_stop(rows) :]:
            requests = self._repeat(key, row)
            self._ask_witness(key)
            may_have_missed = self._active_code and self.executes and requests[-1].startswith((ENVELOPE, SAVE))
            is_due = self._is_checkpoint_due(Feature.OBJECT_DEPLOYS.version, requests)
            if may_have_missed and is_due and not (self._replays or self._byzantine):
                self._write_checkpoint(is_exact=True)
        if self.failure is not None and (self._replays or not self._active_code):
            raise self.failure

    def _load_checkpoint(self) -> None:
        checkpoint = Checkpoint.decode(self._rows.checkpoint())
        self.checkpoint_size = self._trial_bytes = checkpoint.size()
        header = checkpoint.header if self._active_code else None
        self.checkpoint_code = header.code if header else ""  # The code that has written it, if that is known.
        self.kept = KeptResults(header.results if header else ())
        if header is not None:
            self.checksum = header.checksum
        try:
            self._take_objects(checkpoint)
        except (NewerFormat, ConfigurationError) as error:
            if not self._settings:  # Otherwise only members with other settings may have tried the checkpoint.
                raise
            self._stop_executing(error)

    def _take_objects(self, checkpoint: Checkpoint) -> None:
        self.objects = self._objects_in(checkpoint) if self.executes else {}
        # Objects that this program does not have.
        self._others = {name: each for name, each in checkpoint.snapshots.items() if name not in self.objects}

    def _objects_in(self, checkpoint: Checkpoint) -> dict[str, ReplicatedObject]:
        snapshots = checkpoint.snapshots_for(self._definitions, self.code, self._byzantine, self._witness)
        states = zip(self._definitions, snapshots, strict=True)
        return {each.name: ReplicatedObject(each, saved) for each, saved in states}

    def _repeat(self, key: bytes, row: bytes) -> list[bytes]:
        """Execute a row of the journal again, and return its requests."""
        self.journal_size += len(row)
        self._journal_keys.append(key)
        self.kept.trim()
        self._last_replies = []
        requests = msgspec.msgpack.decode(row, type=list[bytes])
        for request in requests:
            if request.startswith(ENVELOPE):
                self._execute_envelope(request)
            elif request != SAVE and self.executes:
                try:
                    self._last_replies.append(encode(self._execute(request)))
                    self._journal_checksum = crc32(self._last_replies[-1], self._journal_checksum)
                except UnknownMethods as error:
                    self._stop_executing(error)
        if self._needs_confirmation and self.executes and SAVE in requests:
            self._prepare_checkpoint()
        return requests

    def _stop_executing(self, error: OstrakaError) -> None:
        if self._active_code:
            log.warning("this member passes calls of replicated objects to the others, since %s", error)
        self.failure = error
        self.executes = False
        self.objects = {}
        self.pending = None

    def _repeat_until_stop(self, rows: list[tuple[bytes, bytes]]) -> int:
        """Reach the state of the last clean stop, whatever this code does with its calls. Returns `Stop.rows`, or 0."""
        stop = self.stops.last()
        stored = self.stops.checkpoint() if self.executes else b""
        if not stored or stop.rows_checksum != self._rows_checksum(stop.rows):
            return 0
        key = b""
        for key, row in rows[: stop.rows]:
            self._repeat(key, row)
        checkpoint = Checkpoint.decode(stored)
        assert checkpoint.header is not None, "`exported` writes one"
        is_alone = len(member_ids(self._compared.table)) <= 1
        # Only a header tells which attributes and fields are new.
        needs_header = (
            is_alone and self.checkpoint_size and not self.checkpoint_code and checkpoint.header.code != self.code
        )
        saved = checkpoint.snapshots
        if checkpoint.header.code != self.code and not self._active_code:
            saved = self._with_foreign_fields(saved)
        # Otherwise the repeated state is preferred, since its sets have the same order as on the other members.
        if not needs_header and self._has_reached(stop, saved):
            self._ask_witness(key)
            return stop.rows
        if not is_alone:  # Code with other effects must not run beside the earlier one.
            self._ask_witness(key)
        self.executes = self.depends_on_stop = True
        self.failure = self.pending = None
        self._take_objects(checkpoint)
        self._journal.clear()
        self._journal_checksum = stop.journal_checksum
        if stop.position != NO_POSITION:
            self.checksum = stop.checksum
            self.kept = KeptResults(checkpoint.header.results)
        return stop.rows

    def _with_foreign_fields(self, saved: dict[str, Snapshot]) -> dict[str, Snapshot]:
        """The states at another code's stop. The repeated calls have skipped the fields that this code lacks."""
        own = [each for each in self._definitions if each.name in saved]
        return {each.name: with_foreign_fields(each, saved[each.name], self._byzantine, self._witness) for each in own}

    def _has_reached(self, stop: Stop, saved: dict[str, Snapshot]) -> bool:
        if not self.executes or self._journal_checksum != stop.journal_checksum:
            return False
        return all(each.agrees_with(saved[name]) for name, each in self.objects.items() if name in saved)

    def _rows_checksum(self, journal_rows: int) -> int:
        checksum = crc32(self._rows.checkpoint())
        for _, row in islice(self._rows.journal(), journal_rows):
            checksum = crc32(row, checksum)
        return checksum

    def _check_earlier_release(self) -> None:
        """Releases before 0.6.0 have not recorded their code, but some of its replies.

        Other replies are no reason for a refusal: an unchanged method may return the date, or the id of its process.
        """
        if self.depends_on_stop:
            return
        differs = not self.checkpoint_size and self._journal_checksum != self._stored_checksum
        key = self._journal_keys[-1][1:]
        if differs or contradicts_sessions(self._compared.table, key, self._last_replies):
            self._note_other_outcome()

    def _ask_witness(self, key: bytes) -> None:
        """Check the outcome of the journal up to this row. Raises ConfigurationError."""
        witness = self._witness
        if witness and self.executes and key and not witness.check(key, self._journal_checksum, self._values()):
            self._note_other_outcome()

    def _note_other_outcome(self) -> None:
        log.warning("calls of replicated objects were repeated with another outcome: has a class or a setting changed?")
        self.has_other_outcome = True

    def save_at_stop(self, runs: tuple[int, ...], position: int) -> None:
        """Leave the objects for the next code. The arguments are those of `Stop`."""
        rows = len(self._journal_keys)
        if not self.executes or not (rows or self.checkpoint_size or self._active_code):
            return
        if self._witness is not None and rows:
            self._witness.note_stop(self._journal_keys[-1], self._journal_checksum, self._values())
        stored = self.exported() if self.is_unsaved else b""
        stop = Stop(
            runs,
            position,
            self.checksum,
            stored is None,
            rows,
            self._rows_checksum(rows),
            self._journal_checksum,
            self._active_code,
        )
        self.stops.write(stop, parts_of(stored or b""))

    def _values(self) -> dict[str, Any]:
        return {name: each.value for name, each in self.objects.items()}

    @property
    def has_one_code(self) -> bool:
        """False if each member executes the calls with its own code, or with its own settings."""
        return bool(self._active_code) and not self._settings

    @property
    def is_unsaved(self) -> bool:
        """True if only the active code can get the objects from the table. It may also have converted them."""
        return self.unsaved_requests > 0 or not self._active_code or self.checkpoint_code != self._active_code

    @property
    def is_postponed(self) -> bool:
        """True if the last checkpoint has failed, since an object can't be stored."""
        return self._postponed > 0

    @property
    def has_plain_calls(self) -> bool:
        """True if the objects are older than typed calls: see `PLAIN_CALLS`."""
        return self._compared.get(PLAIN_CALLS) is not None

    def execute(self, calls: bytes) -> bytes:
        if not self._executed:  # Not within an entry, whose callers get their results at its end.
            self.kept.trim()
        replies = b""
        if self._active_code and calls.startswith(ENVELOPE):
            self._execute_envelope(calls)
        elif calls != SAVE:
            replies = self._answer(calls, calls, ())
        self._executed.append(calls)
        return replies

    def _execute_envelope(self, packed: bytes) -> None:
        self.unsaved_requests += 1
        if not self.executes:
            return
        try:
            envelope = unpack(packed)
        except MALFORMED:  # Only a faulty member sends it, and all others skip it.
            return
        try:
            results = self._results_of(packed, envelope)
        except UnknownMethods as error:
            if self._trusts_envelopes:
                self._stop_executing(error)
            return
        if self._byzantine:
            results.calls = envelope.digest()
        self.kept.keep(envelope.client, envelope.number, envelope.acked, results)

    def _results_of(self, packed: bytes, envelope: Envelope) -> Results:
        if envelope.code == self.code and not envelope.is_remote:
            with suppress(UnknownMethods):  # Its parameters may only need to be adapted.
                return Results(self._answer(envelope.calls, envelope.calls, ()))
        results = Results()
        results.replies = self._answer(packed, envelope.calls, () if self.has_plain_calls else (results,))
        return results

    def _answer(self, request: bytes, calls: bytes, copies: Sequence[Results]) -> bytes:
        """Execute a request, which is these calls or their envelope."""
        awaited = [each for each in self.awaited if each.calls == calls]
        replies = encode(self._execute(request, [*awaited, *copies]))
        for each in awaited:
            each.end_execution(replies)
        self.checksum = crc32(replies, self.checksum)
        self._journal_checksum = crc32(replies, self._journal_checksum)
        return replies

    def read(self, envelope: Envelope) -> Results:
        """Execute the reads of another process."""
        calls, results = adapted_calls(envelope, self._by_key), Results()
        replies: Replies[Any] = Replies([None] * len(calls), {})
        for position, call in enumerate(calls):
            if type(call) is Unfit:
                replies.failures[position] = _refusal(call.reason)
                continue
            name, method = self._methods[type(call)]
            if not method.reads:
                replies.failures[position] = _refusal(f"{method.key} is not a read in the cluster's active code")
                continue
            try:
                result = method.function(self.objects[name].value, *call.arguments)
                replies.results[position] = encoded = msgspec.Raw(encode(method.encode_result(result)))
            except BaseException as error:
                if is_from_signal(error):
                    raise
                replies.failures[position] = failure_of(error)
                results.add_error(position, method, error)
            else:
                if not self.has_plain_calls:
                    results.add(position, method, result, encoded)
        results.replies = encode(replies)
        return results

    def can_decode(self, envelope: Envelope) -> bool:
        return Unfit not in map(type, adapted_calls(envelope, self._by_key))

    def _decode(self, encoded: bytes) -> list[Any]:
        if self._active_code and encoded.startswith(ENVELOPE):
            envelope = unpack(encoded)
            adapted = adapted_calls(envelope, self._by_key)
            for call in adapted:
                # Others have executed this call, so it must not be refused. For example, a time zone is missing here.
                if type(call) is Unfit and envelope.code == self._active_code and self._trusts_envelopes:
                    raise msgspec.DecodeError(call.reason)
            return self._without_reads(adapted)
        calls = encoded.removeprefix(EXACT) if self._may_be_exact or self._active_code else encoded
        try:
            return self._without_reads(self._decode_calls(calls))
        except RecursionError:  # Older programs send any depth that their stack can encode, which may be too deep here.
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(2 * limit)
            try:
                return self._without_reads(self._decode_calls(calls))
            finally:
                sys.setrecursionlimit(limit)

    def _without_reads(self, calls: list[Any]) -> list[Any]:
        """A read's result may depend on its process. In the journal, it would prevent all of PBFT's checkpoints."""
        if not self._needs_confirmation or self._reads.isdisjoint(map(type, calls)):
            return calls
        unfit = Unfit("this method is a read in the cluster's active code")
        return [unfit if type(each) in self._reads else each for each in calls]

    def _execute(self, encoded: bytes, awaited: Sequence[LocalResults | Results] = ()) -> Replies[Any]:
        try:
            calls = self._decode(encoded)
        except BaseException as error:
            # Decoding runs the user's `__post_init__`, on arguments that a faulty member may have chosen.
            is_bad_argument = self._byzantine and not (isinstance(error, MemoryError) or is_from_signal(error))
            if not (is_bad_argument or isinstance(error, MALFORMED)):
                raise
            unknown = UnknownMethods(
                "another program of this cluster has called a method that this one does not have, or with other "
                f"arguments ({error}): start the same program as there. Before you remove a method, end its calls, and "
                "stop each member cleanly; nothing was changed"
            )
            unknown.signatures = signatures_in(encoded).difference(self.signatures.items())
            raise unknown from error
        self._journal.append(encoded)
        is_exact = encoded.startswith(EXACT)
        results: list[Any] = []
        failures: dict[int, Failed] = {}
        unchanged: list[Any] = []  # The calls, decoded again after a failure: methods may change their arguments.
        kind: Any = None
        for call in calls:
            if type(call) is not kind:
                if type(call) is Unfit:
                    failures[len(results)] = _refusal(call.reason)
                    results.append(None)
                    continue
                kind = type(call)
                name, method = self._methods[kind]
                target = self.objects[name]
                execute, encode_result = MethodType(method.function, target.value), method.encode_result
            try:
                result = execute(*call.arguments)
                results.append(None if result is None else encode_result(result, is_exact))
            except BaseException as error:
                if isinstance(error, MemoryError) or is_from_signal(error):
                    raise  # Other replicas may not get this error. So this one ends, and repeats the call later.
                if method.needs_rollback(error):
                    unchanged = self._roll_back(target, unchanged or self._decode(encoded), len(results), is_exact)
                else:
                    target.refused.add((len(self._journal) - 1, len(results)))
                failures[len(results)] = failure_of(error, is_exact)
                results.append(None)
                kind = None  # The object was replaced.
            else:
                if awaited and type(result) not in SCALARS:
                    for each in awaited:
                        each.add(len(results) - 1, method, result, results[-1])
        return Replies(results, failures)

    def _roll_back(self, target: ReplicatedObject, present: list[Any], failed: int, is_exact: bool) -> list[Any]:
        """See `_undo`. Returns `present` if the next failure can use it, too."""
        self._undo(target, present, failed)
        is_due = not is_exact or target.repeated > MAX_REPEATED_CALLS
        if is_due and (stored := target.stored(is_exact)) is not None:
            target.continue_with(stored, (len(self._journal) - 1, failed + 1))
            return present
        target.failed.add((len(self._journal) - 1, failed))
        return []  # The next failure repeats the same calls.

    def _undo(self, target: ReplicatedObject, present: list[Any], failed: int) -> None:
        """Restore the state of an object before a failed call: its position in the `present` list of calls."""
        target.value = target.definition.restore(target.saved)
        number, start = target.saved_at
        while number < len(self._journal):
            is_present = number == len(self._journal) - 1
            calls = present if is_present else self._decode(self._journal[number])
            target.repeated += len(calls)
            for position, call in enumerate(calls[start : failed if is_present else None], start):
                if type(call) is Unfit or (number, position) in target.failed:
                    continue
                name, method = self._methods[type(call)]
                if (number, position) in target.refused:  # If its mark was wrong, its changes must stay.
                    with suppress(Exception):
                        method.function(target.value, *call.arguments)
                elif name == target.definition.name:
                    method.function(target.value, *call.arguments)
            number, start = number + 1, 0

    def end_entry(self, index: Index, version: int) -> None:
        has_replies = self.checksum != self._stored_checksum or (self._executed and not self._active_code)
        if self.executes and has_replies and not self._needs_confirmation:
            self._stored_checksum = self.checksum
            self._compared.put(CHECKSUM, self.checksum.to_bytes(4, "big"))
        if not self._executed:
            return
        requests, self._executed = self._executed, []
        key, row = self._rows.append(index, requests)
        self._journal_keys.append(key)
        self.journal_size += len(row)
        if not self.executes:
            return
        if self._needs_confirmation and SAVE in requests:
            self._prepare_checkpoint()
            self._limit_journal()
        self._ask_witness(key)
        if self._witness is not None:
            self._witness.note(key, self._journal_checksum)
        is_exact = bool(self._active_code) or Feature.EXACT_OBJECTS.is_on(version, self._byzantine)
        if not self._needs_confirmation and self._is_checkpoint_due(version, requests):
            self._write_checkpoint(is_exact)
            self._limit_journal()
        elif self.refusal:  # A call that was on its way may have removed the cause.
            self._limit_journal()
        elif self._trial_bytes < TRIAL_BYTES:  # Small programs write no checkpoint, and must see their mistakes, too.
            for each in self.objects.values():
                stored = each.stored(is_exact)
                self._trial_bytes += max(len(row), len(stored[0].state) if stored else 0, MIN_TRIAL_BYTES)

    def _limit_journal(self) -> None:
        """Set `refusal` if a checkpoint has failed with a full journal, and would fail again."""
        self.refusal = ""
        for each in self.objects.values() if self._postponed >= 2 * MAX_UNSTORED_BYTES else ():
            if each.stored(is_exact=True) is None:
                self.refusal = (
                    f"{each.mistake}, and the journal of calls is full: mend the class, for example with __getstate__, "
                    "and start the members again; nothing was done"
                )

    @property
    def wants_checkpoint(self) -> bool:
        """True if the journal is full, and this member can't shorten it alone."""
        return self._needs_confirmation and self._is_checkpoint_due(Feature.OBJECT_DEPLOYS.version, [])

    def _is_checkpoint_due(self, version: int, last_requests: list[bytes]) -> bool:
        if SAVE in last_requests:
            return True
        if self.depends_on_stop and not (self._active_code or self._byzantine or self._postponed):
            return True  # The upgrade may be taken back, and earlier releases don't know the rows of a stop.
        full = max(self._checkpoint_bytes, self._journal_ratio * self.checkpoint_size)
        may_be_long = self._active_code or Feature.LONG_JOURNALS.is_on(version, self._byzantine)
        if may_be_long and len(self._journal_keys) < LONG_JOURNAL_ENTRIES:
            full = max(full, min(LONG_JOURNAL_RATIO * self.checkpoint_size, LONG_JOURNAL_BYTES))
        if self._needs_confirmation:
            full *= CONFIRMED_JOURNAL_FACTOR
        return self.journal_size >= max(full, self._postponed)

    def _write_checkpoint(self, is_exact: bool) -> None:
        checkpoint = self._continue_from_checkpoint(is_exact)
        if checkpoint is None:
            return
        if not self._active_code:
            checkpoint.header = None
        for key in self._journal_keys:
            self._rows.delete(key)
        self._rows.replace_checkpoint(parts_of(checkpoint.encode()))
        self._shorten(len(self._journal_keys), self.journal_size, self.unsaved_requests, checkpoint.size())

    def _prepare_checkpoint(self) -> None:
        self.pending = None
        if (checkpoint := self._continue_from_checkpoint(is_exact=True)) is not None:
            self.kept = self.kept.continued()
            covered = len(self._journal_keys), self.journal_size, self.unsaved_requests
            self.pending = PendingCheckpoint(checkpoint.encode(), checkpoint.size(), *covered)

    def note_checkpoint(self) -> None:
        own, self.pending = self.pending, None
        if own is not None and own.encoded == self._rows.checkpoint():
            self._shorten(own.journal_rows, own.journal_size, own.requests, own.size)
            return
        if own is not None:
            log.error("this member had other objects than the others, and takes theirs: are all methods deterministic?")
        self.load()

    def _continue_from_checkpoint(self, is_exact: bool) -> Checkpoint | None:
        """Store the objects, and replace them by restored ones, as a start does. None: one can't be stored."""
        stored = {name: found for name, each in self.objects.items() if (found := each.stored(is_exact)) is not None}
        if len(stored) < len(self.objects):
            self._postpone(2 * self.journal_size)
            return None
        if self._postponed:
            self._postpone(0)
        for name, each in self.objects.items():
            each.continue_with(stored[name], (0, 0))
        self._journal.clear()
        self._journal_checksum = 0
        return self._checkpoint_of({name: each.saved for name, each in self.objects.items()})

    def _shorten(self, rows: int, size: int, requests: int, checkpoint_size: int) -> None:
        """Forget the beginning of the journal, which a stored checkpoint has replaced."""
        del self._journal_keys[:rows]
        self.journal_size -= size
        self.unsaved_requests -= requests
        self.checkpoint_size = checkpoint_size
        self.checkpoint_code = self._active_code
        self.depends_on_stop = False
        self.stops.delete()

    def _postpone(self, size: int) -> None:
        self._postponed = size
        if self._needs_confirmation:
            return  # A start finds it again when it repeats the journal.
        if size:
            self._rows.put(_POSTPONED, size.to_bytes(8, "big"))
        else:
            self._rows.delete(_POSTPONED)

    def _checkpoint_of(self, snapshots: dict[str, Snapshot]) -> Checkpoint:
        attributes = {each.name: each.initial_attributes for each in self._definitions}
        layouts = {name: each.definition.layout(each.value, snapshots[name]) for name, each in self.objects.items()}
        header = Header(self.code, self.checksum, attributes, self.kept.newest(), layouts)
        for each in self._definitions:
            header.methods[each.name] = list(each.methods)
            header.unchanged[each.name] = each.unchanged_attributes(snapshots[each.name])
        return Checkpoint(self._others | snapshots, header)

    # Changes of the code.

    def exported(self) -> bytes | None:
        """A checkpoint of the present objects, which stay as they are. None: see `mistakes`."""
        stored = {name: found[0] for name, each in self.objects.items() if (found := each.stored(is_exact=True))}
        return self._checkpoint_of(stored).encode() if len(stored) == len(self.objects) else None

    def mistakes(self) -> str:
        """The reasons why objects could not be stored."""
        return "; ".join(each.mistake for each in self.objects.values() if each.mistake)

    def try_loading(self, checkpoint: bytes) -> None:
        """Raise what loading this checkpoint would raise."""
        self._objects_in(Checkpoint.decode(checkpoint))

    def replayed(self, accepts_changes: bool = False) -> ReplicatedObjects:
        """The objects after this code has executed the journal of another one. Raises what that raises."""
        if accepts_changes and self._witness is not None:
            self._witness.accept_changes()
        return ReplicatedObjects(
            self._definitions,
            self._compared,
            self._byzantine,
            code=self._given_code,
            replays=True,
            witness=self._witness,
        )
