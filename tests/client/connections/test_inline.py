"""Blocking calls switch threads only when they must, and survive threads, forks and signals. The server is real."""

import asyncio
import contextvars
import gc
import itertools
import multiprocessing
import signal
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from unittest import mock

import msgspec
import pytest

import ostraka.blocking
from ostraka.api import etcd
from ostraka.client import Client, threads
from ostraka.client.collections import search_fields
from ostraka.client.connections import direct, inline
from ostraka.client.connections.direct_channel import DirectChannel
from ostraka.errors import NotExecuted
from ostraka.recipes import Queue
from tests.seeds import IS_SOAK

from .direct_calls import eager_connections, switches, until, until_direct, with_handler_at

pytestmark = pytest.mark.real("threads, forks and signals")
only_ostraka = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
STRIDE = 1 if IS_SOAK else 149  # Instructions from one tested position of a signal to the next.


@dataclass
class Row:
    id: int
    city: str


@pytest.fixture(autouse=True)
def without_handlers():
    """Otherwise collections use the loop. A test that takes too long now ends as with Ctrl-C."""
    handled = [number for number in signal.valid_signals() if callable(signal.getsignal(number))]
    before = {number: signal.signal(number, signal.default_int_handler) for number in handled}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.fixture
def client(endpoint):
    with eager_connections(), Client(endpoint) as made:
        until_direct(lambda: made.get("k"))
        yield made


def count_twice(t):
    number = str(int(pair.value) + 1 if (pair := t.get("a")) else 1)
    t.put("a", number)
    t.put("b", number)


def test_gets_and_puts_need_no_switch(client):
    until_direct(lambda: client.put("k", bytes(60_000)))
    client.put("k", bytes(1_000_000))
    until_direct(lambda: client.get("k"))
    assert client.get("k").value == bytes(1_000_000)


@only_ostraka
def test_transactions_and_pages_need_no_switch(client):
    until_direct(client.transactional(count_twice))
    rows = client.collection("rows", Row, key="id", indexes=["city"])
    rows.put(Row(1, "Oslo"))
    until_direct(lambda: rows.page(5, index="city"))
    until_direct(lambda: (rows.put(Row(2, "Oslo")), rows.update(2, city="Ulm"), rows.delete(2)))


@only_ostraka
def test_buffered_writes_and_scans_do_not_switch_for_each_key(endpoint):
    with mock.patch.object(direct, "MIN_CALLS", 10**6), Client(endpoint) as client:
        rows = client.collection("rows", Row, key="id")
        queue = Queue(client, "jobs")
        with client.transaction() as t:
            assert switches(lambda: (t.put("k"), t.add("n", 1), queue.put("job", transaction=t))) == 0
            for number in range(30):
                rows.within(t).put(Row(number, "Oslo"))
        with client.transaction() as t, client.session() as session:
            scans = [each.scan(prefix="rows/@row/") for each in (client, session, t)]
            for scan in (*scans, rows.scan(), rows.within(t).scan()):
                assert switches(lambda scan=scan: [next(scan) for _ in range(30)]) == 1


@only_ostraka
def test_a_scan_runs_one_coroutine_for_a_page(client):
    with client.transaction() as t:
        for number in range(30):
            t.put(f"k/{number}")
    with client.transaction() as t, mock.patch.object(inline, "begin", wraps=inline.begin) as begin:
        for scan in (client.scan(prefix="k/", page=10), t.scan(prefix="k/", page=10)):
            begin.reset_mock()
            assert len([next(scan) for _ in range(30)]) == 30
            assert begin.call_count == 3


@only_ostraka
def test_the_scan_of_a_bucket_switches_once_for_a_page(client):
    page = etcd.BucketScanResponse(pairs=[{"key": b"k", "value": {"type": "counter"}}] * 30)
    scan = client.bucket("counters").scan()
    with mock.patch.object(client._wrapped._calls, "unary", return_value=page):
        assert switches(lambda: [next(scan) for _ in range(60)]) == 2
        with mock.patch.object(inline, "begin", wraps=inline.begin) as begin:
            assert len([next(scan) for _ in range(60)]) == 60
        assert begin.call_count == 2


