"""The README's web service, and tests as its author would write them."""

import re
from pathlib import Path

README = (Path(__file__).parents[2] / "README.md").read_text()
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
DIRECTORY, CLUSTER = re.findall(r'OSTRAKA_ENDPOINTS="?([^\s"]+)', README.replace("$PWD", "."))


def member_command(name):
    """The README's command for one of the three machines."""
    [command] = re.findall(r"ostraka serve --name .*", README.replace("\\\n", ""))
    return command.replace("$NAME", name).replace("$IP", MACHINES[name]).replace("$DIR", f"{name}.ostraka")
