"""Fields that a class sets itself: what a program assigns stays, and the others follow their inputs."""

import calendar
import copy
import itertools
import json
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from typing import Annotated

import pydantic
import pytest

from ostraka.client.typed_json import Codec, advice, origins
from ostraka.client.typed_json.derived import derived_fields, source_of

from .derived_rows import DEADLINES, State, World


@pytest.fixture(params=["dataclass", "struct", "model"])
def world(request):
    advice.warn_once.cache_clear()
    made = World(request.param)
    made.put([made.row()])
    return made


def test_an_assignment_stays_until_its_inputs_change(world):
    row = world.change(remaining=7, state=State.paid, name="Bob ")
    assert (row.remaining, row.state, row.name) == (7, State.paid, "Bob")
    assert world.change(days=4).remaining == 7
    world.put([*map(copy.copy, world.get())])
    assert world.change(remaining=0).remaining == 0
    assert world.change(quantity=12).remaining == 12
    row.quantity = 9
    world.put([row])
    row.remaining = 1
    for _ in range(2):  # A transaction may be repeated.
        world.put([row])
        assert world.get()[0].remaining == 1


def test_a_date_follows_its_inputs_but_not_the_clock(world, caplog):
    world.today += timedelta(10)
    row = world.get()[0]
    assert (row.due, row.is_late) == (date(2001, 3, 4), True)
    row = world.change(term="fall")
    assert (row.deadline, row.due) == (DEADLINES["fall"], date(2001, 3, 4))
    world.put([*map(copy.copy, world.get())])
    assert world.get() == [row] and b"@python" not in world.stored
    assert world.change(days=5).due == date(2001, 3, 16)
    assert set(world.seen) == {(10, "spring", 3), (10, "fall", 3), (10, "fall", 5)}, "no value is invented"
    assert caplog.text.count("Row sets its field due again") == 1


def test_a_time_from_a_running_clock_follows_its_inputs():
    ticks = itertools.count()

    @dataclass
    class Token:
        hours: int
        note: str = ""
        expires: datetime = datetime.min

        def __post_init__(self):
            self.expires = datetime(2001, 1, 1) + timedelta(hours=self.hours, microseconds=next(ticks))

    codec = Codec(Token)
    token = codec.decode(stored := codec.encode(first := Token(1)))
    token.note = "changed"
    assert codec.decode(codec.encode(token, stored)).expires == first.expires
    for token.hours in (5, 0):
        assert codec.decode(codec.encode(token, stored)).expires.hour == token.hours


def test_an_assignment_is_stored_only_as_its_serializer_shows_it():
    class Card(pydantic.BaseModel):
        number: Annotated[str, pydantic.PlainSerializer(lambda text: text[-2:])] = ""
        rate: float | None = None

        def model_post_init(self, context):
            self.number, self.rate = "", 1.0

    codec = Codec(Card)
    card = codec.decode(b"{}")
    card.number = "1234"
    assert codec.decode(codec.encode(card)).number == "34"
    card.rate = float("nan")
    with pytest.raises(ValueError, match="can't represent nan"):
        codec.encode(card)


def test_an_outdated_value_is_no_assignment(world):
    for _ in range(2):  # The second run of a program finds the result of its first one.
        row = world.row()
        row.quantity = 3
        for _ in range(2):
            world.put([row])
            assert world.get()[0].remaining == 3
    world.put([world.row(quantity=1), world.row(quantity=2)])
    _, second = world.get()
    second.quantity = 5
    world.put([second])
    assert world.get()[0].remaining == 5


def test_a_date_that_follows_from_fields_alone_is_computed_at_each_read(world):
    stored = json.dumps([json.loads(world.stored)[0] | {"term": "fall", "quantity": 2}]).encode()
    row = world.codec.decode(stored)[0]
    assert (row.deadline, row.remaining) == (DEADLINES["fall"], 2)


@dataclass
class Dates:
    sent: date
    plain: date = date.min
    first: date = date.min
    second: date = date.min
    stamp: date = date.min
    after_stamp: date = date.min
    by_function: date = date.min
    by_variable: date = date.min
    by_clock_function: date = date.min

    def __post_init__(self):
        self.stamp = date.today()
        self.plain = max(self.sent + timedelta(days=3), date(2001, 1, 1))
        self.first, self.second = self.sent.replace(day=1), self.sent
        self.after_stamp = self.stamp + timedelta(1)
        self.by_function = copy.copy(self.sent)
        _, last = calendar.monthrange(self.sent.year, self.sent.month)
        self.by_variable = self.sent.replace(day=last)
        self.by_clock_function = in_the_past(self.sent)


def in_the_past(day):
    return min(day, date.today())


def test_a_date_of_unknown_source_stays_if_its_writer_has_validated_it():
    sources = {name: source_of(Dates, name) for name in derived_fields(Dates)}
    assert [name for name in sources if sources[name] == "fields"] == [
        "plain", "first", "second", "by_function", "by_variable"
    ]  # fmt: skip
    assert [name for name in sources if sources[name] == "clock"] == ["stamp", "after_stamp"]
    stored = Codec(Dates).encode(Dates(date(2001, 1, 1))).replace(b'"sent":"2001', b'"sent":"2002')
    row = Codec(Dates).decode(stored)  # An older class, which lacks these dates, has changed their input.
    assert (row.by_function.year, row.by_variable.year, row.by_clock_function.year) == (2002, 2002, 2001)
    assert Codec(Dates).read(stored, is_validated=False).value.by_clock_function.year == 2002


