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
