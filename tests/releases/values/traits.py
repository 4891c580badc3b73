"""The traits of generated classes. They are source code, so that each release runs what a user would write."""

from typing import NamedTuple

PRELUDE = """
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any
from uuid import UUID
from zoneinfo import ZoneInfo
import msgspec
import pydantic

DEADLINES = {"a": date(2031, 4, 1), "b": date(2031, 10, 1), "c": date(2030, 1, 1)}
BERLIN = ZoneInfo("Europe/Berlin")
Size = Enum("Size", {"small": "s", "large": "l"})
State = Enum("State", "new paid")
Seconds = Annotated[datetime, pydantic.PlainSerializer(lambda moment: int(moment.timestamp()))]

def next_week(day):
    return day + timedelta(7)

def stamp(row):
    row.opened = today()

@dataclass
class Line:
    count: int
    cents: int = 0

    def __post_init__(self):
        self.cents = 5 * self.count
"""


class Trait(NamedTuple):
    """Some fields of a class. `right` is a model of the row, with the values that its author expects."""

    fields: dict[str, tuple[str, str]]  # The annotation and the first value of each.
    changes: tuple[tuple[str, str], ...] = ()  # A statement for `row`, and the one for `right`. `n` is a random number.
    hook: str = ""
    first: str = ""  # Run for `right` when the row is created.
    always: str = ""  # Run for `right` before each comparison.
    indexed: str = ""
    is_for_models: bool = False
    assigns_derived: bool = False  # Its first change is noticed only in an object that was read or written before.

    @property
    def is_refusable(self):
        """True if the class may change an object that is just as its author wants it, so that `put` refuses it."""
        return self.assigns_derived or any(text in self.hook for text in ("today()", "stamp(", "*=", ".append("))


def same(statement):
    return statement, statement.replace("row.", "right.")


def plain(name, annotation, first, *values):
    return Trait({name: (annotation, first)}, tuple(same(f"row.{name} = {value}") for value in values))


def validated(name, annotation, first, assigned, result, hook=""):
    change = f"row.{name} = {assigned}", f"right.{name} = {result}"
    return Trait({name: (annotation, first)}, (change,), hook, indexed=name, is_for_models=not hook)


# A field that is computed from the clock stays as it was stored.
STAYS_AS_STORED = {"is_odd"}

TRAITS = (
    plain("anything", "Any", "None", "(n, 'a')", "{n: Decimal(n)}", "{n}", "[UUID(int=n)]"),
    plain("zoned", "datetime", "datetime(2030, 1, 1, tzinfo=UTC)", "datetime(2030, n, 1, tzinfo=BERLIN)"),
    plain("size", "Size", "Size.small", "Size.large", "Size.small")._replace(indexed="size"),
    plain("pause", "timedelta", "timedelta(0)", "timedelta(n)", "timedelta(seconds=-n)"),
    Trait(
        {"details": ("dict[str, Any]", "{}")},
        (
            ("row.details['size'] = Size.large", "right.details['size'] = 'l'"),
            ("row.details['line'] = Line(n)", "right.details['line'] = {'count': n, 'cents': 5 * n}"),
        ),
    ),
    validated("name", "str", "'Ann'", "f'Bob{n} '", "f'Bob{n}'", "self.name = self.name.strip()"),
    validated("price", "float", "1.0", "0.1 + 0.2", "0.3", "self.price = round(self.price, 2)"),
    validated("level", "int", "10", "n - 20", "10", "self.level = max(self.level, 10)"),
    validated("slug", "str", "'first'", "''", "'auto'", "if not self.slug: self.slug = 'auto'"),
    validated("email", "Annotated[str, pydantic.AfterValidator(str.lower)]", "'a@x'", "f'B{n}@X'", "f'b{n}@x'"),
    validated("city", "pydantic.constr(strip_whitespace=True)", "'Ulm'", "f' B{n}'", "f'B{n}'"),
    validated(
        "seen",
        "Seconds",
        "datetime(2030, 1, 1, tzinfo=UTC)",
        "datetime(2030, n, 1, 0, 0, 0, 5, UTC)",
        "datetime(2030, n, 1, tzinfo=UTC)",
    )._replace(indexed=""),
    Trait(
        {"prices": ("list[int]", "[]"), "total": ("int", "0")},
        (
            same("row.prices.append(n)"),
            same("row.prices.clear()"),
            ("row.prices += [n]; row.total += n", "right.prices += [n]"),
        ),
        "self.total = 2 * sum(self.prices)",
        always="right.total = 2 * sum(right.prices)",
        indexed="total",
    ),
    Trait(
        {"lines": ("list[Line]", "[Line(1), Line(2)]")},
        (same("row.lines[-1].count += n"), same("row.lines.reverse()"), same("row.lines = [*row.lines[1:], Line(n)]")),
        always="right.lines = [Line(each.count) for each in right.lines]",
    ),
    Trait(
        {"quantity": ("int", "20"), "remaining": ("int", "20")},
        (same("row.remaining = n"), ("row.quantity += n", "right.remaining = right.quantity = right.quantity + n")),
        "self.remaining = self.quantity",
        indexed="remaining",
        assigns_derived=True,
    ),
    plain("state", "State", "State.new", "State.paid")._replace(hook="self.state = State.new", assigns_derived=True),
    Trait(
        {"term": ("str", "'a'"), "deadline": ("date", "date.min")},
        (same("row.term = 'abc'[n % 3]"),),
        "self.deadline = DEADLINES[self.term]",
        always="right.deadline = DEADLINES[right.term]",
        indexed="deadline",
    ),
    Trait(
        {"sent": ("date", "date(2030, 6, 2)"), "reminder": ("date", "date.min")},
        (same("row.sent = date(2030, n, 1)"),),
        "self.reminder = next_week(self.sent)",
        always="right.reminder = next_week(right.sent)",
    ),
    Trait(
        {"days": ("int", "3"), "due": ("date", "date.min")},
        (("row.days += n", "right.days += n; right.due = today() + timedelta(right.days)"),),
        "self.due = today() + timedelta(self.days)",
        first="right.due = today() + timedelta(3)",
    ),
    Trait(
        {"created": ("date", "date.min")}, (), "self.created = today()", "right.created = today()", indexed="created"
    ),
    Trait({"opened": ("date", "date.min")}, (), "stamp(self)", "right.opened = today()"),
    Trait(
        {"ends": ("date", "date.min")},
        (),
        "self.ends = today() + timedelta(30)",
        "right.ends = today() + timedelta(30)",
    ),
    Trait(
        {"is_odd": ("bool", "False")},
        (),
        "self.is_odd = today().day % 2 == 1",
        always="right.is_odd = today().day % 2 == 1",
    ),
    Trait({"cents": ("int", "3")}, (same("row.cents = n"),), "self.cents *= 100", "right.cents = 300"),
    Trait(
        {"log": ("list[str]", "[]")}, (same("row.log.append(str(n))"),), "self.log.append('new')", "right.log = ['new']"
    ),
)
