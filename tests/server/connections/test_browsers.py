"""Web pages reach the gateway and the dashboard only from allowed origins, and under known host names."""

from __future__ import annotations

import pytest
from starlette.responses import PlainTextResponse

from ostraka.cli.serve.command import configure
from ostraka.server.connections.browsers import BrowserRules
from tests.server.ports import Port, a_port
from tests.server.running import Run, configuration

STATUS, UI = "POST /v3/maintenance/status", "GET /ui/"


async def status_of(port: Port, request: str, host: str, origin: str = "") -> int:
    reader, writer = await port.open()
    writer.write(
        f"{request} HTTP/1.1\r\nhost: {host}\r\n{origin and f'origin: {origin}'}".strip().encode() + b"\r\n\r\n"
    )
    return int((await reader.readline()).split()[1])


@pytest.mark.parametrize(
    ("whitelist", "request_line", "host", "origin", "status"),
    [
        ((), STATUS, "evil.example:2379", "http://evil.example:2379", 403),
        ((), STATUS, "127.0.0.1.evil.example", "http://127.0.0.1.evil.example", 403),
        ((), STATUS, "127.0.0.1:2379", "http://evil.example", 403),
        ((), STATUS, "127.0.0.1:2379", "http://127.0.0.1:80", 403),
        ((), STATUS, "127.0.0.1:2379", "null", 403),
        ((), STATUS, "127.0.0.1:2379", "http://[", 400),
        ((), STATUS, "127.0.0.1:2379", "é", 400),
        ((), STATUS, "127.0.0.1:2379", "http://127.0.0.1:2379", 200),
        ((), STATUS, "[::1]:2379", "http://[::1]:2379", 200),
        ((), STATUS, "localhost:2379", "http://localhost:2379", 200),
        ((), STATUS, "Own.example.:8080", "http://own.example.:8080", 200),
        ((), STATUS, "any.example", "https://page.example", 200),
        ((), STATUS, "any.example", "", 200),
        ((), UI, "evil.example", "", 403),
        ((), UI, "own.example", "", 200),
        (("*",), STATUS, "any.example", "http://any.example", 200),
        (("*",), STATUS, "any.example", "http://evil.example", 403),
        (("proxy.example",), STATUS, "proxy.example:80", "http://proxy.example:80", 200),
        (("proxy.example",), STATUS, "any.example", "", 403),
        (("proxy.example",), STATUS, "[", "", 403),
        (("proxy.example",), "GET /metrics", "any.example", "", 200),
    ],
)
async def test_origin_and_host_are_checked(whitelist, request_line, host, origin, status):
    rules = BrowserRules(["https://page.example"], whitelist, ["http://own.example:2379"])
    async with a_port(browsers=rules, dashboard=PlainTextResponse("page")) as port:
        assert await status_of(port, request_line, host, origin) == status


@pytest.mark.parametrize(
    ("origin", "is_accepted"),
    [
        (b"http://10.0.0.1:8080", True),
        (b"http://proxy.example", True),
        (b"https://any.example", True),
        (b"http://evil.example", False),
        (b"null", False),
    ],
)
def test_behind_a_proxy_the_page_needs_its_header_and_a_known_name(origin, is_accepted):
    rules, headers = BrowserRules(whitelist=["proxy.example"]), [(b"host", b"127.0.0.1:2379"), (b"origin", origin)]
    assert rules.refusal({"scheme": "http", "headers": headers}, False), "also the browser's request for consent"
    marked = {"scheme": "http", "headers": [*headers, (b"x-ostraka-page", b"1")]}
    assert (rules.refusal(marked, False) is None) == is_accepted


def test_with_tls_the_certificate_proves_the_name():
    headers = [(b"host", b"any.example"), (b"origin", b"https://any.example")]
    assert BrowserRules().refusal({"scheme": "https", "headers": headers}, True) is None


async def test_the_flag_reaches_the_server(tmp_path):
    whitelist = configure(["--host-whitelist", "a.example, b.example"], {})[0].host_whitelist
    async with Run(configuration(tmp_path, host_whitelist=whitelist)) as run:
        await run.server.serves_clients.wait()
        port = Port(None, run.server.listener, run.server.ports.clients[0].getsockname())
        assert [await status_of(port, STATUS, host) for host in ("b.example", "c.example")] == [200, 403]
        await port.disconnect()
