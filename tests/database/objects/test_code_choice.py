"""The choice of the active code, as tables.

A member is written as its edit and its setting, such as `a1`. With `!` it objects, with `>` it is leaving, and `-` has
announced nothing. The code `a*` leaves the setting out.
"""

import sys
from types import ModuleType

import pytest
from msgspec.structs import replace

from ostraka.database.commands import AnnounceCode, Fingerprint
from ostraka.database.objects.choice import CodeChoice, edited_parts, version_of
from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.program import fingerprint_of
from tests.embed.banks import load, source


def fingerprint(word, methods=""):
    return Fingerprint(word[:2], dict(zip(("edit", "setting"), word, strict=False)), methods)


def code(word):
    return word and version_of(fingerprint(word), ("setting",) if "*" in word else ())


def choice(members, liars, before=""):
    """`before`: the code that all members have announced earlier."""
    announced, words = {}, members.split()
    for member, word in [*enumerate(len(words) * before.split(), 1), *enumerate(words, 1)]:
        if word != "-":
            new = AnnounceCode(member, fingerprint(word), 1, objection="no" * ("!" in word), is_leaving=">" in word)
            announced[member] = replace(new, edited=edited_parts(new, announced, len(words), liars))
    return CodeChoice(announced, len(words), liars)


@pytest.mark.parametrize(
    ("members", "liars", "first"),
    [
        ("- - -", 0, None),
        ("a1", 0, "a1"),
        ("b1 a1 a1", 0, "a1"),
        ("a1 a2 a3", 0, "a*"),
        ("a1 a1 b1 b1", 0, "a1"),
        ("a1 b1 -", 0, "a1"),
        ("a1 b2 b3", 0, "b*"),
        ("a1 - - -", 1, None),
        ("b1 a1 a1 -", 1, "a1"),
        ("a1 a1 b1 b1", 1, "a1"),
        ("a1 a1 a2 a3", 1, "a*"),
        ("b1 a2 a3 a4", 1, "a*"),
    ],
)
def test_the_first_code(members, liars, first):
    assert choice(members, liars).first() == code(first)


# The members, f, the active code, its former members, and the preferred code.
CASES = {
    "a canary": ("b1 a1 a1", 0, "a1", [1], "a1"),
    "two canaries": ("b1 c1 a1", 0, "a1", [1, 2], "a1"),
    "three edits": ("b1 c1 d1", 0, "a1", [1, 2, 3], "b1"),
    "the last old member restarts": ("b1 c1 a1>", 0, "a1", [1, 2], "a1"),
    "a majority": ("b1 b1 a1", 0, "a1", [1, 2], "b1"),
    "half is too few": ("b1 b1 a1 a1", 0, "a1", [1, 2], "a1"),
    "the new code objects": ("b1! b1 a1", 0, "a1", [1, 2], "a1"),
    "the active code objects": ("b1 b1 a1!", 0, "a1", [1, 2], "a1"),
    "new members bring settings": ("a1 a2 a3", 0, "a1", [], "a*"),
    "a deploy brings settings": ("b1 b2 b3", 0, "a1", [1, 2, 3], "b*"),
    "a canary with settings": ("b1 a2 a3", 0, "a*", [1], "a*"),
    "a majority with settings": ("b1 b2 a3", 0, "a*", [1, 2], "b*"),
    "a majority ends a setting": ("a1 a1 a3", 0, "a*", [], "a1"),
    "pbft: a canary": ("b1 a1 a1 a1", 1, "a1", [1], "a1"),
    "pbft: halfway": ("b1 b1 a1 a1", 1, "a1", [1, 2], "b1"),
    "pbft: it stays halfway": ("b1 b1 a1 a1", 1, "b1", [], "b1"),
    "pbft: a needed witness leaves": ("b1 b1> a1 a1", 1, "b1", [], "a1"),
    "pbft: a restart beside two canaries": ("b1 a1> a1 c1", 1, "a1", [1, 4], "a1"),
    "pbft: two canaries halfway": ("c1 d1 a1 a1", 1, "b1", [1, 2], "a1"),
    "pbft: a deploy brings settings": ("b1 b2 b3 a1", 1, "a1", [1, 2, 3], "b*"),
    "pbft: all leave": ("a1> a1> a1> a1>", 1, "a1", [], "a1"),
    "pbft: one member remains": ("a1> a1> a1> b1", 1, "a1", [4], "a1"),
    "pbft: one objection": ("b1 b1 b1 a1!", 1, "a1", [1, 2, 3], "b1"),
    "pbft: two objections": ("b1! b1! a1 a1", 1, "a1", [1, 2], "a1"),
    "pbft: two old members after a restore": ("b1 b1 a1 a1", 1, "a1", [], "a1"),
    "pbft: a majority ends no setting": ("a1 a1 a1 a2", 1, "a*", [], "a*"),
    "pbft: all end a setting": ("a1 a1 a1 a1", 1, "a*", [], "a1"),
    "pbft: three of seven": ("b1 b1 b1 a1 a1 a1 a1", 2, "a1", [1, 2, 3], "a1"),
    "pbft: four of seven": ("b1 b1 b1 b1 a1 a1 a1", 2, "a1", [1, 2, 3, 4], "b1"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_preferred_code(case):
    members, liars, active, former, preferred = CASES[case]
    assert choice(members, liars, before="a").preferred(code(active), former) == code(preferred)


def test_methods_are_never_excluded():
    assert code("a*").matches(fingerprint("a2"))
    assert not code("a*").matches(fingerprint("a2", "other methods"))


def test_a_name_from_the_user_is_never_excluded():
    announced = {each: AnnounceCode(each, fingerprint_of([], f"fee {each}"), 1) for each in (1, 2, 3)}
    assert CodeChoice(announced, 3, 0).first().name == "fee 1"


def test_edits_that_come_with_replaced_members_are_not_excluded():
    announced = {each: AnnounceCode(each, fingerprint("a"), 1) for each in (1, 2, 3)}
    for member, word in ((4, "b"), (5, "c")):
        del announced[member - 3]
        new = AnnounceCode(member, fingerprint(word), 1)
        announced[member] = replace(new, edited=edited_parts(new, announced, 3, 0))
    assert CodeChoice(announced, 3, 0).preferred(code("a"), []) == code("a")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("use", "own_module", "other_module", "is_excluded"),
    [
        ("int(RATE)", "RATE = {}", "", False),
        ("RATES[0]", "RATES = [{}]", "", False),
        ("rate()", "def rate(): return {}", "", False),
        ("own_config.rate()", "", "def rate(): return {}", False),
        ("len(own_config.NAME)", "", "NAME = 'host {}'", True),
    ],
)
def test_a_deploy_can_bring_a_setting_but_new_logic_is_never_one(
    use, own_module, other_module, is_excluded, tmp_path, monkeypatch
):
    def announcement(member, text):
        return AnnounceCode(member, fingerprint_of([Definition(load(text, tmp_path / "bank.py"))], ""), 1)

    announced = {member: announcement(member, source()) for member in (1, 2, 3)}
    for member in (1, 2, 3):
        monkeypatch.setitem(sys.modules, "own_config", config := ModuleType("own_config"))
        config.__file__ = str(tmp_path / "own_config.py")
        (tmp_path / "own_config.py").write_text(other_module.format(member))
        exec(other_module.format(member), vars(config))
        new = announcement(
            member, f"{source().replace('amount - FEE', use)}import own_config\n{own_module.format(member)}"
        )
        announced[member] = replace(new, edited=edited_parts(new, announced, 3, 0))
    assert bool(CodeChoice(announced, 3, 0).first().excluded) == is_excluded
