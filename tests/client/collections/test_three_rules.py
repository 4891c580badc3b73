"""Random programs on random classes with hooks get the results of a small model of the three rules for values.

The model calls each field's hook on a dict. The client can only run the whole class, through its library.
"""

import re
from collections import Counter
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.client import Client, unique
from ostraka.errors import AlreadyExists, PartlyStored
from ostraka.recipes import Saga
from tests.client.collections.hooked_classes import KINDS, Classes, World
from tests.client.workers import member as member
from tests.seeds import IS_SOAK, until_seen

pytestmark = pytest.mark.slow

CALLS = 25  # For each class.
KEYS = (1, 2, 3)


class Refusal(Exception):
    """The model refuses a write. The arguments are the reason, and the fields of which the error must name one."""


class Rules:
    """The model. A row is a dict of its fields, and rule 1 needs no code: a read returns this dict."""

    def __init__(self, classes, is_exact, seen):
        self.classes = classes
        self.outer_names = {field.name for field in classes.outer}
        self.is_exact = is_exact
        self.seen = seen

    def hook(self, field, row):
        """The value that the class gives one field."""
        record = SimpleNamespace(**row, part=SimpleNamespace(**row))
        try:
            value = field.hook(record, self.classes.world) if field.hook else row[field.name]
        except ValueError:
            raise Refusal("invalid") from None
        if field.minimum is not None and value < field.minimum:
            raise Refusal("invalid")
        if field.is_lost and value != field.values[0]:
            raise Refusal("lost", field.name)
        return value

    def result(self, row, may_fail=()):
        """The row that the class makes of this one. The fields in `may_fail` stay if they fail their checks."""
        result = dict(row)
        for field in self.classes.fields:
            try:
                result[field.name] = self.hook(field, result)
            except Refusal:
                if field not in may_fail:
                    raise
        return result

    def is_valid(self, row):
        with suppress(Refusal):
            return bool(self.result(row))
        return False

    def differing(self, row, other):
        """The row's own fields in which two rows differ. The nested record is one of them."""
        return {name if name in self.outer_names else "part" for name in row if row[name] != other[name]}

    def changed_by_class(self, row):
        return self.differing(row, self.result(row, may_fail=self.classes.fields))

    def put(self, row):
        """Rule 2: store an object only if its class would leave it as it is."""
        changed = self.differing(row, self.result(row))
        if changed and not self.is_exact:
            raise Refusal("changed", *changed)
        self.seen["exact stores a difference"] += bool(changed)
        return row

    def update(self, given, stored):
        """Rule 3: build the row anew. Refuse that if it changes a field that has no new value, and was outdated."""
        row, fields = stored | given, {field.name: field for field in self.classes.fields}
        new = self.differing(row, stored)
        validated = [name for name in given if name in new and self.classes.has_field_validators]
        for name in validated:
            row[name] = self.hook(fields[name], row)
        # An update must leave a valid row, unless pydantic blames only fields that were not given.
        may_fail = [field for field in fields.values() if field.name not in given and self.classes.blames_field(field)]
        result = self.result(row, may_fail)
        changed = self.differing(row, result)
        outdated = (changed - new) & self.changed_by_class(stored)
        refused = changed & new & {"part"}  # A constructor would take the given record as it is.
        if self.is_exact:
            refused |= changed & new - set(validated)
            refused |= outdated & self.differing(result, self.result(stored, may_fail=self.classes.fields))
        else:
            refused |= outdated
        if refused:
            raise Refusal("a given value would change" if refused & new else "outdated", *refused)
        accepted = changed - outdated - set(validated)
        row |= {name: result[name] for name in accepted}
        self.seen["a computed field follows"] += bool(accepted - new)
        self.seen["update corrects a value"] += any(row[name] != given[name] for name in given)
        self.seen["exact keeps an outdated field"] += bool(outdated)
        return row


def without_salts(row):
    return row and {name: re.sub(r"\$\d+", "$", value) if name == "pin" else value for name, value in row.items()}


