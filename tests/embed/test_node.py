"""Members inside the test's own process."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import AsyncExitStack

import pytest
import uvloop

from ostraka.consensus.engines import ENGINES
from ostraka.embed import Node, replicate
from ostraka.embed.calling import calls
from ostraka.errors import (
    ConfigurationError,
    DirectoryInUse,
    NotExecuted,
    NotSupported,
    Overloaded,
    TimedOut,
    TooLarge,
)
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from ostraka.transport.tls import TlsConfig
from tests.embed.addresses import free_addresses
from tests.embed.banks import bank, load, source
from tests.embed.machines import Counter, Groups, Notes
from tests.embed.quick_settings import QUICK
from tests.own_process import in_own_process

pytestmark = [pytest.mark.medium, pytest.mark.real("embedded nodes with real threads and sockets")]


def test_a_member_alone_keeps_its_data(tmp_path):
    async def run(expected):
        counter, groups = replicate(Counter), replicate(Groups)
        async with Node(counter, groups, data_dir=tmp_path / "data") as node:
            assert await counter.get() == expected
            assert await counter.add(5) == expected + 5
            assert await groups.join("red", "ann") is (expected == 0)
            assert await groups.of("ann") == ["red"]
            await node.client().put("k", str(expected))
            assert (await node.client().get("k")).value == str(expected).encode()
        with pytest.raises(NotExecuted, match="has stopped"):
            await counter.add(1)
        with pytest.raises(NotExecuted, match="has stopped"):
            node.client()

    asyncio.run(run(0))
    uvloop.run(run(5))


def test_many_calls_are_answered_and_too_many_are_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(calls, "MAX_WAITING_CALLS", 10)
    monkeypatch.setattr(calls, "MIN_SPLIT_BYTES", 1)

    async def run():
        counter = replicate(Counter)
        async with Node(counter, data_dir=tmp_path / "data"):
            assert await counter.add() == 1
            waiting = [counter.add() for _ in range(10)]
            with pytest.raises(Overloaded, match="10 calls wait"):
                counter.add()
            assert await asyncio.gather(*waiting) == list(range(2, 12))

    asyncio.run(run())


def test_a_call_that_members_could_not_send_one_another_is_refused(tmp_path):
    """In the log, it would block all later calls for ever."""

    async def run():
        notes = replicate(Notes)
        async with Node(notes, data_dir=tmp_path / "data"):
            with pytest.raises(TooLarge, match="make several calls"):
                await notes.write("large", bytes(calls.MAX_CALL_BYTES))

    asyncio.run(run())


@in_own_process
def test_nothing_stays_open_after_a_close(tmp_path):
    async def run():
        async with Node(replicate(Counter), data_dir=tmp_path / "data") as node:
            await node.client().put("k", "v")

    asyncio.run(run())  # The first run loads modules, which may keep files open.
    files, threads = set(os.listdir("/proc/self/fd")), set(threading.enumerate())
    asyncio.run(run())
    assert set(os.listdir("/proc/self/fd")) == files
    assert set(threading.enumerate()) == threads


@in_own_process
def test_a_start_that_fails_in_the_programs_own_code_leaves_nothing_open(tmp_path):
    """For example, in `upgrade_state`. The program can try again."""

    async def run(broken):
        node = Node(replicate(Counter), data_dir=tmp_path / "data")
        if broken:
            node._make_application = lambda table, byzantine: {}["total"]
        async with node:
            pass

    asyncio.run(run(broken=False))
    files = set(os.listdir("/proc/self/fd"))
    with pytest.raises(KeyError, match="total"):
        asyncio.run(run(broken=True))
    assert set(os.listdir("/proc/self/fd")) == files
    asyncio.run(run(broken=False))


class Hoarder:
    """Its method stores something that is no data."""

    def keep(self) -> None:
        self.lock = threading.Lock()

    def fail(self) -> None:
        raise ValueError


def test_a_member_that_can_not_store_an_object_names_the_attribute_and_goes_on(tmp_path, caplog):
    async def run():
        hoarder = replicate(Hoarder)
        async with Node(hoarder, data_dir=tmp_path / "data"):
            await hoarder.keep()
            assert "Hoarder.lock can't be stored" in caplog.text
            with pytest.raises(ValueError):
                await hoarder.fail()

    asyncio.run(run())


def test_a_directory_in_use_is_refused_with_the_reason(tmp_path):
    """For example, several worker processes start the same node."""

    async def run():
        async with Node(data_dir=tmp_path / "data"):
            with pytest.raises(DirectoryInUse, match=f"data is in use by process {os.getpid()}"):
                await Node(data_dir=tmp_path / "data").start()

    asyncio.run(run())


def test_arguments_are_checked_and_paths_may_be_strings(tmp_path):
    make_keys(tmp_path, "a")
    keys = {"node_key": str(tmp_path / "a.key"), "cluster_keys": str(tmp_path / CLUSTER_KEYS_FILE)}

    async def run():
        async with Node(name="a", data_dir=str(tmp_path / "data"), consensus="pbft", **keys) as node:
            await node.client().put("k", "v")

    asyncio.run(run())
    with pytest.raises(ConfigurationError, match="there are raft, multipaxos, pbft"):
        Node(consensus="paxos")
    with pytest.raises(ConfigurationError, match=r'address: .* does not have the form "host:port"'):
        Node(address="127.0.0.1")
    with pytest.raises(ConfigurationError, match=r"https://127.0.0.1:1 needs a certificate"):
        Node(name="a", peers=["a=127.0.0.1:1"], peer_tls=TlsConfig())
    with pytest.raises(ConfigurationError, match=r"Expected `int`, got `str` - at `\$.quota`"):
        Node(quota="1 GiB")


async def start_members(stack, directory, objects, **options):
    """Start a member for each object, all in this process."""
    names = "abcd"[: len(objects)]
    peers = [f"{name}={address}" for name, address in zip(names, free_addresses(len(names)), strict=True)]
    nodes = []
    for name, each in zip(names, objects, strict=True):
        if options.get("consensus") == "pbft":
            options["node_key"] = directory / f"{name}.key"
        node = Node(each, name=name, peers=peers, data_dir=directory / name, settings=QUICK, timeout=30, **options)
        nodes.append(await stack.enter_async_context(node))
    return nodes


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ENGINES)
def test_all_members_of_a_cluster_run_in_one_process(tmp_path, consensus):
    async def run():
        counters = [replicate(Counter) for _ in range(4 if consensus == "pbft" else 3)]
        options = {}
        if consensus == "pbft":
            make_keys(tmp_path, "abcd")
            options["cluster_keys"] = tmp_path / CLUSTER_KEYS_FILE
        async with AsyncExitStack() as stack:
            nodes = await start_members(stack, tmp_path, counters, consensus=consensus, **options)
            await asyncio.gather(*(counter.add(1) for counter in counters for _ in range(100)))
            total = 100 * len(counters)
            assert [await counter.get() for counter in counters] == [total] * len(counters)
            with pytest.raises(ValueError, match="too little"):
                await counters[1].add(-total - 1)
            await nodes[0].close()
            assert await counters[1].add(1) == total + 1
            while await counters[2].at("eventual").get() <= total:
                await asyncio.sleep(0.01)
            await counters[1].add(1)
            assert await counters[2].at("session", token=nodes[1].token).get() == total + 2
            assert await counters[2].at("bounded", max_staleness=0.001).get() == total + 2

    asyncio.run(run())


def test_a_new_cluster_waits_briefly_for_all_members_before_the_first_call(tmp_path):
    """The last one could have a version without these calls."""

    async def run():
        counters = [replicate(Counter) for _ in range(3)]
        peers = [f"{name}={address}" for name, address in zip("abc", free_addresses(3), strict=True)]
        a, b, c = (
            Node(each, name=name, peers=peers, data_dir=tmp_path / name, settings=QUICK, timeout=timeout)
            for each, name, timeout in zip(counters, "abc", (0.1, 30, 30), strict=True)
        )
        async with a, b:
            ready = asyncio.create_task(b.wait_until_ready())
            with pytest.raises(TimedOut, match="not all members have started yet"):
                await counters[0].add(1)
            assert not ready.done()
            await ready
            assert await counters[1].add(1) == 1
            async with c:
                assert await counters[2].add(1) == 2

    asyncio.run(run())


def test_a_member_alone_becomes_a_cluster(tmp_path):
    async def run():
        first, second, third = free_addresses(3)
        notes = replicate(Notes)
        async with Node(notes, data_dir=tmp_path / "a", settings=QUICK) as node:
            await notes.write("begun", "alone")
            await node.client().put("k", "v")
            with pytest.raises(NotExecuted, match="start it again with Node\\(address="):
                await node.add(second)
        notes, others = replicate(Notes), [replicate(Notes), replicate(Notes)]
        options = {"settings": QUICK, "timeout": 30}
        async with AsyncExitStack() as stack:
            node = await stack.enter_async_context(Node(notes, data_dir=tmp_path / "a", address=first, **options))
            peers = [f"default={first}"]
            for name, address, other in zip("bc", (second, third), others, strict=True):
                await node.add(address)
                peers.append(f"{name}={address}")
                await stack.enter_async_context(
                    Node(other, name=name, peers=peers, join=True, data_dir=tmp_path / name, **options)
                )
                assert await other.all() == {"begun": "alone"}
            while any(each.learner for each in await node.client().members()):
                await asyncio.sleep(0.02)
            await node.close()  # The other two are a quorum.
            await others[0].write("then", ["three", 3])
            assert await others[1].all() == {"begun": "alone", "then": ["three", 3]}

    asyncio.run(run())


def test_a_cluster_that_grows_with_different_codes_does_not_depend_on_its_founder(tmp_path, caplog):
    async def run():
        edits = {"a": "", "b": "", "c": "new method"}
        banks = [replicate(load(f"{source(edit)}    def host(self): return {name!r}")) for name, edit in edits.items()]
        nodes, peers = [], []
        async with AsyncExitStack() as stack, asyncio.timeout(120):
            for name, address, own in zip("abc", free_addresses(3), banks, strict=True):
                peers.append(f"{name}={address}")
                if nodes:
                    await nodes[0].add(address)
                place = {"peers": peers, "join": True} if nodes else {"address": address}
                node = Node(own, name=name, data_dir=tmp_path / name, settings=QUICK, timeout=30, **place)
                nodes.append(await stack.enter_async_context(node))
                assert await own.pay("ann", 1) == 1
            while caplog.text.count("differ between members") < 3 or any(
                each.learner for each in await nodes[0].client().members()
            ):
                await asyncio.sleep(0.02)
            with pytest.raises(NotSupported):  # So the third member must not execute it.
                await replicate(bank("new method"), client=nodes[1].client()).bonus("ann")
            assert await replicate(bank(), client=nodes[1].client()).pay("ann", 1) == 1
            await nodes[0].close()
            assert await banks[1].pay("ann", 1) == 1
            assert await banks[1].all() == await banks[2].all() == {"ann": 5}
        assert caplog.text.count("differ between members") == 3, "each member warns once"

    asyncio.run(run())
