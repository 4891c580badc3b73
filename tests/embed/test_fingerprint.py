"""Each edit that can change a call changes the fingerprint, and nothing else does."""

import os
import subprocess
import sys
from types import ModuleType

import pytest

from ostraka.embed.definition import Definition
from ostraka.embed.fingerprint import fingerprint
from ostraka.embed.sources import source_fingerprint
from tests.embed.banks import load, source

IMPORTS = "import dataclasses, decimal, enum, functools, logging, msgspec, re, threading, types, typing\n"
USES = [  # A definition in which 11 becomes 12, and its use in a method.
    ("", "11"),
    ("FEE = 11", "[FEE for _ in 'a']"),
    ("FEES = {'a': [decimal.Decimal(11)]}", "FEES.get('a')"),
    ("FEES = {'a', 'b', 'c', '11'}", "'a' in FEES and 'a' in {'x', 'y', 'z'}"),
    ("def inner(): return 11\ndef outer(): return inner() or outer()", "outer()"),
    ("def fee(rate=11): return rate", "fee()"),
    ("fee = (lambda rate: lambda: rate)(11)", "fee()"),
    ("@functools.cache\ndef fee(): return 11", "fee()"),
    ("fee = functools.partial(max, 11)", "fee(0)"),
    ("fee = {'a': 11}.get", "fee('a')"),
    ("RULES = {'a': lambda: 11}", "RULES['a']()"),
    ("NAME = re.compile('a{11}')", "NAME.match('')"),
    ("class Fee(enum.IntEnum): LOW = 11", "list(Fee)"),
    ("@dataclasses.dataclass\nclass Fee: low: int = 11", "Fee()"),
    ("@dataclasses.dataclass\nclass Fee: low: int = dataclasses.field(default_factory=lambda: 11)", "Fee()"),
    ("class Fee(msgspec.Struct): low: int = 11", "Fee()"),
    ("class Fee(msgspec.Struct): low: int = msgspec.field(default_factory=lambda: 11)", "Fee()"),
    ("class Fee(typing.NamedTuple): low: int = 11", "Fee()"),
    ("class Fee(msgspec.Struct): low: int\nFEE = Fee(11)", "str(FEE)"),
    ("settings = types.SimpleNamespace(fee=11, process=id(types))", "settings.fee"),
    ("class Base:\n    @property\n    def _fee(self): return 11", "self._fee"),
    ("class Base: FEE = 11", "self.FEE"),
    ("@dataclasses.dataclass\nclass Order:\n    def fee(self): return 11", "orders[0].fee()"),
    ("FEES = {}\nFEES.update(a=11)", "FEES"),
    ("def configure(fee):\n    global FEE\n    FEE = fee\nconfigure(11)", "FEE"),
    ("RULES = []\ndef rule(f): RULES.append(f); return f\n@rule\ndef fee(): return 11", "RULES[0]()"),
    ("FEE = 11", "print(self._charge(FEE))"),
    ("import xmlrpc.client\nproxy = xmlrpc.client._Method(None, 'a')", "proxy, 11"),
    ("log, lock = logging.getLogger(__name__), threading.Lock()", "log.info(lock, 11)"),
]


def program(definition, use):
    cls = f"class Bank(Base):\n    def pay(self, orders: 'list[Order]'):\n        return {use}\n"
    return f"{IMPORTS}Base = Order = object\n{definition}\n{cls}"


def fingerprints():
    return [fingerprint(load(program(*each))) for each in USES]


@pytest.mark.parametrize(("definition", "use"), USES)
@pytest.mark.parametrize("take", [fingerprint, source_fingerprint])
def test_an_edit_changes_it_and_the_rest_of_the_program_does_not(definition, use, take, tmp_path):
    text, path = program(definition, use), tmp_path / "bank.py"
    before = take(load(text, path))
    assert take(load(text.replace("11", "12"), path)) != before
    assert take(load(f"# A comment.\n\nlow = 3\n{text}\ndef view(): ...", path)) == before


