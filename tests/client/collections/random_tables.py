"""Random classes, indexes, rows and selections, with the rules that say which rows a selection has.

The model keeps each row as a dict. The rules follow the manual, and use none of the client's code.
"""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import reduce
from itertools import count, product
from uuid import UUID

from ostraka.client import after, at_least, at_most, before, between, one_of, unique
from tests.client.typed_json.records import BERLIN, KINDS, record

Color = Enum("Color", {"red": "r", "green": "g", "blue": "b #"})
Level = Enum("Level", {"high": 10, "low": -1, "middle": 2})
NOON = datetime(2026, 3, 1, 12)
UTC_NOON = NOON.replace(tzinfo=UTC)
TICK = timedelta(microseconds=1)
POOLS = [
    [-1000, -11, -10, -1, 0, 1, 2, 9, 10, 100, 2**53, 2**53 + 1],
    [-1e300, -2.5, -2.25, -0.0, 0.0, 1e-7, 0.1, 1.0, 9.5, 10.0, 1e22],
    [*map(Decimal, [-10, "-1.55", "-1.50", "-1.5", 0, "0.00", "0.1", 9, "99.99", "1E+2", 100, f"100.{1:018}"])],
    ["", " ", "#", "%", "%23", "&", "A", "a", "a\0", "a b", "a#", "a/", "ab", '"\\', "é", "\uffff", "😀"],
    ["1", "10", "9", "null", "a#", "true", "2026-03-01", "P1D", "a.b", "a,b"],
    [False, True],
    [NOON, NOON + TICK, NOON - TICK, datetime(2026, 3, 1), datetime(1969, 12, 31), datetime(999, 1, 1, 1)],
    [
        *(UTC_NOON + shift for shift in (-TICK, timedelta(0), TICK, timedelta(days=200))),
        *(time.replace(tzinfo=BERLIN) for time in (NOON, NOON + timedelta(hours=1))),
        NOON.replace(hour=3, tzinfo=timezone(timedelta(hours=-9, minutes=-30))),
    ],
    [date.min, date(999, 12, 31), date(2026, 2, 28), date(2026, 3, 1), date(2026, 10, 1), date.max],
    [timedelta(seconds=seconds) for seconds in (-86_400, -1, 0, 0.5, 9, 10, 60, 3600, 86_400, 400 * 86_400)],
    list(Color),
    list(Level),
    [UUID(int=number) for number in (0, 9, 10, 16, 2**64, 2**127, 2**128 - 1)],
]
"""Each scalar field takes its values from one of these lists."""
OTHER_BOUNDS = {int: [-10.5, 0.5, Decimal("9.5")], float: [-3, 0, 10], Decimal: [-2, 0, 100]}
REQUIRED = object()


@dataclass
class Field:
    """A scalar with a `pool`, a list with an `item`, or a record with `fields`."""

    pool: list | None = None
    item: "Field | None" = None
    fields: "dict[str, Field] | None" = None
    is_optional: bool = False
    default: object = REQUIRED  # The older class lacks the fields that have one.

    def __repr__(self):
        text = type(self.pool[0]).__name__ if self.pool else repr(self.fields or [self.item])
        return text + " | None" * self.is_optional + (f" = {self.default!r}" if self.is_new else "")

    @property
    def is_new(self):
        return self.default is not REQUIRED

    def draw(self, rng, is_old=False):
        """A value. `is_old`: the older class writes it, so that the present one reads its defaults."""
        if self.is_optional and rng.random() < 0.25:
            return None
        if self.pool:
            return rng.choice(self.pool)
        if self.item:
            return [self.item.draw(rng, is_old) for _ in range(rng.randrange(4))]
        return {
            name: inner.default if is_old and inner.is_new else inner.draw(rng, is_old)
            for name, inner in self.fields.items()
        }

    def paths(self, path=(), lists=0):
        """Each scalar's dotted path, its field, and the number of lists on the way."""
        if self.pool:
            yield ".".join(path), self, lists
        elif self.item:
            yield from self.item.paths(path, lists + 1)
        else:
            for name, inner in self.fields.items():
                yield from inner.paths((*path, name), lists)

    def older(self):
        """This field in the older class."""
        fields = self.fields and {name: inner.older() for name, inner in self.fields.items() if not inner.is_new}
        return Field(self.pool, self.item and self.item.older(), fields, self.is_optional)

    def declare(self, kind):
        """The annotation, and a function that gives a value of the model this type."""
        if self.pool:
            hint, convert = type(self.pool[0]), lambda value: value
        elif self.item:
            item_hint, convert_item = self.item.declare(kind)
            hint, convert = list[item_hint], lambda values: [convert_item(value) for value in values]
        else:
            hint, convert = self._declare_record(kind)
        if self.is_optional:
            return hint | None, lambda value: None if value is None else convert(value)
        return hint, convert

    def _declare_record(self, kind):
        hints, converters = {}, {}
        for name, inner in self.fields.items():
            hints[name], converters[name] = inner.declare(kind)
            if inner.is_new and (inner.pool or inner.default is None):
                hints[name] = hints[name], inner.default
            elif inner.is_new:
                hints[name] = hints[name], factory(converters[name], inner.default)
        cls = record(kind, "Row" if "stamp" in hints else "Part", **hints)
        return cls, lambda values: cls(**{name: convert(values[name]) for name, convert in converters.items()})

    def as_model(self, value):
        """The reverse of the function of `declare`."""
        if value is None or self.pool:
            return value
        if self.item:
            return [self.item.as_model(item) for item in value]
        return {name: inner.as_model(getattr(value, name)) for name, inner in self.fields.items()}


