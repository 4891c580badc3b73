"""`ostraka dashboard` logs a browser in to a cluster of `ostraka init`."""

import io
import json
import subprocess
from contextlib import closing
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from ostraka.cli.connection import open_client
from ostraka.cli.options import command_parser
from ostraka.harness.cluster import SERVE
from ostraka.recipes import Registry
from tests.process.security.secured import ADMIN, Nodes, address, init, run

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


def set_password(monkeypatch, command):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"secret\n")))
    assert run(f"{command} --interactive=false") == 0


@pytest.fixture(scope="module")
def ada(url):
    """A user who may use only the keys below `team/`."""
    with pytest.MonkeyPatch.context() as patch:
        set_password(patch, "user add ada")
    assert run("role add team") == run("role grant-permission team readwrite team/ --prefix") == 0
    assert run("user grant-role ada team") == run("put team/plan launch") == 0


def user_of(browser):
    return browser.evaluate("document.getElementById('user').textContent")


def log_in_as_ada(browser, url):
    """From the view of root, whose login needs no password."""
    browser.open(url, ["n1 leads"])
    browser.evaluate("localStorage.clear(); sessionStorage.clear()")
    browser.open(url, ["n1 leads", "Log out"])
    browser.click("Log out")
    browser.click("Log in")
    browser.type("ada", "\t", "secret", "\r")
    browser.wait_for("ada", "Log out")


def test_a_logout_holds_and_the_header_names_the_user(url, ada, browser):
    log_in_as_ada(browser, url)
    browser.open(f"{url}#/key/greeting", ["You have no permission for this."])
    assert user_of(browser) == "ada"
    browser.click("Log out")
    browser.evaluate("sessionStorage.clear()")  # As in a new tab.
    assert "hello" not in browser.open(f"{url}#/key/greeting", ["Log in to see this.", "with the certificate"])
    assert user_of(browser) == ""
    browser.click("Log in with the certificate")
    browser.wait_for("hello", "root")
    assert user_of(browser) == "root"
    assert "hello" not in browser.evaluate("account.click(), document.body.innerText"), "a logout waits for nothing"
    browser.evaluate("localStorage.clear()")


def test_a_user_with_one_prefix_sees_their_own_locks_and_registries(url, ada, browser):
    options = command_parser("test", "").parse_args([f"--config={ADMIN}", "--timeout=60"])
    with (
        open_client(options) as root,
        root.lock("team/report", ttl=3600),
        root.lock("payroll", ttl=3600),
        Registry(root, "team/mail").register("10.0.0.7:25", ttl=3600),
        Registry(root, "bank").register("10.0.0.8:25", ttl=3600),
    ):
        log_in_as_ada(browser, url)
        assert "payroll" not in browser.open(f"{url}#/locks", ["team/report"])
        assert "10.0.0.8" not in browser.open(f"{url}#/registries", ["team/mail", "10.0.0.7:25"])
    browser.evaluate("localStorage.clear(); sessionStorage.clear()")


def test_a_lost_login_clears_the_view_also_during_an_edit(url, ada, browser, monkeypatch):
    log_in_as_ada(browser, url)
    browser.open(f"{url}#/key/team%2Fplan", ["launch"])
    browser.evaluate("document.querySelector('textarea').value = 'launch later'")
    set_password(monkeypatch, "user passwd ada")  # This ends her tokens.
    browser.wait_for("Log in to see this.", without="launch")
    assert user_of(browser) == "" and browser.evaluate("document.querySelectorAll('textarea').length") == 0
    browser.evaluate("localStorage.clear()")


def test_typed_text_returns_with_its_user_and_overwrites_nothing(url, ada, browser, monkeypatch):
    def type_and_lose_the_login():
        browser.evaluate("view.querySelector('details').open = true; view.querySelector('textarea').value = 'mine'")
        set_password(monkeypatch, "user passwd ada")
        browser.wait_for("Log in to see this.")

    def typed():
        return browser.evaluate("view.querySelector('textarea').value")

    assert run("put team/draft first") == 0
    log_in_as_ada(browser, url)
    browser.open(f"{url}#/key/team%2Fdraft", ["first"])
    type_and_lose_the_login()
    assert run("put team/draft theirs") == 0
    browser.evaluate("dialog.querySelector('[name=user]').select()")
    browser.type("ada", "\t", "secret", "\r")
    browser.wait_for("Log out", "History")
    assert typed() == "mine"
    browser.click("Save")
    browser.wait_for("Nothing was done, because the key has changed")
    type_and_lose_the_login()
    browser.click("Log in with the certificate")
    browser.wait_for("root", "History")
    assert typed() == "theirs", "another user does not get the text"
    browser.evaluate("localStorage.clear()")


def test_a_changed_permission_needs_no_new_login(url, ada, browser):
    refusal = "You have no permission to change this key."
    assert run("put notice open") == run("role grant-permission team read notice") == 0
    log_in_as_ada(browser, url)
    browser.open(f"{url}#/key/notice", ["open", refusal])
    assert run("role grant-permission team readwrite notice") == 0
    browser.wait_for("ada", "History", without=refusal)
    assert run("role grant-permission team read notice") == 0
    browser.wait_for("ada", refusal)
    browser.evaluate("localStorage.clear(); sessionStorage.clear()")
