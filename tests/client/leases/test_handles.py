"""A handle is held, or says that it is not: after interrupts, after cancellations, and before it is entered."""

import asyncio
import contextvars
import gc
import itertools
import random
import sys
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

import ostraka
from ostraka import recipes
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.errors import NotExecuted, NotOwner
from tests.client.connections.direct_calls import until, with_handler_at
from tests.seeds import IS_SOAK

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real("interrupts of real threads"),
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
]

TTL = 10  # Seconds. A lease that ends during a stall of the machine would fail its acquisition.
MAX_STRIDE = 4 if IS_SOAK else 80  # Instructions between two points of interruption.
LEASES = "/etcdserverpb.Lease/LeaseLeases"


class SoftTimeLimit(Exception):
    pass


def interrupt(*_):
    raise SoftTimeLimit


@pytest.fixture
def client(tmp_path):
    with ostraka.blocking.Node(data_dir=tmp_path / "server") as node:
        yield node.client()
    gc.collect()  # Python warns of each coroutine that an interrupt has kept from starting.


def kinds(client, lease, queue):
    """For each kind of handle, a function that creates one with a name. The lease and the queue outlive them."""

    def recipe(kind, *arguments, **options):
        return getattr(recipes, "Async" * isinstance(client, AsyncClient) + kind)(client, *arguments, **options)

    return {
        "lock": lambda name: client.lock(name, ttl=TTL),
        "lock with a shared lease": lambda name: client.lock(name, lease=lease),
        "read lock": lambda name: recipe("ReadWriteLock", name, ttl=TTL).read(),
        "write lock": lambda name: recipe("ReadWriteLock", name, ttl=TTL).write(),
        "semaphore": lambda name: recipe("Semaphore", name, 2, ttl=TTL),
        "leadership": lambda name: recipe("Election", name, ttl=TTL).campaign("me"),
        "lease": lambda name: client.lease(TTL),
        "registration": lambda name: recipe("Registry", name).register("here", ttl=TTL),
        "barrier": lambda name: recipe("DoubleBarrier", name, 1, ttl=TTL),
        "item": lambda name: queue.take(),
        "queue": lambda name: recipe("Queue", name, ttl=TTL, timeout=0),
        "configuration": lambda name: recipe("Configuration", name),
        "session": lambda name: client.session(),
        "transaction": lambda name: client.transaction(),
        "watch": client.watch,
        "observation": lambda name: client.election(name).observe(),
    }


def looks_held(handle, was_entered):
    inner = getattr(handle, "_wrapped", handle)
    match type(inner).__name__:
        case "AsyncConfiguration":
            return inner._following is not None and not (inner._following.done() and inner.lost.is_set())
        case "AsyncTransaction":
            return inner._open
        case "AsyncWatch" | "AsyncObservation":
            return was_entered and not getattr(inner, "_watch", inner).closed
    return hasattr(handle, "lost") and not handle.lost.is_set()


def assert_nothing_is_held(client, handles, entered=(), lease=0):
    """Only this lease and the worker of the queue `jobs` may remain. What is renewed would outlast any wait."""

    def held():
        pairs = client.get_prefix("").kvs
        lasting = {lease, *(each.lease for each in pairs if each.key.startswith(keys.workers))}
        return [
            *(each.key for each in pairs if each.lease and not each.key.startswith(keys.workers)),
            *(each.key for each in pairs if each.key.startswith(keys.taken)),
            *(each.ID for each in client.call(LEASES, etcd.LeaseLeasesRequest()).leases if each.ID not in lasting),
            *(name for name, handle in handles.items() if looks_held(handle, name in entered)),
        ]

    keys = recipes.Queue(client, "jobs")._wrapped._keys
    for _ in range(100 * TTL):  # One TTL is enough, unless the machine is slow.
        if not held():
            return
        time.sleep(0.1)
    assert held() == []


def interrupted_at(position, function):
    """Call a function, with an interrupt before one of its instructions. True if it has come so far."""
    gc.disable()  # Python ignores an interrupt in the finalizer of any object that it happens to collect.
    try:
        assert not contextvars.copy_context().run(with_handler_at, position, interrupt, function), "it was swallowed"
    except SoftTimeLimit:
        return True
    finally:
        gc.enable()
    return False


def interrupted_at_exit(function):
    """Call a function, with an interrupt at the very start of a handle's `__exit__`. Returns the error."""

    def trace(frame, *_):
        if frame.f_code.co_name == "__exit__" and frame.f_back.f_globals is globals():
            interrupt()

    before = sys.gettrace()
    with pytest.raises(SoftTimeLimit) as raised:
        sys.settrace(trace)
        try:
            function()
        finally:
            sys.settrace(before)
    return raised.value


def sweep(seed, is_stopped_at, step):
    """Stop a program at random points from its start to its end."""
    rng = random.Random(seed)
    position = 0
    while is_stopped_at(position):
        position += rng.randint(1, step)
    assert position, "it was never stopped"


