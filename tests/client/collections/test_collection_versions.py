"""Two generated versions of a class write one collection. Each read is compared with a dict."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from random import Random
from typing import Any
from uuid import UUID

import pytest

from ostraka.client import Client
from tests.client.both_keyspaces import ON_OSTRAKA, client, keyspace  # noqa: F401
from tests.client.typed_json.records import BERLIN, KINDS, record
from tests.releases.values import programs
from tests.releases.values.traits import STAYS_AS_STORED
from tests.seeds import IS_SOAK

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]

ROWS = 12  # The fixture `keyspace` reduces pages and steps to 3 rows.
GENERATED = object()  # In the model: a default factory chooses this value, and nobody has read it yet.
Size = Enum("Size", {"small": 1, "large": 10})

SCALARS = {
    int: lambda rng: rng.choice((-3, 0, 2, 10, 10**20)),
    float: lambda rng: rng.choice((-0.5, 0.1, 2.0, 1e30)),
    Decimal: lambda rng: Decimal(rng.choice(("-1", "9.50", "9.5", "10"))),
    str: lambda rng: rng.choice(("", "a", "a#", "ab", "é/")),
    bool: lambda rng: rng.random() < 0.5,
    Size: lambda rng: rng.choice(list(Size)),
    UUID: lambda rng: UUID(int=rng.getrandbits(128)),
    date: lambda rng: date(2026, rng.randint(1, 12), 1),
    datetime: lambda rng: (datetime(2026, 10, 25, tzinfo=UTC) + timedelta(hours=rng.randrange(4))).astimezone(
        rng.choice((UTC, BERLIN))
    ),
}


class Column:
    """A generated field that an index can have."""

    def __init__(self, rng):
        self.rng, self.kind, self.is_optional = rng, rng.choice(list(SCALARS)), rng.random() < 0.5
        self.hint = self.kind | None if self.is_optional else self.kind

    def value(self):
        return SCALARS[self.kind](self.rng)

    def draw(self):
        return None if self.is_optional and self.rng.random() < 0.3 else self.value()

    def default(self):
        """An index stores its default without a zone."""
        value = self.draw()
        return value.astimezone(UTC) if isinstance(value, datetime) else value


def rank(value):
    if isinstance(value, datetime):
        return 1, value.timestamp()
    return (0,) if value is None else (1, getattr(value, "value", value))


def exact(value):
    """A text that shows types and zones. Pydantic has its own class for UTC."""
    return repr(value.astimezone(UTC) if isinstance(value, datetime) and not value.utcoffset() else value)


class Version:
    """A program. Its rows have some of the columns, a value of any type, and a list of records."""

    def __init__(self, trial, defaults, indexes, item_fields):
        kind = trial.rng.choice(KINDS)
        self.names, self.indexes, self.item_fields = ["shared", *defaults], indexes, item_fields
        self.item = record(kind, "Item", sku=int, **dict.fromkeys(item_fields, (int, 0)))
        fields = {name: (trial.columns[name].hint, default) for name, default in defaults.items()}
        self.row = record(kind, id=int, shared=trial.columns["shared"].hint, any=Any, items=list[self.item], **fields)
        self.rows = trial.client.collection("orders", self.row, key="id", indexes=indexes)


class Trial:
    def __init__(self, connected, seed):
        self.client, self.rng, self.model = connected, Random(seed), {}
        self.columns = {name: Column(self.rng) for name in ("shared", "removed", "added", "generated")}
        self.defaults = {name: self.columns[name].default() for name in ("removed", "added")}
        self.old = Version(self, {"removed": self.defaults["removed"]}, [("shared",), ("removed",)], ["count"])
        self.new_indexes = [("added",), self.rng.choice([("generated",), ("shared", "generated")])]

    def new_version(self, default):
        defaults = {"added": default, "generated": self.columns["generated"].value}
        return Version(self, defaults, self.new_indexes, ["count", "discount"])

    def put(self, version, key):
        rng = self.rng
        values = {name: self.columns[name].draw() for name in version.names}
        values["any"] = rng.choice((None, (1, "a"), {2: [Decimal("1.0")]}, [self.columns["shared"].kind.__name__]))
        stored = self.model.setdefault(key, self.defaults | {"generated": GENERATED, "items": {}})
        skus = rng.sample(range(count := rng.randrange(4)), count)
        items = {sku: {name: rng.randrange(3) for name in version.item_fields} for sku in skus}
        version.rows.put(version.row(id=key, items=[version.item(sku=sku, **items[sku]) for sku in skus], **values))
        stored |= values | {"items": {sku: stored["items"].get(sku, {"discount": 0}) | items[sku] for sku in skus}}

    def delete(self, version, key):
        self.check_row(version, key, version.rows.delete(key))
        self.model.pop(key, None)

    def get(self, version, key):
        self.check_row(version, key, version.rows.get(key))

    def check_row(self, version, key, row):
        assert (row is None) == (key not in self.model)
        if row is not None:
            stored = self.model[key]
            for name in (*version.names, "any"):
                if stored[name] is GENERATED:
                    stored[name] = getattr(row, name)
                assert exact(getattr(row, name)) == exact(stored[name]), (key, name)
            assert row.items == [
                version.item(sku=sku, **{name: item[name] for name in version.item_fields})
                for sku, item in stored["items"].items()
            ]

    def check_rows(self, version, rows, index, is_selected, reverse=False):
        for row in (*rows, *version.rows.scan()):  # The scan shows the generated values of the other rows.
            self.check_row(version, row.id, row)
        selected = [key for key, stored in self.model.items() if is_selected(stored[index[0]])]
        selected.sort(key=lambda key: ([rank(self.model[key][name]) for name in index], key), reverse=reverse)
        assert [row.id for row in rows] == selected

    def find(self, version, key):
        index = self.rng.choice(version.indexes)
        wanted = self.model.get(key, {}).get(index[0], GENERATED)
        wanted = self.columns[index[0]].draw() if wanted is GENERATED else wanted
        self.check_rows(
            version, version.rows.find(**{index[0]: wanted}), index, lambda each: rank(each) == rank(wanted)
        )

    def select(self, version, key, is_paged=False):
        index, reverse = self.rng.choice(version.indexes), self.rng.random() < 0.5
        start, end = (self.rng.choice((None, self.columns[index[0]].value())) for _ in range(2))
        selection = {"index": index, "start": start, "end": end, "reverse": reverse}
        if is_paged:
            pages = [version.rows.page(1 + key, **selection)]
            while pages[-1].cursor:
                pages.append(version.rows.page(1 + key, cursor=pages[-1].cursor, **selection))
        rows = [row for page in pages for row in page.items] if is_paged else list(version.rows.scan(**selection))

        def is_selected(value):
            return rank(start) <= rank(value) and (end is None or rank(None) < rank(value) < rank(end))

        self.check_rows(version, rows, index, is_selected, reverse)

    def retype(self, before):
        """Give the field `shared` another type and new values. Returns the version that has them."""
        self.columns["shared"] = column = Column(self.rng)
        after = self.new_version(self.defaults["added"])
        for stored in self.model.values():
            stored["shared"] = column.draw()

        def convert(row):
            stored = self.model[row.id]
            items = [after.item(sku=sku, **item) for sku, item in stored["items"].items()]
            return after.row(id=row.id, any=row.any, items=items, **{name: stored[name] for name in after.names})

        for index in ("shared", ("shared", "generated")):
            after.rows.drop_index(index)
        after.rows.rewrite("retype", convert, old_class=before.row)
        return after

    def run(self, *versions):
        page = partial(self.select, is_paged=True)
        for _ in range(20):
            action = self.rng.choice([self.put] * 4 + [self.delete, self.get, self.find, self.select, page])
            action(self.rng.choice(versions), self.rng.randrange(ROWS))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100 if IS_SOAK else 4))
def test_each_read_agrees_with_a_dict_while_two_versions_write(client, keyspace, seed):  # noqa: F811
    trial = Trial(client, f"{keyspace} {seed}")
    for key in range(0, ROWS, 2):
        trial.put(trial.old, key)
    second = trial.new_version(trial.defaults["added"])
    trial.run(trial.old, second)
    second.rows.build_indexes()
    third = trial.new_version(trial.columns["added"].default())  # Rows keep the default that their index has.
    trial.run(trial.old, third)
    assert third.rows.rewrite("all") == len(trial.model)
    for key in range(ROWS):
        trial.get(trial.old, key)
        trial.get(third, key)
    trial.run(trial.retype(third))


def test_generated_programs_get_what_their_authors_expect_or_an_error(endpoint):
    """`make soak` runs more of them, and compares the results with those of the releases."""
    with Client(endpoint) as connected:
        for seed in range(600 if IS_SOAK else 25):
            for step in programs.results(connected, seed, "run", "present"):
                context = seed, step, programs.Program(seed).source
                if "refusal" in step:
                    assert step["has_reason"] and step["is_unchanged"], context
                    break
                assert set(step["wrong"]) <= STAYS_AS_STORED and not step["missed"], context
