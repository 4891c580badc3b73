"""A replicated class, and the edits that a team may deploy."""

import sys
from types import ModuleType

SOURCE = """
import ostraka

FEE = 0


def net(amount):
    return amount - FEE


class Bank:
    def __init__(self):
        self.credits = {}

    def pay(self, name: str, amount: int) -> int:
        credit = net(amount)
        self.credits[name] = self.credits.get(name, 0) + credit
        return credit

    def gift(self, name: str) -> int:
        self.credits[name] = self.credits.get(name, 0) + 1
        return 1

    @ostraka.read
    def all(self) -> dict[str, int]:
        return self.credits
"""

UNSTORABLE = SOURCE.replace("return credit", "self.lock = object(); return credit")
HIDDEN_FEE = SOURCE.replace("+ credit", "+ credit - 1")  # The results stay the same.

# A correct class, as long as its callers check their arguments, and keep reads out of the log.
DELICATE = f"""
import dataclasses
@dataclasses.dataclass
class Coin:
    name: str
    def __post_init__(self): dict(cent=1)[self.name]
{SOURCE}
    def insert(self, coin: Coin) -> None: ...
    @ostraka.read
    def address(self) -> int: return id(self)
"""

NOTES = """
import dataclasses
@dataclasses.dataclass
class Note:
    number: int = 0
class Bank:
    notes: {kind}
    def __init__(self): self.notes = []
    def add(self, value, padding=b""): self.notes.append(Note(value)); return self.notes[0].number
"""

_CREDIT = "credit = net(amount)"
EDITS = {
    "method": {_CREDIT: f"{_CREDIT} - 1"},
    "constant": {"FEE = 0": "FEE = 2"},
    "function": {"amount - FEE": "amount - FEE - 3"},
    "limit": {_CREDIT: f"if amount > 50: raise ValueError('too much')\n        {_CREDIT}"},
    "parameter": {"amount: int)": "amount: int, tip: int = 0)", _CREDIT: f"{_CREDIT} + tip"},
    "removed method": {"def gift": "def _gift"},
    "attribute": {
        "self.credits = {}": "self.credits = {}; self.amounts = set()",
        _CREDIT: f"{_CREDIT}; self.amounts.add(amount)",
    },
    "new method": {
        "    def gift": "    def bonus(self, name: str) -> int:\n        return self.pay(name, 7)\n\n    def gift"
    },
}


def source(edit=""):
    text = SOURCE
    for old, new in EDITS[edit].items() if edit else ():
        assert text.count(old) == 1
        text = text.replace(old, new)
    return text


def load(text, path=None):
    """The class `Bank` in this text. `path`: a file for its source."""
    module = sys.modules["edited_bank"] = ModuleType("edited_bank")
    if path:
        path.write_text(text)
        module.__file__ = str(path)
    exec(compile(text, path or "<string>", "exec", dont_inherit=True), vars(module))
    return module.Bank


def bank(edit=""):
    return load(source(edit))
