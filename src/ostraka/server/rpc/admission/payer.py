"""The link between a call and the work of a sharded keyspace's coordinator for it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.ids import Duration
from ostraka.node.sharding.step_runner import Payer
from ostraka.server.rpc.calls import PendingCall, Rpc
from ostraka.server.rpc.steps import Steps, Wait


class NoSlot(NotExecuted):
    """A long read has to wait at its gate. Its work ends, so that it holds no keys meanwhile."""


class CallPayer(Payer):
    """Charges a call's account, and gives its work turns. A read ends when its caller has gone."""

    def __init__(self, rpc: Rpc, query: object = None) -> None:
        """`query`: that of a read which can begin again after `NoSlot`."""
        super().__init__(not rpc.writes)
        self.timeout: PendingCall | None = None  # The request timeout of its call.
        self._rpc: Final = rpc
        self._query: Final = query
        self._is_waiting = False
        self._has_begun = False
        self._on_slot: Callable[..., None] | None = None

    def charge(self, began: int, applied: Duration) -> None:
        rpc = self._rpc
        rpc.cost += rpc.member.host.scheduler.finish(rpc.flow, began) + applied
        if applied:
            rpc.flow.account.charge(applied, rpc.stats.now())

    def take_turn(self, is_long: bool, resume: Callable[[Any, OstrakaError | None], None]) -> None:
        rpc = self._rpc
        scheduler = rpc.member.host.scheduler
        work = partial(self._resume, is_long, resume)
        if rpc.flow.account.cap and not self.only_reads:  # Other callers may wait for its locks.
            scheduler.run_uncapped(rpc.flow, work)
            return
        if self.only_reads and is_long and self.timeout is not None and self.timeout.stop_timeout():
            self.timeout.start_timeout(rpc.stats.now())  # Other callers or a cap may slow it, but it makes progress.
        scheduler.run(rpc.flow, work, rpc.cost)

    def wait_for_slot(self, lacks_memory: bool) -> Steps[None]:
        """Wait after `NoSlot` or `Overloaded`. If the gate refuses the call, this never returns."""
        if lacks_memory and not self._is_waiting:
            self._is_waiting = True
            self._rpc.member.gates.long_reads.wait_for_memory(self._rpc, self._slot_granted)
        if self._is_waiting:
            yield Wait(self._when_granted, has_timeout=False)

    def _resume(self, is_long: bool, resume: Callable[[Any, OstrakaError | None], None]) -> None:
        rpc, query = self._rpc, self._query
        gate = rpc.member.gates.long_reads
        if rpc.member.host.stopped:
            return
        if self.only_reads and rpc.call.over:
            resume(None, NotExecuted("the caller has gone"))
            return
        if query is not None and not self._is_waiting:
            if is_long:
                self._is_waiting = not gate.may_continue(rpc, query, self._slot_granted)
            elif not self._has_begun:
                self._is_waiting = not gate.may_begin(rpc, query, self._slot_granted)
            self._has_begun = not self._is_waiting
        resume(None, NoSlot("other long reads come first") if self._is_waiting else None)

    def _when_granted(self, done: Callable[..., None]) -> None:
        self._on_slot = done

    def _slot_granted(self) -> None:
        self._is_waiting = False
        on_slot, self._on_slot = self._on_slot, None
        if on_slot is not None:
            on_slot()