class Trial:
    """One class, with a collection and a saga. Each call runs on the database and on the model."""

    def __init__(self, client, seed, values, seen):
        self.client = client
        self.rng = rng = Random(f"{values} {seed}")
        self.seen = seen
        self.world = World()
        self.classes = Classes(rng, KINDS[seed % len(KINDS)], self.world)
        self.rules = Rules(self.classes, values == "exact", seen)
        self.name = f"rows-{seed}"
        self.options = {"values": values} if values else {}
        names = [each.name for each in self.classes.outer if not each.options]
        self.indexed = sorted({rng.choice(names), "email" if "email" in names else "note"})
        indexes = [unique(name) if name == "email" else name for name in self.indexed]
        self.rows = client.collection(self.name, self.classes.row, key="id", indexes=indexes, **self.options)
        self.stored = {}
        self.log = [repr(self.classes)]

    def draw(self, fields):
        return {each.name: self.rng.choice(each.values) for each in fields}

    def construct(self, kind, fields, **others):
        """A valid object with random values."""
        while True:
            with suppress(ValueError):
                return kind(**self.draw(fields), **others)

    def new_part(self):
        return self.construct(self.classes.part, self.classes.nested)

    def new_row(self, key):
        """An object from the constructor, perhaps with a later assignment."""
        part = {"part": self.new_part()} if self.classes.nested else {}
        row = self.construct(self.classes.row, self.classes.outer, id=key, **part)
        return self.edited(row) if self.rng.random() < 0.3 else row

    def edited(self, row):
        [(name, value)] = self.draw([self.rng.choice(self.classes.fields)]).items()
        with suppress(ValueError):  # The class may validate assignments.
            setattr(self.classes.owner(row, name), name, value)
        return row

    def expect(self, rule, call):
        """Run a write. Returns the model's row, or None if both have refused it."""
        try:
            row = rule()
        except Refusal as refusal:
            reason, *names = refusal.args
            self.log.append(f"  the model refuses: {refusal}")
            before = self.rows_and_entries()
            with pytest.raises((ValueError, AlreadyExists, PartlyStored)) as raised:
                call()
            assert not names or any(name in str(raised.value) for name in names)
            assert self.rows_and_entries() == before
            self.seen[reason] += 1
            return None
        call()
        return row

    def rows_and_entries(self):
        pairs = self.client.get_prefix(f"{self.name}/").kvs
        return [pair for pair in pairs if b"/@row/" in pair.key or b"/@index/" in pair.key]

    def unique(self, key, row):
        others = [other for number, other in self.stored.items() if number != key]
        if "email" in self.indexed and any(other["email"] == row["email"] for other in others):
            raise Refusal("duplicate")
        return row

    def write(self, row, call):
        key, given = row.id, self.classes.values_of(row)
        self.log.append(f"  {given} over {self.stored.get(key)}")
        if result := self.expect(lambda: self.unique(key, self.rules.put(given)), call):
            self.stored[key] = result
        assert self.classes.values_of(row) == given

    def put(self, key):
        row = self.new_row(key)
        self.write(row, lambda: (self.rows.put if key in self.stored else self.rows.insert)(row))

    def put_many(self, key):
        row = self.new_row(key)
        self.write(row, lambda: self.rows.put_many([row]))

    def get_and_put(self, key):
        if row := self.rows.get(key):
            row = self.edited(row) if self.rng.random() < 0.8 else row
            self.write(row, lambda: self.rows.put(row))

    def is_undefined(self, row):
        """True for an outdated row that also fails a check. Its library decides which of its hooks still run."""
        return not self.rules.is_valid(row) and self.rules.changed_by_class(row)

    def update(self, key):
        if key not in self.stored or self.is_undefined(self.stored[key]):
            return
        inputs = [each for each in self.classes.outer if not each.is_computed and not each.is_lost]
        given = self.draw(self.rng.sample(inputs, min(len(inputs), self.rng.randint(1, 2))))
        arguments = dict(given)
        if self.classes.nested and self.rng.random() < 0.4:
            is_new = self.rng.random() < 0.5  # Otherwise it is from a row, and perhaps outdated.
            part = arguments["part"] = (
                self.new_part() if is_new else self.rows.get(self.rng.choice(sorted(self.stored))).part
            )
            given |= {each.name: getattr(part, each.name) for each in self.classes.nested}
        self.log.append(f"  {given} over {self.stored[key]}")
        returned = []
        expected = self.expect(
            lambda: self.unique(key, self.rules.update(given, self.stored[key])),
            lambda: returned.append(self.classes.values_of(self.rows.update(key, **arguments))),
        )
        if expected:
            if "pin" in arguments:
                assert without_salts(returned[0]) == without_salts(expected)
                expected["pin"] = returned[0]["pin"]
            assert returned == [expected]
            self.stored[key] = expected

    def delete(self, key):
        assert self.classes.values_of(self.rows.delete(key)) == self.stored.pop(key, None)

    def deploy(self, _key):
        self.world.rate += 1
        self.world.min_age = self.rng.choice((0, 15))
        self.world.today += 1
        self.log.append(f"  {self.world}")

    def check(self, key):
        """Rule 1, for each way to read."""
        values_of = self.classes.values_of
        assert values_of(self.rows.get(key)) == self.stored.get(key)
        name = self.rng.choice(self.indexed)
        in_order = sorted(self.stored.items(), key=lambda item: (item[1][name], item[0]))
        assert [(row.id, values_of(row)) for row in self.rows.scan(index=name)] == in_order
        if key in self.stored:
            value = self.stored[key][name]
            assert [row.id for row in self.rows.find(**{name: value})] == [
                number for number, row in in_order if row[name] == value
            ]

    def run(self):
        calls = [self.put, self.get_and_put] * 3 + [self.update] * 6 + [self.deploy, self.put_many, self.delete]
        for _ in range(CALLS):
            call, key = self.rng.choice(calls), self.rng.choice(KEYS)
            self.log.append(f"{call.__name__}({key})")
            call(key)
            self.check(key)
        assert {row.id: self.classes.values_of(row) for row in self.rows.scan()} == self.stored
        assert len(self.rows_and_entries()) == len(self.stored) * (1 + len(self.indexed))

    def run_saga(self):
        """The data passes a deploy and a step that reads it. A step that edits it follows the rule of `put`."""
        saga = Saga(self.name, data_type=self.classes.row, attempts=1, **self.options)
        values_of, seen = self.classes.values_of, []

        @saga.step
        def read(step):
            seen.append(values_of(step.data))

        @saga.step
        def edit(step):
            seen.append(values_of(step.data))
            self.classes.assign(step.data, "note", "edited")

        @saga.step
        def look(step):
            seen.append(values_of(step.data))

        row = self.new_row(1)
        given = values_of(row)
        self.log.append(f"saga: {given}")
        if self.expect(lambda: self.rules.put(given), lambda: saga.start(self.client, "1", row)):
            self.deploy(None)
            with suppress(ExceptionGroup):  # It reports a run that waits.
                saga.resume(self.client)
            assert seen[:2] == [given, given]
            if self.rules.is_exact or not self.rules.changed_by_class(given):
                assert seen[2:] == [given | {"note": "edited"}]
            elif not self.is_undefined(given):
                [run] = saga.runs(self.client)
                assert len(seen) == 2 and run.state == "waiting" and 'values="exact"' in run.error
                self.seen["a saga waits"] += 1
        else:
            assert not list(saga.runs(self.client))


@pytest.mark.parametrize("values", [None, "exact"])
def test_programs_follow_the_three_rules(member, values):
    seen = Counter()
    wanted = ["invalid", "lost", "duplicate", "outdated", "a computed field follows"]
    if values:
        wanted += ["exact stores a difference", "exact keeps an outdated field", "a given value would change"]
    else:
        wanted += ["changed", "update corrects a value", "a saga waits"]
    with Client(member) as client:
        for seed in until_seen(range(120 if IS_SOAK else 36), seen, wanted):
            trial = Trial(client, seed, values, seen)
            try:
                trial.run()
                trial.run_saga()
            except BaseException as error:
                error.add_note("\n".join([f"seed {seed}", *trial.log]))
                raise
    assert all(seen[what] for what in wanted), seen