def factory(convert, default):
    return lambda: convert(default)


def draw_scalar(rng, optional_share=0.3):
    pool = rng.choice(POOLS)
    return Field(pool=rng.sample(pool, min(len(pool), 5)), is_optional=rng.random() < optional_share)


def draw_fields(rng, names, depth):
    fields = {}
    for name in names:
        shape = rng.choice(["scalar"] * 3 + ["record", "record", "scalars", "records"]) if depth else "scalar"
        if shape == "scalar":
            drawn = draw_scalar(rng)
        elif shape == "scalars":
            drawn = Field(item=draw_scalar(rng, 0.15))
        else:
            drawn = Field(fields={"x": draw_scalar(rng)} | draw_fields(rng, "y", depth - 1))
            drawn = Field(item=drawn) if shape == "records" else drawn
        if not drawn.pool:
            drawn.is_optional = rng.random() < 0.3
        if rng.random() < 0.25:
            drawn.default = drawn.draw(rng)
        fields[name] = drawn
    return fields


def values_at(shape, value, names):
    """The values at a path. A None parent gives None. A list gives those of all elements, so None gives none."""
    if shape.item:
        return [inner for item in value or [] for inner in values_at(shape.item, item, names)]
    if not names:
        return [value]
    return values_at(shape.fields[names[0]], value and value[names[0]], names[1:])


def rank(value):
    """The place of a value in the order. None is first, and an enum counts as its value."""
    return (0,) if value is None else (1, value.value if isinstance(value, Enum) else value)


RANGES = {
    between: lambda value, low, high: low <= value <= high,
    at_least: lambda value, low: value >= low,
    at_most: lambda value, high: value <= high,
    before: lambda value, high: value < high,
    after: lambda value, low: value > low,
}


@dataclass
class Condition:
    path: str
    operator: object  # One of RANGES, or `one_of`. None: equality.
    operands: list
    is_function: bool  # The program gives it as a function of the row.

    def __repr__(self):
        text = f"{getattr(self.operator, '__name__', 'equal')}{self.operands}"
        return f"{self.path}: {text}" + " as a function" * self.is_function

    def accepts(self, value):
        if self.operator in RANGES:
            return value is not None and RANGES[self.operator](rank(value), *map(rank, self.operands))
        return value in self.operands

    def argument(self):
        if self.operator is one_of:
            return one_of(iter(self.operands))
        return self.operator(*self.operands) if self.operator else self.operands[0]


@dataclass
class Query:
    steps: list[list[Condition]]  # The conditions of each call of `where`.
    order: list[str] = field(default_factory=list)
    reverse: bool = False

    @property
    def conditions(self):
        return [condition for step in self.steps for condition in step]


