"""Edits of the classes in a state never change the meaning of the stored values."""

from enum import Enum

import pytest

from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica.checkpoints import Checkpoint, Header
from ostraka.embed.state.fields import LostFields
from ostraka.embed.state.layouts import Layout
from ostraka.errors import ConfigurationError
from tests.embed.banks import load

IMPORTS = "".join(f"from {each} import *\n" for each in ("msgspec", "dataclasses", "decimal", "enum", "typing"))
RECORD = "@dataclass\nclass R:\n    a: int\n"
STRUCT = "class R(Struct, tag=True, array_like=True):\n    a: int\n"
TUPLE = "class R(NamedTuple):\n    a: int\n"
LIMIT = "    def __post_init__(self): self.a = min(self.a, 50)\n"
B, C = "    b: int = 2\n", "    c: int = 3\n"


def deployed(item, *versions):
    """The text of an item after these deploys. A version has classes, and the item's annotation."""
    checkpoint = None
    for classes, hint in versions:
        text = f"{IMPORTS}{classes}\nclass Bank:\n    {hint and f'items: list[{hint}]'}\n"
        text += f"    def __init__(self): self.items = []\n    def add(self): self.items.append({item})"
        definition = Definition(load(text))
        if checkpoint is None:
            value = definition.restore(definition.initial)
            value.add()
        else:
            value = definition.restore(*Checkpoint.decode(checkpoint).snapshots_for([definition], "new", False, None))
        saved = definition.snapshot(value)
        header = Header("old", 0, {"Bank": ["items"]}, [], {"Bank": definition.layout(value, saved)})
        checkpoint = Checkpoint({"Bank": saved}, header).encode()
    return repr(value.items[0])


@pytest.mark.parametrize("record", [RECORD, STRUCT, RECORD.replace("class\n", "class(slots=True)\n")])
@pytest.mark.parametrize(
    ("item", "hint"), [("R(a=100)", "R"), ("R(a=100)", ""), ("{'x': (1, R(a=100))}", "dict[str, tuple[int, R | None]]")]
)
def test_a_new_hook_does_not_change_stored_records(record, item, hint):
    assert deployed(item, (record, hint), (record + LIMIT, hint), (record, hint)) == item


def test_a_new_hook_fills_a_new_field_and_leaves_nested_records_alone():
    outer = RECORD + "@dataclass\nclass O:\n    r: list[R]\n"
    edited = outer + B + "    def __post_init__(self): self.b = self.r.pop().a"
    assert deployed("O([R(7)])", (outer, "O"), (edited, "O")) == "O(r=[R(a=7)], b=7)"


def test_a_new_hook_that_changes_the_records_of_a_set_is_refused():
    record = RECORD.replace("class\n", "class(unsafe_hash=True)\n")
    assert deployed("{R(1)}", (record, "set[R]"), (record + LIMIT, "set[R]")) == "{R(a=1)}"
    assert deployed("{R(1), R(3)}", (record + LIMIT, "set[R]"), (record + B + LIMIT, "set[R]")).count("b=2") == 2
    with pytest.raises(LostFields, match="__post_init__"):
        deployed("{R(100)}", (record, "set[R]"), (record + LIMIT, "set[R]"))


@pytest.mark.parametrize("looser", ["", "Any"])
@pytest.mark.parametrize(("item", "hint"), [("R(a=1)", "R"), ("Decimal('1')", "Decimal"), ("{1}", "set[int]")])
def test_an_annotation_that_restores_types_can_be_added_but_not_removed(item, hint, looser):
    assert deployed(item, (RECORD, looser), (RECORD, hint)) == item
    with pytest.raises(ConfigurationError, match="keep its annotation"):
        deployed(item, (RECORD, hint), (RECORD, looser))


def test_other_annotations_may_change():
    assert deployed("1", ("", "int"), ("", "")) == "1"
    assert deployed("{1}", ("", "set[int]"), ("", "list[int]")) == "[1]"
    assert deployed("S.A", ("S = StrEnum('S', 'A')", "S"), ("", "str")) == "'a'"
    assert deployed("R(1)", (RECORD, "R"), (RECORD.replace("R", "S"), "S")) == "S(a=1)"
    assert deployed("R(1)", (RECORD + "    d: Decimal = Decimal(1)", "R"), (RECORD, "R")) == "R(a=1)"


@pytest.mark.parametrize("hint", ["S", ""])
def test_the_members_of_an_enum_keep_their_values(hint):
    def edited(names):
        return deployed("S.PAID", *((f"S = Enum('S', '{each}')", hint) for each in ("NEW PAID SENT", names)))

    assert edited("NEW PAID SENT HELD") == edited("NEW PAID") == "<S.PAID: 2>"
    assert edited("NEW SETTLED SENT") == "<S.SETTLED: 2>"
    for names in ("NEW HELD PAID SENT", "NEW SENT", "NEW SENT PAID"):
        with pytest.raises(ConfigurationError, match=r"S\.PAID would become"):
            edited(names)


@pytest.mark.parametrize(("record", "hint"), [(TUPLE, "R"), (TUPLE, ""), (STRUCT, "R")])
def test_fields_that_are_stored_by_position_can_only_be_appended(record, hint):
    assert deployed("R(1, 7)", (record + B, hint), (record + B + C, hint)) == "R(a=1, b=7, c=3)"
    for edited in (record + C + B, record, record + "    b: int\n    c: int"):
        with pytest.raises((ConfigurationError, LostFields)):
            deployed("R(1, 7)", (record + B, hint), (edited, hint))


def test_the_layout_of_an_enum_does_not_depend_on_its_process():
    one, other = (Enum("Role", {"A": frozenset(order), "B": object()}) for order in ((0, 8), (8, 0)))
    assert Layout.of({}, [one]) == Layout.of({}, [other])
