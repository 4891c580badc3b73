"""The scope of a transaction: the code whose calls of collections join it.

That is its block, function or step, with the tasks that begin there. Other threads, processes and clients are outside.

Follows:  Django's `atomic`.
Evidence: tests/client/collections/test_joining.py. Reasons: docs/decisions/0100-collections-join-the-transaction.md.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final

from ostraka.client.connections.calls import Calls
from ostraka.client.threads import ThreadShare
from ostraka.errors import NotExecuted

_ENTERING: Final = frozenset({"__enter__", "__aenter__", "enter_context", "enter_async_context"})

entered: Final[ContextVar[tuple[Scope, ...]]] = ContextVar("scopes", default=())
"""The scopes of the calling code. The innermost one is first."""


class Scope:
    """One block, or one call of a function or step. Its tasks keep it after it is left."""

    def __init__(self, transaction: Any, calls: Calls, share: ThreadShare | None = None) -> None:
        """`transaction`: an `AsyncTransaction`. `share`: it runs the calls of a blocking client."""
        # A connection keeps the context of the call that has opened it, and must not keep a dropped client.
        self._calls: Final = weakref.ref(calls)
        self._thread: Final = os.getpid(), threading.get_ident()
        self._generator: FrameType | None = None
        self._has_failed = False
        self.transaction: Any = transaction  # None: it has ended.
        self.share = share
        self.ended: Final = asyncio.Event()
        if transaction._open:
            transaction._scopes.append(self)
        else:
            self.end(has_failed=True)

    @property
    def open_transaction(self) -> Any:
        """The transaction, or None once its commit has begun."""
        transaction = self.transaction
        return transaction if transaction is not None and transaction._open else None

    def __enter__(self) -> None:
        entered.set((self, *[scope for scope in entered.get() if scope.transaction or scope._has_failed]))

    def __exit__(self, *exception: object) -> None:
        if self in entered.get():  # A framework may leave a block in another context, where a token would fail.
            entered.set(tuple(scope for scope in entered.get() if scope is not self))

    def enter_block(self) -> None:
        """Enter the scope for the `with` statement that has called the caller.

        A generator shares the context of its consumer. If the consumer's writes joined, a `break` would discard them.
        So such a block counts only while its generator runs, unless that is a context manager.
        """
        frame = sys._getframe(1)
        while frame.f_back is not None and (
            frame.f_code.co_name in _ENTERING or (_is_generator(frame) and frame.f_back.f_code.co_name in _ENTERING)
        ):
            frame = frame.f_back
        if _is_generator(frame):
            self._generator = frame
        self.__enter__()

    def end(self, has_failed: bool) -> None:
        """Note the end of the transaction. Only the first call counts."""
        if self.transaction is None:
            return
        self._has_failed = has_failed and self._generator is None
        self.transaction = self.share = self._generator = None
        self.ended.set()

    def _has_caller(self, calls: Calls) -> bool:
        if self._calls() is not calls or self._thread != (os.getpid(), threading.get_ident()):
            return False
        if self._generator is None:
            return True
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame is not self._generator:
            frame = frame.f_back
        return frame is not None


def current_scope(calls: Calls, writes: bool) -> Scope | None:
    """The caller's innermost scope whose transaction is open or commits.

    Raises NotExecuted if a task `writes` after its transaction has failed. After an error in `gather`, for example,
    the other tasks go on, and would store one half of a transfer.
    """
    for scope in entered.get():
        if scope._has_caller(calls):
            if scope.transaction is not None:
                return scope
            if writes and scope._has_failed:
                raise NotExecuted(
                    "nothing was written, since the transaction in which this task or function began is over, and may "
                    "not have committed: start independent tasks outside of it, or give them their own transactions"
                )
    return None


@contextmanager
def outside_transactions() -> Iterator[None]:
    """For functions of the program that the library calls. It would not repeat them after a rollback."""
    token = entered.set(())
    try:
        yield
    finally:
        with suppress(ValueError):  # The garbage collector closes a coroutine in any context.
            entered.reset(token)


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))
