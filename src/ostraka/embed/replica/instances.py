"""The user's objects in memory: calls of their methods, and the rollback of calls that fail.

If a method raises, its object is restored from its last saved state, and the calls since then are repeated. So the
state is a function of the log alone, if the methods are deterministic.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from decimal import localcontext
from types import MethodType
from typing import Any, Final

import msgspec

from ostraka.database.call_journal import EXACT
from ostraka.embed.classes.definition import Failed, Replies, encode, failure_of
from ostraka.embed.classes.program import Program
from ostraka.embed.replica.decoding import CallDecoder
from ostraka.embed.replica.envelopes import Envelope, Unfit, adapted_calls
from ostraka.embed.replica.instance import ReplicatedObject
from ostraka.embed.replica.mode import Mode
from ostraka.embed.replica.results import LocalResults, Results
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.state.snapshots import Snapshot
from ostraka.values.shapes import SCALARS

MAX_REPEATED_CALLS: Final = 16  # When failures have repeated more calls in total, the object's state is saved.


def _refusal(reason: str) -> Failed:
    return msgspec.structs.replace(failure_of(TypeError(reason)), type="")


class Instances:
    """The objects, with the requests that they have executed since the last checkpoint."""

    def __init__(self, program: Program, mode: Mode, objects: dict[str, ReplicatedObject]) -> None:
        self.objects: Final = objects
        self._program: Final = program
        self._decoder: Final = CallDecoder(program, mode)
        self._executed: Final[list[bytes]] = []

    def values(self) -> dict[str, Any]:
        return {name: obj.value for name, obj in self.objects.items()}

    def checksums(self) -> dict[str, int] | None:
        """`ReplicatedObject.checksums` of all objects. None: one can't be stored."""
        combined: dict[str, int] = {}
        for obj in self.objects.values():
            if (checksums := obj.checksums()) is None:
                return None
            combined |= checksums
        return combined

    def stored(self, is_exact: bool) -> dict[str, tuple[Snapshot, Any]] | None:
        """`ReplicatedObject.stored` of each object. None: one can't be stored."""
        stored = {name: state for name, obj in self.objects.items() if (state := obj.stored(is_exact)) is not None}
        return stored if len(stored) == len(self.objects) else None

    def continue_with(self, stored: dict[str, tuple[Snapshot, Any]]) -> None:
        """Replace the objects by restored ones, as a start does."""
        for name, obj in self.objects.items():
            obj.continue_with(stored[name], (0, 0))
        self._executed.clear()

    def execute(self, encoded: bytes, awaited: Sequence[LocalResults | Results] = ()) -> Replies[Any]:
        """Execute the calls of a request. `awaited` get copies of the results. Raises UnknownMethods."""
        with localcontext(self._program.decimal_context):
            return self._execute(encoded, awaited)

    def _execute(self, encoded: bytes, awaited: Sequence[LocalResults | Results]) -> Replies[Any]:
        calls = self._decoder.decode_new(encoded)
        self._executed.append(encoded)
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
                name, method = self._program.targets[kind]
                target = self.objects[name]
                execute, encode_result = MethodType(method.function, target.value), method.encode_result
            try:
                result = execute(*call.arguments)
                results.append(None if result is None else encode_result(result, is_exact))
            except BaseException as error:
                if isinstance(error, MemoryError) or is_from_signal(error):
                    raise  # Other replicas may not get this error. So this one ends, and repeats the call later.
                if method.needs_rollback(error):
                    unchanged = self._roll_back(
                        target, unchanged or self._decoder.decode(encoded), len(results), is_exact
                    )
                else:
                    target.refused.add((len(self._executed) - 1, len(results)))
                failures[len(results)] = failure_of(error, is_exact)
                results.append(None)
                kind = None  # The object was replaced.
            else:
                if awaited and type(result) not in SCALARS:
                    for waiter in awaited:
                        waiter.add(len(results) - 1, method, result, results[-1])
        return Replies(results, failures)

    def _roll_back(self, target: ReplicatedObject, current: list[Any], failed: int, is_exact: bool) -> list[Any]:
        """See `_undo`. Returns `current` if the next failure can use it, too."""
        is_undone = self._try_undo(target, current, failed)
        is_due = not (is_undone and is_exact) or target.repeated > MAX_REPEATED_CALLS
        if is_due and (stored := target.stored(is_exact)) is not None:
            target.continue_with(stored, (len(self._executed) - 1, failed + 1))
            return current
        target.failed.add((len(self._executed) - 1, failed))
        return []  # The next failure repeats the same calls.

    def _try_undo(self, target: ReplicatedObject, current: list[Any], failed: int) -> bool:
        """False if the class refuses its own past, as after a deadline. Then the object stays as it is.

        Stopping would take the keys down on all members at once, and skipping a call would lose its answered effect.
        """
        value = target.value
        try:
            self._undo(target, current, failed)
        except BaseException as error:
            if isinstance(error, MemoryError) or is_from_signal(error):
                raise
            target.value = value
            target.rollback_error = type(error).__name__
            return False
        return True

    def _undo(self, target: ReplicatedObject, current: list[Any], failed: int) -> None:
        """Restore the state of an object before a failed call: its position in the `current` list of calls."""
        target.value = target.definition.restore(target.saved)
        number, start = target.saved_at
        while number < len(self._executed):
            is_current = number == len(self._executed) - 1
            calls = current if is_current else self._decoder.decode(self._executed[number])
            target.repeated += len(calls)
            for position, call in enumerate(calls[start : failed if is_current else None], start):
                if type(call) is Unfit or (number, position) in target.failed:
                    continue
                name, method = self._program.targets[type(call)]
                if (number, position) in target.refused:  # If its mark was wrong, its changes must stay.
                    with suppress(Exception):
                        method.function(target.value, *call.arguments)
                elif name == target.definition.name:
                    method.function(target.value, *call.arguments)
            number, start = number + 1, 0

    def read(self, envelope: Envelope, is_plain: bool) -> Results:
        """Execute the reads of another process. `is_plain`: see `PLAIN_CALLS`."""
        calls, results = adapted_calls(envelope, self._program.by_key), Results()
        replies: Replies[Any] = Replies([None] * len(calls), {})
        for position, call in enumerate(calls):
            if type(call) is Unfit:
                replies.failures[position] = _refusal(call.reason)
                continue
            name, method = self._program.targets[type(call)]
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
                if not is_plain:
                    results.add(position, method, result, encoded)
        results.replies = encode(replies)
        return results
