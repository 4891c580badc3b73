"""Rows whose class sets most of their fields."""

from dataclasses import dataclass
from datetime import date, timedelta
from enum import Enum

import msgspec
import pydantic

from ostraka.client.typed_json import Codec

DEADLINES = {"spring": date(2026, 4, 1), "fall": date(2026, 10, 1)}
State = Enum("State", "new paid")


class World:
    """A class with derived fields, its clock, and the inputs that it has seen."""

    def __init__(self, kind):
        self.today, self.seen = date(2001, 3, 1), []

        def derive(row, *_):
            self.seen.append((row.quantity, row.term, row.days))
            row.name = row.name.strip()
            row.remaining, row.state = row.quantity, State.new
            row.deadline = DEADLINES[row.term]
            row.due = self.today + timedelta(row.days)
            row.is_late = self.today > date(2001, 3, 5)

        defaults = {"name": "", "quantity": 10, "term": "spring", "days": 3, "remaining": 0, "state": State.new}
        defaults |= {"deadline": date.min, "due": date.min, "is_late": False}
        members = defaults | {"__annotations__": {name: type(each) for name, each in defaults.items()}}
        members |= {"__module__": __name__, "model_post_init" if kind == "model" else "__post_init__": derive}
        base = {"model": pydantic.BaseModel, "struct": msgspec.Struct}.get(kind, object)
        self.row = type(base)("Row", (base,), members)
        self.row = dataclass(self.row, slots=True) if base is object else self.row
        self.codec, self.stored = Codec(list[self.row]), None

    def put(self, rows):
        self.stored = self.codec.encode(rows, self.stored)

    def get(self):
        return self.codec.decode(self.stored)

    def change(self, **values):
        rows = self.get()
        for name, value in values.items():
            setattr(rows[0], name, value)
        self.put(rows)
        return self.get()[0]
