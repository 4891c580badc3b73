"""The work of conversions, counted in calls of Python's functions, and the checks that their short paths keep."""

import sys
from datetime import UTC, datetime
from decimal import Decimal

import pydantic
import pytest
from sqlalchemy import event, inspect
from sqlalchemy.orm import validates
from sqlmodel import Field, SQLModel

from ostraka.client.collections.row_types import RowType
from ostraka.values.typed_json import Codec

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


def calls_of(function):
    function()  # It fills the caches.
    events, previous = [], sys.getprofile()
    sys.setprofile(lambda frame, kind, argument: events.append(kind))
    try:
        function()
    finally:
        sys.setprofile(previous)
    return events.count("call")


class Ticket(pydantic.BaseModel):
    id: int
    title: str = pydantic.Field(min_length=1)
    price: Decimal
    at: datetime


class TicketColumns(SQLModel):
    id: int = Field(primary_key=True)
    title: str = Field(min_length=1)
    price: Decimal
    at: datetime


class TicketTable(TicketColumns, table=True):
    pass


class TicketWithInit(TicketColumns, table=True):
    def __init__(self, **fields):
        refuse_spam(fields["title"])
        super().__init__(**fields)


class TicketWithValidates(TicketColumns, table=True):
    @validates("title")
    def check(self, name, title):
        return refuse_spam(title)


class TicketWithValidator(TicketColumns, table=True):
    @pydantic.field_validator("title")
    @classmethod
    def check(cls, title):
        return refuse_spam(title)


class TicketWithHook(TicketColumns, table=True):
    def model_post_init(self, context):
        refuse_spam(self.title)


class TicketWithSetListener(TicketColumns, table=True):
    pass


class TicketWithInitListener(TicketColumns, table=True):
    pass


event.listen(TicketWithSetListener.title, "set", lambda row, title, *_: refuse_spam(title))
event.listen(TicketWithInitListener, "init", lambda row, arguments, fields: refuse_spam(fields["title"]))


def refuse_spam(title):
    if title == "spam":
        raise ValueError("no spam")
    return title


def ticket(kind):
    return kind(id=1, title="a", price=Decimal("1.50"), at=NOON)


def test_a_table_is_written_with_few_more_calls_than_a_model():
    def work(kind):
        row_type, row = RowType(kind, "id", []), ticket(kind)
        key, data, _ = row_type.encode(row)
        return (
            calls_of(lambda: row_type.encode(row)),
            calls_of(lambda: row_type.updated(row_type.read(key, data)[0], {"title": "b"}, data)),
        )

    for of_table, of_model in zip(work(TicketTable), work(Ticket), strict=True):
        assert of_table < 2 * of_model


def test_a_table_is_stored_in_the_order_of_its_class_whichever_fields_were_given():
    class Seat(SQLModel, table=True):
        id: int = Field(primary_key=True)
        price: float = 1.0
        label: str = ""

    row_type, whole, partial = RowType(Seat, "id", []), Seat(id=1, price=1.0, label="a"), Seat(id=1, label="a")
    key, data, _ = row_type.encode(partial)
    assert data == b'{"id":1,"price":1.0,"label":"a"}'
    assert calls_of(lambda: row_type.encode(partial)) < 1.2 * calls_of(lambda: row_type.encode(whole))
    read, _ = row_type.read(key, b'{"label":"a","id":1,"price":1.0}')
    assert list(read.model_dump()) == ["id", "price", "label"]


@pytest.mark.parametrize("kind", TicketColumns.__subclasses__())
def test_a_table_keeps_its_checks(kind):
    row_type, row = RowType(kind, "id", []), ticket(kind)
    key, data, _ = row_type.encode(row)
    read, _ = row_type.read(key, data)
    assert read.model_dump() == row.model_dump() and inspect(read).transient
    assert read.model_fields_set == row.model_fields_set
    for title in [""] if kind is TicketTable else ["", "spam"]:
        vars(row)["title"] = title
        with pytest.raises(ValueError, match=r"no spam|at least 1 character"):
            row_type.encode(row)


class Noted(Ticket):
    note: str = "none"


class Stripped(Noted):
    @pydantic.field_validator("title")
    @classmethod
    def strip(cls, title):
        return title.strip()


@pytest.mark.parametrize("kind", [Noted, Stripped])
def test_a_row_from_before_a_new_field_is_read_with_few_calls(kind):
    codec, data = Codec(kind), Codec(Ticket).encode(ticket(Ticket))
    assert codec.decode(data) == ticket(kind)
    assert calls_of(lambda: codec.read(data)) < 20
    assert codec.decode(data.replace(b'"a"', b'" a "')).title == " a "


def test_so_is_one_from_before_a_new_field_of_a_nested_class():
    class Booking(pydantic.BaseModel):
        tickets: list[Noted]

    codec, data = Codec(Booking), b'{"tickets":[%b]}' % Codec(Ticket).encode(ticket(Ticket))
    assert codec.decode(data).tickets == [ticket(Noted)]
    assert calls_of(lambda: codec.read(data)) < 30


def test_keys_that_a_validator_adds_to_a_dict_are_no_new_fields():
    class Tagged(pydantic.BaseModel):
        tags: dict[str, int]

        @pydantic.field_validator("tags")
        @classmethod
        def add(cls, tags):
            return tags | {"new": 1}

    assert Codec(Tagged).decode(b'{"tags":{"old":1}}').tags == {"old": 1}
