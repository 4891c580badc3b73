"""The page of a member that is cut off from the majority."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.client.diagnosis import fetch
from ostraka.harness.proxies import Proxied
from tests.dashboard.browser import Browser
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("a browser")]

RECORD_FINDINGS = """{
  window.seen = [];
  events.addEventListener("message", ({ data }) => seen.push(...JSON.parse(data).findings));
}"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxied]:
    with Proxied(tmp_path_factory.mktemp("minority"), 3, "raft") as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            client.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="orders", sharded=True))
        yield cluster


def test_it_blames_no_other_member_and_explains_its_views(cluster: Proxied, browser: Browser) -> None:
    own = cluster.nodes[0]
    browser.open(f"{own.client_url}/ui/", ["leads 3 members"])
    until(lambda: browser.evaluate("events !== undefined && overview.members.every(each => each.health)"), "all report")
    browser.evaluate(RECORD_FINDINGS)
    cluster.partition([own])
    browser.wait_for("Network partition: n2, n3 | n1", "it knows no leader")
    for view in ("leases", "keyspaces"):
        browser.evaluate(f"new Promise(done => (onhashchange = () => done(), location.hash = '#/{view}'))")
        until(lambda: browser.evaluate("!isLoading"), "the view appears")
        assert "majority of the members" in browser.evaluate("view.innerText")

    seen = []

    def is_whole() -> bool:
        """Ask more often than the page does, since the false findings were short."""
        seen.extend(json.loads(fetch(own.client_url, "/ui/findings", WHILE_STARTING)))
        return browser.evaluate("overview.members.every(each => each.health?.has_leader && !each.health.has_new_links)")

    cluster.mend()
    until(is_whole, "the links are steady")
    seen += browser.evaluate("seen")
    assert not [each for each in seen if each["kind"] in ("clock", "down") or "`ostraka" in each["advice"]]