def set_date(row):
    row.by_function = date.today()


class Audit(pydantic.BaseModel):
    created: date = date.min


class Stamps(pydantic.BaseModel):
    note: str = ""
    by_function: date = date.min
    by_name: date = date.min
    by_dict: date = date.min
    changed: Audit = Audit()
    replaced: Audit = Audit()
    postponed: date = date.min

    @pydantic.model_validator(mode="before")
    @classmethod
    def _before(cls, data):
        return {**data, "by_dict": date.today().isoformat()}

    def model_post_init(self, context):
        set_date(self)
        for name in ("by_name",):
            setattr(self, name, date.today())
        self.changed.created, self.replaced = date.today(), Audit(created=date.today())
        self.postponed = max(self.postponed, date.today() + timedelta(2))


def test_a_date_from_the_clock_stays_however_the_class_sets_it():
    codec, old = Codec(Stamps), "2001-01-01"
    dates = dict.fromkeys(("by_function", "by_name", "by_dict"), old)
    dates |= {"changed": {"created": old}, "replaced": {"created": old}}
    row = codec.decode(stored := json.dumps(dates | {"note": "", "postponed": old}).encode())
    row.note = "changed"
    written = codec.decode(codec.encode(row, stored))
    assert written.model_dump(mode="json").items() > dates.items() and written.postponed.year > 2001


def test_an_assignment_to_an_indexed_field_survives_later_writes(world):
    codec = Codec(world.row, indexed=["remaining", "deadline"])
    stored = codec.encode(world.row())
    for name, value in (("remaining", 7), ("deadline", date(2001, 1, 1)), ("name", "Bob")):
        setattr(row := codec.decode(stored), name, value)
        stored = codec.encode(row, stored)
    for row in (codec.decode(stored), Codec(world.row).decode(stored)):  # Another program declares no indexes.
        assert (row.remaining, row.deadline) == (7, date(2001, 1, 1))


def test_origins_end_with_their_records(world):
    rows = [world.get() for _ in range(300)]
    del rows
    for _ in range(len(origins._origins)):
        world.get()
    assert len(origins._origins) < 100


@dataclass
class Base:
    inherited: int = 0

    def __post_init__(self):
        self.inherited = 1


@dataclass
class Hooks(Base):
    lines: list = field(default_factory=list)
    total: int = 0
    either: int = 0
    sometimes: int = 0
    by_method: int = 0
    by_function: int = 0
    frozen: int = 0
    stripped: str = ""
    frozen_stripped: str = ""
    if_missing: int | None = None
    counted: int = 0
    checked: int = 0

    def __post_init__(self):
        super().__post_init__()
        self.total = sum(line.total for line in self.lines) + self.inherited
        self.stripped = self.stripped.strip()
        object.__setattr__(self, "frozen", 1)
        object.__setattr__(self, "frozen_stripped", self.frozen_stripped.strip())
        self.counted += 1
        if not self.is_valid:
            raise ValueError
        self.checked = 1
        self.compute()
        compute(self)
        if self.if_missing is None:
            self.if_missing = 1
        if self.lines:
            self.either = 1
        else:
            self.either = self.sometimes = 2

    @property
    def is_valid(self):
        return self.checked >= 0

    def compute(self):
        self.by_method = 1


def compute(row):
    row.by_function = 1


class Validators(pydantic.BaseModel):
    ignored: int
    used: int
    before: int
    after: int

    _ignore = pydantic.field_validator("ignored")(lambda cls, _, info: 1)
    _use = pydantic.field_validator("used")(lambda cls, value: abs(value))

    @pydantic.model_validator(mode="before")
    @classmethod
    def _before(cls, data):
        data["before"] = data["used"] = data["used"]
        return data

    @pydantic.model_validator(mode="after")
    def _after(self):
        self.after = self.used
        return self


def test_a_field_is_derived_if_its_class_sets_it_before_it_reads_it():
    always = dict.fromkeys(("inherited", "total", "either", "by_method", "by_function"), True)
    assert derived_fields(Hooks) == always | {"sometimes": False, "frozen": False}
    assert derived_fields(Validators) == {"ignored": True, "before": True, "after": True}


class Calendar:
    now = date(2001, 3, 1)

    @classmethod
    def today(cls):
        return cls.now


def in_days(days):
    return Calendar.today() + timedelta(days)


@dataclass
class Terms:
    ends: date = date.min
    renews: date = date.min
    reminds: date = date.min


@dataclass
class Contract:
    start: date
    days: int
    note: str = ""
    terms: Terms = field(default_factory=Terms)

    def __post_init__(self):
        self.terms.ends = Calendar.today() + timedelta(self.days)
        self.terms.renews = in_days(self.days)
        self.terms.reminds = self.start + timedelta(1)


def test_a_date_that_an_outer_record_takes_from_the_clock_stays_until_its_inputs_change(monkeypatch):
    codec, first = Codec(Contract), Terms(date(2001, 3, 11), date(2001, 3, 11), date(2001, 1, 2))
    stored = codec.encode(Contract(date(2001, 1, 1), 10))
    row = codec.decode(stored)
    monkeypatch.setattr(Calendar, "now", date(2001, 3, 3))
    row.note = "signed"
    stored = codec.encode(row, stored)
    row = codec.decode(stored)
    assert row.terms == first
    row.days, row.start = 20, date(2001, 2, 1)
    assert codec.decode(codec.encode(row, stored)).terms == Terms(*[date(2001, 3, 23)] * 2, date(2001, 2, 2))
