"""A view that has not seen everything says so, and different things look different."""

from __future__ import annotations

import random
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from urllib.parse import quote

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client, Put
from ostraka.harness.cluster import Cluster
from ostraka.recipes import Lock, Registry
from tests.dashboard.browser import Browser
from tests.dashboard.visits import Users, go, texts_of
from tests.process.conftest import COMMAND, STEADY
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("a browser")]

MARKUP = "<img src=x>"
TTL = 3600  # Seconds.


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("answers"), 1, command=COMMAND, flags=STEADY) as cluster:
        cluster.start()
        yield cluster.endpoints[0]


@pytest.fixture(scope="module")
def client(endpoint: str) -> Iterator[Client]:
    with Client([endpoint], timeout=WHILE_STARTING) as client:
        yield client


@pytest.fixture
def page(endpoint: str, browser: Browser) -> Browser:
    browser.open(f"http://{endpoint}/ui/", ["leads"])
    return browser


def put_leased(client: Client, keys: dict[int, str]) -> None:
    """Put each key with a lease of its own, which ends before those of the locks."""

    def put(lease: int) -> None:
        client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=TTL // 2))
        client.put(keys[lease], lease=lease)

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(put, keys))


def search(page: Browser, *values: str) -> None:
    page.evaluate(f"view.querySelectorAll('input').forEach((each, place) => each.value = {list(values)}[place] ?? '')")
    page.evaluate("view.querySelector('form').requestSubmit()")


def test_a_lock_is_found_among_many_leases_and_by_its_name(page: Browser, client: Client) -> None:
    put_leased(client, {lease: f"jobs/{lease}/state" for lease in range(1, 601)})
    with Lock(client, "jobs", ttl=TTL) as lock, Registry(client, "mail").register("10.0.0.7:25"):
        assert f"fencing token {lock.token}" in go(page, "locks", "")
        assert "10.0.0.7:25" in go(page, "registries", "")
        put_leased(client, {lease: f"held/{lease}/{lease:x}" for lease in range(1000, 1510)})
        assert "jobs" not in go(page, "locks", "", "held/1000", "Only the first 500 of 512 names")
        search(page, "jobs")
        page.wait_for(f"fencing token {lock.token}", without="Only the first")


def test_the_work_for_a_lock_does_not_grow_with_the_square_of_its_waiters(page: Browser, client: Client) -> None:
    waiters = 200
    put_leased(client, {lease: f"busy/{lease:x}" for lease in range(0x2000, 0x2000 + waiters)})
    count_revisions = """(async (real, calls) => {
      window.BigInt = Object.setPrototypeOf((text) => (calls++, real(text)), real);
      await locks("busy/");
      return calls;
    })(BigInt, 0)"""
    assert waiters < page.evaluate(count_revisions) < waiters**2 / 2
    go(page, "locks", "busy", "and 99 more")


def test_the_oldest_offered_revision_can_be_compared(page: Browser, client: Client) -> None:
    gone, oldest = (client.put("aged", value).revision for value in ("gone", "oldest"))
    client.compact(client.put("other").revision)
    _, newest = (client.put("aged", value).revision for value in ("middle", "newest"))
    go(page, "difference", f"aged/{oldest}/{newest}")
    assert (texts_of(page, "del"), texts_of(page, "ins")) == (["oldest"], ["newest"])
    go(page, "difference", f"aged/{gone}/{newest}", "Compare revision", f"Revision {gone} is compacted")
    assert not texts_of(page, "del, ins")


def test_far_apart_changes_are_all_shown(page: Browser, client: Client) -> None:
    def compare(*values: list[str]) -> str:
        first, second = (client.put("long", "\n".join(lines)).revision for lines in values)
        return go(page, "difference", f"long/{first}/{second}", "Compare revision")

    lines = [f"line {number}" for number in range(1200)]
    text = compare(lines, [lines[0], "early", *lines[2:-2], "late", lines[-1]])
    assert (texts_of(page, "del"), texts_of(page, "ins")) == (["line 1", "line 1198"], ["early", "late"])
    assert "line 600" not in text and "equal lines" in text
    assert "added lines" in compare(lines, [*["new"] * 3000, *lines[:-1], "late"])
    assert texts_of(page, "ins")[-1] == "late"
    assert "differ too much" in compare(lines, lines[::-1])
    assert "Further changes are not shown" in compare(lines * 4, [f"{line}\nnew" for line in lines * 4])

    rng = random.Random(1)
    for _ in range(100):
        a, b = (rng.choices("abcd", k=rng.randrange(12)) for _ in range(2))
        changes = page.evaluate(f"changes({a}, {b})")
        assert [[line for kind, line in changes if kind != other] for other in ("ins", "del")] == [a, b]


