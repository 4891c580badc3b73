"""The probes and the status of the gateway for PBFT, with scripted answers of the cluster."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.bft.gateway import Gateway
from ostraka.client.bft.maintenance import STATUS
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.endpoints import Endpoints
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import ClusterDescription, MemberInfo
from ostraka.errors import TimedOut
from tests.client.scripted import Server


def described(*alarms):
    members = tuple(MemberInfo(number, "", (), ()) for number in range(1, 5))
    return ClusterDescription(1, 1, 1, members, tuple((each, 1) for each in alarms))


@asynccontextmanager
async def gateway(answer, sizes=(None,)):
    """The port of a gateway. `sizes`: the claim of each member; None: it is silent."""
    async with AsyncExitStack() as stack:
        servers = [await stack.enter_async_context(Server()) for _ in sizes]
        for server, size in zip(servers, sizes, strict=True):
            server.silent, body = size is None, etcd.StatusResponse(dbSize=size).SerializeToString()
            server.router.unary(STATUS, lambda call, message, body=body: call.reply(body))
        calls = Calls(Endpoints([each.endpoint for each in servers]), 5, lambda: None)
        calls.faulty, calls.administer = 1, AsyncMock(side_effect=[answer])
        calls.packer = SimpleNamespace(header=lambda revision: b"")
        stack.push_async_callback(calls.close)
        listener = await stack.enter_async_context(await Gateway(calls).serve("127.0.0.1", 0))
        yield listener.sockets[0].getsockname()[1]


@pytest.mark.parametrize(
    ("answer", "line", "status", "end"),
    [
        (described(), "GET /health", 200, '{"health":"true","reason":""}'),
        (described(), "HEAD /health", 200, "\r\n\r\n"),
        (described(), "GET /readyz?verbose", 200, "[+]linearizable_read ok\nok\n"),
        (described(), "GET /version", 200, '"storage":"3.6.0"}'),
        (described(), "GET /metrics", 404, "/version\n"),
        (described(), "nonsense", 400, "HTTP/2\n"),
        (described(AlarmKind.NOSPACE), "GET /health", 503, '"ALARM NOSPACE"}'),
        (described(AlarmKind.NOSPACE), "GET /health?exclude=NOSPACE", 200, '""}'),
        (described(AlarmKind.CORRUPT), "GET /readyz/data_corruption", 503, "CORRUPT\n\n"),
        (TimedOut("no quorum"), "GET /health", 503, 'no quorum"}'),
        (TimedOut("no quorum"), "GET /readyz", 503, "no quorum\n\n"),
        (TimedOut("no quorum"), "GET /health?serializable=true", 200, '""}'),
        (TimedOut("no quorum"), "GET /livez", 200, "ok\n"),
    ],
)
async def test_probes(answer, line, status, end):
    async with gateway(answer) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(f"{line} HTTP/1.0\r\n\r\n".encode())
        response = (await reader.read()).decode()
        writer.close()
        assert response.startswith(f"HTTP/1.1 {status}") and response.endswith(end)


@pytest.mark.parametrize(
    ("sizes", "shown"), [((-5, 70, 80, 90), 70), ((70, 80, 10**15, None), 80), ((5, 80, None, None), 1), ((0,) * 4, 1)]
)
async def test_the_size_is_neither_zero_nor_chosen_by_one_member(sizes, shown):
    async with gateway(described(), sizes) as port, AsyncClient(f"127.0.0.1:{port}") as client:
        assert (await client.call(STATUS, etcd.StatusRequest())).dbSize == shown
