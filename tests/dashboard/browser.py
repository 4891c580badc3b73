"""A headless Chromium, driven through the pipe of its DevTools protocol."""

from __future__ import annotations

import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    # Otherwise it starts new processes for each page, and for its own menus, which triples the CPU time.
    "--disable-features=BackForwardCache,SpareRendererForSitePerProcess,RenderDocument,"
    "InitialWebUI,PreloadTopChromeWebUI,WebUIOmniboxPopup,WebUIOmniboxAimPopup",
    "--remote-debugging-pipe",
    "about:blank",  # The browser's own start page would need much CPU time beside the tested one.
]
KEYS = {"\r": "Enter", "\t": "Tab"}
MAX_WAIT = 60.0  # Seconds.


class Browser:
    """A browser with one page."""

    def __init__(self, program: str, directory: Path) -> None:
        """`directory`: a new one, for the browser's profile."""
        read, commands = os.pipe()
        replies, write = os.pipe()
        flags = [*FLAGS, f"--user-data-dir={directory}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        script = f'exec "$@" 3<&{read} 4>&{write}'  # The browser expects these numbers.
        self._process = subprocess.Popen(
            ["bash", "-c", script, "bash", program, *flags], pass_fds=(read, write), stderr=subprocess.DEVNULL
        )
        self.pid = self._process.pid
        os.close(read)
        os.close(write)
        self._commands, self._replies = os.fdopen(commands, "wb", 0), os.fdopen(replies, "rb")
        self._received = b""
        self._count = 0
        self._session = ""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]

    def call(self, method: str, **parameters: Any) -> Any:
        """Call a method of the protocol, and return its result."""
        self._count += 1
        message = {"id": self._count, "method": method, "params": parameters}
        if self._session:
            message["sessionId"] = self._session
        self._commands.write(json.dumps(message).encode() + b"\0")
        while True:
            *complete, self._received = self._received.split(b"\0")
            for reply in map(json.loads, complete):
                if reply.get("id") == self._count:
                    return reply["result"]
            data = self._replies.read1(1 << 16)
            assert data, "the browser has ended"
            self._received += data

    def evaluate(self, script: str) -> Any:
        """The value of an expression in the page."""
        return self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)["result"].get(
            "value"
        )

    def open(self, url: str, texts: list[str]) -> str:
        """Open a page, and return its text once it contains these texts."""
        self.call("Page.navigate", url="about:blank")  # A URL with another fragment alone would not load the page.
        self.call("Page.navigate", url=url)
        return self.wait_for(*texts)

    def wait_for(self, *texts: str, without: str | None = None) -> str:
        """Return the text of the page once it contains these texts, but not the text `without`."""
        give_up = time.monotonic() + MAX_WAIT
        text = ""
        while time.monotonic() < give_up:
            text = self.evaluate("document.body?.innerText") or ""
            if all(each in text for each in texts) and (without is None or without not in text):
                return text
            time.sleep(0.05)
        missing = [each for each in texts if each not in text]
        raise AssertionError(f"the page lacks {missing}, or still has {without!r}:\n{text}")

    def click(self, text: str, times: int = 1) -> None:
        """Click the first button, link or summary with this text."""
        found = f"[...document.querySelectorAll('button, a, summary')].find(each => each.textContent === {text!r})"
        script = f"{{ const found = {found}; for (let n = 0; n < {times}; n++) found.click(); true }}"
        assert self.evaluate(script), f"the page has no {text!r}"

    def type(self, *texts: str) -> None:
        """Type into the focused element. "\\r" presses Return, and "\\t" Tab."""
        for text in texts:
            if text in KEYS:
                key = {"key": KEYS[text], "windowsVirtualKeyCode": ord(text), "text": text}
                for kind in ("keyDown", "keyUp"):
                    self.call("Input.dispatchKeyEvent", type=kind, **key)
            else:
                self.call("Input.insertText", text=text)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._commands.close()
        self._replies.close()