def test_different_things_look_different(page: Browser, client: Client) -> None:
    names = [b"", b"\xff\xfe", rb"\xff\xfe", b"a\tb", rb"a\tb", b"a ", "a\u2423".encode()]
    client.txn().then(*(Put(b"alike/" + name, "") for name in names)).commit()
    go(page, "keys", "alike/", "7 keys")
    assert len(set(texts_of(page, ".tree a span:first-child")) - {""}) == len(names)
    go(page, "key", "alike/", "an empty value")

    created = client.put("empty", "").revision
    assert "same value" not in go(page, "difference", f"empty/{created - 1}/{created}", "did not exist")
    first, second = (client.put("tab", value).revision for value in ("a\tb", r"a\tb"))
    go(page, "difference", f"tab/{first}/{second}")
    assert (texts_of(page, "del .escape"), texts_of(page, "ins .escape")) == ([r"\t"], [])

    client.call("/ostraka.v1.Buckets/Create", etcd.BucketCreateRequest(name="sets", type="set"))
    sets = [["a, b", "c"], ["a", "b, c"], ['a", "b', "c"], ["a", "b", "c"], [b"\xff\xfe"], [r"\xff\xfe"], [""]]
    for number, elements in enumerate(sets):
        for each in elements:
            client.bucket("sets").set(str(number)).add(each)
    page.evaluate("location.hash = '#/bucket@sets'")
    page.wait_for("Open", "xff")
    assert len(set(texts_of(page, "td pre")) - {"{}"}) == len(sets)


@dataclass
class Line:
    order: int
    item: str
    note: str = ""


def test_rows_are_shown_as_by_the_command(
    page: Browser, client: Client, endpoint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    lines = client.collection("shop/lines", Line, key=("order", "item"))
    lines.put_many([Line(order, item) for order in range(40) for item in ("grüße #1", MARKUP)])
    lines.put(Line(2**63 + 1, "exact"))
    assert main(["rows", "shop/lines", "--endpoints", endpoint]) == 0
    printed = capsys.readouterr().out.splitlines()
    client.put("shop/lines/@row/z", "[")

    go(page, "keys", "shop/lines/", "Show the rows")
    page.click("Collections")
    page.wait_for("shop/lines", without="Show the rows")
    page.click("shop/lines")
    page.wait_for("(12, 'grüße #1')")
    shown = texts_of(page, "td pre")
    page.click("More")
    page.wait_for("exact", "This row is no JSON object.", without="More")
    assert shown + texts_of(page, "td pre") == printed
    assert not texts_of(page, "img")

    search(page, "12")
    page.wait_for("(12, ", without="exact")
    assert texts_of(page, "td pre") == printed[24:26]
    search(page, "13", "grüße #1")
    page.wait_for('"order": 13', without=MARKUP)
    search(page, "99")
    page.wait_for("There is no such row.")
    search(page, "twelve")
    page.wait_for("'twelve' is not valid", "Search")
    go(page, "rows", "missing", "There is no collection")

    for order in range(100, 108):
        lines.put(Line(order, "large", "x" * 1_000_000))
    assert "…" in go(page, "rows", f"shop/lines@start={quote(b64encode(b'shop/lines/@row/p502').decode())}", "More")


def test_the_collections_of_a_keyspace_are_found_from_its_view(page: Browser, client: Client, endpoint: str) -> None:
    client.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="shop", sharded=True))
    with Client([endpoint], timeout=WHILE_STARTING, keyspace="shop") as shop:
        shop.collection("items", Line, key="item").put_many([Line(1, "a b"), Line(2, "a  b")])
    go(page, "keyspaces", "", "Browse its keys")
    page.click("its collections")
    page.wait_for("Collections of shop", "items")
    page.click("items")
    page.wait_for('"order":2')
    assert len(set(texts_of(page, "td a"))) == 2


def test_a_user_learns_nothing_of_other_keys(page: Browser, client: Client, endpoint: str) -> None:
    """This is the last test, since the client has no login."""
    for name in ("mine/lines", "secret/lines"):
        client.collection(name, Line, key="order").put(Line(1, f"item of {name}"))
    put_leased(client, {0xA001: "mine/lock/a001", 0xA002: "secret/lock/a002"})
    put_leased(client, {0xA003: "shared/a003"})
    put_leased(client, {0xA004: "shared/a004"})
    with Users(f"http://{endpoint}/ui/") as users:
        root = users.token("root")
        users.call("auth/role/revoke", root, role="reader", key="AA==", range_end="AA==")
        for key, end in ((b"mine/", b"mine0"), (b"shared/a004", b"")):
            keys = {"key": b64encode(key).decode(), "range_end": b64encode(end).decode()}
            users.call("auth/role/grant", root, name="reader", perm={"permType": "READ", **keys})
        for view, place in (("locks", ""), ("collections", ""), ("rows", "mine/lines")):
            assert "mine" not in go(page, view, place, "Log in to see this.").replace(place or "\0", "")
        page.evaluate("dialog.close(), login('ada', 'x').then(() => show(overview))")
        for view, own in (("locks", "mine/lock"), ("collections", "mine/lines")):
            assert "secret" not in go(page, view, "", own, "Only the keys that you may read")
        go(page, "locks", "shared", "holder is unknown")
        assert not texts_of(page, "td a")
        go(page, "rows", "mine/lines", "item of mine/lines")
        assert "item of" not in go(page, "rows", "secret/lines", "You have no permission")
        go(page, "keys", "shared/", "1 key that you may read")
        for view in ("sagas", "queues", "registries"):
            assert "There are no" not in go(page, view, "", "Only the keys that you may read")
        page.evaluate("logout()")
