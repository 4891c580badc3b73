"""A node that waits says why."""

import asyncio
import threading
from contextlib import ExitStack, closing

import pytest
from msgspec.structs import replace

from ostraka.api.waiting import waits_for
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient
from ostraka.client.diagnosis import fetch
from ostraka.errors import NotExecuted
from ostraka.harness.cluster import free_ports
from ostraka.server.basics.config import BackupSettings
from ostraka.server.joining import backup_search
from ostraka.server.joining.bootstrap import JoinInfo
from ostraka.server.joining.discovery import EmptyMember
from ostraka.server.joining.waiting import connection, ports
from ostraka.server.joining.waiting.ports import WaitingPorts
from ostraka.server.process.main import find_cluster
from ostraka.server.process.server import hello_of
from ostraka.transport.http2 import PREFACE, frames
from ostraka.transport.urls import endpoint
from tests.server.machines import until
from tests.server.running import Run, configuration
from tests.timeouts import WHILE_STARTING
from tests.virtual.coroutines import run_virtually

pytestmark = pytest.mark.medium


@pytest.fixture
def config(tmp_path, monkeypatch):
    """A member whose only peer is down."""
    monkeypatch.setattr(ports, "WARNING_DELAY", 0)
    clients, metrics, own, other = ((f"http://127.0.0.1:{port}",) for port in free_ports(4))
    config = replace(configuration(tmp_path), listen_client_urls=clients, listen_metrics_urls=metrics)
    cluster = {config.name: own, "other": other}
    return replace(config, listen_peer_urls=own, initial_advertise_peer_urls=own, initial_cluster=cluster)


async def get(urls, path):
    return await asyncio.to_thread(fetch, urls[0], path, WHILE_STARTING)


async def send(config, data, delay=0):
    reader, writer = await asyncio.open_connection(*endpoint(config.listen_client_urls[0]))
    with closing(writer):
        await asyncio.sleep(delay)
        writer.write(data)
        return await reader.read()


async def assert_commands_say(config, text, capsys):
    for command in ("doctor", "status"):
        words = [command, f"--endpoints={config.listen_client_urls[0]}", "--timeout=0.1"]
        assert await asyncio.to_thread(main, words) == 1
        assert text in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("flags", "join", "text"),
    [
        ({"discovers": True}, None, "waits for the members at"),
        ({"existing": True}, None, "check --initial-cluster"),
        ({}, asyncio.Future, "check --join"),
    ],
)
async def test_a_node_without_data_tells_the_commands_the_browser_and_its_log(
    config, flags, join, text, capsys, caplog
):
    waiting = asyncio.create_task(find_cluster(replace(config, **flags), join))
    await until(lambda: text in caplog.text)
    await assert_commands_say(config, text, capsys)
    assert text[1:] in await get(config.listen_client_urls, "/ui/")
    assert await get(config.listen_metrics_urls, "/livez") == "ok\n"
    assert text not in await get(config.listen_metrics_urls, "/waiting")
    assert waiting.cancel()
    await asyncio.wait([waiting])


async def test_a_member_that_is_not_added_points_to_the_findings_before_the_flag(config):
    with ExitStack() as stack, closing(WaitingPorts(config)) as waiting:
        member = EmptyMember(config, hello_of(config), waiting, stack)
        advice = (await member._apply(config.initial_cluster["other"][0], JoinInfo(1, ()))).advice
    assert advice.index("other findings") < advice.index("if none explains it") < advice.index("--auto-join")


async def test_a_founder_without_a_leader_names_the_missing_member(config, capsys):
    async with Run(config):
        await assert_commands_say(config, f"start the members at {config.initial_cluster['other'][0]}", capsys)


async def test_a_silent_location_is_reported_and_does_not_keep_the_process(config, monkeypatch):
    answers = threading.Event()
    search = backup_search.search
    monkeypatch.setattr(backup_search, "SEARCH_TIMEOUT", 0)
    monkeypatch.setattr(backup_search, "search", lambda config, _: answers.wait() and search(config))
    searches = backup_search.Searches(
        replace(config, await_restore=True, backups=BackupSettings(directory=config.data_dir))
    )
    await until(searches.last)
    assert "does not answer" in searches.last().failure and searches._thread.daemon
    answers.set()
    await until(lambda: not searches.last().failure)


def test_grpc_is_answered_only_if_no_other_member_can_serve(config):
    """The put is repeated until its timeout. In real time, a stall could make the last outcome unknown."""

    async def scene():
        with closing(WaitingPorts(config)) as waiting:
            await waiting.show(waits_for("an operator", "decide", outage=True))
            async with AsyncClient(config.listen_client_urls) as client:
                with pytest.raises(NotExecuted, match="waits for an operator"):
                    await client.put("key", "value")
            await waiting.show(waits_for("a join", "wait"))
            assert await send(config, PREFACE + frames.settings({})) == b""

    run_virtually(scene())


async def test_only_a_valid_request_of_a_program_is_a_consent_and_texts_stay_text(config):
    put = b"PUT /waiting HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2\r\n"
    with closing(WaitingPorts(config)) as waiting:
        await waiting.show(waits_for("<script>", "`<script>`"))
        assert "<script>" not in await get(config.listen_client_urls, "/ui/")
        for request in (put + b"\r\n[]", put + b"origin: http://example.com\r\n\r\n{}", b"\x16\x03\x01"):
            assert (await send(config, request)).startswith(b"HTTP/1.1 40") and waiting.consent is None
        await send(config, put + b"\r\n{}", delay=connection.UNANSWERED_LIFETIME + 0.1)  # As on a busy machine.
        assert waiting.consent is not None


async def test_a_command_that_can_not_act_says_why_and_leaves_no_consent_behind(config, capsys):
    with closing(WaitingPorts(config)) as waiting:
        await waiting.show(waits_for("its location", "repair it", outage=True))
        words = ["backup", "restore", "--newest", f"--endpoints={config.listen_client_urls[0]}", "--timeout=0.1"]
        assert await asyncio.to_thread(main, words) == 1 and waiting.consent is None
        assert "".join(capsys.readouterr()).count("waits for its location") == 2  # At once, and in the error.
