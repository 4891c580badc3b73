"""Exact copies of the results of calls, since msgpack loses tuples, time zones and subclasses.

A reply can't say what was lost: it must be the same on all members, whose annotations and classes differ during an
upgrade. But the caller's member executes the call, too. So it compares the result with its decoded copy. Other callers
get `Results`, in which such values have the names of their types.
"""

from __future__ import annotations

import copy
import sys
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final

import msgspec

from ostraka.database.sessions import MAX_REPLIES
from ostraka.embed.classes.definition import Method, fits_future, is_declared
from ostraka.embed.replica.signals import is_from_signal
from ostraka.values.differences import differences, is_plainly_same, with_part
from ostraka.values.tagged import encode_tagged

MAX_KEPT_BYTES: Final = 32 << 20  # Maximum size of the unacknowledged results in memory.
MAX_STORED_BYTES: Final = 1 << 20  # The same in a checkpoint.
RESULTS_OVERHEAD_BYTES: Final = 400  # The memory for the results of a request, beside their encoded form.


def copy_of(method: Method, result: Any, encoded: Any, is_plain: bool, is_strict: bool = True) -> Any:
    """A copy of a result, through which its caller can't change the state.

    `is_plain`: parts without annotation stay as msgpack decodes them. So do parts that can't be copied.
    `is_strict`: see `differences`.
    """
    decoded = method.decode_result(encoded)
    if is_plainly_same(result, decoded):
        return decoded
    for difference in list(differences(result, decoded, method.result_types, (), is_strict)):
        if is_declared(difference) or not is_plain:
            with suppress(TypeError, copy.Error):
                if not any(differences(difference.before, part := copy.deepcopy(difference.before), difference.types)):
                    decoded = with_part(decoded, difference.path, part)
    return decoded


def unfitting(method: Method, error: object) -> TypeError:
    return TypeError(f"{method.full_name} was executed, but its result does not fit its annotation: {error}")


class LocalResults:
    """Copies of the results of one request, from this member's own execution. Scalars need none."""

    def __init__(self, calls: bytes, is_plain: bool = False) -> None:
        self.calls: Final = calls
        self._is_plain: Final = is_plain
        self._current: dict[int, Any] = {}  # A result or an exception, by the position of its call.
        self._by_replies: Final[dict[bytes, dict[int, Any]]] = {}  # Other requests may have the same calls.

    def add(self, position: int, method: Method, result: Any, encoded: Any) -> None:
        """Copy a result before the next call changes it. This must not fail the call, which others execute, too."""
        try:
            self._current[position] = copy_of(method, result, encoded, self._is_plain)
        except BaseException as error:
            if isinstance(error, MemoryError) or is_from_signal(error):
                raise
            self._current[position] = unfitting(method, error)

    def end_execution(self, replies: bytes) -> None:
        current, self._current = self._current, {}
        if current and (first := self._by_replies.setdefault(replies, current)) is not current:
            for position, result in current.items():
                if not isinstance(result, Exception) and any(differences(result, first.get(position), (Any,))):
                    first[position] = TypeError(
                        "the call was executed, but its result can't be told from that of an equal concurrent call: "
                        "return exactly the annotated classes, and times in UTC"
                    )

    def of(self, replies: bytes) -> dict[int, Any]:
        """The results that belong to these replies. There are none if a snapshot has replaced the execution."""
        return self._by_replies.get(replies, {}) if self._by_replies else {}


class Results(msgspec.Struct, array_like=True, gc=False):
    """The results of a request, also for a caller whose process has not executed it."""

    replies: bytes = b""
    tagged: dict[int, bytes] = {}  # By the call's position: a result that msgpack would change, or a read's error.
    calls: bytes = b""  # With PBFT, their hash: a faulty member can send other calls under any session's number.

    def add(self, position: int, method: Method, result: Any, encoded: Any) -> None:
        """See `LocalResults.add`. Without an exact copy, the caller decodes the reply by its annotation."""
        try:
            decoded = method.decode_result(encoded)
            for is_strict in (True, False):  # A subclass of dict can't be tagged, but the other parts can.
                if not any(differences(result, decoded, method.result_types, (), is_strict)):
                    break
                with suppress(TypeError):
                    exact = copy_of(method, result, encoded, False, is_strict)
                    self.tagged[position] = encode_tagged(exact, method.module)
                    break
        except BaseException as error:
            if isinstance(error, MemoryError) or is_from_signal(error):
                raise

    def add_error(self, position: int, method: Method, error: BaseException) -> None:
        """Add the exception of a read, so that each process gets what the member's own process gets."""
        kind = type(error)
        module = "" if kind.__module__ == method.module else kind.__module__
        with suppress(TypeError, ValueError):  # It holds more than data.
            self.tagged[position] = encode_tagged((module, kind.__qualname__, error.args, vars(error)), method.module)

    def size(self) -> int:
        return RESULTS_OVERHEAD_BYTES + len(self.replies) + sum(map(len, self.tagged.values()))


def rebuilt_error(method: Method, parts: Any) -> Exception | None:
    """The exception from `Results.add_error`. None: there is none, or this program has not loaded its class."""
    with suppress(Exception):
        module, name, arguments, attributes = parts
        kind = attrgetter(name)(sys.modules[module or method.module])
        if fits_future(kind):
            # The parameters of a user's `__init__` need not be the exception's `args`.
            error: Exception = kind(*arguments) if module == "builtins" else kind.__new__(kind)
            error.args = arguments
            vars(error).update(attributes)
            return error
    return None


decode_results: Final = msgspec.msgpack.Decoder(Results).decode


class KeptResults:
    """The results that callers have not acknowledged. A session only knows that its request was executed."""

    def __init__(self, stored: Iterable[tuple[int, int, Results]] = ()) -> None:
        self._by_client: Final[OrderedDict[int, dict[int, Results]]] = OrderedDict()  # The least recently used first.
        self._size = 0
        self._earlier: dict[int, dict[int, Results]] = {}  # See `continued`.
        for client, number, results in stored:
            self.keep(client, number, 0, results)

    def get(self, client: int, number: int) -> Results | None:
        return self._by_client.get(client, {}).get(number) or self._earlier.get(client, {}).get(number)

    def continued(self) -> KeptResults:
        """The results after a checkpoint. Their `newest` is the same as on a member that starts from it."""
        kept = KeptResults(self.newest())
        kept._earlier = self._by_client
        return kept

    def keep(self, client: int, number: int, acked: int, results: Results) -> None:
        kept = self._by_client.pop(client, {})
        for earlier in [earlier for earlier in kept if earlier <= acked or earlier == number]:
            self._size -= kept.pop(earlier).size()
        if len(kept) >= MAX_REPLIES:
            self._size -= kept.pop(min(kept)).size()
        kept[number] = results
        self._size += results.size()
        self._by_client[client] = kept

    def trim(self) -> None:
        while self._size > MAX_KEPT_BYTES:
            _, evicted = self._by_client.popitem(last=False)
            self._size -= sum(results.size() for results in evicted.values())

    def newest(self) -> list[tuple[int, int, Results]]:
        """The results for a checkpoint."""
        newest, bytes_left = [], MAX_STORED_BYTES
        for client, kept in reversed(self._by_client.items()):
            for number, results in reversed(kept.items()):
                if results.size() <= bytes_left:
                    bytes_left -= results.size()
                    newest.append((client, number, results))
            if bytes_left < 2 * RESULTS_OVERHEAD_BYTES:
                break
        return newest[::-1]
