"""The blocking versions of the methods for keys, and of a transaction: see `threads`."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any, Self, TypeVar

from ostraka.client.durations import Seconds
from ostraka.client.handles import guard_block, guarded_exit
from ostraka.client.kv import PAGE, AsyncBasicKV, AsyncKV, AsyncScan
from ostraka.client.operations import BoundTxn, Key
from ostraka.client.results import KeyValue, TxnResult
from ostraka.client.threads import BlockingWrapper, ExclusiveShare, ThreadShare, blocking, blocking_inline
from ostraka.client.transactions import AsyncTransaction, Result
from ostraka.errors import OstrakaError


class Scan(BlockingWrapper[AsyncScan]):
    """The blocking version of `AsyncScan`: iterate over it with `for`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> KeyValue:
        return self._wrapped._pop() or self._thread.run(self._wrapped.__anext__())


AnyBasicKV = TypeVar("AnyBasicKV", bound=AsyncBasicKV)


class BasicKV(BlockingWrapper[AnyBasicKV]):
    """The blocking version of `AsyncBasicKV`."""

    put = blocking_inline(AsyncBasicKV.put)
    get = blocking_inline(AsyncBasicKV.get)
    get_prefix = blocking_inline(AsyncBasicKV.get_prefix)
    range = blocking_inline(AsyncBasicKV.range)
    delete = blocking_inline(AsyncBasicKV.delete)

    def scan(
        self,
        key: Key | None = None,
        end: Key | None = None,
        *,
        prefix: Key | None = None,
        after: Key | None = None,
        reverse: bool = False,
        revision: int = 0,
        page: int = PAGE,
        keys_only: bool = False,
        serializable: bool = False,
        consistency: str = "",
        max_staleness: Seconds = 0.0,
        timeout: Seconds | None = None,
    ) -> Scan:
        """See `AsyncBasicKV.scan`."""
        scan = self._wrapped.scan(
            key,
            end,
            prefix=prefix,
            after=after,
            reverse=reverse,
            revision=revision,
            page=page,
            keys_only=keys_only,
            serializable=serializable,
            consistency=consistency,
            max_staleness=max_staleness,
            timeout=timeout,
        )
        return Scan(scan, self._thread)


AnyKV = TypeVar("AnyKV", bound=AsyncKV)


class KV(BasicKV[AnyKV]):
    """The blocking version of `AsyncKV`."""

    commit = blocking_inline(AsyncKV.commit)
    ttl = blocking(AsyncKV.ttl)
    touch = blocking(AsyncKV.touch)
    compact = blocking(AsyncKV.compact)

    def _run(self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        if self._wrapped._calls.direct.is_crowded:  # It will need the loop, and a later move would cost a fifth more.
            return self._thread.wait(coroutine)
        return self._thread.run(coroutine)

    def txn(self) -> BoundTxn[TxnResult]:
        """A new transaction. Example: `client.txn().when(…).then(…).otherwise(…).commit()`."""
        return BoundTxn(send=self.commit)


class Transaction(BasicKV[AsyncTransaction]):
    """The blocking version of `AsyncTransaction`."""

    def __init__(self, wrapped: AsyncTransaction, thread: ThreadShare) -> None:
        super().__init__(wrapped, ExclusiveShare(thread))

    # It begins and ends inline, and needs no `Holder`: nobody renews its reservation.

    def __enter__(self) -> Self:
        guard = guard_block(self, self._wrapped._discard)
        try:
            self._thread.run(self._wrapped.__aenter__())
        except OstrakaError:  # It may be open in another block.
            del guard
            raise
        self._guard = guard
        self._wrapped._span.activate()  # The call has changed only its own context.
        return self

    @guarded_exit
    def __exit__(self, *exception: Any) -> None:
        try:
            self._thread.run(self._wrapped.__aexit__(*exception))
        finally:
            self._wrapped._discard()
            self._guard = None

    @property
    def revision(self) -> int:
        """The revision of the transaction's writes, after its commit. 0: it has written nothing."""
        return self._wrapped.revision

    add = blocking_inline(AsyncTransaction.add)
    require = blocking_inline(AsyncTransaction.require)
