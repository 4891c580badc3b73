"""A client from before a fork works in the child, and the child inherits nothing that the parent owns."""

import asyncio
import multiprocessing
import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager

import pytest

from ostraka.client import AsyncClient, Client
from ostraka.errors import Lost, NotExecuted
from ostraka.recipes import Configuration, DoubleBarrier, Queue, Registry

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real("forks"),
    pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning"),
]


@contextmanager
def child(function):
    """Run a function in a fork, which must have succeeded at the end of the block."""
    process = multiprocessing.get_context("fork").Process(target=function)
    process.start()
    try:
        yield
        process.join(60)
        assert process.exitcode == 0
    finally:
        process.kill()
        process.join()


def test_the_writes_of_parent_and_children_are_all_executed(endpoint, is_etcd):
    if is_etcd:
        pytest.skip("etcd has no sessions")
    with Client(endpoint) as client, client.session() as session:

        def write():
            for _ in range(5):
                session.put("k")
                client.put("k")
                client.transactional(lambda t: t.add("n", 1))()

        def write_and_fork():
            write()
            with child(write):
                client.close()

        write()
        with child(write), child(write_and_fork):
            write()
        assert (client.get("k").version, client.get("n").value) == (50, b"25")

        def commit():
            with pytest.raises(NotExecuted, match="process"):
                t.__exit__(None, None, None)

        with client.transaction() as t:
            t.add("n", 1)
            with child(commit):
                pass
        assert client.get("n").value == b"26"


def test_a_child_neither_holds_nor_releases_what_the_parent_owns(endpoint):
    with Client(endpoint) as client, ExitStack() as stack:
        queue, lease = stack.enter_context(Queue(client, "q")), stack.enter_context(client.lease(60))
        queue.put("parent's")
        lock, later = client.lock("a"), client.lock("later")
        held = [lock, client.lock("b", lease=lease), queue.take(), client.election("e").campaign()]
        held += [Registry(client, "r").register("here:1"), DoubleBarrier(client, "d", 1)]
        held = [lease, *map(stack.enter_context, held)]
        before = client.get_prefix("").kvs

        def leave():
            assert all(each.lost.wait() and "forked" in each.lost.reason for each in held)
            with pytest.raises(TimeoutError):
                lock.acquire(0.05)
            with pytest.raises(Lost, match="forked"):
                client.lock("c", lease=lease).acquire()
            queue.put("child's")
            with later, queue.take() as item:
                assert item.value == b"child's" and client.get(later.key).value.endswith(b" %d" % os.getpid())
            stack.close()

        with child(leave):
            pass
        assert client.get_prefix("").kvs == before and not any(each.lost.is_set() for each in held)


def test_watches_and_configurations_continue_in_both_processes(endpoint):
    with Client(endpoint) as client, Configuration(client, "app/") as settings, client.watch("app/level") as watch:

        def follow():
            assert [next(watch).value for _ in range(2)] == [b"1", b"2"]
            while settings.get("level") != "2":
                assert not settings.lost.is_set()
                time.sleep(0.01)

        def change():
            client.put("app/level", "1")
            assert settings["level"] == "1"
            client.put("app/level", "2")
            follow()

        with child(change):
            pass
        follow()


def test_a_client_for_asyncio_works_in_the_loop_of_the_child(endpoint):
    client = AsyncClient(endpoint)
    with asyncio.Runner() as runner:
        runner.run(client.put("k"))
        with child(lambda: asyncio.run(client.put("k"))):
            pass
        assert runner.run(client.get("k")).version == 2
        runner.run(client.close())


def test_the_thread_of_the_clients_survives_an_exit_and_a_call_to_itself(endpoint):
    async def call(function):
        function("k")

    with Client(endpoint) as client:
        for function, error in ((sys.exit, SystemExit), (client.get, RuntimeError)):
            with pytest.raises(error):
                client._thread.wait(call(function))
        assert client.get("k") is None


FIRST_USE = """
import os, sys, threading
from ostraka.client import Client

client = Client(sys.argv[1].replace("127.0.0.1", "localhost"))

def use():
    client.put("k", ttl=60)
    with client.lock("lock", ttl=60), client.session() as session, client.watch("k") as watch:
        session.put("k")
        next(watch)
    client.bucket("b")

(thread := threading.Thread(target=use)).start()
if not (child := os.fork()):
    loaded = set(sys.modules)
    use()
    print(*set(sys.modules) - loaded, end="", flush=True)
    os._exit(0)
thread.join()
client.close()
sys.exit(os.waitpid(child, 0)[1] != 0)
"""


def test_a_fork_during_the_first_call_finds_no_import_unfinished(endpoint, is_etcd):
    if is_etcd:
        pytest.skip("etcd has no sessions")
    assert subprocess.check_output([sys.executable, "-c", FIRST_USE, endpoint], text=True) == ""
