"""A caller's position in the queue of a lock or election in a sharded keyspace.

This node may have no replica of the queue. So the caller reads the key before its own, and watches this key.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from ostraka.database.access.users import Caller
from ostraka.database.commands import Failure, Range, Txn
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import OstrakaError
from ostraka.model.machine import Change
from ostraka.server.rpc.calls import Rpc
from ostraka.server.services.locks.lock_queue import LockWaiter
from ostraka.server.services.sharding.commands import execute_for
from ostraka.server.services.sharding.watch import InnerWatch
from ostraka.translation.locks import SESSION_EXPIRED, predecessor_query


class ShardedWaiter(LockWaiter):
    """A waiter whose commands and reads go to the coordinator of its keyspace."""

    def __init__(self, rpc: Rpc, *arguments: Any) -> None:
        """`arguments`: those of `LockWaiter`."""
        super().__init__(*arguments)
        self.keyspace = rpc.keyspace.name
        self._rpc: Final = rpc
        self._watch: InnerWatch | None = None

    def check(self) -> None:
        self._stop_waiting()
        if not self.end_if_refused():
            last = predecessor_query(self.name, self.token)
            self._propose(Txn((), (last, Range(self.key, keys_only=True))), self._checked)

    def _checked(self, done: Any) -> None:
        """Take ownership if our key is the first in one snapshot."""
        if isinstance(done, Failure | OstrakaError):
            self._settle(done)
            return
        before, own = [response.kvs for response in done.responses]
        if not own or own[0].create_revision != self.token:
            self._settle(SESSION_EXPIRED)
        elif before:
            key = Interval(before[0].key, before[0].key + b"\0")
            self._watch = InnerWatch(
                self._rpc.keyspace.watch, self._rpc.call, key, done.revision, self.guarded(self._changed)
            )
        else:
            self.granted_revision = done.revision
            self._settle(None)

    def _changed(self, changes: Sequence[Change] | None) -> None:
        if changes is None or any(change.new is None for change in changes):
            self.check()

    def _check_applied_state(self) -> None:
        self.check()

    def _stop_waiting(self) -> None:
        if self._watch is not None:
            self._watch.close()
            self._watch = None

    def _execute(self, user: Caller | None, command: Any, then: Callable[[Any], None]) -> None:
        execute_for(self._rpc, user, command, then, None if user is None else self)