class Table:
    """A random class in two versions, with its key and its indexes."""

    def __init__(self, rng):
        self.rng = rng
        self.kind = rng.choice(KINDS)
        key_fields = {name: draw_scalar(rng, 0) for name in rng.choice(["k", "kl", "lk"])}
        if len(key_fields) == 1:
            key_fields["k"].pool = rng.choice([pool for pool in POOLS if len(pool) > 5])
        self.key = tuple(key_fields)
        self.shape = Field(fields={"stamp": Field(pool=[0])} | key_fields | draw_fields(rng, "abcd", depth=2))
        self.row_class, self.build = self.shape.declare(self.kind)
        self.old_class, self.build_old = self.shape.older().declare(self.kind)
        paths = [(path, leaf, lists) for path, leaf, lists in self.shape.paths() if path != "stamp"]
        self.leaves = {path: leaf for path, leaf, _ in paths}
        self.list_paths = [path for path, _, lists in paths if lists]
        self.indexes = list(dict.fromkeys(self._draw_index() for _ in range(rng.randint(2, 4))))
        self.unique = [index for index in self.indexes[:1] if len(index) > 1 or rng.random() < 0.2]
        self._stamps = count(1)  # Each version of a row has its own stamp.

    def __repr__(self):
        return f"{self.kind} {self.shape}\nkey {self.key}, indexes {self.indexes}, of which unique: {self.unique}"

    def _draw_index(self):
        while True:
            index = tuple(self.rng.sample(list(self.leaves), self.rng.choice([1, 1, 2, 2, 3])))
            if sum(path in self.list_paths for path in index) <= 1:
                return index

    def declared_indexes(self, is_old=False):
        known = {path for path, _, _ in (self.shape.older() if is_old else self.shape).paths()}
        return [unique(*index) if index in self.unique else index for index in self.indexes if known >= set(index)]

    def draw_row(self, is_old=False):
        return self.shape.draw(self.rng, is_old) | {"stamp": next(self._stamps)}

    def key_of(self, row):
        return tuple(row[name] for name in self.key)

    def values(self, row, path):
        return values_at(self.shape, row, path.split("."))

    def is_duplicate(self, row, rows):
        """True if a unique index refuses this row. It allows many None."""

        def entries(owner, index):
            return {entry for entry in product(*(self.values(owner, path) for path in index)) if None not in entry}

        others = [other for other in rows if self.key_of(other) != self.key_of(row)]
        return any(entries(row, index) & entries(other, index) for index in self.unique for other in others)

    def draw_query(self, rows):
        """Most queries follow an index or the key: equal first fields, then any condition, and then the order."""
        rng = self.rng
        index = rng.choice([*self.indexes, *self.indexes, self.key])
        example = rng.choice(rows) if rows else self.shape.draw(rng)
        equal = rng.randrange(len(index))
        conditions = [self._draw_condition(path, example, [None, None, one_of]) for path in index[:equal]]
        paths = [index[equal]] * rng.choice([0, 1, 1, 1, 2]) + rng.sample(list(self.leaves), rng.choice([0, 0, 1]))
        conditions += [self._draw_condition(path, example, [None, None, one_of, *RANGES]) for path in paths]
        rng.shuffle(conditions)
        steps = [[]]
        for condition in conditions:
            if any(other.path == condition.path for other in steps[-1]) or rng.random() < 0.2:
                steps.append([])
            steps[-1].append(condition)
        order = rng.choice([(), index, index[equal:], index[equal : equal + 1], rng.sample(list(self.leaves), 2)])
        order = [path for path in order if path not in self.list_paths]
        return Query(steps, order, reverse=bool(order) and rng.random() < 0.5)

    def _draw_condition(self, path, example, operators):
        rng, pool = self.rng, self.leaves[path].pool
        operator = rng.choice(operators)
        if operator in RANGES:
            bounds = pool * 3 + OTHER_BOUNDS.get(type(pool[0]), [])
            operands = sorted(rng.choices(bounds, k=2 if operator is between else 1), key=rank)
        else:
            values = [*pool, None, *self.values(example, path) * 6]
            operands = rng.choices(values, k=rng.choice([0, 1, 2, 3, 3, 4]) if operator else 1)
        return Condition(path, operator, operands, is_function=rng.random() < 0.1)

    def holds(self, condition, row):
        return any(condition.accepts(value) for value in self.values(row, condition.path))

    def matches(self, query, row):
        return all(self.holds(condition, row) for condition in query.conditions)

    def position(self, query, row):
        return [rank(*self.values(row, path)) for path in (*query.order, *self.key)]

    def expected(self, query, rows):
        """The rows of a selection. If the query has no order, a collection may return them in any."""
        selected = [row for row in rows if self.matches(query, row)]
        return sorted(selected, key=lambda row: self.position(query, row), reverse=query.reverse)

    def select(self, query, collection):
        """The query as a program writes it."""
        selection = reduce(self._where, query.steps, collection)
        return selection.order_by(*query.order, reverse=query.reverse) if query.order else selection

    def _where(self, selection, conditions):
        arguments, keywords = [], {}
        for condition in conditions:
            if condition.is_function:
                arguments.append(lambda row, condition=condition: self.holds(condition, self.shape.as_model(row)))
            elif "." in condition.path:
                arguments.append({condition.path: condition.argument()})
            else:
                keywords[condition.path] = condition.argument()
        return selection.where(*arguments, **keywords)
