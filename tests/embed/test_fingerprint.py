"""Each edit that can change a call changes the fingerprint, and nothing else does."""

import os
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.fingerprint import Walk, digest_of, loaded_parts
from ostraka.embed.classes.program import fingerprint_of
from ostraka.embed.classes.sources import source_parts
from tests.embed.banks import EDITS, HIDDEN_FEE, load, source
from tests.embed.uses import USES, program


def fingerprints(path):
    takes = loaded_parts, source_parts
    return [digest_of(take(load(program(*each), Path(path)))) for each in USES for take in takes]


@pytest.mark.parametrize(("definition", "use"), USES)
@pytest.mark.parametrize("take", [loaded_parts, source_parts])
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
    ("head", "fee"),
    [
        ("@functools.singledispatch\ndef fee(n): ...\n@fee.register\ndef _(n: int): return {}", "fee(amount)"),
        ("class Rule: ...\nclass Card(Rule): fee = {}", "Rule.__subclasses__()[0].fee"),
        ("class Rule:\n  def __init_subclass__(cls): Rule.last = cls\nclass Card(Rule): fee = {}", "Rule.last.fee"),
    ],
)
def test_it_covers_registered_code(head, fee, tmp_path):
    def start(number):
        text = f"import functools, os\n{head.format(number)}\nclass Bank:\n"
        return source_parts(load(f"{text}  def pay(self, amount): return amount - {fee}", tmp_path / "bank.py"))

    assert start("1") == start("1") != start("2")


@pytest.mark.parametrize("edit", ["method", "function", "constant"])
def test_a_file_that_is_replaced_after_its_import_is_not_taken_for_the_loaded_code(edit, tmp_path):
    new = source_parts(load(source(edit), path := tmp_path / "bank.py"))
    old = load(source(), path)
    path.write_text(source(edit))
    assert source_parts(old) != new


@pytest.mark.parametrize("body", ["return fees.fee()", "from fees import fee; fee()", "import fees as f; f.fee()"])
def test_it_follows_the_program_into_other_modules(body, monkeypatch):
    monkeypatch.setitem(sys.modules, "fees", module := ModuleType("fees"))
    exec("FEE = 1\ndef fee(): return FEE", vars(module))
    cls = load(f"import fees\nclass Bank:\n    def pay(self): {body}")
    before = loaded_parts(cls)
    module.OTHER = 2
    assert loaded_parts(cls) == before
    module.FEE = 2
    assert loaded_parts(cls) != before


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
    assert (loaded_parts(load(text + "'a'")) != loaded_parts(load(text + "'b'"))) == counts


def test_running_the_code_does_not_change_it():
    cls = load(program("CACHE = {}", "CACHE.setdefault(len(CACHE), 1 + len(orders))"))
    before = loaded_parts(cls)
    for _ in range(100):
        cls().pay([])
    assert loaded_parts(cls) == before


@pytest.mark.slow
def test_it_is_the_same_in_another_process(tmp_path):
    command = [sys.executable, "-c", f"from {__name__} import fingerprints; print(*fingerprints('{tmp_path}/a.py'))"]
    other = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "7"}, text=True)
    assert other.split() == fingerprints(tmp_path / "b.py")


@pytest.fixture(params=["source", "loaded"])
def run(request, tmp_path, monkeypatch):
    """Imports a text as a module, with or without a source file."""

    def run(text, name="bank", is_library=False):
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        if is_library:
            module.__file__ = f"{tmp_path}/site-packages/{name}.py"
        elif request.param == "source":
            module.__file__ = f"{tmp_path}/{name}.py"
            Path(module.__file__).write_text(text)
        exec(text, vars(module))
        return module

    return run


def differing(one, other):
    return {name for name, _ in one.items() ^ other.items()}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tail", "use", "names"),  # OWN is another number on each member.
    [
        ("NAME = 'secretOWN'", "NAME.upper()", {"NAME"}),
        ("PEERS = [[n] for n in range(OWN)]", "PEERS", {"PEERS"}),
        ("if True:\n  NAME = OWN\n  OTHER = 1", "NAME, OTHER", {"NAME"}),
        ("import config", "config.NAME, config.OTHER", {"config.NAME"}),
        ("from config import NAME", "NAME", {"config.NAME", "NAME"}),
        ("", "0; from config import NAME; NAME", {"config.NAME"}),
        ("from web import settings", "settings.NODE, settings.OTHER", {"web.settings.NODE", "settings.NODE"}),
        ("import rates; Bank.pay = rates.timed(Bank.pay)", "rates.timed", {"version of rates"}),
        ("    region = 'secretOWN'", "self.region", {"Bank.region"}),
        ("Bank.region = OWN", "Bank.region", {"Bank.region"}),
        ("    def host(self): return 'secretOWN'", "self.host()", {"Bank.host"}),
        ("def make(n): return lambda: n\nhost = make(OWN)", "host()", {"host", "make.n"}),
        ("N = OWN\ndef host(n=N): ...", "host()", {"N", "host(n)"}),
        ("import enum\nclass Role(enum.Enum): A = 1; B = 2\nROLE = Role(OWN)", "Role.A, ROLE, Role.B", {"ROLE"}),
    ],
)
def test_a_value_of_one_member_is_one_part_and_the_others_show_each_edit(tail, use, names, run, monkeypatch):
    def start(text, own):
        monkeypatch.setattr("ostraka.embed.classes.fingerprint._installed_version", {"rates": own, "web": "1"}.get)
        run(f"NAME = 'secret{own}'\nOTHER = 1", "config")
        run(f"class settings: NODE = {own}; OTHER = 1", "web", is_library=True)
        run("def timed(f): return lambda self, name, amount: f(self, name, amount)", "rates", is_library=True)
        text = text.replace("return credit", f"_ = {use}; return credit") + tail.replace("OWN", own)
        return Definition(run(text, f"script{own}").Bank).parts

    (setting,) = differing(first := start(source(), "1"), start(source(), "2"))
    assert setting in names
    assert "secret" not in str(first)
    for text in (*map(source, EDITS), HIDDEN_FEE):
        assert differing(edited := start(text, "1"), start(text, "2")) == {setting}
        assert differing(first, edited) - {setting}
        assert first[setting] == edited[setting]


