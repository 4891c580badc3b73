"""Steps that tests of the dashboard share: opening a view, reading it, and enabling users."""

from __future__ import annotations

import json
import urllib.request
from typing import Any
from urllib.parse import quote

from tests.dashboard.browser import Browser
from tests.process.recorder import until


def go(page: Browser, view: str, name: str, *texts: str) -> str:
    """Follow a link to another view, and return its text once it contains these texts."""
    target = f"#/{view}/{quote(name, safe='')}"
    # Before the event, the previous view may still be drawn under the new URL, and it may have the same texts.
    page.evaluate(f"new Promise(done => (onhashchange = () => done(), location.hash = {target!r}))")
    until(lambda: page.evaluate("!isLoading"), "the view appears")
    return page.wait_for(*texts)


def texts_of(page: Browser, selector: str) -> list[str]:
    return page.evaluate(f"[...document.querySelectorAll({selector!r})].map(each => each.innerText)")


class Users:
    """Users of the cluster: `root`, and `ada`, who may only read. They are enabled until the end of the context.

    Clients without a login lose their locks meanwhile.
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