@only_ostraka
def test_a_watch_switches_once_for_the_events_that_wait(client):
    rows = client.collection("rows", Row, key="id")
    with client.watch(prefix="rows/@row/") as events, rows.watch() as changes:
        streams = [events._wrapped._stream, changes._wrapped._events._stream]
        for number in range(10):
            rows.put(Row(number, "Oslo"))
            until(lambda number=number: all(len(each._messages) > number for each in streams))
        found = []
        assert switches(lambda: found.extend(itertools.islice(zip(events, changes, strict=True), 10))) == 2
        assert [(event.revision, change.row.id) for event, change in found] == [
            (change.revision, number) for number, (_, change) in enumerate(found)
        ]


@only_ostraka
def test_threads_share_a_client_and_a_transaction(client):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: client.transactional(count_twice)(), range(20)))
        with client.transaction() as t:
            list(pool.map(lambda number: (t.add("a", 1), t.get_prefix(""), t.put(f"k{number}")), range(40)))
    assert (client.get("a").value, client.get("b").value, client.get_prefix("k").count) == (b"60", b"20", 40)


@only_ostraka
@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_child_has_its_own_connection_and_session(client):
    def work():
        until_direct(lambda: client.get("k"))
        for _ in range(10):
            client.transactional(lambda t: t.add("n", 1))()

    work()
    child = multiprocessing.get_context("fork").Process(target=lambda: (work(), client.close()))
    child.start()
    work()
    child.join()
    assert child.exitcode == 0
    assert client.get("n").value == b"30"


@pytest.mark.medium
@only_ostraka
def test_leases_and_watches_go_on_while_a_direct_call_is_paused(client, monkeypatch):
    def pause(*arguments):
        renewed_until = lease.lost.deadline
        until(lambda: lease.lost.deadline > renewed_until)
        client.put("k", "v")
        assert next(watch).value == b"v"
        return exchange(*arguments)

    monkeypatch.setattr("ostraka.client.lease.RENEWALS_PER_TTL", 120)  # A shorter TTL would not outlast a stall.
    exchange = DirectChannel.exchange
    with client.lease(60) as lease, client.watch("k") as watch:
        with mock.patch.object(DirectChannel, "exchange", pause):
            until(lambda: client.get("k"))
        assert not lease.lost.is_set()


@pytest.mark.medium
@only_ostraka
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_an_interrupt_at_any_instruction_spoils_no_later_call(client):
    def interrupt():
        raised.append(position)
        raise KeyboardInterrupt

    raised = []
    caught = []
    count = client.transactional(count_twice)
    with mock.patch.multiple(direct, MAINTENANCE_INTERVAL=0.01, IDLE_TIMEOUT=1):
        for position in itertools.count(0, STRIDE):
            until_direct(lambda: client.get("k"))
            count()
            one, other = client.range("a", "c").kvs
            assert one.value == other.value == b"%d" % one.version
            try:
                if not contextvars.copy_context().run(with_handler_at, position, interrupt, count):
                    break
            except KeyboardInterrupt:
                caught.append(position)
    assert caught == raised
    assert position > 3000
    assert not any(each.session._open for each in client._wrapped._commit_sessions.pool._for_inline)
    gc.collect()


def test_an_interrupted_call_ends_before_the_next_one_begins():
    async def interrupted():
        try:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            is_next_queued.wait()  # The loop is busy until then.
            await asyncio.Event().wait()
        finally:
            order.append("ended")

    async def following():
        order.append("began")

    order, is_next_queued, thread = [], threading.Event(), threads.loop_thread()
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.wait(interrupted())
        threading.Timer(0.05, is_next_queued.set).start()
        thread.run(following())
    finally:
        is_next_queued.set()
        thread.leave()
    assert order == ["ended", "began"]


