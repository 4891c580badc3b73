"""The README's web service, its growth to three machines in embedding.md, and tests as its author would write them."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
[GROWTH] = re.findall(r"### Three machines\n(.*?)\n##", (ROOT / "docs/use/embedding.md").read_text(), re.DOTALL)
SERVICE = re.findall(r"```python\n(.*?)```", README, re.DOTALL)[0]
SERVICE_TESTS = """
import pytest
from app import Booking, book, find

@pytest.mark.parametrize("guest", ["ann", "bob"])
def test_a_booking(guest):
    assert find("ann") == []
    book(Booking(seat=7, guest=guest))
    assert find(guest) == [Booking(seat=7, guest=guest)]
"""
MACHINES = {"default": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}
DIRECTORY, CLUSTER = re.findall(r'OSTRAKA_ENDPOINTS="?([^\s"]+)', (README + GROWTH).replace("$PWD", "."))


def member_command(name):
    """The guide's command for one of the three machines."""
    [command] = re.findall(r"ostraka serve --name .*", GROWTH.replace("\\\n", ""))
    return command.replace("$NAME", name).replace("$IP", MACHINES[name]).replace("$DIR", f"{name}.ostraka")
