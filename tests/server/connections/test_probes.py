"""Health checks for orchestrators, individually and together."""

from __future__ import annotations

import asyncio

import pytest

from ostraka.errors import Corruption, NotLeader
from ostraka.model.requests import Members, SnapshotMeta
from ostraka.server.connections.plain_http import read_get
from ostraka.server.connections.probes import Probes
from tests.server.ports import Port, a_port
from tests.server.scripted import ME, OTHER

ALL = ("data_corruption", "serializable_read", "linearizable_read", "non_learner")


async def asked(port: Port, path: str) -> tuple[int, str]:
    """Status and body, while the group answers all reads."""
    asking = asyncio.ensure_future(port.http(f"GET {path}"))
    while not asking.done():
        port.world.engine.decide()
        await asyncio.sleep(0)
    status, headers, body = asking.result()
    assert headers["content-type"].startswith("text/plain") or status == 404
    return status, body


async def test_a_member_that_serves_is_alive_and_ready():
    async with a_port() as port:
        assert await asked(port, "/livez") == await asked(port, "/readyz") == (200, "ok\n")
        assert await asked(port, "/livez?verbose") == (200, "[+]serializable_read ok\nok\n")
        every = "".join(f"[+]{name} ok\n" for name in ALL)
        assert await asked(port, "/readyz?verbose") == (200, every + "ok\n")
        assert await asked(port, "/readyz/non_learner?verbose") == (200, "[+]non_learner ok\nok\n")
        assert await asked(port, "/livez/linearizable_read") == (404, "404 page not found\n")
        assert await asked(port, "/readyz?verbose&exclude=serializable_read&exclude=nothing&exclude=") == (
            200,
            every.replace("[+]serializable_read ok\n", "") + "ok\n",
        )


@pytest.mark.medium
@pytest.mark.parametrize("leader", [ME, 0])
async def test_probes_get_the_same_answer_before_the_http1_server_is_loaded(leader):
    async with a_port() as port:
        port.world.group.leader = leader
        listener, http1 = port.listener, port.listener.http1
        queries = ("", "?verbose", "?serializable=true", "?exclude=linearizable_read&verbose=1")
        for path in [f"{path}{query}" for path in Probes(port.world.member).paths for query in queries]:
            answers = []
            for listener.http1 in (http1, None):
                asking = asyncio.ensure_future(port.http(f"GET {path}"))
                while not asking.done():
                    port.world.engine.decide()
                    await asyncio.sleep(0)
                status, headers, body = asking.result()
                answers.append((status, headers["content-type"], headers["x-content-type-options"], body))
            assert answers[0] == answers[1], path
            assert listener._loading_http1 is None
        listener.http1 = http1


async def test_a_client_that_gives_up_a_probe_does_no_harm(caplog):
    async with a_port() as port:
        listener, http1 = port.listener, port.listener.http1
        listener.http1 = None
        _, writer = await port.open()
        writer.write(b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n")
        await port.until(lambda: port.world.engine.reads)
        writer.transport.abort()
        port.world.engine.decide()
        assert await asked(port, "/readyz") == (200, "ok\n")
        listener.http1 = http1
    assert not caplog.records


async def test_input_after_a_probe_is_ignored():
    async with a_port() as port:
        listener, http1 = port.listener, port.listener.http1
        listener.http1 = None
        reader, writer = await port.open()
        writer.write(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await reader.read()).endswith(b"ok\n")
        [transport] = listener.ending
        connection = transport.get_protocol()
        connection.data_received(b"x" * 100_000)
        assert len(connection._data) < 100
        listener.http1 = http1


def test_a_long_path_is_read_quickly():
    """This test would take hours if the regular expression tried each length of the path."""
    assert read_get(b"GET /" + b"x" * 1_000_000) == ("", "")


@pytest.mark.parametrize("host", ["x/y", "x?", "x#"])
async def test_a_probe_with_an_invalid_host_is_answered(host):
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(f"GET /livez HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode())
        assert (await reader.read()).endswith(b"ok\n")


async def test_without_a_leader_a_member_is_alive_and_not_ready(monkeypatch):
    async with a_port() as port:
        port.world.group.leader = 0
        assert (await asked(port, "/livez"))[0] == 200
        status, body = await asked(port, "/readyz")
        assert status == 503 and "[-]linearizable_read failed: etcdserver: no leader\n" in body
        assert body.count("[+]") == 3  # All checks are listed if one fails, even those excluded.
        assert (await asked(port, "/readyz?exclude=linearizable_read"))[0] == 200
        assert (await asked(port, "/readyz/linearizable_read?exclude=linearizable_read"))[0] == 503


async def test_a_member_without_state_is_alive_and_reports_the_reason():
    async with a_port() as port:
        port.world.member.ready = False
        for leader, reason in ((0, "waits until it knows a leader"), (OTHER, "gets its state from the others")):
            port.world.group.leader = leader
            assert (await asked(port, "/livez"))[0] == 200
            for path in ("/readyz", "/health", "/health?serializable=true"):
                status, body = await asked(port, path)
                assert status == 503 and reason in body


async def test_a_leader_without_a_quorum_is_alive_and_not_ready(monkeypatch):
    async with a_port() as port:
        asking = asyncio.ensure_future(port.http("GET /readyz"))
        await port.until(lambda: port.world.engine.reads)
        port.world.engine.refuse(NotLeader("nobody"))
        assert "[-]linearizable_read failed: etcdserver: no leader" in (await asking)[2]
        monkeypatch.setattr("ostraka.server.connections.probes.SECOND", 10**15)  # The timeout ends at once.
        assert "[-]linearizable_read failed: etcdserver: request timed out" in (await port.http("GET /readyz"))[2]
        assert (await port.http("GET /livez"))[0] == 200


@pytest.mark.parametrize("path", ["/livez", "/readyz", "/readyz/data_corruption"])
async def test_damaged_data_fail_both_checks(path):
    async with a_port() as port:
        port.world.host.failed = Corruption("table 7 is damaged at byte 9")
        status, body = await asked(port, path)
        assert status == 503 and "failed: table 7 is damaged at byte 9" in body


async def test_a_learner_is_not_ready():
    async with a_port() as port:
        port.world.group.meta = SnapshotMeta(1, 0, 0, Members((OTHER,), learners=(ME,)))
        status, body = await asked(port, "/readyz")
        assert status == 503 and "[-]non_learner failed: not supported for learner" in body
        assert (await asked(port, "/livez"))[0] == 200


async def test_checks_are_counted():
    async with a_port() as port:
        for path in ("/livez", "/livez", "/readyz", "/health", "/health?serializable=true"):
            await asked(port, path)
        port.world.group.leader = 0
        await asked(port, "/health")
        await asked(port, "/readyz")
        _, text = await asked(port, "/metrics")
        for line in (
            "etcd_server_health_success 2",
            "etcd_server_health_failures 1",
            'etcd_server_healthcheck{name="linearizable_read",type="readyz"} 0',
            'etcd_server_healthcheck{name="serializable_read",type="livez"} 1',
            'etcd_server_healthchecks_total{name="serializable_read",status="success",type="livez"} 2',
            'etcd_server_healthchecks_total{name="linearizable_read",status="error",type="readyz"} 1',
        ):
            assert f"\n{line}\n" in text, line
