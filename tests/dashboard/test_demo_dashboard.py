"""The dashboard of `ostraka demo`: its buttons inject real faults, and no other page can use them."""

from __future__ import annotations

import http.client
import json
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.cli.demo import dashboard as demo_dashboard
from ostraka.cli.demo.dashboard import DemoDashboard, Fault, Faults
from ostraka.harness.proxies import Proxied
from ostraka.harness.slow_disk import delay_file
from tests.dashboard.browser import Browser
from tests.process.conftest import FAST
from tests.process.recorder import until

pytestmark = [pytest.mark.medium, pytest.mark.real("the demo's processes and signals")]


@pytest.fixture
def dashboard(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, Faults]]:
    """The URL of a demo's dashboard, and its faults, which a thread carries out."""
    ended = threading.Event()
    with Proxied(tmp_path_factory.mktemp("demo"), 3, "raft", FAST) as cluster:
        faults = Faults(cluster)

        def carry_out() -> None:
            while not ended.wait(0.01):
                faults.run()

        with DemoDashboard(faults) as server:
            cluster.start()
            thread = threading.Thread(target=carry_out)
            thread.start()
            yield server.url, faults
            ended.set()
            thread.join()


def ask(url: str, path: str, body: object = None, **headers: str) -> int:
    """The status of the answer to a call like that of the page, with other headers."""
    host = url.split("/")[2]
    connection = http.client.HTTPConnection(host, timeout=30)
    try:
        method = "GET" if body is None else "POST"
        connection.request(method, path, json.dumps(body), {"host": host, "origin": f"http://{host}", **headers})
        return connection.getresponse().status
    finally:
        connection.close()


def test_only_its_own_page_may_use_it(dashboard: tuple[str, Faults]) -> None:
    url, faults = dashboard
    kill = {"do": "kill", "member": "n1"}
    assert ask(url, "/ui/demo", kill) == 503, "the demo still shows its own failover"
    faults.enabled = True
    assert ask(url, "/ui/demo", kill, origin="http://example.com") == 403
    assert ask(url, "/ui/demo", kill, host="example.com") == ask(url, "/ui/", host="example.com") == 403
    assert ask(url, "/v3/kv/range", {"key": "YQ=="}, origin="null") == 403
    assert ask(url, "/ui/demo", {"do": "format", "member": "n1"}) == ask(url, "/ui/demo", []) == 400
    assert ask(url, "/ui/findings") == 200
    assert ask(url, "/v3/kv/range", {"key": "YQ=="}, host="localhost:8", origin="http://localhost:8") == 200, "a tunnel"
    assert ask(url, "/ui/demo", kill, origin="http://127.0.0.1:8") == 403
    assert faults.cluster.nodes[0].pid is not None
    member = f"{faults.cluster.nodes[0].client_url}/ui/"
    assert (ask(member, "/ui/demo"), ask(member, "/ui/demo", kill)) == (404, 404), "members offer no faults"


def test_a_repeated_or_late_click_does_no_harm(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with Proxied(tmp_path, 3, "raft") as cluster:
        faults = Faults(cluster)
        monkeypatch.setattr(demo_dashboard, "TIMEOUT", 0.0)
        assert not faults.ask(Fault("cut", "n1")), "nobody carries it out"
        assert not faults.run() and not cluster.cut_links, "the user was told that it has not happened"
        for _ in range(2):
            faults._carry_out("cut", cluster.nodes[0])
        assert len(cluster.cut_links) == 4
        for _ in range(2):
            faults._carry_out("heal", cluster.nodes[0])
        assert not cluster.cut_links


@pytest.mark.slow
def test_its_buttons_inject_faults(dashboard: tuple[str, Faults], browser: Browser) -> None:
    url, faults = dashboard
    faults.enabled = True
    first, second, _ = faults.cluster.nodes

    def click(name: str) -> None:
        """Find and click in one step, since the page replaces its buttons."""
        buttons = f"document.querySelectorAll('button[aria-label=\"{name}\"]:enabled')"
        until(lambda: browser.evaluate(f"[...{buttons}].map(each => each.click()).length"), f"there is a button {name}")

    browser.open(url, ["leads 3 members", "Inject faults"])
    click("Kill n1")
    until(lambda: first.pid is None, "n1 is killed")
    click("Restart n1")
    until(lambda: first.pid is not None, "n1 runs again")
    click("Disconnect n2")
    # The kill may also have left n2 without a leader, and leaving the page too early would cancel its request.
    until(lambda: "n2" in faults.cut, "n2 is disconnected")
    until(lambda: not second.healthy(), "n2 has no leader")
    browser.open(url, ["Network partition: n1, n3 | n2", "cut off", "has lost its link to n2"])
    click("Reconnect n2")
    until(second.healthy, "n2 has a leader again")
    click("Slow disk n2")
    until(delay_file(second.data).exists, "the disk of n2 is slow")
    click("Pause n2")
    until(lambda: second.is_paused, "n2 is paused")  # Leaving the page earlier would cancel its request.
    browser.open(url, ["paused"])
    click("Continue n2")
    until(second.healthy, "n2 answers again")


@pytest.mark.slow
def test_the_page_leaves_a_member_that_is_disconnected(dashboard: tuple[str, Faults], browser: Browser) -> None:
    url, faults = dashboard
    browser.open(url, ["leads 3 members"])
    assert browser.evaluate("ownNode().name") == "n1"
    assert faults.ask(Fault("cut", "n1"))
    browser.wait_for("Network partition: n2, n3 | n1")
    assert browser.evaluate("[ownNode().name, losses]") == ["n2", 0]


@pytest.mark.slow
def test_a_view_explains_its_timeout_without_a_majority(dashboard: tuple[str, Faults], browser: Browser) -> None:
    url, faults = dashboard
    browser.open(url, ["leads 3 members"])
    assert faults.ask(Fault("kill", "n2")) and faults.ask(Fault("kill", "n3"))
    until(lambda: browser.evaluate("!hasLeader()"), "n1 has no leader")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(demo_dashboard, "TIMEOUT", 0.2)  # The demo gives up before the member does.
        assert "majority of the members" in browser.evaluate("leases().catch((error) => error.message)")