@pytest.mark.medium
def test_a_class_in_a_function_has_a_part_for_each_variable_and_decorated_method(run):
    def start(text, own):
        text = text.replace("return credit", "return own and credit").replace("    def ", "    @timed\n    def ")
        body = text.replace("\n", "\n    ")
        module = run(f"def timed(f): return lambda self: f(self)\ndef make(own):{body}return Bank")
        return Definition(module.make(own)).parts

    first = start(source(), "a")
    assert differing(first, start(HIDDEN_FEE, "a")) == {"Bank.pay"}
    for text in map(source, EDITS):
        assert differing(start(text, "a"), start(text, "b")) == {"make.own"}
        assert differing(first, start(text, "a")) - {"make.own"}


def test_an_edit_changes_only_its_own_parts(run):
    changed = {"method": {"Bank.pay"}, "constant": {"FEE"}, "function": {"net"}, "new method": {"Bank.bonus"}}
    first = Definition(run(source()).Bank).parts
    assert {edit: differing(first, Definition(run(source(edit)).Bank).parts) for edit in changed} == changed


@pytest.mark.parametrize(
    ("definition", "one", "other"),
    [
        ("A = [1]\n{}\n{}", "A.append(2)", "A.reverse()"),
        ("A = 1\n{}\n{}", "A += 1", "A *= 2"),
        ("A = [0]\n{}\n{}", "class C: A[0] = 1", "class D: A[0] = 2"),
        ("class A(msgspec.Struct): {}; {}", "x: int", "y: int"),
        ("class A(enum.Enum): {}; {}", "X = 1", "Y = 2"),
        ("A = {}; B = {}", "1", "2"),
        ("A = []; B = {}", "A", "[]"),
        ("A = [[]]; A[0].append({})", "A", "A[0]"),
        ("def make(n): return lambda: n\nx, y = make(1), make(2)\nA = [x, y, {}, x, y]", "x", "y"),
    ],
)
def test_order_and_identity_count(definition, one, other, run):
    def start(*pieces):
        return Definition(run(program(definition.format(*pieces), "A, B")).Bank).parts

    assert start(one, other) == start(one, other) != start(other, one)


def test_a_module_that_each_member_chooses_is_not_named(run):
    def start(name):
        run("FEE = 1", name)
        run("", "choice").__dict__["__chosen__"] = name
        return Definition(
            run(program("import choice; config = __import__(choice.__chosen__)", "config.FEE")).Bank
        ).parts

    assert start("config_a") == start("config_b")


def test_data_adds_no_parts_and_is_walked_once(monkeypatch):
    def start(size):
        table = f"def make(n): return lambda: n\nTABLE = {{n: make(n) for n in range({size})}}"
        return loaded_parts(cls := load(program(f"{table}\nA, B = [TABLE], [TABLE]", "A, B"))), cls.pay.__globals__

    walked, children = [], Walk._children
    monkeypatch.setattr(Walk, "_children", lambda walk, value: walked.append(value) or children(walk, value))
    parts, namespace = start(100)
    assert parts.keys() == start(1)[0].keys()
    assert sum(each is namespace["TABLE"] for each in walked) == 1


@pytest.mark.parametrize("body", ["pass", "self.x = None", "return 'Text.'", "def inner():\n      DOC\n      return 1"])
def test_docstrings_are_not_code(body, run):
    def start(docstring):
        text = f"DOC\nclass Bank:\n  DOC\n  def pay(self):\n    DOC\n    {body}".replace("DOC", docstring)
        return fingerprint_of([Definition(run(text).Bank)], "").name

    assert start("") == start("'Text.'") == start("'A longer text.'")


def test_names_are_valid_utf_8():
    assert "Bank.\\udc80" in loaded_parts(type("Bank", (), {"\udc80": 1}))
