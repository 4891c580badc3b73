"""Takes pictures of the running product with Chromium.

python -m tests.pictures demo docs/demo.png       # The README's picture.
python -m tests.pictures labs FOLDER [LAB ...]    # For each lab, all steps without their text, light and dark.

A reader who sees only a lab's sheet should be able to say what has happened. FOLDER/answers.md has the texts.
"""

from __future__ import annotations

import argparse
import base64
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from pathlib import Path
from threading import Thread

from ostraka.labs import NAMES
from ostraka.labs.page.document import html
from tests.dashboard.browser import Browser
from tests.process.recorder import until

SHEET = """(() => {
  const sheet = html("div", { style: "display: grid; grid-template-columns: 1fr 1fr; gap: 8px" }), texts = [];
  $("controls").hidden = true;
  Object.keys(lab.runs).forEach((name, run) => lab.runs[name].forEach((step, k) => {
    if (Boolean(name) !== %s) return;
    showRun(name, k);
    const title = `${name ? `Exercise ${run}, step` : "Step"} ${k + 1}`;
    sheet.append(html("main", "", html("nav", "", html("b", "", title)), $("picture").cloneNode(true)));
    texts.push(`- ${title}: ${step.explained.text}`);
  }));
  document.body.style.maxWidth = "none";
  document.body.replaceChildren(sheet);
  return texts;
})()"""


def save_picture(
    browser: Browser, file: Path, width: int, scheme: str = "light", top: str = "html", end: str = "html"
) -> None:
    """Save the open page, from the top of one element to the end of another."""
    browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
    browser.call("Emulation.setScrollbarsHidden", hidden=True)
    screen = {"width": width, "deviceScaleFactor": 1, "mobile": False}
    browser.call("Emulation.setDeviceMetricsOverride", height=200, **screen)
    height = browser.evaluate(f"Math.ceil(document.querySelector('{end}').getBoundingClientRect().bottom) + 12")
    browser.call("Emulation.setDeviceMetricsOverride", height=height, **screen)
    y = max(0, browser.evaluate(f"document.querySelector('{top}').getBoundingClientRect().top") - 12)
    clip = {"x": 0, "y": y, "width": width, "height": height - y, "scale": 1}
    file.write_bytes(base64.b64decode(browser.call("Page.captureScreenshot", clip=clip)["data"]))


def save_labs(browser: Browser, folder: Path, names: list[str], scratch: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    answers = []
    for name in names:
        page = scratch / f"{name}.html"
        page.write_text(html(name, has_server=True), encoding="utf-8")
        answers.append(f"\n## {name}\n")
        for sheet, has_exercises in ((name, "false"), (f"{name}-exercises", "true")):
            browser.open(page.as_uri(), ["Replay"])
            answers += browser.evaluate(SHEET % has_exercises)
            for scheme in ("light", "dark"):
                save_picture(browser, folder / f"{sheet}-{scheme}.png", 2100, scheme)
    (folder / "answers.md").write_text("\n".join(answers) + "\n", encoding="utf-8")


def save_demo(browser: Browser, file: Path) -> None:
    """Run the demo on a terminal, and save its dashboard while a member is cut off."""
    reader, terminal = pty.openpty()
    printed = bytearray()

    def read() -> None:
        with suppress(OSError):  # The demo has ended.
            while data := os.read(reader, 1 << 16):
                printed.extend(data)

    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "200"}
    command = [sys.executable, "-m", "ostraka", "demo"]
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, env=environment) as demo:
        os.close(terminal)
        Thread(target=read, daemon=True).start()
        try:
            url = re.compile(rb"http://127\.0\.0\.1:\d+/ui/")
            until(lambda: bool(url.search(printed)), "the demo prints its URL")
            browser.open(url.findall(bytes(printed))[0].decode(), ["leads 3 members", "Kill"])
            cut = """document.querySelector('button[aria-label="Disconnect n3"]')"""
            until(lambda: browser.evaluate(f"{cut}?.disabled === false"), "the demo has shown its failover")
            time.sleep(30)  # The charts need some history.
            browser.evaluate(f"{cut}.click()")
            time.sleep(20)
            browser.evaluate("document.styleSheets[0].insertRule('.faults { display: none }')")
            save_picture(browser, file, 1100, end=".chart")
        finally:
            demo.send_signal(signal.SIGINT)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("subject", choices=("demo", "labs"))
    parser.add_argument("output", type=Path)
    parser.add_argument("labs", nargs="*", default=list(NAMES))
    options = parser.parse_args()
    program = shutil.which("chromium") or sys.exit("The pictures need chromium on the PATH.")
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch,
        closing(Browser(program, Path(scratch, "browser"))) as browser,
    ):
        if options.subject == "demo":
            save_demo(browser, options.output)
        else:
            save_labs(browser, options.output, options.labs, Path(scratch))


if __name__ == "__main__":
    main()
