"""The arguments of functions and methods with `transactional`, for both clients.

Follows:  FoundationDB's decorator of the same name: a function that is given a transaction joins it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, ParamSpec, Protocol, TypeVar, overload

from ostraka.client.connections.calls import Calls
from ostraka.client.transactions import AsyncTransaction

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result", covariant=True)
AnyTransaction = TypeVar("AnyTransaction", contravariant=True)


class Transactional(Protocol[AnyTransaction, Arguments, Result]):
    """The type of a decorated function or method: its transaction is optional."""

    __name__: str

    @overload
    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result: ...
    @overload
    def __call__(self, transaction: AnyTransaction, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result: ...


class TransactionParameter:
    """The parameter of a function that gets the transaction: the first one, or the one after `self` or `cls`."""

    def __init__(self, function: Callable[..., Any], kind: type, calls: Calls) -> None:
        """`kind`: the class of this client's transactions."""
        self._signature = inspect.Signature()
        with suppress(ValueError):  # Functions in C may have no signature.
            self._signature = inspect.signature(function)
        names = [*self._signature.parameters, "", ""]
        is_of_transaction = function is getattr(kind, getattr(function, "__name__", ""), None)  # As `Transaction.get`.
        self._position: Final = int(names[0] in ("self", "cls") and not is_of_transaction)
        self._name: Final = names[self._position]
        self._kind: Final = kind
        self._calls: Final = calls

    def is_given(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
        """True if the caller passes its own transaction. Raises ValueError for that of another client."""
        given = args[self._position] if len(args) > self._position else kwargs.get(self._name)
        if not isinstance(given, self._kind):
            return False
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError:
            return False  # The function takes a second transaction.
        transaction = getattr(given, "_wrapped", given)
        assert isinstance(transaction, AsyncTransaction)
        if transaction._calls is not self._calls:  # It may be in another keyspace.
            raise ValueError("a function can only join a transaction of the client whose `transactional` it has")
        return True

    def insert(self, transaction: object, args: tuple[Any, ...]) -> tuple[Any, ...]:
        return *args[: self._position], transaction, *args[self._position :]