@pytest.mark.medium
@only_ostraka
def test_a_handler_can_call_the_client_at_any_instruction(client):
    def work():
        with client.transaction() as t:
            transactions.append(t)
            count_twice(t)
        client.status()  # It always needs the loop.

    def handler():
        client.transactional(lambda t: t.add("n", 1))()
        with suppress(IndexError, NotExecuted):
            transactions[-1].get("k")

    transactions = []
    handled = 0
    while with_handler_at(handled * STRIDE, handler, work):
        handled += 1
    assert handled * STRIDE > 3000
    assert (int(client.get("n").value), int(client.get("a").value)) == (handled, handled + 1)


@contextmanager
def time_limit(error):
    """Yields a function that signals the main thread. The handler raises this error, and the block must pass it on."""

    def handler(*_):
        raise error

    def send_once():
        if next(calls) == 0:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    calls = itertools.count()
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(type(error)) as raised:
            yield send_once
        assert raised.value is error
    finally:
        signal.signal(signal.SIGUSR1, before)


def signalling(owner, name, send_signal):
    """Let a signal arrive at the start of a function."""
    original = getattr(owner, name)
    return mock.patch.object(owner, name, lambda *args, **kwargs: (send_signal(), original(*args, **kwargs))[1])


@only_ostraka
@pytest.mark.parametrize("kind", [ValueError, TimeoutError])
def test_the_error_of_a_handler_is_not_taken_for_that_of_a_validator(client, kind):
    @dataclass
    class Outdated:
        id: int

        def __post_init__(self):
            if next(runs) == signalled_run:
                send_signal()
            raise ValueError("its date has passed")

    first = client.status().revision + 1
    client.collection("rows", Row, key="id").put(Row(1, "Oslo"))
    rows = client.collection("rows", Outdated, key="id", values="exact")
    with rows.watch(start_revision=first) as changes, client.transaction() as t:
        reads = [partial(rows.get, 1), partial(rows.page, 1), partial(rows.find, id=1), partial(rows.within(t).get, 1)]
        cases = [*itertools.product([*reads, lambda: list(rows.scan())], (0, 1)), (changes.__next__, 1)]
        for read, signalled_run in cases:  # noqa: B007 - the class reads it.
            runs = itertools.count()
            with time_limit(kind()) as send_signal:
                read()
            client.status()  # The loop has ended the read.


@only_ostraka
@pytest.mark.parametrize(("owner", "name"), [(msgspec.json, "Decoder"), (search_fields, "_converted")])
def test_the_error_of_a_handler_is_not_taken_for_a_wrong_type(client, owner, name):
    rows = client.collection("rows", Row, key="id")
    rows.put(Row(1, "Oslo"))
    until_direct(lambda: rows.find(id="1"))
    with time_limit(TypeError()) as send_signal, signalling(owner, name, send_signal):
        rows.find(id="1")


@only_ostraka
@pytest.mark.parametrize("kind", [RuntimeError, TimeoutError])
def test_the_error_of_a_handler_is_not_taken_for_a_closed_loop(client, kind):
    with time_limit(kind()) as send_signal, signalling(socket.socket, "send", send_signal):
        client.status()
    assert client.status()


@dataclass
class Hooked(Row):
    def __post_init__(self):
        """With it, rows are decoded one by one."""


def scan_of_three(client):
    rows = client.collection("rows", Hooked, key="id")
    for number in range(3):
        rows.put(Hooked(number, "Oslo"))
    return rows.scan()


@only_ostraka
def test_a_scan_does_not_seem_complete_when_its_client_is_closed(endpoint):
    with mock.patch.object(threads, "_current", None), Client(endpoint) as client:  # Its loop ends with it.
        scan = scan_of_three(client)
        next(scan)
    with pytest.raises(NotExecuted, match="closed"):
        list(scan)


@only_ostraka
def test_a_scan_outlives_the_event_loop_of_its_first_caller(client):
    async def first():
        return next(scan)

    scan = scan_of_three(client)
    with ThreadPoolExecutor() as pool:
        assert pool.submit(asyncio.run, first()).result().id == 0
    assert [row.id for row in scan] == [1, 2]


def test_the_client_of_an_embedded_node_calls_it_directly(tmp_path):
    with eager_connections(), ostraka.blocking.Node(data_dir=tmp_path / "data") as node:
        until_direct(lambda: node.client().put("k", "v"))
        assert node.client().get("k").value == b"v"
