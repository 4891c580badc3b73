"""Classes of each kind that the codec stores."""

from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from enum import Enum
from zoneinfo import ZoneInfo

import msgspec
import pydantic

BERLIN = ZoneInfo("Europe/Berlin")
TWICE = datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN, fold=1)  # Clocks show this time twice.
KINDS = ("dataclass", "struct", "model")
State = Enum("State", "new paid")


def record(kind, name="Row", /, **fields):
    """A class with these fields. Each is a type, or a type and its default. A callable default is a factory."""
    declare = {"dataclass": field, "struct": msgspec.field, "model": pydantic.Field}[kind]
    declared = []
    for key, each in fields.items():
        hint, *default = each if isinstance(each, tuple) else (each,)
        options = {"default_factory" if callable(value) else "default": value for value in default}
        declared.append((key, hint, declare(**options)))
    if kind == "model":
        return pydantic.create_model(name, **{key: (hint, default) for key, hint, default in declared})
    return (make_dataclass if kind == "dataclass" else msgspec.defstruct)(name, declared, kw_only=True)


@dataclass
class Price:
    cents: int
    log: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.cents *= 100
        self.log.append("created")
