"""The server process: its start, its end after errors, and its clock."""

from __future__ import annotations

import asyncio
import errno
import os
import resource
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock
from urllib.parse import urlsplit

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.database.commands import MemberInfo, Publish, encode
from ostraka.errors import ConfigurationError, StorageError, WrongIdentity
from ostraka.harness.cluster import free_ports
from ostraka.model.requests import Request
from ostraka.server.basics.config import ServerConfig
from ostraka.server.basics.resources import connections_allowed
from ostraka.server.joining.bootstrap import JoinInfo
from ostraka.server.process import main
from ostraka.server.process import server as server_module
from ostraka.server.process.server import Server, full_disk_advice
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.system.resources import raise_file_limit
from ostraka.system.whole_files import directory_size
from ostraka.transport.http2.client import Outcome
from ostraka.transport.peers import wire
from tests.server.ports import TEST_TIMEOUT, Grpc, Port
from tests.server.running import Run, configuration
from tests.storage.open_files import few_files, write_many_files
from tests.stores import HAS_ROCKSDB

pytestmark = pytest.mark.real("the threads, files and limits of a real process")


@pytest.mark.medium
async def test_the_process_raises_its_limit_of_open_files(tmp_path):
    config = configuration(tmp_path)
    if HAS_ROCKSDB:  # It opens all its files at the start.
        write_many_files(config.data_dir / STORE_DIRECTORY, 100)
    with few_files(80):
        before, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        Server(asyncio.get_running_loop(), config).close()
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > before


async def test_a_failed_disk_stops_the_process_with_the_cause(tmp_path):
    async with Run(configuration(tmp_path)) as run:
        await run.published()
        run.server.host.fail(StorageError("the log could not be synced: Input/output error"))
        assert await run.reason() == "the disk failed: the log could not be synced: Input/output error"


@pytest.mark.parametrize(
    "error",
    [
        PermissionError(errno.EACCES, os.strerror(errno.EACCES), "wal.new"),
        StorageError("the table in data/table failed: IO error: data/table/000023.sst: Permission denied"),
    ],
)
async def test_a_member_that_may_not_read_its_files_names_the_next_step(tmp_path, monkeypatch, caplog, error):
    """The error is simulated, because the tests may run as root, who may read all files."""
    monkeypatch.setattr(main, "Server", Mock(side_effect=error))
    assert await main._serve(configuration(tmp_path), None) == 1
    assert (
        f"{error}; nothing is lost: let the user {os.geteuid()} read and write all files in {tmp_path}/data,"
        in caplog.text
    )


async def test_the_first_http1_connection_loads_the_http1_server(tmp_path, monkeypatch, caplog):
    make, attempts = Server._make_http1, []

    def make_at_the_second_attempt(*arguments: object) -> object:
        attempts.append(arguments)
        if len(attempts) == 1:
            raise OSError("too many open files")
        return make(*arguments)

    monkeypatch.setattr(Server, "_make_http1", make_at_the_second_attempt)
    async with Run(configuration(tmp_path)) as run:
        [url] = run.server.config.listen_client_urls
        port = Port(None, run.server.listener, ("127.0.0.1", urlsplit(url).port))
        async with AsyncClient([url]) as client:
            await client.put("k", "v")
        assert not attempts
        waiting = asyncio.ensure_future(port.http("GET /version"))
        await port.until(lambda: "too many open files" in caplog.text)
        (status, _, metrics), (others_status, *_) = await asyncio.gather(port.http("GET /metrics"), waiting)
        assert (status, others_status, len(attempts)) == (200, 200, 2)
        assert "\netcd_mvcc_put_total 1\n" in metrics
        await port.disconnect()


async def test_http_is_served_while_all_threads_of_the_loop_are_busy(tmp_path):
    loop, over = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    async with Run(configuration(tmp_path)) as run:
        busy = loop.run_in_executor(None, over.wait)
        port = Port(None, run.server.listener, ("127.0.0.1", urlsplit(run.server.config.listen_client_urls[0]).port))
        try:
            assert (await port.http("GET /version"))[0] == 200
        finally:
            over.set()
            await busy
            await port.disconnect()


