"""The blocking classes have the same methods as those for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import signal
import socket
import threading
import time
from concurrent.futures import CancelledError
from typing import Any
from unittest.mock import AsyncMock, create_autospec

import pytest

import ostraka.client
from ostraka.client import Client, blocking, blocking_kv, kv, lease, locks, threads, transactions, watch
from ostraka.errors import NotExecuted
from ostraka.recipes import AsyncQueue, Queue
from tests.timeouts import NEVER_REACHED

PAIRS = [
    (found, (vars(blocking) | vars(blocking_kv))[name.removeprefix("Async")])
    for module in (ostraka.client, kv, lease, locks, transactions, watch)
    for name, found in sorted(vars(module).items())
    if (name.startswith("Async") and found.__module__ == module.__name__) or name in ("AsyncClient", "AsyncSession")
]
INSTANCE_ATTRIBUTES = {
    blocking.Transaction: {"revision"},
    blocking.Watch: {"revision"},
    blocking.Lease: {"id", "ttl", "lost"},
    blocking.QueuedKey: {"name", "key", "token", "lost"},
    blocking.Election: {"name"},
}
"""Attributes that the classes for asyncio set in `__init__`."""
INTERNAL = {"prefix", "set", "pop", "wait_until_owner", "claim", "begin"}
"""Public methods that only the classes for asyncio use."""


def signature(method: Any) -> str:
    """The signature without the return type, and without `Async` in names."""
    return str(inspect.signature(method).replace(return_annotation="")).replace("Async", "")


@pytest.mark.parametrize(("original", "wrapper"), PAIRS, ids=lambda each: each.__name__)
def test_a_blocking_class_has_the_same_methods(original: type, wrapper: type) -> None:
    names = {name for name in vars(original) if not name.startswith("_")} - INTERNAL
    assert names <= set(dir(wrapper)), f"{wrapper.__name__} lacks {names - set(dir(wrapper))}"
    for name in names:
        original_member, wrapper_member = inspect.getattr_static(original, name), inspect.getattr_static(wrapper, name)
        if isinstance(original_member, property):
            assert isinstance(wrapper_member, property), name
        else:
            assert signature(original_member) == signature(wrapper_member), name
    for enter, other in (("__aenter__", "__enter__"), ("__aexit__", "__exit__"), ("__anext__", "__next__")):
        assert hasattr(original, enter) == hasattr(wrapper, other), other
    own_names = {name for name in vars(wrapper) if not name.startswith("_")}
    assert own_names <= names | INSTANCE_ATTRIBUTES.get(wrapper, set()), (
        f"{wrapper.__name__} has more: {own_names - names}"
    )
    assert INSTANCE_ATTRIBUTES.get(wrapper, set()) <= set(dir(wrapper))


def test_all_blocking_classes_are_compared() -> None:
    assert len(PAIRS) >= 11, PAIRS
    assert signature(ostraka.client.AsyncClient) == signature(ostraka.client.Client)


def test_mocks_know_which_methods_are_awaited() -> None:
    assert isinstance(create_autospec(ostraka.client.AsyncTransaction, instance=True).put, AsyncMock)
    assert isinstance(create_autospec(AsyncQueue, instance=True).put, AsyncMock)
    assert not isinstance(create_autospec(blocking.Transaction, instance=True).add, AsyncMock)
    assert not isinstance(create_autospec(Queue, instance=True).put, AsyncMock)


@pytest.mark.medium
def test_closing_a_client_in_one_thread_blocks_no_other_thread() -> None:
    """Calls during and after the end of the last client get an error, and do not wait forever."""
    for number in range(30):
        client = Client(["127.0.0.1:1"])
        errors: list[Exception] = []

        def call(client: Client = client, errors: list[Exception] = errors) -> None:
            for _ in range(50):
                try:
                    client.put("k")
                except (NotExecuted, CancelledError) as error:
                    errors.append(error)

        callers = [threading.Thread(target=call, daemon=True) for _ in range(3)]
        for caller in callers:
            caller.start()
        time.sleep(number / 10_000)
        client.close()
        for caller in callers:
            caller.join(20)
            assert not caller.is_alive(), "the call waits forever"
        assert len(errors) == 150


def test_an_interrupted_call_is_cancelled() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        Client([f"127.0.0.1:{silent.getsockname()[1]}"], timeout=NEVER_REACHED) as client,
    ):
        caller = threading.get_ident()

        def interrupt() -> None:
            with silent.accept()[0]:
                signal.pthread_kill(caller, signal.SIGINT)

        interrupter = threading.Thread(target=interrupt)
        interrupter.start()
        with pytest.raises(KeyboardInterrupt):
            client.put("k")
        interrupter.join()
        client._thread.wait(asyncio.wait_for(_end_of_calls(), 30))


async def _end_of_calls() -> None:
    """Wait until the event loop executes no put."""
    while any("put" in str(task.get_coro()) for task in asyncio.all_tasks()):
        await asyncio.sleep(0.001)


async def test_an_interrupt_before_the_event_loop_wakes_up_does_not_block_later_calls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def interrupt(*_: object) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    async def answer() -> int:
        return 1

    thread = threads.LoopThread()
    monkeypatch.setattr(thread.loop, "call_soon_threadsafe", interrupt)
    with pytest.raises(KeyboardInterrupt):
        thread.wait(answer())
    assert await asyncio.wait_for(asyncio.to_thread(thread.wait, answer()), 30) == 1
    thread.loop.call_soon_threadsafe(thread._stopping.set)
    thread._thread.join()
