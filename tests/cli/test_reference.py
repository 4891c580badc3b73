"""The generated pages in docs/reference are current, and lack nothing that the source declares."""

import re
import sys
from difflib import unified_diff
from pathlib import Path
from runpy import run_path

import pytest

from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.cli.serve.flags import KINDS

pytestmark = pytest.mark.medium


ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src/ostraka"


def committed(page):
    return (ROOT / f"docs/reference/{page}.md").read_text("utf-8")


@pytest.mark.parametrize(
    "page", ["commands", "settings", pytest.param("metrics", marks=pytest.mark.real("the metrics of a real process"))]
)
def test_a_page_is_current(page, monkeypatch):
    if page == "metrics" and sys.platform != "linux":
        pytest.skip("only Linux has the metrics of the process")
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "private.example.com:2379")  # The writer's variables change no page.
    current_text = run_path(str(ROOT / "docs/generated_reference.py"))["current_text"]
    current = current_text(page)
    changes = "\n".join(unified_diff(committed(page).splitlines(), current.splitlines(), n=0, lineterm=""))
    # Each version of Python breaks the lines of a help at other places.
    is_current = current.split() == committed(page).split()
    assert is_current, f"docs/reference/{page}.md is outdated: run `make reference`, and commit the result\n{changes}"


def test_all_commands_and_their_options_are_listed():
    page = committed("commands")
    groups = {name: each for name, each in TOP_LEVEL.commands.items() if isinstance(each, Group)}
    inner = {f"{name} {command}" for name, group in groups.items() for command in group.commands}
    assert {"serve", *re.findall(r"(?m)^#+ ostraka (.*)", page)} == TOP_LEVEL.commands.keys() | inner

    source = "".join(path.read_text() for path in SOURCE.glob("cli/**/*.py"))
    options = set(re.findall(r'add_argument\(\s*(?:"-\w",\s*)?"(--[\w-]+)"(?!.*help=argparse.SUPPRESS)', source))
    assert len(options) > 100
    assert not options - set(re.findall(r"--[\w-]+", page))


def test_all_flags_of_the_server_are_listed():
    page = committed("settings")
    assert set(re.findall(r"`--([\w-]+)`", page)) == {"version", *KINDS}
    assert r"https://example.com; \*: all" in page, "a help text is no Markdown"


def test_all_metrics_are_listed():
    listed = re.findall(r"(?m)^\| `(\w+)` \| (?:gauge|counter|histogram|untyped) \| \S", committed("metrics"))
    texts = [path.read_text() for path in SOURCE.rglob("*.py")]
    source = "".join(text for text in texts if "MetricFamily(" in text)
    declared = set(re.findall(r'"((?:etcd|ostraka|grpc_server)_\w+)"', source))
    assert len(declared) > 80
    assert not [name for name in declared if name not in listed and f"{name}_total" not in listed]