async def test_only_bugs_in_the_node_stop_the_process(tmp_path, caplog):
    async with Run(configuration(tmp_path)) as run:
        await run.published()
        loop = asyncio.get_running_loop()
        loop.call_exception_handler({"message": "x", "exception": KeyError("lost"), "transport": None})
        assert not run.ended.done() and not run.server.outcome.done()

        def fault() -> None:
            raise AssertionError("two leaders")

        loop.call_soon(fault)
        assert (
            await run.reason() == "a fault of this program: AssertionError: two leaders; please report it with the log"
        )
        assert "two leaders" in caplog.text


async def test_a_bug_on_the_disk_thread_stops_the_process(tmp_path, monkeypatch):
    async with Run(configuration(tmp_path)) as run:
        await run.published()
        monkeypatch.setattr("threading.excepthook", run.server.thread_died)

        def fault() -> None:
            raise KeyError("a file that was never opened")

        run.server.platform.data_disk.submit(fault, lambda error: None, "wal.batch")
        assert "a fault of this program: KeyError: 'a file that was never opened'" in await run.reason()


async def test_a_disowned_member_stops_with_advice(tmp_path):
    async with Run(configuration(tmp_path)) as run:
        await run.published()
        run.server.host.links.disowned("disk 7 is registered for it")
        assert await run.reason() == "the other members refuse this one: disk 7 is registered for it"


async def test_a_disk_that_is_not_the_registered_one_is_refused(tmp_path):
    async with Run(configuration(tmp_path)) as run:
        await run.published()
        identity = run.server.host.identity
        conflict = run.server.host.network.disk_conflict
        assert conflict(identity.member, identity.disk) == ""
        assert "is registered for it" in conflict(identity.member, identity.disk ^ 1)


async def test_a_member_that_the_cluster_refuses_stops(tmp_path):
    """The member's disk is empty, but another disk is registered under its name."""
    config = configuration(tmp_path)
    async with Run(config) as run:
        other = Publish(MemberInfo(config.member_id, "n1", (), ()), run.server.host.identity.disk ^ 1)
        run.server.group.propose(Request(encode(other)), lambda reply, error: None)
        assert (await run.reason()).startswith("the cluster refuses this member: ostraka: another disk is registered")


async def answer(config: ServerConfig) -> Outcome:
    """The outcome of a serializable range."""
    address = urlsplit(config.listen_client_urls[0])
    grpc = Grpc(*await asyncio.open_connection(address.hostname, address.port))
    try:
        outcomes = grpc.send("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k", serializable=True))
        async with asyncio.timeout(TEST_TIMEOUT):
            await grpc.answered(outcomes)
        return outcomes[0]
    finally:
        grpc.writer.close()


async def test_clients_are_served_only_once_there_is_a_state(tmp_path, monkeypatch, caplog):
    """A member never answers from an empty state, whether it is new, or its table was replaced or not flushed."""
    monkeypatch.setattr(server_module, "UNREADY_LOG_INTERVAL", 0.01)
    config = configuration(tmp_path)
    alone = msgspec.structs.replace(config, initial_cluster={**config.initial_cluster, "n2": ("http://127.0.0.1:9",)})
    async with Run(alone) as run:
        asking = asyncio.create_task(answer(config))
        async with asyncio.timeout(TEST_TIMEOUT):
            while not any(each.is_early for each in run.server.listener.undecided):
                await asyncio.sleep(0.001)
            while "clients are not served yet: this member has no state yet" not in caplog.text:
                await asyncio.sleep(0.001)
        assert run.server.member.unready and not asking.done()
        asking.cancel()
    shutil.rmtree(config.data_dir)
    async with Run(config) as run:
        assert (await answer(config)).status == 0
        flushed = asyncio.get_running_loop().create_future()
        run.server.host.flusher.flush(lambda: flushed.set_result(None))
        await flushed
    async with Run(config) as run:
        assert run.server.member.ready, "the state may be old"
    shutil.rmtree(config.data_dir / STORE_DIRECTORY)
    async with Run(config) as run:
        assert not run.server.member.ready
        assert (await answer(config)).status == 0 and run.server.member.ready


