"""Parts that the recipes share: their time limit, delays, stored errors, and repetitions after errors."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, TypeVar

from ostraka.client import AsyncClient, Txn, TxnResult
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.durations import Seconds, in_seconds
from ostraka.client.layers import calls_of, is_closed
from ostraka.client.lease import REVOKE_TIMEOUT
from ostraka.client.running_work import Stopped
from ostraka.errors import LeaseNotFound, Lost, NoSpace, NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.model.ids import SECOND
from ostraka.text import escaping_logger
from ostraka.transport import clocks

WAIT_TIMEOUT: Final = 60.0
"""Default limit for each wait of a recipe, in seconds."""
RETRY_PAUSE: Final = 0.1  # Seconds before a failed transaction is repeated.
RESTART_PAUSE: Final = 1.0  # Seconds before work in the background begins again.
MAX_DELAY: Final = 3_000_000_000  # Maximum seconds of a delay. So times keep their 19 digits, and sort as text.
MAX_FAILURE_BYTES: Final = 1000  # Maximum length of a stored error. JSON's escapes may double it.
MAX_TRACEBACK_BYTES: Final = 4000

Result = TypeVar("Result")
Function = TypeVar("Function", bound=Callable[..., Any])

log = escaping_logger("ostraka.recipes")


class Cancellation(threading.Event):
    """An event that asks a function to return. If the function has not seen it, its result is complete."""

    was_seen = False

    def is_set(self) -> bool:
        return self.wait(0)

    def wait(self, timeout: float | None = None) -> bool:
        if is_set := super().wait(timeout):
            self.was_seen = True
        return is_set


def time_after(seconds: float) -> int:
    """The time after a delay, in nanoseconds since 1970. Raises TypeError, ValueError."""
    return time.time_ns() + round(checked_delay(seconds) * SECOND)


def checked_delay(seconds: float, name: str = "a delay") -> float:
    """Return the seconds of a delay. Raises TypeError, ValueError."""
    try:
        if 0 <= seconds <= MAX_DELAY:
            return seconds
    except TypeError:
        raise TypeError(f"{name} is a number of seconds or a timedelta, not {seconds!r}") from None
    raise ValueError(f"{name} is from 0 to {MAX_DELAY:,} seconds, not {seconds!r}")


def seconds_until(moment: int) -> float:
    """The seconds until a result of `time_after`; 0 if it has passed."""
    return max(0, moment - time.time_ns()) / SECOND


def time_for_requests(timeout: Seconds | None, client: AsyncClient) -> Seconds | None:
    """The time limit of a recipe's call. A timeout of 0 waits for no other program, but its requests need time."""
    return calls_of(client).timeout if in_seconds(timeout) == 0 else timeout


def backoff(first: float, failures: int, longest: float) -> float:
    """The seconds to wait after this number of failures: `first`, and twice as long after each further one."""
    return min(first * (1 << min(failures - 1, 64)), max(first, longest))


def error_text(error: BaseException, prefix: str = "") -> str:
    """An error as one printable line of at most `MAX_FAILURE_BYTES`."""
    text = f"{prefix}{type(error).__name__}"
    with contextlib.suppress(Exception):  # This runs the user's `__str__`.
        text = f"{text}: {error}"[:MAX_FAILURE_BYTES]
    text = "".join(character if character.isprintable() else " " for character in text)
    return text.encode()[:MAX_FAILURE_BYTES].decode(errors="ignore")


def traceback_text(error: BaseException) -> str:
    """The end of an error's traceback, with its causes, in at most `MAX_TRACEBACK_BYTES`."""
    text = "".join(
        part if len(part) <= MAX_FAILURE_BYTES // 2 else f"{part[: MAX_FAILURE_BYTES // 2]}…\n"  # Space for the frames.
        for part in traceback.format_exception(error)
    )
    return text.encode(errors="backslashreplace")[-MAX_TRACEBACK_BYTES:].decode(errors="ignore")


def require_ordinary(act: Function) -> Function:
    """Return a user's function. Raises TypeError for a generator."""
    if inspect.isgeneratorfunction(act) or inspect.isasyncgenfunction(act):
        raise TypeError(f"{act.__name__} would never be executed, because it has `yield`: return the result")
    return act


def is_async(act: Callable[..., Any]) -> bool:
    """True for a coroutine function, also behind a decorator."""
    return inspect.iscoroutinefunction(act) or inspect.iscoroutinefunction(inspect.unwrap(act))


async def await_user(work: Awaitable[Result]) -> Result:
    """Await a user's function. If it has awaited a cancelled task, that is its failure, and not the end of ours."""
    try:
        return await work
    except asyncio.CancelledError as error:
        if (task := asyncio.current_task()) is None or task.cancelling():
            raise
        raise RuntimeError("the function has awaited a cancelled task or future") from error


async def once_more_if_cancelled(save: Callable[[], Awaitable[Result]]) -> Result:
    """Await the end of some work, which is safe to repeat. A stop must not make others repeat or wait for that work."""
    try:
        return await save()
    except asyncio.CancelledError:
        with contextlib.suppress(OstrakaError, TimeoutError):
            async with asyncio.timeout(REVOKE_TIMEOUT):
                await save()
        raise


def may_pass(error: OstrakaError) -> bool:
    """True if work in the background should begin again after this error."""
    return is_temporary(error) or isinstance(error, Lost | LeaseNotFound | OutcomeUnknown)


@contextlib.contextmanager
def ended_by_close(calls: Calls) -> Iterator[None]:
    """Let work in the background end without an error when its client or queue is closed."""
    try:
        yield
    except Stopped:
        pass
    except asyncio.CancelledError:
        if not calls.endpoints.closed:  # The last client for threads ends its event loop, too.
            raise


async def through_outages(calls: Calls, attempt: Callable[[], Awaitable[Result]]) -> Result | None:
    """Repeat an attempt after each error that may pass, without a time limit. None: the client was closed."""
    with ended_by_close(calls):
        while not calls.endpoints.closed:
            try:
                return await attempt()
            except OstrakaError as error:
                if not may_pass(error) and not calls.endpoints.closed:
                    raise
                await clocks.sleep(RESTART_PAUSE)
                if not calls.endpoints.closed:
                    log.warning("work in the background begins again after an error: %s", error)
    return None


async def commit(client: AsyncClient, txn: Txn, within: float = WAIT_TIMEOUT) -> tuple[TxnResult, bool]:
    """Execute a transaction whose comparisons allow only one execution, and repeat it if its outcome is unknown.

    Returns the result of the last attempt, and True if an earlier one may have been executed. Raises OutcomeUnknown if
    there is no response for `within` seconds.
    """
    unknown: OutcomeUnknown | None = None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within
    while True:
        try:
            return await client.commit(txn), unknown is not None
        except NoSpace:  # Repetitions would be refused, too.
            raise
        except OutcomeUnknown as error:
            unknown = error
        except NotExecuted:
            if unknown is None:
                raise
        if loop.time() >= deadline or is_closed(client):
            raise unknown
        await clocks.sleep(RETRY_PAUSE)
