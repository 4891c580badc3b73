"""Generated programs. Each release runs this file with its own package, and prints the results as JSON.

python programs.py ENDPOINT FIRST_SEED LAST_SEED run|read WRITER [VALUES]
"""

import json
import sys
from datetime import date, datetime, timedelta
from random import Random
from types import ModuleType, SimpleNamespace
from zoneinfo import ZoneInfo

from ostraka.client import Client

if __package__:
    from .traits import PRELUDE, STAYS_AS_STORED, TRAITS
else:
    from traits import PRELUDE, STAYS_AS_STORED, TRAITS

STEPS = 5
HEADS = {
    "dataclass": ("@dataclass\nclass {}{}:", "", "__post_init__(self)"),
    "struct": ("class {}{}:", "(msgspec.Struct)", "__post_init__(self)"),
    "model": ("class {}{}:", "(pydantic.BaseModel)", "model_post_init(self, context)"),
}


class Program:
    """A class with some traits, and some changes of one row. Without a collection, it only computes what is right."""

    def __init__(self, seed):
        self.dice = dice = Random(seed)
        head, base, hook = HEADS[kind := dice.choice(sorted(HEADS))]
        self.traits = dice.sample(
            [each for each in TRAITS if kind == "model" or not each.is_for_models], dice.randint(1, 3)
        )
        self.fields = {"id": ("int", "1")} | {name: it for each in self.traits for name, it in each.fields.items()}
        self.indexes = [each.indexed for each in self.traits if each.indexed and dice.random() < 0.3]
        lines = [head.format("Row", base), *(f"    {name}: {hint}" for name, (hint, _) in self.fields.items())]
        lines += [f"    def {hook}:", *(f"        {each.hook or 'pass'}" for each in self.traits)]
        self.source = "\n".join([*lines, head.format("NewRow", "(Row)"), "    pass"])
        sys.modules["generated"] = module = ModuleType("generated")
        self.names, self.day = vars(module), date(2029, 1, 1)
        self.names["today"] = lambda: self.day
        exec(PRELUDE + self.source, self.names)

    def collection(self, client, name, values):
        options = {"values": values} if values else {}
        return client.collection(name, self.names["Row"], key="id", indexes=self.indexes, **options)

    def execute(self, statement, n=0):
        self.names["n"] = n
        exec(statement, self.names)

    def run(self, rows=None):
        """Yields the result of each step's `put`."""
        dice, names = self.dice, self.names
        arguments = ", ".join(f"{name}={first}" for name, (_, first) in self.fields.items())
        self.execute(f"row = {'NewRow' if dice.random() < 0.15 else 'Row'}({arguments})")
        names["right"] = eval(f"namespace({arguments})", names | {"namespace": SimpleNamespace})
        self.execute("\n".join(each.first for each in self.traits))
        for step in range(STEPS):
            is_read = step and dice.random() < 0.7
            if is_read:  # Otherwise the program changes its last object again.
                self.day += timedelta(dice.randrange(3))
                if rows is not None:
                    names["row"] = attempt(rows.get, 1) or names["row"]
            for trait in self.traits:
                if trait.changes and dice.random() < 0.6 and (is_read or not trait.assigns_derived):
                    self.execute("\n".join(dice.choice(trait.changes)), dice.randint(1, 9))
            if rows is not None:
                yield self.put(rows)
        self.day += timedelta(3)

    def put(self, rows):
        before = self.observe(rows)
        try:
            rows.put(self.names["row"])
        except ValueError as error:
            excused = {name for each in self.traits if each.is_refusable for name in each.fields}
            has_reason = set(self.wrong_fields(self.names["row"])) - STAYS_AS_STORED or any(
                f"`{name}`" in str(error) for name in excused
            )
            return {"refusal": str(error), "has_reason": bool(has_reason), "is_unchanged": self.observe(rows) == before}
        return self.observe(rows)

    def observe(self, rows):
        """The row's fields, the names of those that their author does not expect, and the indexes that miss the row."""
        row = attempt(rows.get, 1)
        fields = {name: exact(getattr(row, name, ...)) for name in self.fields}
        missed = [name for name in self.indexes if not (row and attempt(rows.find, **{name: getattr(row, name)}))]
        return {"fields": fields, "wrong": self.wrong_fields(row), "missed": missed}

    def wrong_fields(self, row):
        self.execute("\n".join(each.always for each in self.traits))
        right = self.names["right"]
        return [name for name in self.fields if exact(getattr(row, name, ...)) != exact(getattr(right, name))]


def attempt(function, *arguments, **keywords):
    try:
        return function(*arguments, **keywords)
    except ValueError:
        return None


def exact(value):
    """A text that shows types and zones. Pydantic has its own class for UTC."""
    if isinstance(value, datetime):
        return f"{value.isoformat()} {isinstance(value.tzinfo, ZoneInfo)}"
    return repr(value)


def results(client, seed, action, writer, values=None):
    """`run`: the results of all steps. `read`: those of a later read of the row that this writer has left."""
    program = Program(seed)
    rows = program.collection(client, f"{writer}-{seed}", values)
    if action == "run":
        return list(program.run(rows))
    list(program.run())
    return program.observe(rows)


if __name__ == "__main__":
    endpoint, first, last, *task = sys.argv[1:]
    with Client(endpoint) as connected:
        print(json.dumps([results(connected, seed, *task) for seed in range(int(first), int(last))]))