async def test_a_request_reaches_the_disk_and_back(tmp_path):
    config = configuration(tmp_path)
    endpoint = config.listen_client_urls[0]
    async with Run(config) as run:
        await run.published()

        def talk() -> tuple[int, bytes]:
            with Client([endpoint]) as client:
                return client.put(b"k", b"v").revision, client.get(b"k").value

        assert await asyncio.to_thread(talk) == (2, b"v")
        assert run.server.member.pending_calls == {}
        assert directory_size(config.data_dir / "table") > 0


async def test_a_failed_start_closes_what_it_opened(tmp_path):
    config = configuration(tmp_path, existing=True)
    loop = asyncio.get_running_loop()
    with pytest.raises(WrongIdentity, match=r"no member of cluster 7 has the peer URLs .*: add it first, with"):
        Server(loop, config, JoinInfo(7, (wire.RosterMember(1, "n1", ("http://127.0.0.1:1",)),)))
    async with Run(configuration(tmp_path)) as run:  # The directory is no longer locked.
        await run.published()
        taken = msgspec.structs.replace(
            config, data_dir=tmp_path / "other", listen_client_urls=run.config.listen_client_urls
        )
        with pytest.raises(ConfigurationError, match=r"--listen-client-urls: can't listen on .*address already in use"):
            Server(loop, taken)


async def test_a_url_for_all_addresses_contains_the_others_with_its_port(tmp_path):
    [port] = free_ports(1)
    urls = (f"http://0.0.0.0:{port}", f"http://127.0.0.1:{port}", f"http://[::1]:{port}")
    config = msgspec.structs.replace(configuration(tmp_path), listen_client_urls=urls)
    Server(asyncio.get_running_loop(), config).close()


async def test_further_addresses_serve_only_metrics_and_health_checks(tmp_path):
    [number] = free_ports(1)
    async with Run(configuration(tmp_path, listen_metrics_urls=(f"http://127.0.0.1:{number}",))) as run:
        await run.server.serves_clients.wait()
        port = Port(None, run.server.listener, ("127.0.0.1", number))
        for path in ("/metrics", "/health", "/livez", "/readyz"):
            assert (reply := await port.http(f"GET {path}"))[0] == 200, (path, reply)
        for path in ("GET /version", "POST /v3/kv/range", "PRI *"):
            assert (await port.http(path))[0] == 404
        await port.disconnect()


async def test_an_unusable_data_directory_is_reported_with_advice(tmp_path):
    (tmp_path / "data").write_text("a file")
    with pytest.raises(ConfigurationError, match=r"--data-dir: .*data can't be used: File exists; give a directory"):
        Server(asyncio.get_running_loop(), configuration(tmp_path))


async def test_an_error_while_closing_is_logged_and_the_rest_is_closed(tmp_path, caplog):
    """The table is flushed when it is closed. If that fails on a full disk, the first error must still be reported."""
    config = configuration(tmp_path)
    server = Server(asyncio.get_running_loop(), config)

    def fails() -> None:
        raise StorageError("No space left on device")

    server._closers.append(fails)
    server.close()
    assert "while closing: No space left on device" in caplog.text
    Server(asyncio.get_running_loop(), config).close()  # Ports and directory can be used again.


def test_a_full_disk_is_reported_with_advice(tmp_path):
    assert "make room there" in full_disk_advice("the disk failed: [Errno 28] No space left on device", tmp_path)
    assert full_disk_advice("the disk failed: Input/output error", tmp_path) == ""


def test_clients_leave_enough_file_descriptors_for_the_storage():
    assert connections_allowed(10_240, 1 << 40) == 8640
    assert connections_allowed(1024, 1 << 40) == 512
    assert connections_allowed(100, 1 << 40) == 50
    assert raise_file_limit() == resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= 50


async def test_a_process_without_free_file_descriptors_goes_on(tmp_path):
    """The event loop reports that it can't accept connections. That is no bug of the node."""
    async with Run(configuration(tmp_path)) as run:
        context = {"message": "accept", "exception": OSError(errno.EMFILE, "too many"), "socket": None}
        asyncio.get_running_loop().call_exception_handler(context)
        assert not run.server.outcome.done()
