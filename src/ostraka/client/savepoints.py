"""Savepoints: a `transactional` function that joins a transaction, and then raises, leaves no writes in it.

Its reads still count, since its error may depend on them. Tasks may share the transaction, so a savepoint restores only
the keys that its own function has written. If another task has used one of them, no result would be right.

Evidence: tests/client/transactions/test_savepoints.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextvars import ContextVar
from typing import Any, Final

from ostraka.errors import NotExecuted


class Savepoint:
    """One call of a joined function. Its context is that of the call, and of the tasks that it starts."""

    def __init__(self, owner: object, has_threads: bool) -> None:
        self.owner: Final = owner
        # New threads don't inherit the context. So a write from another context may be the function's own.
        self.has_threads: Final = has_threads
        self.replaced: Final[dict[bytes, Any]] = {}  # For each written key, its earlier write; None: it had none.
        self.on_rollback: Final[list[Callable[[], None]]] = []
        self.is_shared = False  # Its writes can't be separated from those of others.
        self.has_failed = False


_entered: Final[ContextVar[tuple[Savepoint, ...]]] = ContextVar("savepoints", default=())


class Savepoints:
    """The savepoints of a transaction. It reports each write before making it, and each read of its own writes."""

    def __init__(self, writes: dict[bytes, Any]) -> None:
        self._writes: Final = writes
        self._id: Final = object()  # A connection may keep the context, and must not keep the writes.
        self._open: Final[list[Savepoint]] = []

    def current(self) -> list[Savepoint]:
        """The savepoints of the functions that have led to this call, even if they have ended."""
        return [savepoint for savepoint in _entered.get() if savepoint.owner is self._id]

    def begin(self, has_threads: bool) -> Savepoint:
        savepoint = Savepoint(self._id, has_threads)
        self._open.append(savepoint)
        _entered.set((*_entered.get(), savepoint))
        return savepoint

    def leave(self, savepoint: Savepoint) -> None:
        """Restore the caller's context."""
        _entered.set(tuple(other for other in _entered.get() if other is not savepoint))

    def release(self, savepoint: Savepoint) -> None:
        """Keep the writes. Enclosing savepoints have recorded them, too."""
        self._open.remove(savepoint)
        savepoint.replaced.clear()
        savepoint.on_rollback.clear()

    def roll_back(self, savepoint: Savepoint) -> None:
        """Discard the writes. If that is impossible, the savepoint stays open: see `has_failed_writes`."""
        if savepoint.is_shared:
            return
        for key, write in savepoint.replaced.items():
            if write is None:
                self._writes.pop(key, None)
            else:
                self._writes[key] = write
        for undo in savepoint.on_rollback:
            undo()
        self.release(savepoint)

    @property
    def has_failed_writes(self) -> bool:
        """True if the transaction may still have writes of a function that has raised."""
        return any(savepoint.has_failed for savepoint in self._open)

    def on_rollback(self, undo: Callable[[], None]) -> None:
        """Call a function if the writes of the calling code are discarded, perhaps several times."""
        for savepoint in self.current():
            if savepoint in self._open:
                savepoint.on_rollback.append(undo)

    def before_write(self, keys: Collection[bytes]) -> None:
        """Raises NotExecuted in a task that has outlived its failed function."""
        if not (self._open or _entered.get()):
            return
        current = self.current()
        if any(savepoint.has_failed for savepoint in current):
            raise NotExecuted("the transactional function that began this write has raised an error, which discards it")
        for savepoint in self._open.copy():
            if savepoint in current:
                for key in keys:
                    savepoint.replaced.setdefault(key, self._writes.get(key))
            elif savepoint.has_threads or any(key in savepoint.replaced for key in keys):
                savepoint.is_shared = True

    def before_read(self, keys: Collection[bytes]) -> None:
        for savepoint in self._open.copy():
            if savepoint not in _entered.get() and any(key in savepoint.replaced for key in keys):
                savepoint.is_shared = True
