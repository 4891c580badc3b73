"""Random programs on random classes with hooks get the results of a small model of the three rules for values.

The model knows each field's inputs from its declaration. The client has to find them out by running the class.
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

    def hook(self, field, row, part=None):
        """The value that the class gives one field."""
        record = SimpleNamespace(**row, part=SimpleNamespace(**part or row))
        try:
            value = field.hook(record, self.classes.world) if field.hook else row[field.name]
        except ValueError:
            raise Refusal("invalid") from None
        if field.minimum is not None and value < field.minimum:
            raise Refusal("invalid")
        if field.is_lost and value != field.values[0]:
            raise Refusal("lost", field.name)
        return value

    def corrections(self, row):
        """The fields that the class would change, with their present and their new values."""
        result = dict(row)
        for field in self.classes.fields:
            if not field.changes_at_each_run:
                result[field.name] = self.hook(field, result, part=row)
        return {name: (row[name], result[name]) for name in row if row[name] != result[name]}

    def put(self, row, stored):
        """Rule 2: store the object's fields, unless the class would correct one."""
        corrections = self.corrections(row)
        if corrections and self.is_exact:
            self.seen["exact keeps a difference"] += 1
        elif corrections:
            known = self.corrections(stored) if stored else {}
            if new := [name for name in corrections if corrections[name] != known.get(name)]:
                raise Refusal("corrected", *new)
            self.seen["put keeps an old difference"] += 1
        return row

    def update(self, given, stored):
        """Rule 3: the class gets the values. Fields that are computed from them follow, and all others stay."""
        row, hashed_twice = stored | given, []
        # An exact row may have the count -3, which its class reads as 3. Then 3 is no new input.
        before = stored | ({"count": abs(stored["count"])} if "count" in given and "count" in self.outer_names else {})
        for field in self.classes.outer:
            name = field.name
            if name not in given:
                if any(row[other] != before[other] for other in field.inputs):
                    row[name] = self.hook(field, row)
                    self.seen["a computed field follows"] += 1
            elif not field.changes_at_each_run or self.classes.validates_assignment:
                row[name] = self.hook(field, row)
                self.seen["update corrects a value"] += row[name] != given[name]
            elif given[name] != stored[name]:
                hashed_twice.append(name)
        self.check_whole(row, given)
        if hashed_twice:
            raise Refusal("hashed twice", *hashed_twice)
        return row

    def check_whole(self, row, given):
        """An update must leave a valid row, unless pydantic blames only fields that were not given."""
        for field in self.classes.fields:
            try:
                is_outdated = self.hook(field, row) != row[field.name] and not field.changes_at_each_run
                self.seen["update keeps an old difference"] += is_outdated
            except Refusal:
                if field.name in given or not self.classes.blames_field(field):
                    raise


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
        if result := self.expect(lambda: self.unique(key, self.rules.put(given, self.stored.get(key))), call):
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

    def update(self, key):
        if key not in self.stored:
            return
        inputs = [each for each in self.classes.outer if not each.is_computed and not each.is_lost]
        given = self.draw(self.rng.sample(inputs, min(len(inputs), self.rng.randint(1, 2))))
        arguments = dict(given)
        if self.classes.nested and self.rng.random() < 0.4:
            # An instance has passed its class already. It is new, or from a row, and then perhaps outdated.
            is_new = self.rng.random() < 0.5 or self.rules.is_exact  # An exact part may never have passed it.
            part = arguments["part"] = self.new_part() if is_new else self.rows.get(key).part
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
        calls = [self.put] * 3 + [self.get_and_put, self.update] * 4 + [self.deploy] * 2 + [self.put_many, self.delete]
        for _ in range(CALLS):
            call, key = self.rng.choice(calls), self.rng.choice(KEYS)
            self.log.append(f"{call.__name__}({key})")
            call(key)
            self.check(key)
        assert {row.id: self.classes.values_of(row) for row in self.rows.scan()} == self.stored
        assert len(self.rows_and_entries()) == len(self.stored) * (1 + len(self.indexed))

    def run_saga(self):
        """Data and a result pass a deploy between their steps, and a step edits a field without a hook."""
        saga = Saga(self.name, data_type=self.classes.row, attempts=1, **self.options)
        values_of, seen = self.classes.values_of, []

        @saga.step
        def edit(step):
            seen.append(values_of(step.data))
            self.classes.assign(step.data, "note", "edited")
            self.deploy(None)

        @saga.step
        def look(step):
            seen.append(values_of(step.data))

        row = self.new_row(1)
        given = values_of(row)
        self.log.append(f"saga: {given}")
        if self.expect(lambda: self.rules.put(given, None), lambda: saga.start(self.client, "1", row)):
            self.deploy(None)
            saga.resume(self.client)
            assert seen == [given, given | {"note": "edited"}]
        else:
            assert not list(saga.runs(self.client))


@pytest.mark.parametrize("values", [None, "exact"])
def test_programs_follow_the_three_rules(member, values):
    seen = Counter()
    wanted = ["invalid", "lost", "hashed twice", "duplicate"]
    wanted += ["update corrects a value", "a computed field follows", "update keeps an old difference"]
    wanted += ["exact keeps a difference"] if values else ["corrected", "put keeps an old difference"]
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
