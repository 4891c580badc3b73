"""The instance of one replicated class on one member, with the state to which a failed call returns."""

from __future__ import annotations

from typing import Any, Final
from zlib import crc32

from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.state.error_texts import without_values
from ostraka.embed.state.snapshots import Snapshot
from ostraka.errors import ConfigurationError
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class ReplicatedObject:
    """One replicated object, with its last saved state."""

    def __init__(self, definition: Definition, saved: Snapshot) -> None:
        self.definition: Final = definition
        self.value: Any = definition.restore(saved)
        self.saved = saved
        self.saved_at = (0, 0)  # The list of calls, and the position in it, that follow the saved state.
        self.failed: Final[set[tuple[int, int]]] = set()  # The positions of the failed calls since then.
        self.refused: Final[set[tuple[int, int]]] = set()  # The same for those that needed no rollback.
        self.repeated = 0  # The number of calls that failures have decoded again since then.
        self.mistake = ""  # The last reason why the object could not be stored.
        self.rollback_error = ""  # The name of the last exception that has prevented a rollback.
        self.change = ""  # The error message, if storing changes the object or has changed it.

    def stored(self, is_exact: bool) -> tuple[Snapshot, Any] | None:
        """The encoded state, and an object that was restored from it. None: it can't be stored, which is logged."""
        try:
            saved = self.definition.snapshot(self.value, is_exact, None if self.change else self._report_change)
            return saved, self.definition.restore(saved)
        except MemoryError:
            raise
        except Exception as error:  # noqa: BLE001 - this runs the user's `__getstate__` and `__setstate__`.
            is_first = not self.mistake
            self.mistake = without_values(error)
            if not isinstance(error, ConfigurationError):
                self.mistake = f"{type(error).__name__}: {self.mistake}"
            if is_first:
                self._report(self.mistake)
            return None

    def checksums(self) -> dict[str, int] | None:
        """The checksum of each attribute. None: the object can't be stored, which is logged elsewhere."""
        try:
            attributes = self.definition.encoded_attributes(self.value)
        except Exception as error:
            if is_from_signal(error):
                raise
            return None
        owner, version = self.definition.name, self.definition.version  # Different versions can't be compared.
        return {f"{owner}.{name} (version {version})": crc32(encoded) for name, encoded in attributes.items()}

    def agrees_with(self, saved: Snapshot) -> bool:
        """True if this object has the values of a stored state, except for attributes that only one code knows."""
        try:
            own = self.definition.encoded_attributes(self.value)
            stored = self.definition.encoded_attributes(self.definition.restore(saved))
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            return True  # This code can't use that state, so only the results of its calls can be compared.
        common = stored.keys() & {*own, *self.definition.initial_attributes}
        return all(own.get(name) == stored[name] for name in common)

    def _report_change(self, message: str) -> None:
        self.change = message
        self._report(message)

    def _report(self, message: str) -> None:
        log.error("the replicated object %s needs a correction: %s", self.definition.name, message)

    def continue_with(self, stored: tuple[Snapshot, Any], position: tuple[int, int]) -> None:
        """Continue with a result of `stored`, as after a restart."""
        (self.saved, self.value), self.saved_at = stored, position
        self.failed.clear()
        self.refused.clear()
        self.repeated = 0
