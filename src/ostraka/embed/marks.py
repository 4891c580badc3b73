"""The base class and the decorators of replicated classes. They give types to calls: see docs/decisions/0029.

Python has no type for "the methods of this class, but awaitable". A descriptor can have two types, though: one on the
class, and one on its objects. So type checkers see the object for asyncio as `type[Hall]`, whose marked methods return
futures. They see the object for threads as `Hall`, like `self` in a method. At run time, methods stay functions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, Protocol, TypeVar, cast, overload

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result", covariant=True)
Owner = TypeVar("Owner")
Error = TypeVar("Error", bound=BaseException)

UNCHANGED: Final = "__ostraka_unchanged__"  # The attribute that `unchanged` gives to an exception.
READS: Final = "__ostraka_reads__"  # The attribute that marks methods as reads.


class _Marked(Protocol[Arguments, Result]):
    @overload
    def __get__(self, instance: None, owner: type, /) -> Callable[Arguments, Awaitable[Result]]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> Callable[Arguments, Result]: ...


class _AtLevel(Protocol[Result]):
    def __call__(self, level: str = "", max_staleness: float = 0.0, token: str = "") -> Result: ...


class _At(Protocol):
    @overload
    def __get__(self, instance: None, owner: type[Owner], /) -> _AtLevel[type[Owner]]: ...
    @overload
    def __get__(self, instance: Owner, owner: type, /) -> _AtLevel[Owner]: ...


class Replicable:
    """The base of replicated classes whose calls type checkers can check. Mark each method with `write` or `read`."""

    __slots__ = ()

    if TYPE_CHECKING:
        at = cast(_At, None)  # `Replicated.at`.


def write(method: Callable[Concatenate[Any, Arguments], Result]) -> _Marked[Arguments, Result]:
    """Mark a method that may change the object. Only type checkers need this decorator."""
    return cast("_Marked[Arguments, Result]", method)


def read(method: Callable[Concatenate[Any, Arguments], Result]) -> _Marked[Arguments, Result]:
    """Mark a method that changes nothing. Each member executes it on its own copy, without a log entry."""
    setattr(method, READS, True)
    return cast("_Marked[Arguments, Result]", method)


def unchanged(error: Error) -> Error:
    """Mark an exception that a method raises before it has changed anything, which saves the rollback.

        raise ostraka.unchanged(ValueError("sold out"))

    It counts only in the called method itself. A helper can't know what its caller has changed.
    """
    setattr(error, UNCHANGED, True)
    return error
