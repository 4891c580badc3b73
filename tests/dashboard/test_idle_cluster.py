"""The dashboard saves without loss, and shows the current state. The cluster is idle, since load hides old views."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from ostraka.client import Client, Put
from ostraka.harness.proxies import Proxied
from ostraka.recipes import DoubleBarrier, Lock, Queue, ReadWriteLock, Semaphore
from tests.dashboard.browser import Browser
from tests.dashboard.visits import go, texts_of
from tests.process.conftest import STEADY
from tests.process.recorder import put_until_acknowledged, until
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("a browser")]

BOM = b"\xef\xbb\xbf"
BINARY = bytes(range(256)) * 20
TTL = 3600  # Seconds. So no renewals reach the cluster.


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxied]:
    with Proxied(tmp_path_factory.mktemp("idle"), 3, "raft", STEADY) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: Proxied) -> Iterator[Client]:
    """A client of the members that the page does not use."""
    with Client(cluster.endpoints[1:], timeout=WHILE_STARTING) as client:
        yield client


@pytest.fixture
def page(cluster: Proxied, browser: Browser) -> Browser:
    """The dashboard of n1."""
    browser.open(f"{cluster.nodes[0].client_url}/ui/", ["leads"])
    until(lambda: browser.evaluate("events !== undefined"), "the page listens")  # The text may appear before that.
    return browser


def edit(page: Browser, text: str) -> None:
    page.evaluate(f"view.querySelector('details').open = true; view.querySelector('textarea').value = {text!r}")


# ---- Saving ----------------------------------------------------------------------------------------------------------


def test_saving_without_typing_keeps_the_bytes_or_is_not_offered(page: Browser, client: Client) -> None:
    kept = [
        BOM + b"text",
        b"\n\nblank lines \t\n",
        "gr\u00fc\u00dfe\u2028\U0001f600".encode(),
        b"",
        (b"x" * 99 + b"\n") * 3000,
    ]
    for number, value in enumerate(kept):
        client.put(f"kept/{number}", value)
        go(page, "key", f"kept/{number}", "History")
        page.click("Save")
        page.wait_for("Compare revision")
        assert client.get(f"kept/{number}").value == value
    for number, value in enumerate([BINARY, b"one\r\ntwo", b"one\rtwo", b"a\0b", b"caf\xe9"]):
        client.put(f"altered/{number}", value)
        go(page, "key", f"altered/{number}", "History")
        page.click("Change")
        page.wait_for("use ostraka put", "Delete", without="Save")
        assert not texts_of(page, "textarea")


@pytest.mark.parametrize(("button", "exists"), [("Save", True), ("Save", False), ("Delete", True)])
def test_the_write_of_another_client_is_kept(page: Browser, client: Client, button: str, exists: bool) -> None:
    key = f"contended/{button}{exists}"
    if exists:
        client.put(key, "first")
    go(page, "key", key, "History" if exists else "does not exist")
    edit(page, "mine")
    client.put(key, "theirs")
    page.evaluate("window.confirm = () => true")
    page.click(button)
    page.wait_for("Nothing was done, because the key has changed")
    assert client.get(key).value == b"theirs"
    assert page.evaluate("view.querySelector('textarea').value") == "mine"


def test_a_double_click_writes_once(page: Browser, client: Client) -> None:
    client.put("clicked", "first")
    go(page, "key", "clicked", "History")
    edit(page, "second")
    page.evaluate(COUNT_WRITES)
    page.click("Save", times=2)
    assert "Nothing was done" not in page.wait_for("Compare revision")
    assert client.get("clicked").version == 2 and page.evaluate("writes") == 1


COUNT_WRITES = """{
  const real = fetch;
  window.writes = 0;
  window.fetch = (url, options) => ((window.writes += /txn|put/.test(url)), real(url, options));
}"""


def test_each_difference_is_marked(page: Browser, client: Client) -> None:
    pairs = [
        (BINARY, BINARY[:-1] + b"\0"),
        (b'{"a": 1}', b'{"a":  1}'),
        (b"text", BOM + b"text"),
        (b"text", b"text "),
        (b"one\ntwo", b"one\r\ntwo"),
        (b"a b", "a\u00a0b".encode()),
        (b"ff", b"\xff"),
        (b"a\n" * 150_000, b"b\n" * 150_000),
    ]
    for before, now in pairs:
        first, second = (client.put("compared", value).revision for value in (before, now))
        go(page, "difference", f"compared/{first}/{second}", "Compare revision")
        removed, added = ([line.strip() for line in texts_of(page, kind)] for kind in ("del", "ins"))
        assert removed and added and removed != added, now[:20]
        client.delete("compared")


# ---- Locks -----------------------------------------------------------------------------------------------------------


def test_locks_name_the_holders_of_the_recipes(page: Browser, client: Client) -> None:
    def keys(prefix: str) -> int:
        return len(client.range(prefix=prefix).kvs)

    def rows() -> dict[str, list[int]]:
        """For each name, the numbers of holders and of waiting clients."""
        cells = [texts_of(page, f"tbody td:nth-child({column})") for column in (1, 2, 3)]
        return {name: [each.count("lease") for each in rest] for name, *rest in zip(*cells, strict=False)}

    table = ReadWriteLock(client, "table", ttl=TTL, timeout=None)
    client.put("plain/abc", "a record without a lease, which is older than the lock")
    with ThreadPoolExecutor(8) as threads, ExitStack() as held:

        def wait_at(lock: object, prefix: str) -> None:
            def use() -> None:
                with lock:
                    pass

            before = keys(prefix)
            threads.submit(use)
            until(lambda: keys(prefix) > before, "the client waits")

        for lock in (table.read(), table.read(), Lock(client, "plain", ttl=TTL), Lock(client, "my/queue", ttl=TTL)):
            held.enter_context(lock)
        for _ in range(2):
            held.enter_context(Semaphore(client, "pool", 2, ttl=TTL))
        wait_at(table.write(), "table/")
        wait_at(table.read(), "table/")
        wait_at(Lock(client, "plain", ttl=TTL, timeout=None), "plain/")
        wait_at(Semaphore(client, "pool", 2, ttl=TTL, timeout=None), "pool/")
        wait_at(DoubleBarrier(client, "start", 2, ttl=TTL, timeout=None), "start/")
        held.callback(wait_for_barrier, client)
        held.enter_context(DoubleBarrier(client, "passed", 1, ttl=TTL))
        go(page, "locks", "", "table")
        assert rows() == {
            "table": [2, 2],
            "plain": [1, 1],
            "my/queue": [1, 0],
            "pool\nsemaphore": [2, 1],
            "start\nbarrier, 0 inside": [0, 1],
            "passed\nbarrier, 1 inside": [0, 0],
        }
        assert not any("write" in holder for holder in texts_of(page, "tbody td:nth-child(2)"))
    page.wait_for("There are no locks.")
    with table.write() as writer:
        until(lambda: rows() == {"table": [1, 0]}, "the writer holds the lock")
        page.wait_for(f"fencing token {writer.token}")


def wait_for_barrier(client: Client) -> None:
    with DoubleBarrier(client, "start", 2, ttl=TTL):
        pass


# ---- Details of the views --------------------------------------------------------------------------------------------


def test_the_next_page_of_keys_begins_at_its_top(page: Browser, client: Client) -> None:
    for keys in (range(100), range(100, 200)):
        client.txn().then(*(Put(f"many/{number:03}", "") for number in keys)).commit()
    go(page, "keys", "many/", "099", "More")
    assert page.evaluate("scrollTo(0, 1e6), scrollY") > 0
    page.click("More")
    page.wait_for("199")
    assert page.evaluate("scrollY") == 0


def test_a_failed_item_shows_its_error(page: Browser, client: Client) -> None:
    with Queue(client, "mails", attempts=1) as queue:
        queue.put("hello")
        with suppress(ValueError), queue.take():
            raise ValueError("no such address")
    [item] = client.range(prefix="__mails/failed/").kvs
    go(page, "key", item.key.decode(), "hello", "ValueError: no such address")


def test_keys_that_differ_in_blanks_look_different(page: Browser, client: Client) -> None:
    names = ["a b", "a  b", " a b", "a b ", "a\tb", "a\nb", "a\u00a0b", "a\u200b b", "\ufeffa b"]
    client.txn().then(*(Put(f"blanks/{name}", "") for name in names)).commit()
    go(page, "keys", "blanks/", "9 keys")
    looks = {" ".join(text.split()) for text in texts_of(page, ".tree a")}
    assert len(looks) == len(names) and not {"\u200b", "\ufeff"} & set("".join(looks))


def test_a_long_history_says_where_it_ends(page: Browser, client: Client) -> None:
    for number in range(50):
        client.put("often", str(number))
    assert "newest 50" not in go(page, "key", "often", "History")
    client.put("often", "50")
    page.wait_for("These are the newest 50 versions.")


HOLD_REQUESTS = """{
  const real = fetch;
  const released = new Promise((release) => (window.release = release));
  window.fetch = (...request) => released.then(() => real(...request));
}"""


def test_a_view_says_that_it_is_loading(page: Browser) -> None:
    page.evaluate(HOLD_REQUESTS)
    page.click("Sagas")
    until(lambda: texts_of(page, "#age:not([hidden]) span") == ["Loading…"], "the page says so")
    page.evaluate("release()")
    page.wait_for("There are no runs of sagas.", without="Loading…")


# ---- A view is current, or shows its age -----------------------------------------------------------------------------


def test_a_view_that_waits_for_an_edit_shows_its_age(page: Browser, client: Client) -> None:
    client.put("edited", "first")
    go(page, "key", "edited", "first")
    edit(page, "mine")
    client.put("edited", "theirs")
    page.wait_for("first", " s old.")
    page.click("Refresh")
    page.wait_for("theirs", without=" s old.")


FAIL_ONCE = """{
  const real = fetch;
  window.fetch = (url, options) => {
    if (!url.endsWith(%s)) return real(url, options);
    window.fetch = real;
    return Promise.reject(new TypeError("Failed to fetch"));
  };
}"""


@pytest.mark.parametrize("path", ["level", "kv/range"])
def test_a_failure_is_retried_although_nothing_changes(page: Browser, client: Client, path: str) -> None:
    revision = client.put("retried/key", "").revision
    until(lambda: page.evaluate(f"overview.members.every(each => each.health?.revision === {revision})"), "all agree")
    page.evaluate(FAIL_ONCE % json.dumps(path))
    go(page, "keys", "retried/", "1 key")


def test_one_slow_answer_delays_no_later_change(page: Browser, client: Client) -> None:
    client.put("slow", "first")
    page.evaluate("events.onmessage = null")  # So the view is drawn only once.
    page.evaluate(HOLD_REQUESTS)
    page.evaluate("location.hash = '#/key/slow'")
    until(lambda: page.evaluate("isLoading"), "the page waits")
    page.evaluate(
        "{ const now = performance.now.bind(performance); performance.now = () => now() + 60_000; release() }"
    )
    page.wait_for("first")
    assert page.evaluate("idleAt < performance.now() + MAX_IDLE / 2")


def test_a_member_that_was_cut_off_shows_the_new_value(page: Browser, client: Client, cluster: Proxied) -> None:
    client.put("cut", "first")
    go(page, "key", "cut", "first")
    cluster.partition(cluster.nodes[:1])
    try:
        page.wait_for("first", " s old. The member has no leader.")
        revision = put_until_acknowledged(cluster.endpoints[1:], b"cut", b"second")
        until(lambda: page.evaluate(f"newest() === {revision} && idleAt < Infinity"), "the page knows of the change")
        page.wait_for("first", " s old. The member has no leader.")
    finally:
        cluster.mend()
    page.wait_for("second", "Compare revision", without=" s old.")


def test_a_restarted_member_shows_the_new_value(page: Browser, client: Client, cluster: Proxied) -> None:
    client.put("restart", "first")
    go(page, "key", "restart", "first")
    cluster.nodes[0].kill()
    page.wait_for("first", "No connection", " s old.")
    put_until_acknowledged(cluster.endpoints[1:], b"restart", b"second")
    page.evaluate("idleAt = performance.now() + 1e9")  # A new connection ends each pause.
    cluster.launch(cluster.nodes[0])
    page.wait_for("second", "Compare revision", without=" s old.")
