"""The page of `ostraka check --html` in a browser: the whole history, and the order that explains it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ostraka.cli.commands.tools.check import HOLDS, VIOLATED, check
from tests.dashboard.browser import Browser

pytestmark = [pytest.mark.medium, pytest.mark.real("a browser")]


HOSTILE = "</script><img src=x onerror=document.title='run'>"


def write_history(directory: Path, last_read: str) -> str:
    """A history of one register: two writes, and then a read. Returns the name of the file."""
    calls = [(HOSTILE, "write", "one"), (HOSTILE, "write", "two"), (3, "read", last_read)]
    events = [
        json.dumps({"type": kind, "process": process, "f": f, "value": value if kind == "ok" or f == "write" else None})
        for process, f, value in calls
        for kind in ("invoke", "ok")
    ]
    (directory / "history.jsonl").write_text("\n".join(events))
    return str(directory / "history.jsonl")


def test_the_page_steps_through_the_order_and_marks_the_impossible_answer(tmp_path: Path, browser: Browser) -> None:
    browser.call("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=True)
    page = tmp_path / "page.html"
    options = ["--model", "register", "--html", str(page)]
    assert check([write_history(tmp_path, "two"), *options]) == HOLDS
    text = browser.open(f"file://{page}", ["Step 3 of 3: 3: read → two ⇒ two", f"2  {HOSTILE}: write two   ⇒ two"])
    assert "linearizable" in text and "no order" not in text
    browser.evaluate("document.body.dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft', bubbles: true }))")
    assert browser.evaluate("location.hash") == "#order/2"
    browser.open(f"file://{page}#order/1", [f"Step 1 of 3: {HOSTILE}: write one ⇒ one"])
    assert browser.evaluate("document.querySelectorAll('img').length") == 0
    assert browser.evaluate("document.documentElement.scrollWidth") <= 390

    assert check([write_history(tmp_path, "one"), *options]) == VIOLATED
    text = browser.open(f"file://{page}", ["Step 2 of 2", "✗  3: read → one: no order explains it"])
    assert browser.evaluate("document.title").endswith('"linearizable" is violated')
    assert "No order of the calls explains the answer to process 3: read → one." in text
    browser.open(f"file://{page}#violation/1", ["was answered before"])
    assert browser.evaluate("view.edges.length") >= 2, "the cycle is drawn"
