"""The dashboard of a real member: its files, its events, and its views in a browser."""

from __future__ import annotations

import asyncio
import http.client
import json
import re
import shutil
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.api.monitoring import Callers, Cap, Denial, Load, SlowCall, Usage
from ostraka.client import Client
from ostraka.client.diagnosis import answers
from ostraka.dashboard import application
from ostraka.dashboard.files import make_page
from ostraka.harness.cluster import Cluster, free_ports
from ostraka.recipes import Queue, Registry
from ostraka.recipes.saga_records import NEVER, Progress
from ostraka.server.basics.records import Records, Report
from ostraka.transport.http2.server import Router
from tests.dashboard.browser import Browser
from tests.dashboard.visits import Users
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

HOSTILE = "<img src=x onerror=document.title='run'>"

pytestmark = pytest.mark.real("a browser")


def serve_dashboard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a dashboard whose cluster has some data."""
    cluster = Cluster(tmp_path_factory.mktemp("dashboard"), 1, command=COMMAND, flags=STEADY)
    with cluster, Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
        cluster.start()
        for number in range(3):
            client.put("/app/limits", json.dumps({"rate": number, "burst": 12345678901234567890}))
        client.put("/app/users/ada", HOSTILE)
        client.put(f"/{HOSTILE}", "value")
        client.put("/two\nlines/inside", "value")
        add_other_data(client, cluster.endpoints)
        with client.lock("jobs", ttl=3600), Registry(client, "mail").register("10.0.0.7:25"):
            yield f"http://{cluster.endpoints[0]}/ui/"


base = pytest.fixture(serve_dashboard, scope="module", name="base")
own_base = pytest.fixture(serve_dashboard, name="own_base")  # For tests that enable users, which ends the lock.


def add_other_data(client: Client, endpoints: list[str]) -> None:
    client.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="orders", sharded=True, splits=[b"m"]))
    with Client(endpoints, timeout=WHILE_STARTING, keyspace="orders") as orders:
        orders.put("shoes/red", HOSTILE)
    client.call("/ostraka.v1.Buckets/Create", etcd.BucketCreateRequest(name="carts", type="set"))
    client.bucket("carts").set("ada").add(HOSTILE)
    client.call("/etcdserverpb.Auth/RoleAdd", etcd.AuthRoleAddRequest(name=HOSTILE))
    with Queue(client, "work/thumbnails") as queue:
        for _ in range(3):
            queue.put("cat.jpg")
    client.put("sagas/order/17", msgspec.json.encode(Progress(following="ship", error=HOSTILE)))
    waits = Progress(steps=["/wait for stock", "/wait for payment"], tagged={"/event stock": b"{}"}, wake_at=NEVER)
    client.put("sagas/order/17b", msgspec.json.encode(waits))
    client.put("sagas/order/18", "null")
    client.put("sagas/order/19", json.dumps({name: {"toString": 1} for name in ("state", "error", "wake_at")}))
    client.put("mail/settings", "a plain key beside the instances")
    client.put("mail/deep", '{"Addr": "deep", "Metadata": %s}' % ("[" * 50_000 + "]" * 50_000))


def test_the_page_arrives_with_its_data_and_runs_only_its_own_script(base: str) -> None:
    with urllib.request.urlopen(base, timeout=30) as answer:
        page, policy = answer.read().decode(), answer.headers["content-security-policy"]
    assert "default-src 'none'" in policy and "unsafe" not in policy
    assert not re.search(r"<link[^>]+href=\"(?!data:)|\bsrc=|\bimport\b", page), "the first view needs no other request"
    assert not re.search(r"[\"'`]/(v3|ui)/", page), "a proxy may add a prefix to the paths"
    [member] = first_data(page)["members"]
    assert member["name"] == "n1" and member["health"]["leads"]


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


@pytest.mark.medium
def test_events_describe_all_members(base: str) -> None:
    with urllib.request.urlopen(f"{base}events", timeout=30) as answer:
        assert answer.headers["content-type"].startswith("text/event-stream")
        assert answer.headers["x-accel-buffering"] == "no"
        events = (json.loads(line.removeprefix(b"data: ")) for line in answer if line.strip())
        event = next(each for each in events if each["members"][0]["health"]["sample"])
    [member] = event["members"]
    health = member["health"]
    assert health["sample"]["requests"] < 1e6 and health["sample"]["size"] > 0 and health["watches"] <= 3
    assert member["id"] == event["member"] == event["leader"] and health["revision"] >= 6


def test_the_page_appears_also_if_the_member_does_not_know_the_cluster_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    """It has just joined, and waits for its first state."""
    group, sent = SimpleNamespace(leader=0, byzantine=False), []
    member: Any = SimpleNamespace(id=2, on_stop=[], group=group)
    member.access = SimpleNamespace(enabled=False, state=SimpleNamespace(revision=0))
    member.is_stopping = False
    monkeypatch.setattr(application, "node_statuses", lambda member, for_root: [])

    async def ask() -> None:
        async def send(message: dict[str, Any]) -> None:
            sent.append(message)

        app = application.Dashboard(member, Router(), ssl.create_default_context).app
        scope = {"type": "http", "method": "GET", "path": "/", "headers": []}
        await asyncio.wait_for(app(scope, asyncio.Future, send), 30)

    vars(member).update(ready=False, unready="it waits for its state", host=SimpleNamespace(initial_addresses={}))
    asyncio.run(ask())
    assert b"It waits for its state." in sent[-1]["body"]
    member.ready = True  # As during the recovery of its log.
    asyncio.run(ask())
    assert first_data(sent[-1]["body"].decode())["members"] == []


@pytest.mark.medium
@pytest.mark.parametrize(
    ("view", "texts"),
    [
        ("", ["n1 leads", "leader", "Mean disk sync", "was added", " free", "CPU", "no scheduled backup", "orders"]),
        (f"keys/{quote('/app/', safe='')}", ["limits", "users/", "2 keys"]),
        (f"keys/{quote('/two' + chr(10) + 'lines/', safe='')}", ["inside"]),
        (f"key/{quote('/app/limits', safe='')}", ['"rate": 2', "History", "12345678901234567890"]),
        (f"difference/{quote('/app/limits/2/4', safe='')}", ['"rate": 0', '"rate": 2', "Compare revision"]),
        (f"key/{quote('/app/users/ada', safe='')}", [HOSTILE]),
        ("locks", ["jobs", "process", "lease"]),
        ("events/user", [HOSTILE]),
        ("keyspaces", ["m … last key", f"≈ {len('shoes/red' + HOSTILE)} B"]),
        ("keys@orders/shoes%2F", ["Keys of orders", "red", "1 key"]),
        ("key@orders/shoes%2Fred", [HOSTILE, "History"]),
        ("buckets", ["carts", "set"]),
        ("bucket@carts", ["ada", HOSTILE]),
        ("bucket@carts/=ada", ["ada", HOSTILE]),
        ("queues", ["work/thumbnails", "\n3\n"]),
        ("sagas", ["order/17", "running", "ship", HOSTILE, "sleeping", "payment", "unreadable"]),
        ("registries", ["mail", "10.0.0.7:25"]),
    ],
)
def test_a_browser_shows_the_view(base: str, browser: Browser, view: str, texts: list[str]) -> None:
    """Users' text is shown as text, never as markup. Nothing is wider than the screen of a phone."""
    browser.call("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=True)
    browser.open(f"{base}#/{view}", texts)
    assert browser.evaluate("document.title") == "Ostraka"
    assert browser.evaluate("document.querySelectorAll('img').length") == 0
    assert browser.evaluate("document.documentElement.scrollWidth") <= 390
    assert browser.evaluate(BROKEN_WORDS) == []
    assert view == "registries" or "10.0.0.7" not in browser.evaluate("document.body.innerText")


BROKEN_WORDS = """(() => {
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), broken = [];
  while (texts.nextNode()) for (const word of texts.currentNode.data.matchAll(/\\w+/g)) {
    const range = new Range();
    range.setStart(texts.currentNode, word.index);
    range.setEnd(texts.currentNode, word.index + word[0].length);
    if (range.getClientRects().length > 1) broken.push(word[0]);
  }
  return broken;
})()"""


def test_a_hot_range_is_named(base: str, browser: Browser) -> None:
    browser.open(f"{base}#/keyspaces", ["last key"])
    for reads, is_hot in (([10, 900], True), ([700, 900], False), ([0, 9], False)):
        loads = [Load("orders", key, each, 0, 2) for key, each in zip((b"", b"m"), reads, strict=True)]
        records = Records(str)
        records.of[1].add(Report(loads=loads))
        data = msgspec.json.encode(records.loads()).decode()
        browser.evaluate(f"monitoring.set('monitoring/loads', {{ dueAt: Infinity, data: {data} }})")
        assert ("99 % hot" in browser.evaluate("keyspaces().then((parts) => parts[1].textContent)")) == is_hot


def test_callers_and_their_keys_stay_text(base: str, browser: Browser) -> None:
    browser.open(f"{base}#/callers", ["There are no caps."])
    text = "<b>bold</b>"
    usage, slow = Usage("user", text, "", 0.5, *[1] * 7, "n1"), SlowCall(0, 1, "KV/Range", "OK", text, "", text)
    denial = Denial(0, 2, "KV/Put", text, "", text)
    data = msgspec.json.encode(Callers([usage], [slow], [Cap("user", text, 5)], [denial])).decode()
    browser.evaluate(f"monitoring.set('monitoring/callers', {{ dueAt: Infinity, data: {data} }})")
    shown = browser.evaluate("callersView().map((part) => part.textContent).join()")
    assert shown.count(text) == 6 and "50 % of n1" in shown


def test_long_names_stay_distinguishable(base: str, browser: Browser) -> None:
    browser.open(base, ["n1 leads"])
    for names, short in (
        ("db-1.example.org db-2.example.org db-2.example.org.2", "db-1 db-2 db-2.2"),
        ("store.east.example.org store.west.example.org n1", "east west n1"),
        ("10.0.1.7:2380 10.0.2.7:2380", "1 2"),
        ("production-0 production-1 production-data-0", "0 1 data-0"),
        ("aaaaaaaa1aaaaaaaa aaaaaaaa2aaaaaaaa", "#1 #2"),
    ):
        assert browser.evaluate(f"[...shortNames({names.split()}, MAX_LABEL).values()]") == short.split()


@pytest.mark.medium
@pytest.mark.skipif(not shutil.which("nginx"), reason="nginx is not installed")
def test_it_works_behind_nginx_with_default_settings(base: str, browser: Browser, tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    files = "".join(f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = f"server {{ listen {address}; location /db/ {{ proxy_pass {base.removesuffix('ui/')}; }} }}"
    own = "daemon off; master_process off; pid pid; error_log stderr; events {}"
    (tmp_path / "conf").write_text(f"{own} http {{ access_log off; {files} {server} }}")
    with subprocess.Popen(["nginx", "-p", tmp_path, "-c", "conf"]) as nginx:
        try:
            until(lambda: answers(address, 30), "nginx listens")
            browser.open(f"http://{address}/db/", ["n1 leads", "Mean latency"])
            browser.open(f"http://{address}/db/ui#/keys/", ["app/"])
            with urllib.request.urlopen(f"http://{address}/db/ui/events", timeout=30) as answer:
                assert answer.readline().startswith(b"data: ")
        finally:
            nginx.terminate()


SLOW = """
window.EventSource = class {
  constructor() {
    let revision = 100;
    const event = () => ({ member: "1", members: [{ id: "1", health: { links: {}, revision: ++revision } }] });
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
    with Client([base.split("/")[2]]) as client:
        until(lambda: client.get("key") is None and client.get("new") is not None, "the key exists")
        assert client.get("new").value == "grüße".encode()
        browser.open(f"{base}#/key/new", ["grüße"])
        browser.evaluate("window.confirm = () => true")
        browser.evaluate(click.format("Delete"))
        until(lambda: client.get("new") is None, "the key is deleted")


def test_a_changed_key_keeps_its_lease(base: str, browser: Browser) -> None:
    with Client([base.split("/")[2]]) as client, client.lease(60) as lease:
        client.put("leased", "old", lease=lease.id)
        browser.open(f"{base}#/key/leased", ["with the lease"])
        browser.evaluate("document.querySelector('textarea').value = 'new'")
        browser.evaluate("[...document.querySelectorAll('button')].find(each => each.textContent === 'Save').click()")
        until(lambda: client.get("leased").value == b"new", "the key is changed")
        assert client.get("leased").lease == lease.id


@pytest.mark.slow
def test_users_who_may_only_read_see_everything_and_change_nothing(own_base: str, browser: Browser) -> None:
    with Users(own_base) as users:
        root, alarm = users.token("root"), {"memberID": "1", "alarm": "CORRUPT"}
        users.call("maintenance/alarm", root, action="ACTIVATE", **alarm)
        with urllib.request.urlopen(f"{own_base}events", timeout=30) as answer:  # This needs no login.
            events = (json.loads(line.removeprefix(b"data: ")) for line in answer if line.strip())
            event = next(each for each in events if each["has_users"])
        [member] = event["members"]
        assert member["health"]["leads"] and member["health"]["revision"] >= 6 and member["health"]["applied"] > 6
        with pytest.raises(urllib.error.HTTPError, match="401") as refusal:
            urllib.request.urlopen(f"{own_base}findings", timeout=30)
        refusal.value.close()

        browser.open(own_base, ["leads", "The data of members differ", "Log in"])
        browser.evaluate("document.getElementById('account').focus()")
        browser.type("\r", "ada", "\t", "x", "\r")
        until(lambda: "Mean latency" in browser.evaluate("document.body.innerText"), "ada has logged in")
        browser.open(f"{own_base}#/events", ["You have no permission for this."])
        assert "shoes" not in browser.open(f"{own_base}#/keys@orders/", ["no keys that you may read"])
        refusal = "You have no permission to change this key."
        browser.open(f"{own_base}#/key/{quote('/app/limits', safe='')}", ["data of members differ", "History", refusal])
        assert browser.evaluate("document.querySelectorAll('textarea').length") == 0
        browser.evaluate("document.getElementById('account').click()")
        users.call("maintenance/alarm", root, action="DEACTIVATE", **alarm)
