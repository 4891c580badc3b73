"""Random classes with hooks: each draws some traits, and the place where its library runs them."""

import itertools
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Annotated, Any, NamedTuple

import msgspec
import pydantic

KINDS = ("dataclass", "struct", "model", "pydantic dataclass")
PYDANTIC_PLACES = ("before field", "after field", "before model", "after model", "post init")


@dataclass
class World:
    """All that hooks read besides their row."""

    rate: int = 2  # A constant, which a deploy changes.
    min_age: int = 0  # Another one.
    today: int = 1
    ticks: Any = field(default_factory=itertools.count)  # A precise clock, and the source of salts.


class Field(NamedTuple):
    """A field of a generated class."""

    name: str
    values: tuple  # Programs choose among these. The first is the default, and gives the type.
    hook: Callable | None = None  # Gets the row and the world, and returns the field's value.
    is_computed: bool = False  # The hook ignores the field's own value.
    minimum: int | None = None  # A constraint in the annotation.
    options: tuple = ()  # Additional annotations for pydantic.
    is_lost: bool = False  # Only its default would return.


def computed(name, hook):
    return Field(name, (0, 7), hook, is_computed=True)


def checked_age(row, world):
    if row.age < world.min_age:
        raise ValueError("too young")
    return row.age


def salted_once(row, world):
    return row.pin if row.pin.startswith("#") else f"#{row.pin}${next(world.ticks)}"


TRAITS = (
    [Field("email", ("a@x", "A@x", "b@x", "B@X"), lambda row, _: row.email.lower())],
    [Field("level", (1, 3, -4), lambda row, _: max(row.level, 1))],
    [Field("password", ("old", "hunter2"), lambda row, _: f"#{row.password}")],
    [Field("pin", ("abc", "xyz"), salted_once)],
    [Field("net", (1, 2, 5)), computed("gross", lambda row, world: row.net * world.rate)],
    [
        Field("count", (1, 2, -3), lambda row, _: abs(row.count)),
        computed("total", lambda row, world: row.count * world.rate),
        computed("points", lambda row, _: row.total + 1),
    ],
    [Field("days", (1, 2, 30)), computed("due", lambda row, world: world.today + row.days)],
    [computed("created", lambda _, world: world.today)],
    [computed("touched", lambda _, world: next(world.ticks))],
    [Field("opened", (0, 1), lambda row, world: row.opened or world.today)],
    [
        Field("title", ("One", "Two")),
        Field("slug", ("", "own"), lambda row, _: row.slug or row.title.lower()),
    ],
    [Field("age", (30, 30, 10, 20), checked_age)],
    [Field("stock", (0, 1, 2, 3, -5), minimum=0)],
)
# The first trait is for the nested record, and the second one for the row around it.
ITEM = [Field("size", (1, 2, 3)), computed("cost", lambda part, world: part.size * world.rate)]
BILL = [Field("shipping", (0, 1, 4)), computed("bill", lambda row, _: row.part.cost + row.shipping)]
CENTS = (
    pydantic.PlainSerializer(lambda euros: f"{euros}00 cents"),
    pydantic.BeforeValidator(lambda given: int(given.removesuffix("00 cents")) if isinstance(given, str) else given),
)
MASK = pydantic.PlainSerializer(lambda text: text and "***")
MODEL_TRAITS = (
    [Field("euros", (1, 2), options=CENTS)],
    [Field("token", ("", "", "", "", "secret"), options=(pydantic.Field(exclude=True),), is_lost=True)],
    [Field("card", ("", "", "", "", "4711"), options=(MASK,), is_lost=True)],
)


