"""The database of a simulated node: the production one, observed, and with commands that only the simulator has."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any, Final, Protocol

from ostraka.database.commands import COMMAND_VERSION, Done, encode
from ostraka.database.machine import Database, MakeApplication
from ostraka.model.ids import Index
from ostraka.model.machine import Outcome, Table
from ostraka.model.requests import Entry, Request

NEXT_VERSION: Final = COMMAND_VERSION + 1  # See `faults.upgrades`.
NEXT_VERSION_COMMAND: Final = b"\x91\xcc\xff"
"""An encoded command that only the next version knows. Its tag is 255."""

NEXT_VERSION_ROW: Final = b"z count"
DONE_REPLY: Final = encode(Done())
OWN_MACHINE_ROW: Final = b"z own"  # The table row with the state of a user's own state machine.


class SideMachine(Protocol):
    """A user's own state machine, which runs beside the database: see `OwnMachine`."""

    def knows(self, payload: bytes) -> bool: ...
    def execute(self, encoded_state: bytes | None, payload: bytes) -> tuple[bytes, bytes]: ...
    def decided(self, request: Request, reply: bytes) -> None: ...


class ObservedDatabase(Database):
    """The production database. It also reports each query and its reply to the oracle."""

    def __init__(
        self,
        table: Table,
        byzantine: bool,
        answered: Callable[[Any, Any], None],
        decided: Callable[[], Index],
        own: SideMachine | None,
        version: int,
        make_application: MakeApplication | None,
    ) -> None:
        """`decided`: the last entry that any node has executed. `own`: a user's state machine, beside the database."""
        self.version = version
        super().__init__(table, byzantine, make_application)
        self._answered: Final = answered
        self._decided: Final = decided
        self._own: Final = own

    def apply(self, entry: Entry, table: Table, awaited: Container[int] | None = None) -> Outcome:
        """The first node that executes an entry builds all its results, since the oracle checks them."""
        return super().apply(entry, table, awaited if entry.index <= self._decided() else None)

    def read(self, query: Any, table: Table) -> Any:
        result = super().read(query, table)
        self._answered(query, result)
        return result

    def _execute(self, payload: bytes) -> bytes:
        if self._own is not None and self._own.knows(payload):
            after, reply = self._own.execute(self._tracked.get(OWN_MACHINE_ROW), payload)
            self._tracked.put(OWN_MACHINE_ROW, after)
            return reply
        if payload == NEXT_VERSION_COMMAND and self.version == NEXT_VERSION:
            self._tracked.put(NEXT_VERSION_ROW, b"%d" % (int(self._tracked.get(NEXT_VERSION_ROW) or 0) + 1))
            return DONE_REPLY
        return super()._execute(payload)