def test_interrupts_at_random_points_leave_nothing_held(client):
    handles, entered, errors = {}, set(), []

    def program(kind, create):
        name = f"{kind} {len(handles)}"
        handles[name] = create(name)
        if kind == "item":
            queue.put("job")

        def take():
            with suppress(TimeoutError):
                handles[name].take().wait()

        def run():
            with handles[name]:
                entered.add(name)
                if kind == "queue":  # Another thread starts its worker, and gets no interrupts.
                    (thread := threading.Thread(target=take)).start()
                    thread.join()

        return run

    with client.lease(600) as lease, recipes.Queue(client, "jobs", ttl=600) as queue:
        for kind in kinds(client, lease, queue).items():
            sweep(kind[0], lambda position, kind=kind: interrupted_at(position, program(*kind)), MAX_STRIDE)
            errors.append(interrupted_at_exit(program(*kind)))  # A program may keep it, with its frames.
        assert_nothing_is_held(client, handles, entered, lease.id)


class CancelledAt:
    """Awaits a coroutine, and cancels its task at one of its waits, or at all waits from there on, as anyio does."""

    def __init__(self, coroutine, position, is_repeated, is_late):
        self._coroutine = coroutine
        self._positions = range(position, position + (5 if is_repeated else 1))
        self._is_late = is_late  # The cancellation comes when the awaited result is ready.

    def __await__(self):
        task, error = asyncio.current_task(), None
        for position in itertools.count():
            try:
                awaited = self._coroutine.throw(error) if error else self._coroutine.send(None)
            except StopIteration:
                assert not task.cancelling(), "it was swallowed"
                return
            if position in self._positions and self._is_late and awaited is not None:
                awaited.add_done_callback(lambda _: task.cancel())
            elif position in self._positions:
                task.cancel()
            try:
                error = yield awaited
            except BaseException as thrown:  # noqa: BLE001 - the coroutine gets it.
                error = thrown


async def cancel_at_each_wait(seed, program):
    rng = random.Random(seed)
    for position in itertools.count():
        for is_late in (False, True):
            task = asyncio.ensure_future(CancelledAt(await program(), position, rng.random() < 0.5, is_late))
            await asyncio.wait([task])
            if not task.cancelled():
                assert position, "it was never cancelled"
                return task.result()


@pytest.mark.slow
async def test_cancellations_at_any_point_leave_nothing_held(client):
    handles, entered = {}, set()

    async def use(kind, name):
        async with handles[name] as handle:
            entered.add(name)
            with suppress(TimeoutError):
                await (handle.take().wait() if kind == "queue" else asyncio.sleep(0))

    async def program(kind, create):
        name = f"{kind} {len(handles)}"
        handles[name] = create(name)
        if kind == "item":
            await queue.put("job")
        return use(kind, name)

    async with (
        AsyncClient(client.endpoints) as own,
        own.lease(600) as lease,
        recipes.AsyncQueue(own, "jobs", ttl=600) as queue,
    ):
        for kind in kinds(own, lease, queue).items():
            await cancel_at_each_wait(kind[0], lambda kind=kind: program(*kind))
        await asyncio.to_thread(assert_nothing_is_held, client, handles, entered, lease.id)


def test_an_interrupted_leader_resigns(client):
    def is_stopped_at(position):
        election = recipes.Election(client, f"boss {position}", ttl=TTL)
        return interrupted_at(position, lambda: election.lead(lambda _: None, stop_on=SoftTimeLimit))

    sweep(1, is_stopped_at, MAX_STRIDE)
    assert_nothing_is_held(client, {})


async def test_only_the_named_errors_end_the_work_of_a_leader(client, monkeypatch):
    monkeypatch.setattr("ostraka.recipes.locks.RESTART_PAUSE", 0)
    monkeypatch.setattr("ostraka.recipes.blocking.RESTART_PAUSE", 0)
    errors = [ValueError, SoftTimeLimit] * 2

    def fail(_):
        if errors:
            raise errors.pop(0)

    async def fail_in_task(leadership):
        fail(leadership)

    with pytest.raises(SoftTimeLimit):
        await asyncio.to_thread(recipes.Election(client, "boss").lead, fail, stop_on=SoftTimeLimit)
    async with AsyncClient(client.endpoints) as own:
        with pytest.raises(SoftTimeLimit):
            await recipes.AsyncElection(own, "boss").lead(fail_in_task, stop_on=(KeyError, SoftTimeLimit))
        assert await own.election("boss").leader() is None


def test_an_interrupted_saga_frees_its_lock_and_continues(client):
    saga = recipes.Saga("order", values="exact")

    @saga.step
    def pay(step):
        step.put(f"paid/{step.data}", "")

    def is_stopped_at(position):
        is_stopped = interrupted_at(position, lambda: saga.run(client, str(position), position))
        saga.run(client, str(position), position)
        assert client.get(f"paid/{position}").version == 1
        return is_stopped

    sweep(1, is_stopped_at, MAX_STRIDE)
    until(lambda: not client.get_prefix("saga-locks/").count)


