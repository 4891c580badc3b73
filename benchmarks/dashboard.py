"""Measures the dashboard in a real Chromium: the time until each view appears, and the CPU time of an open page.

    python benchmarks/dashboard.py [--keys 1000000] [--nodes 3] [--seconds 60]

An almost empty page of the same member shows how much time the browser itself needs. The pages are opened in turn,
each time from a blank one. The table has the medians of:

- paint: the time until the first paint of the page;
- text: the time until the view's own text is painted;
- member: the part of this time in which the browser waits for the member's answers;
- CPU: the CPU time of the member and of the browser. A busy machine delays the paint, but hardly changes the CPU time.

The last lines show the CPU time of the member that serves the page, and of the browser, with and without an open page.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import suppress
from operator import sub
from pathlib import Path

import psutil

sys.path.insert(0, str(Path(__file__).parent.parent))

from tests.dashboard.browser import Browser

from ostraka.client import Client, Put
from ostraka.harness.cluster import Cluster, MemberProcess

KEYS_PER_TRANSACTION = 125
PAGES = {  # The path of each page, and a text that only this view has.
    "empty page": ("version", "etcdserver"),
    "cluster": ("ui/", "leads"),
    "keys": ("ui/#/keys/", "app/"),
    "folder": ("ui/#/keys/%2Fapp%2F", "17/"),
    "key": ("ui/#/key/%2Fapp%2F17%2F17", "History"),
    "locks": ("ui/#/locks", "Holder"),
}
ROUNDS = 5
SETTLING_SECONDS = 1.0  # Time in which the browser ends the last page, and prepares a process for the next one.
BUSY = 5.0  # Percent of a core.
CLOCK = """
if (location.protocol !== "about:") window.times = new Promise((done) => {
  const painted = new Promise((found) => {
    new PerformanceObserver((list) => {
      for (const each of list.getEntriesByName("first-contentful-paint")) found(each.startTime);
    }).observe({ type: "paint", buffered: true });
  });
  new MutationObserver((_, observer) => {
    if (!(document.getElementById("view") ?? document.body)?.textContent.includes(TEXT)) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(async () => {
      const text = performance.now();
      const paint = await painted;
      const requests = [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")];
      done([paint, text, requests.reduce((sum, each) => sum + each.responseEnd - each.requestStart, 0)]);
    }));
  }).observe(document, { childList: true, subtree: true });
});
"""


def fill(client: Client, keys: int) -> None:
    """Put keys like /app/17/170017, each with a value of 100 bytes."""
    for first in range(0, keys, KEYS_PER_TRANSACTION):
        keys_here = range(first, min(first + KEYS_PER_TRANSACTION, keys))
        client.txn().then(*[Put(f"/app/{n % 1000}/{n}", b"x" * 100) for n in keys_here]).commit()


def times_of(browser: Browser, url: str, text: str) -> list[float]:
    """Open a page. Returns the milliseconds until its first paint, until its text, and of waiting for answers."""
    browser.call("Page.enable")
    browser.call("Page.addScriptToEvaluateOnNewDocument", source=CLOCK.replace("TEXT", f"{text!r}"))
    browser.call("Page.navigate", url="about:blank")
    time.sleep(SETTLING_SECONDS)
    browser.call("Page.navigate", url=url)
    times: list[float] | None = None
    while times is None:
        times = browser.evaluate("window.times")
    browser.call("Page.disable")  # This also removes the script.
    return times


def cpu_time(process: psutil.Process) -> float:
    """The CPU time of a process and its ended children, in seconds."""
    with suppress(psutil.NoSuchProcess):  # It has just ended, so its parent has its time.
        return float(sum(process.cpu_times()[:4]))
    return 0.0


def cpu_times(node: MemberProcess, browser: Browser) -> list[float]:
    """The CPU time of the member and of the browser until now, in milliseconds."""
    assert node.pid is not None
    return [
        1000 * sum(map(cpu_time, (process, *process.children(True))))
        for process in map(psutil.Process, (node.pid, browser.pid))
    ]


def measure_pages(browser: Browser, node: MemberProcess) -> None:
    """Open each page several times, and print the medians."""
    measured: dict[str, list[list[float]]] = {name: [] for name in PAGES}
    for _ in range(ROUNDS + 1):
        for name, (path, text) in PAGES.items():
            before = cpu_times(node, browser)
            times = times_of(browser, f"{node.client_url}/{path}", text)
            measured[name].append([*times, *map(sub, cpu_times(node, browser), before)])
    print(
        f"{'milliseconds':12} {'paint':>8} {'text':>8} {'member':>8} {'CPU of the member':>20} {'of the browser':>16}"
    )
    for name, (_, *rounds) in measured.items():  # The first round warms up.
        paint, text, waited, member, own = map(statistics.median, zip(*rounds, strict=True))
        print(f"{name:12} {paint:8.0f} {text:8.0f} {waited:8.0f} {member:20.0f} {own:16.0f}", flush=True)


def loads(node: MemberProcess, browser: Browser, seconds: float) -> list[float]:
    """The CPU time of the member and of the browser per second, in percent."""
    before = cpu_times(node, browser)
    time.sleep(seconds)
    return [spent / seconds / 10 for spent in map(sub, cpu_times(node, browser), before)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    program = shutil.which("chromium")
    if program is None:
        sys.exit("Chromium is not installed, so nothing was measured: install it, and run this again")
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory) / "cluster", options.nodes) as cluster:
        cluster.start()
        node = cluster.nodes[0]
        browser = Browser(program, Path(directory) / "browser")
        try:
            with Client(cluster.endpoints, timeout=60) as client:
                fill(client, options.keys)
                with client.lock("jobs"):
                    print("Right after the puts, while the members compact their tables:")
                    measure_pages(browser, node)
                    while loads(node, browser, 3)[0] > BUSY:
                        pass
                    print("Later:")
                    measure_pages(browser, node)
            for page in ("about:blank", f"{node.client_url}/ui/"):
                browser.open(page, [])
                time.sleep(5)
                member, own = loads(node, browser, options.seconds)
                print(f"{page:40} member {member:.2f} %, browser {own:.2f} % of a core", flush=True)
        finally:
            browser.close()


if __name__ == "__main__":
    main()