class Classes:
    """The class `row`, and the class `part` of its nested record. No two of their fields have the same name."""

    def __init__(self, rng, kind, world):
        self.rng = rng
        self.kind = kind
        self.world = world
        self.is_pydantic = kind not in ("dataclass", "struct")
        self.validates_assignment = self.is_pydantic and rng.random() < 0.5
        self.places = {}
        traits = rng.sample(TRAITS, rng.randint(2, 4))
        if kind == "model":
            traits.insert(rng.randint(0, len(traits)), rng.choice(MODEL_TRAITS))
        self.nested = []
        if rng.random() < 0.4:
            self.nested = traits.pop() + ITEM
            traits.append(BILL)
        self.outer = [*itertools.chain(*traits), Field("note", ("", "a", "b"))]
        self.fields = self.nested + self.outer  # In the order in which their hooks run.
        self.part = self._define("Part", self.nested, {}) if self.nested else None
        self.row = self._define("Row", self.outer, {"id": int} | ({"part": self.part} if self.nested else {}))
        self.has_field_validators = self.places["Row"].endswith("field")

    def __repr__(self):
        nested = [each.name for each in self.nested]
        return f"{self.kind}, validate_assignment={self.validates_assignment}, hooks={self.places}, nested={nested}"

    def blames_field(self, field):
        """True if pydantic names a field of the row when this one fails its check."""
        return self.has_field_validators or (self.is_pydantic and field in self.nested)

    def owner(self, row, name):
        return row.part if any(each.name == name for each in self.nested) else row

    def assign(self, record, name, value):
        """Set a field without validation, which would recurse in a hook."""
        (object.__setattr__ if self.is_pydantic else setattr)(record, name, value)

    def values_of(self, row):
        """All fields of a row and its part, in one dict."""
        return row and {each.name: getattr(self.owner(row, each.name), each.name) for each in self.fields}

    def _define(self, name, fields, required):
        # The hooks of one class share a place, so that they run in the order of their fields.
        place = self.rng.choice(PYDANTIC_PLACES) if self.is_pydantic else "post init"
        if "part" in required and place == "before model":
            place = "after model"  # The hook needs the validated part.
        self.places[name] = place
        hints = required | {each.name: self._annotation(each, place) for each in fields}
        hooks = self._hooks(fields, place)
        config = pydantic.ConfigDict(validate_assignment=self.validates_assignment, validate_default=True)
        defaults = {each.name: each.values[0] for each in fields}
        members = {"__annotations__": hints, "__module__": __name__, **defaults, **hooks}
        match self.kind:
            case "dataclass":
                return dataclass(type(name, (), members))
            case "struct":
                return type(msgspec.Struct)(name, (msgspec.Struct,), members)
            case "model":
                return type(pydantic.BaseModel)(name, (pydantic.BaseModel,), members | {"model_config": config})
        return pydantic.dataclasses.dataclass(type(name, (), members), config=config)

    def _annotation(self, declared, place):
        options = list(declared.options)
        if declared.minimum is not None:
            options.append((pydantic.Field if self.is_pydantic else msgspec.Meta)(ge=declared.minimum))
        if declared.hook and place.endswith("field"):

            def validate(value, info):
                with suppress(AttributeError):  # An input is invalid, and pydantic reports that.
                    return declared.hook(SimpleNamespace(**{**(info.data or {}), declared.name: value}), self.world)
                return value

            options.append((pydantic.BeforeValidator if place == "before field" else pydantic.AfterValidator)(validate))
        hint = type(declared.values[0])
        return Annotated[hint, *options] if options else hint

    def _hooks(self, fields, place):
        def run(row):
            for each in fields:
                if each.hook:
                    self.assign(row, each.name, each.hook(row, self.world))
            return row

        def before(given):
            given = getattr(given, "kwargs", given)  # The arguments of a dataclass.
            if not isinstance(given, dict):
                return given
            return vars(run(SimpleNamespace(**{each.name: each.values[0] for each in fields} | given)))

        def post_init(row, _context=None):
            run(row)

        match place:
            case "before model":
                return {"hook": pydantic.model_validator(mode="before")(staticmethod(before))}
            case "after model":
                return {"hook": pydantic.model_validator(mode="after")(run)}
            case "post init":
                return {"model_post_init" if self.kind == "model" else "__post_init__": post_init}
        return {}
