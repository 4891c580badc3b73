"""Decoding of requests from the log, into calls of this program's methods."""

from __future__ import annotations

import sys
from typing import Any, Final

import msgspec

from ostraka.database.call_journal import ENVELOPE, EXACT
from ostraka.database.features import Feature
from ostraka.database.objects.methods import UnknownMethods, signatures_in
from ostraka.embed.classes.program import Program
from ostraka.embed.replica.envelopes import Unfit, adapted_calls, unpack
from ostraka.embed.replica.mode import Mode, Rules
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.state.error_texts import without_values

MALFORMED: Final = msgspec.DecodeError, UnicodeDecodeError, RecursionError


class CallDecoder:
    """Returns each call as a `Method.call_type`, or as `Unfit`."""

    def __init__(self, program: Program, mode: Mode) -> None:
        self._program: Final = program
        self._mode: Final = mode
        self._may_be_exact: Final = Feature.EXACT_OBJECTS.works_with(mode.byzantine)

    def decode_new(self, encoded: bytes) -> list[Any]:
        """Decode a request for the first time. Raises UnknownMethods."""
        try:
            return self.decode(encoded)
        except BaseException as error:
            # Decoding runs the user's `__post_init__`, which may read the clock, or get a faulty member's arguments.
            can_continue = self._mode.byzantine or bool(self._mode.active_code)
            is_bad_argument = can_continue and not (isinstance(error, MemoryError) or is_from_signal(error))
            if not (is_bad_argument or isinstance(error, MALFORMED)):
                raise
            signatures = signatures_in(encoded).difference(self._program.signatures.items())
            reason = ", ".join(sorted(ascii(key) for key, _ in signatures)) or without_values(error)
            unknown = UnknownMethods(
                "another program of this cluster has called a method that this one does not have, or with other "
                f"arguments ({reason}): start the same program as there. Before you remove a method, end its calls, "
                "and stop each member cleanly; nothing was changed"
            )
            unknown.signatures = signatures
            raise unknown from None

    def decode(self, encoded: bytes) -> list[Any]:
        if self._mode.active_code and encoded.startswith(ENVELOPE):
            envelope = unpack(encoded)
            adapted = adapted_calls(envelope, self._program.by_key)
            for call in adapted:
                # Others have executed this call, so it must not be refused. For example, a time zone is missing here.
                if type(call) is Unfit and envelope.code == self._mode.active_code and self._mode.trusts_envelopes:
                    raise msgspec.DecodeError(call.reason)
            return self._without_reads(adapted)
        calls = encoded.removeprefix(EXACT) if self._may_be_exact or self._mode.active_code else encoded
        try:
            return self._without_reads(self._program.decode_calls(calls))
        except RecursionError:  # Stored calls have any depth that their sender's stack could encode.
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(2 * limit)
            try:
                return self._without_reads(self._program.decode_calls(calls))
            finally:
                sys.setrecursionlimit(limit)

    def _without_reads(self, calls: list[Any]) -> list[Any]:
        """A read's result may depend on its process. In the journal, it would prevent all of PBFT's checkpoints."""
        if self._mode.rules is not Rules.CONFIRMED or self._program.reads.isdisjoint(map(type, calls)):
            return calls
        unfit = Unfit("this method is a read in the cluster's active code")
        return [unfit if type(call) in self._program.reads else call for call in calls]
