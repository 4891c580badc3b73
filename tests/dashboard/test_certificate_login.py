"""`ostraka dashboard` logs a browser in to a cluster of `ostraka init`."""

import io
import json
import subprocess
from contextlib import closing
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from ostraka.harness.cluster import SERVE
from tests.process.security.secured import Nodes, address, init, run

pytestmark = [pytest.mark.slow, pytest.mark.real("TLS between real processes")]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, closing(Nodes()) as nodes:
        patch.chdir(tmp_path_factory.mktemp("init"))
        init(address())
        nodes.start("cluster/n1")
        assert run("put greeting hello") == 0
        command = [*SERVE[:-1], "dashboard", "--no-browser", "--config=cluster/admin/client.yaml", "--timeout=60"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
            try:
                yield [proxy.stdout.readline() for _ in range(2)][1].strip()
            finally:
                proxy.kill()


def read(base, token):
    """The status and the values for a read through the JSON gateway."""
    request = Request(f"{base}/v3/kv/range", b'{"key": "Z3JlZXRpbmc="}', {"authorization": token} if token else {})
    try:
        with build_opener(ProxyHandler({})).open(request) as reply:
            return reply.status, [each["value"] for each in json.load(reply)["kvs"]]
    except HTTPError as error:
        with error:
            return error.code, []


def test_the_browser_is_logged_in_without_a_certificate(url, browser):
    browser.open(f"{url}#/key/greeting", ["hello", "Log out"])
    browser.open(url, ["n1 leads"])


def test_only_the_secret_url_has_the_rights_and_an_ended_token_is_replaced(url, monkeypatch):
    base = url.partition("/ui/")[0]
    assert read(base, "certificate") == (200, ["aGVsbG8="])
    assert read(base[:-1], "certificate") == read(base.rpartition("/")[0], "certificate") == (403, [])
    assert read(base, "") == (400, [])
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"secret\n")))
    assert run("user passwd root --interactive=false") == 0  # This ends root's tokens.
    assert read(base, "certificate") == (200, ["aGVsbG8="])