def test_a_lock_can_be_acquired_again_right_after_an_interrupt(client):
    lock = client.lock("again", ttl=600)

    def use():
        with lock:
            pass

    def is_stopped_at(position):
        is_stopped = interrupted_at(position, use)
        with lock:
            assert client.get(lock.key).create_revision == lock.token
            assert not lock.lost.is_set()
        return is_stopped

    sweep(1, is_stopped_at, MAX_STRIDE)


def test_an_acquisition_waits_for_an_interrupted_release(client, monkeypatch):
    lock = client.lock("again", ttl=600)
    lock.acquire()
    delete_key, has_begun = lock._wrapped._delete_key, threading.Event()

    async def delete_late(reports_loss):
        has_begun.set()
        await asyncio.sleep(0.1)
        await delete_key(reports_loss)

    def interrupt_once_begun(coroutine):
        asyncio.run_coroutine_threadsafe(coroutine, client._thread.thread.loop)
        interrupt(has_begun.wait())

    with monkeypatch.context() as patch, pytest.raises(SoftTimeLimit):
        patch.setattr(lock._wrapped, "_delete_key", delete_late)
        patch.setattr(client._thread, "wait", interrupt_once_begun)
        lock.release()
    with lock:
        assert [each.create_revision for each in client.get_prefix("").kvs] == [lock.token]


def test_an_acquire_that_is_interrupted_after_its_success_holds_nothing(client, monkeypatch):
    with recipes.Queue(client, "jobs", ttl=600) as queue:
        queue.put("job")
        handles = {"acquire": client.lock("a"), "enter": recipes.DoubleBarrier(client, "b", 1), "wait": queue.take()}
        with monkeypatch.context() as patch:
            wait = client._thread.wait
            patch.setattr(client._thread, "wait", lambda coroutine: interrupt(wait(coroutine)))
            for method, handle in handles.items():
                with pytest.raises(SoftTimeLimit):
                    getattr(handle, method)()
        assert_nothing_is_held(client, handles)
        with queue.take() as item:
            assert (item.value, item.attempt) == (b"job", 1)


def test_only_the_interrupted_acquisition_is_undone(client):
    client.lock("dropped", ttl=600).acquire()
    client.lock("by hand", ttl=600).__enter__()
    with client.lock("shared", ttl=600) as lock:
        with pytest.raises(NotExecuted, match="already acquired"), lock:
            pass
        sweep(1, lambda position: interrupted_at(position, lambda: lock.acquire(False)), 10)
        gc.collect()
        assert not lock.lost.is_set()
        assert client.get_prefix("").count == 3


def test_an_interrupted_client_stops_its_renewals(client):
    locks = {}

    def use():
        with Client(client.endpoints) as own:
            locks["lock"] = own.lock("lock", ttl=600)
            locks["lock"].acquire()

    interrupted_at_exit(use)
    until(locks["lock"].lost.is_set)


def test_an_interrupted_node_frees_its_directory(client, tmp_path, monkeypatch):
    # An interrupt in the count of its users could leave the idle thread to later tests.
    share = SimpleNamespace(wait=client._thread.wait, leave=lambda: None)
    monkeypatch.setattr("ostraka.embed.blocking.ThreadShare", lambda: share)

    def program():
        node = ostraka.blocking.Node(data_dir=tmp_path / "node")

        def run():
            with node:
                pass

        return run

    interrupted_at_exit(program())
    sweep(1, lambda position: interrupted_at(position, program()), 3 * MAX_STRIDE)


async def test_a_cancelled_node_frees_its_directory(tmp_path):
    for position in itertools.count():
        node = await ostraka.Node(data_dir=tmp_path).start()
        await node.client().put("k")
        closing = asyncio.ensure_future(CancelledAt(node.close(), position, is_repeated=True, is_late=False))
        await asyncio.wait([closing])
        if not closing.cancelled():
            break
    assert position


def test_a_handle_that_was_never_entered_does_not_look_held(client, caplog):
    queue = recipes.Queue(client, "jobs")
    handles = {kind: create("name") for kind, create in kinds(client, None, queue).items()}
    for kind, handle in handles.items():
        if hasattr(handle, "lost") and kind != "configuration":  # Its first read starts it.
            assert handle.lost.is_set() and handle.lost.deadline == 0, kind
            assert "use it in `with`" in handle.lost.reason
    assert handles["leadership"].lost.wait()
    item = handles["item"]
    for use in (lambda: item.value, item.done, item.give_back, lambda: handles["leadership"].proclaim("me")):
        with pytest.raises(NotOwner, match="use it in `with`"):
            use()
    client.election("boss").campaign("me")
    recipes.Queue(client, "mail").take()
    assert "nobody campaigned in b'boss'" in caplog.text
    assert "nothing was taken from b'mail'" in caplog.text


async def test_a_task_can_await_the_loss_of_a_lease_before_its_grant(client):
    async with AsyncClient(client.endpoints) as own:
        lease = own.lease(600)
        loss = asyncio.create_task(lease.lost.wait())
        async with lease:
            assert not loss.done() and not lease.lost.is_set()
        assert await loss
