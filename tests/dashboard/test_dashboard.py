"""The dashboard of a real member: its files, its events, and its views in a browser."""

from __future__ import annotations

import asyncio
import http.client
import json
import re
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import pytest

from ostraka.client import Client
from ostraka.dashboard import application
from ostraka.dashboard.files import make_page
from ostraka.harness.cluster import Cluster
from ostraka.transport.http2.server import Router
from tests.dashboard.browser import Browser
from tests.process.conftest import COMMAND, FAST
from tests.process.recorder import until

HOSTILE = "<img src=x onerror=document.title='run'>"

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def base(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a dashboard whose cluster has some data."""
    cluster = Cluster(tmp_path_factory.mktemp("dashboard"), 1, command=COMMAND, flags=FAST)
    with cluster, Client(cluster.endpoints, timeout=30) as client:
        cluster.start()
        for number in range(3):
            client.put("/app/limits", json.dumps({"rate": number, "burst": 12345678901234567890}))
        client.put("/app/users/ada", HOSTILE)
        client.put(f"/{HOSTILE}", "value")
        client.put("/two\nlines/inside", "value")
        with client.lock("jobs"):
            yield f"http://{cluster.endpoints[0]}/ui/"


def test_the_page_arrives_with_its_data_and_runs_only_its_own_script(base: str) -> None:
    with urllib.request.urlopen(base, timeout=30) as answer:
        page, policy = answer.read().decode(), answer.headers["content-security-policy"]
    assert "default-src 'none'" in policy and "unsafe" not in policy
    assert not re.search(r"<link[^>]+href=\"(?!data:)|\bsrc=|\bimport\b", page), "the first view needs no other request"
    assert not re.search(r"[\"'`]/(v3|ui)/", page), "a proxy may add a prefix to the paths"
    [member] = first_data(page)["members"]
    assert member["name"] == "n1" and member["role"] == "leader"


def test_data_in_the_page_can_not_end_its_element() -> None:
    data = {"members": [{"name": f"</script><!--<script>{HOSTILE}"}]}
    page = make_page(json.dumps(data).encode()).decode()
    assert HOSTILE not in page and first_data(page) == data


def first_data(page: str) -> Any:
    [data] = re.findall(r'id="overview">(.*?)</script>', page)
    return json.loads(data)


@pytest.mark.parametrize("path", ["missing.js", "app.js", "..%2fapplication.py", "%2e%2e/__init__.py"])
def test_no_other_files_are_served(base: str, path: str) -> None:
    connection = http.client.HTTPConnection(base.split("/")[2], timeout=30)
    connection.request("GET", f"/ui/{path}")
    assert connection.getresponse().status == 404
    connection.close()


def test_events_describe_all_members(base: str) -> None:
    with urllib.request.urlopen(f"{base}events", timeout=30) as answer:
        assert answer.headers["content-type"].startswith("text/event-stream")
        events = (json.loads(line.removeprefix(b"data: ")) for line in answer if line.strip())
        event = next(each for each in events if "requests" in each["members"][0])
    [member] = event["members"]
    assert member["requests"] < 1e6 and member["watches"] <= 1
    assert member["id"] == event["member"] and member["role"] == "leader" and member["revision"] >= 6


def test_a_member_without_metrics_is_not_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """Metrics take longer than a status, and an overloaded member may be late with them."""

    async def status(url: str) -> dict[str, str]:
        return {"role": "leader"}

    def fetch(*arguments: object) -> str:
        raise TimeoutError("timed out")

    member: Any = SimpleNamespace(id=2, on_stop=[], access=SimpleNamespace(enabled=False))
    dashboard = application.Dashboard(member, Router(), ssl.create_default_context)
    monkeypatch.setattr(dashboard, "_status", status)
    monkeypatch.setattr(application, "fetch", fetch)
    asyncio.run(dashboard._ask(True, "1", "n1", "http://127.0.0.1:1"))
    assert dashboard._states == {"1": {"id": "1", "name": "n1", "url": "http://127.0.0.1:1", "role": "leader"}}


def test_the_page_appears_also_if_the_member_does_not_know_the_cluster_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has just joined, and waits for its first state."""
    group, sent = SimpleNamespace(leader=0), []
    member: Any = SimpleNamespace(id=2, on_stop=[], access=SimpleNamespace(enabled=False), group=group)
    monkeypatch.setattr(application, "known_members", lambda member: [])

    async def ask() -> None:
        async def send(message: dict[str, Any]) -> None:
            sent.append(message)

        app = application.Dashboard(member, Router(), ssl.create_default_context).app
        scope = {"type": "http", "method": "GET", "path": "/", "headers": []}
        await asyncio.wait_for(app(scope, asyncio.Future, send), 30)

    asyncio.run(ask())
    assert first_data(sent[1]["body"].decode())["members"] == []


@pytest.mark.parametrize(
    ("view", "texts"),
    [
        ("", ["n1 leads", "leader"]),
        (f"keys/{quote('/app/', safe='')}", ["limits", "users/", "2 keys"]),
        (f"keys/{quote('/two' + chr(10) + 'lines/', safe='')}", ["inside"]),
        (f"key/{quote('/app/limits', safe='')}", ['"rate": 2', "History", "12345678901234567890"]),
        (f"difference/{quote('/app/limits/2/4', safe='')}", ['"rate": 0', '"rate": 2', "Compare revision"]),
        (f"key/{quote('/app/users/ada', safe='')}", [HOSTILE]),
        ("locks", ["jobs", "process", "lease"]),
    ],
    ids=["cluster", "keys", "folder with two lines", "history", "difference", "hostile value", "locks"],
)
def test_a_browser_shows_the_view(base: str, browser: Browser, view: str, texts: list[str]) -> None:
    """Users' text is shown as text, never as markup. Nothing is wider than the screen of a phone."""
    browser.call("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=True)
    browser.open(f"{base}#/{view}", texts)
    assert browser.evaluate("document.title") == "Ostraka"
    assert browser.evaluate("document.querySelectorAll('img').length") == 0
    assert browser.evaluate("document.documentElement.scrollWidth") <= 390


SLOW = """
window.EventSource = class {
  constructor() {
    let revision = 100;
    const event = () => ({ member: "1", members: [{ id: "1", role: "leader", revision: ++revision }], findings: [] });
    setInterval(() => this.onmessage?.({ data: JSON.stringify(event()) }), 20);
  }
  close() {}
};
const { fetch } = window;
window.calls = 0;
window.fetch = async (...request) => {
  window.calls++;
  await new Promise((done) => setTimeout(done, 50));
  return fetch(...request);
};
"""  # The data changes faster than the member answers.


def test_a_view_appears_also_if_the_data_changes_faster(base: str, browser: Browser) -> None:
    browser.call("Page.enable")
    browser.call("Page.addScriptToEvaluateOnNewDocument", source=SLOW)
    try:
        browser.open(f"{base}#/keys/", ["app/"])
        calls = browser.evaluate("window.calls")
    finally:
        browser.call("Page.disable")  # This also removes the script.
    assert calls < 20, "the page asks again only after the last answers"


def test_a_view_without_changes_is_not_replaced(base: str, browser: Browser) -> None:
    """Replacing it would take CPU time, and clear the selection of text."""
    browser.open(base, ["n1 leads"])
    assert browser.evaluate(
        "(async () => { const old = view.firstChild; await draw(true); return old.isConnected; })()"
    )
    assert not browser.evaluate(
        "(async () => { const old = view.firstChild; await draw(); return old.isConnected; })()"
    )


REFUSING = """
window.fetch = async () => {
  await new Promise((done) => setTimeout(done, 300));
  return new Response('{"code": 16, "message": "no token"}', { status: 401 });
};
"""  # The view of keys appears before this answer.


def test_a_late_refusal_asks_for_a_login_too(base: str, browser: Browser) -> None:
    browser.open(base, ["n1 leads"])
    browser.evaluate(REFUSING)
    browser.evaluate("location.hash = '#/keys/'")
    until(lambda: browser.evaluate("document.querySelector('dialog').open"), "the page asks for a login")


def test_a_key_is_changed_and_deleted_in_a_browser(base: str, browser: Browser) -> None:
    browser.open(f"{base}#/key/new", ["This key does not exist"])
    browser.evaluate("document.querySelector('textarea').value = 'grüße'")
    click = "[...document.querySelectorAll('button')].find(each => each.textContent === '{}').click()"
    browser.evaluate(click.format("Save"))
    with Client([base.split("/")[2]], timeout=30) as client:
        until(lambda: client.get("key") is None and client.get("new") is not None, "the key exists")
        assert client.get("new").value == "grüße".encode()
        browser.open(f"{base}#/key/new", ["grüße"])
        browser.evaluate("window.confirm = () => true")
        browser.evaluate(click.format("Delete"))
        until(lambda: client.get("new") is None, "the key is deleted")


def test_a_changed_key_keeps_its_lease(base: str, browser: Browser) -> None:
    with Client([base.split("/")[2]], timeout=30) as client, client.lease(60) as lease:
        client.put("leased", "old", lease=lease.id)
        browser.open(f"{base}#/key/leased", ["with the lease"])
        browser.evaluate("document.querySelector('textarea').value = 'new'")
        browser.evaluate("[...document.querySelectorAll('button')].find(each => each.textContent === 'Save').click()")
        until(lambda: client.get("leased").value == b"new", "the key is changed")
        assert client.get("leased").lease == lease.id


class Users:
    """Users of the cluster: `root`, and `ada`, who may only read. They are enabled until the end of the context.

    This loses the lock of `base`, because its client has no login. So the test with users is the last one.
    """

    def __init__(self, base: str) -> None:
        self._base = base

    def __enter__(self) -> Users:
        for user, role in (("root", "root"), ("ada", "reader")):
            self.call("auth/user/add", name=user, password="x")
            self.call("auth/role/add", name=role)
            self.call("auth/user/grant", user=user, role=role)
        self.call("auth/role/grant", name="reader", perm={"permType": "READ", "key": "AA==", "range_end": "AA=="})
        self.call("auth/enable")
        return self

    def __exit__(self, *_: object) -> None:
        self.call("auth/disable", self.token("root"))

    def token(self, user: str) -> str:
        return self.call("auth/authenticate", name=user, password="x")["token"]

    def call(self, path: str, token: str = "", **body: object) -> Any:
        url, headers = f"{self._base[:-3]}v3/{path}", {"authorization": token} if token else {}
        with urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=30) as got:
            return json.load(got)


def test_users_who_may_only_read_see_everything_and_change_nothing(base: str, browser: Browser) -> None:
    with Users(base) as users:
        root, alarm = users.token("root"), {"memberID": "1", "alarm": "CORRUPT"}
        users.call("maintenance/alarm", root, action="ACTIVATE", **alarm)
        with urllib.request.urlopen(f"{base}events", timeout=30) as answer:  # This needs no login.
            events = (json.loads(line.removeprefix(b"data: ")) for line in answer if line.strip())
            event = next(each for each in events if "role" in each["members"][0] and each["findings"] is None)
        [member] = event["members"]
        assert member["role"] == "leader" and member["revision"] >= 6 and member["applied"] > 6 and member["size"] > 0
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(f"{base}findings", timeout=30)

        browser.open(base, ["leads", "The data of members differ", "Log in"])
        browser.evaluate("document.getElementById('account').focus()")
        browser.type("\r", "ada", "\t", "x", "\r")
        until(lambda: "etcdctl alarm disarm" in browser.evaluate("document.body.innerText"), "ada has logged in")
        refusal = "You have no permission to change this key."
        browser.open(f"{base}#/key/{quote('/app/limits', safe='')}", ["data of members differ", "History", refusal])
        assert browser.evaluate("document.querySelectorAll('textarea').length") == 0
        browser.evaluate("document.getElementById('account').click()")
        users.call("maintenance/alarm", root, action="DEACTIVATE", **alarm)