@pytest.mark.parametrize(
    ("definition", "use"),
    [
        ("NAME = own()", "NAME == 'a' and print(NAME.upper())"),
        ("CACHE = {}\nCACHE[own()] = 1", "CACHE.get(1)"),
        ("NAME = None\ndef main():\n    global NAME\n    NAME = own()\nmain()", "open(NAME)"),
        ("class Metrics:\n    def __init__(self): self.since = own()\nmetrics = Metrics()", "metrics.count()"),
        ("class Base: NAME = own()", "print(self.NAME)"),
        ("def audit(name=own()): ...", "audit()"),
        ("from settings import NAME, FEE", "NAME, FEE"),
        ("from settings import *", "NAME, FEE"),
        ("import settings as s", "s.NAME, s.FEE"),
        ("def fee():\n    import settings\n    return settings.NAME, settings.FEE", "fee()"),
    ],
)
def test_an_unchanged_program_is_the_same_on_each_member(definition, use, tmp_path, monkeypatch):
    def start(fee):
        head = "from secrets import token_hex as own\n"
        load(f"{head}Bank = NAME = own()\nFEE = [{fee}]", tmp_path / "settings.py")
        monkeypatch.setitem(sys.modules, "settings", sys.modules["edited_bank"])
        sys.modules["settings"].__name__ = "settings"
        return Definition(load(head + program(definition, use), tmp_path / "bank.py")).fingerprint

    assert start(1) == start(1)
    assert (start(1) != start(2)) == ("settings" in definition)


@pytest.mark.parametrize(
    ("body", "counts"),
    [
        ("return amount - N", True),
        ("self.totals[0] -= N", True),
        ("if amount > N: raise ValueError", True),
        ("if self.calls % N == 0 or self.calls > N: print(amount - N)", False),
        ("global N; N = N + amount", False),
        ("took = os.times().elapsed - N", False),
    ],
)
def test_a_setting_counts_if_it_is_applied_to_a_call(body, counts, tmp_path):
    text = f"import os\nN = int.from_bytes(os.urandom(9))\nclass Bank:\n  def pay(self, amount):\n    {body}"
    assert len({source_fingerprint(load(text, tmp_path / "bank.py")) for _ in range(2)}) == 1 + counts


@pytest.mark.parametrize(
    ("head", "fee"),
    [
        ("@functools.singledispatch\ndef fee(n): ...\n@fee.register\ndef _(n: int): return {}", "fee(amount)"),
        ("class Rule: ...\nclass Card(Rule): fee = {}", "Rule.__subclasses__()[0].fee"),
        ("class Rule:\n  def __init_subclass__(cls): Rule.last = cls\nclass Card(Rule): fee = {}", "Rule.last.fee"),
        ("", "self.FEE"),
    ],
)
def test_it_covers_registered_code_and_settings_in_the_class(head, fee, tmp_path, monkeypatch):
    def start(number):
        monkeypatch.setenv("FEE", number)
        text = f"import functools, os\n{head.format(number)}\nclass Bank:\n  FEE = int(os.getenv('FEE'))\n"
        return source_fingerprint(load(f"{text}  def pay(self, amount): return amount - {fee}", tmp_path / "bank.py"))

    assert start("1") == start("1") != start("2")


@pytest.mark.parametrize("edit", ["method", "function", "constant"])
def test_a_file_that_is_replaced_after_its_import_is_not_taken_for_the_loaded_code(edit, tmp_path):
    new = source_fingerprint(load(source(edit), path := tmp_path / "bank.py"))
    old = load(source(), path)
    path.write_text(source(edit))
    assert source_fingerprint(old) != new


@pytest.mark.parametrize("body", ["return fees.fee()", "from fees import fee; fee()", "import fees as f; f.fee()"])
def test_it_follows_the_program_into_other_modules(body, monkeypatch):
    monkeypatch.setitem(sys.modules, "fees", module := ModuleType("fees"))
    exec("FEE = 1\ndef fee(): return FEE", vars(module))
    cls = load(f"import fees\nclass Bank:\n    def pay(self): {body}")
    before = fingerprint(cls)
    module.OTHER = 2
    assert fingerprint(cls) == before
    module.FEE = 2
    assert fingerprint(cls) != before


@pytest.mark.parametrize(
    ("body", "counts"),
    [
        ("print(NAME, flush=True)", False),
        ("log.info(f'{NAME} pays')", False),
        ("print(NAME); self.last = NAME", True),
        ("print(self._pay(NAME))", True),
        ("self._pay(log, NAME)", True),
    ],
)
def test_a_global_that_is_only_logged_may_differ_between_members(body, counts):
    text = f"import logging\nlog = logging.getLogger()\nclass Bank:\n    def pay(self): {body}\nNAME = "
    assert (fingerprint(load(text + "'a'")) != fingerprint(load(text + "'b'"))) == counts


def test_running_the_code_does_not_change_it():
    cls = load(program("CACHE = {}", "CACHE.setdefault(len(CACHE), 1 + len(orders))"))
    before = fingerprint(cls)
    for _ in range(100):
        cls().pay([])
    assert fingerprint(cls) == before


def test_it_is_the_same_in_another_process():
    command = [sys.executable, "-c", f"from {__name__} import fingerprints; print(*fingerprints())"]
    other = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "7"}, text=True)
    assert other.split() == fingerprints()
