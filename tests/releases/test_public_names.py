"""Each public name and parameter of a release still works. `public_names.py` has made the lists."""

import dataclasses
import importlib
import inspect
import re
from pathlib import Path

import pytest

from ostraka.consensus.callers import FORMER_MEMBERS, Callers
from ostraka.consensus.pending_requests import PendingRequests
from tests.releases import RELEASES, ROOT
from tests.releases.public_names import members, parameters, public_names

LINE = re.compile(r"(\S+) ([\w.]+)(?:\((.*)\))?")
IMPORT = re.compile(r"^ *from (ostraka\S*) import (\w.*)", re.MULTILINE)
COMPARED_POSITIONS = 15  # The releases disagree about the later positions of `Settings`.


def find(module, path):
    """The value of `name` or `Class.name`; None for an attribute of instances. Raises if there is no such name."""
    name, _, member = path.partition(".")
    value = getattr(importlib.import_module(module), name)
    if value is Callers:
        value, member = PendingRequests, FORMER_MEMBERS.get(member, member)
    if member and not hasattr(value, member):
        fields = [each.name for each in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else []
        if member not in {*members(value), *fields}:
            raise AttributeError(member)
    return getattr(value, member, None) if member else value


def former_parameters(value):
    """The former names of parameters that this function or class accepts, each with its present name."""
    if value is PendingRequests:
        return FORMER_MEMBERS
    function = value.__init__ if inspect.isclass(value) else value
    return getattr(value, "former_parameters", None) or getattr(function, "former_parameters", {})


def objection(module, path, listed):
    """The reason why a program that uses this name fails now, or None."""
    try:
        value = find(module, path)
    except (AttributeError, ImportError):
        return "is gone"
    present = parameters(value)
    if listed is None or present is None:  # Compiled functions have no signatures.
        return None
    renamed = former_parameters(value)
    former = [renamed.get(each.rstrip("="), each.rstrip("=")) + "=" * each.endswith("=") for each in listed]
    names = [each.rstrip("=") for each in present]
    positional = former[: former.index("*")] if "*" in former else former
    positional = positional[:COMPARED_POSITIONS]
    if (
        [each.rstrip("=") for each in positional] != names[: len(positional)]
        or any(each.rstrip("=") not in names for each in former if each != "*")
        or any(each not in former for each in present if not each.endswith("=") and each != "*")
    ):
        return f"has the parameters ({', '.join(present)})"
    return None


def objections(lines):
    for line in lines:
        module, path, listed = LINE.fullmatch(line).groups()
        if reason := objection(module, path, None if listed is None else listed.replace(",", " ").split()):
            yield f"{line} {reason}"


@pytest.mark.parametrize("release", RELEASES)
def test_the_public_names_of_a_release_work(release):
    lines = Path(__file__).with_name(f"{release}.txt").read_text().splitlines()
    assert len(lines) > 1000
    assert not (broken := list(objections(lines))), "\n".join(broken)


def test_the_manual_and_the_examples_import_only_public_names():
    public = public_names()
    files = [ROOT / "README.md", *ROOT.glob("docs/*/*.md"), *ROOT.glob("examples/**/*.py")]
    found = {each for file in files for each in IMPORT.findall(file.read_text())}
    imported = {(module, name.split()[0]) for module, names in found for name in names.split(",")}
    assert len(imported) > 50
    assert not {(at, name) for at, name in imported if name not in public.get(at, ()) and f"{at}.{name}" not in public}


@pytest.mark.parametrize(
    "line",
    [
        "ostraka.nowhere name",
        "ostraka.client NoSuchClass",
        "ostraka.client Client.no_such_method",
        "ostraka.checkers.history parse(other, f=)",
        "ostraka.checkers.history parse(f, data)",
        "ostraka.checkers.history parse(data=)",
        "ostraka.checkers.history parse()",
        "ostraka.checkers.history parse(data, *, other=)",
    ],
)
def test_a_break_is_found(line):
    assert not list(objections(["ostraka.checkers.history parse(data)"]))
    assert list(objections([line]))
