"""Local copies of the results of calls, since msgpack loses tuples, time zones and subclasses.

A reply can't say what was lost: it must be the same on all members, whose annotations and classes differ during an
upgrade. But the caller's member executes the call, too. So it compares the result with its decoded copy.
"""

from __future__ import annotations

import copy
from contextlib import suppress
from typing import Any, Final

from ostraka.embed.definition import Method, is_declared
from ostraka.embed.signals import is_from_signal
from ostraka.model.differences import differences, is_plainly_same, with_part


def copy_of(method: Method, result: Any, encoded: Any, is_plain: bool) -> Any:
    """A copy of a result, through which its caller can't change the state.

    `is_plain`: parts without annotation stay as msgpack decodes them. So do parts that can't be copied.
    """
    decoded = method.decode_result(encoded)
    if is_plainly_same(result, decoded):
        return decoded
    for each in list(differences(result, decoded, method.result_types)):
        if is_declared(each) or not is_plain:
            with suppress(TypeError, copy.Error):
                if not any(differences(each.before, part := copy.deepcopy(each.before), each.types)):
                    decoded = with_part(decoded, each.path, part)
    return decoded


def unfitting(method: Method, error: object) -> TypeError:
    return TypeError(f"{method.full_name} was executed, but its result does not fit its annotation: {error}")


class LocalResults:
    """Copies of the results of one request, from this member's own execution. Scalars need none."""

    def __init__(self, calls: bytes, is_plain: bool = False) -> None:
        self.calls: Final = calls
        self._is_plain: Final = is_plain
        self._present: dict[int, Any] = {}  # A result or an exception, by the position of its call.
        self._by_replies: Final[dict[bytes, dict[int, Any]]] = {}  # Other requests may have the same calls.

    def add(self, position: int, method: Method, result: Any, encoded: Any) -> None:
        """Copy a result before the next call changes it. This must not fail the call, which others execute, too."""
        try:
            self._present[position] = copy_of(method, result, encoded, self._is_plain)
        except BaseException as error:
            if isinstance(error, MemoryError) or is_from_signal(error):
                raise
            self._present[position] = unfitting(method, error)

    def end_execution(self, replies: bytes) -> None:
        present, self._present = self._present, {}
        if present and (first := self._by_replies.setdefault(replies, present)) is not present:
            for position, result in present.items():
                if not isinstance(result, Exception) and any(differences(result, first.get(position), (Any,))):
                    first[position] = TypeError(
                        "the call was executed, but its result can't be told from that of an equal concurrent call: "
                        "return exactly the annotated classes, and times in UTC"
                    )

    def of(self, replies: bytes) -> dict[int, Any]:
        """The results that belong to these replies. There are none if a snapshot has replaced the execution."""
        return self._by_replies.get(replies, {}) if self._by_replies else {}
