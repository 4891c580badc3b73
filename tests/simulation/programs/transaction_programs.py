"""Programs that use transactions and collections of the default keyspace in simulated clusters.

ostraka simulate --workload tests.simulation.programs.transaction_programs:Indexing --seeds 100
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from dataclasses import dataclass

from ostraka.client import unique
from ostraka.errors import AlreadyExists, NotExecuted

from .recipe_programs import Committing


class Paying(Committing):
    """Each snapshot has all money. A payment is counted once, and its error tells the truth."""

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.names = (b"paid/%d" % number for number in itertools.count())
        self.paid, self.refused = set(), set()

    async def program(self, client, number):
        while True:
            name = next(self.names)
            try:
                await client.transactional(self.pay)(name, self.rng.getrandbits(2))
            except NotExecuted:
                self.refused.add(name)
                raise
            self.paid.add(name)
            self.results += 1
            await asyncio.sleep(self.rng.random() / 20)

    async def pay(self, t, name, amount):
        await t.add(name, 1)
        if amount:  # Otherwise it reads nothing, so no conflict could prevent a second execution.
            money = {pair.key: int(pair.value) async for pair in t.scan(prefix="money/", page=3)}
            assert sum(money.values()) == 0, money
            await asyncio.sleep(0.01)
            for change in (amount, -amount):
                key = b"money/%d" % self.rng.getrandbits(2)
                money[key] = money.get(key, 0) + change
                await (t.put(key, str(money[key])) if money[key] else t.delete(key))

    def check(self):
        super().check()
        stored = self.pairs(b"paid/")
        assert {pair.value for pair in stored.values()} <= {b"1"}, "a payment was executed twice"
        assert self.paid <= stored.keys() and not self.refused & stored.keys()
        assert sum(int(pair.value) for pair in self.pairs(b"money/").values()) == 0


@dataclass
class User:
    id: int
    city: str
    email: str


class Indexing(Committing):
    """Program 1 builds and drops an index, which the others don't know. Each state in the log is checked."""

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.state = {}

    async def program(self, client, number):
        declared = [unique("email"), "city"] if number == 1 else [unique("email")]
        users, bits = client.collection("users", User, key="id", indexes=declared), self.rng.getrandbits
        for _ in range(4):
            with contextlib.suppress(AlreadyExists):
                await (users.put(User(bits(3), str(bits(1)), str(bits(3)))) if bits(2) else users.delete(bits(3)))
            await asyncio.sleep(self.rng.random() / 20)
        if number == 1:
            async with client.transaction() as t:
                found = await users.within(t).find(city="0")
                assert found == [user async for user in users.within(t).scan() if user.city == "0"]
            await users.drop_index("city")

    def applied(self, outcome):
        for change in outcome.changes:
            self.state[change.key.decode()] = change.new and change.new.value.decode()
        for state in check_indexes("users", self.state):
            self.world.counts[f"an index that is {state}"] += 1
        self.results += bool(outcome.changes)


class Inserting(Indexing):
    """The other programs use `insert` and `delete_many`. An insert adds its row once, and its error tells the truth."""

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.numbers = itertools.count(100)
        self.added, self.refused = set(), set()

    async def program(self, client, number):
        if number == 1:
            return await super().program(client, number)
        users, bits = client.collection("users", User, key="id", indexes=[unique("email")]), self.rng.getrandbits
        while True:
            user = User(next(self.numbers), str(bits(1)), f"new{bits(5):02}")
            try:
                await users.insert(user)
            except AlreadyExists:
                self.refused.add(user.id)
                deleted = await users.delete_many(index="email", start=user.email)
                self.world.counts["a deleted row"] += deleted
            except NotExecuted:
                self.refused.add(user.id)
                raise
            await asyncio.sleep(self.rng.random() / 20)

    def applied(self, outcome):
        super().applied(outcome)
        for change in outcome.changes:
            if change.new and change.key.startswith(b"users/@row/") and b"new" in change.new.value:
                number = json.loads(change.new.value)["id"]
                assert number not in self.added, f"the row {number} was added twice"
                self.added.add(number)

    def check(self):
        assert not self.added & self.refused, f"refused rows were added: {self.added & self.refused}"
        return super().check()


class Updating(Indexing):
    """The other programs put, update and delete a few rows. Each write happens once, and its error tells the truth."""

    def __init__(self, world, rng):
        super().__init__(world, rng)
        self.numbers = itertools.count()
        self.written, self.confirmed, self.refused = set(), set(), set()

    async def program(self, client, number):
        if number == 1:
            return await super().program(client, number)
        users, bits = client.collection("users", User, key="id", indexes=[unique("email")]), self.rng.getrandbits
        while True:
            key, city = bits(3), f"{'update' if bits(1) else 'put'}-{next(self.numbers)}"
            try:
                if not bits(3):
                    await users.delete(key)
                elif city.startswith("put"):
                    await users.put(User(key, city, f"new{bits(4)}"))
                    self.confirmed.add(city)
                elif await users.update(key, city=city):
                    self.confirmed.add(city)
                else:
                    self.refused.add(city)
            except AlreadyExists:
                self.refused.add(city)
            except NotExecuted:
                self.refused.add(city)
                raise
            await asyncio.sleep(self.rng.random() / 20)

    def applied(self, outcome):
        for change in outcome.changes:
            if change.new and change.key.startswith(b"users/@row/"):
                self._check_write(json.loads(change.new.value), self.state.get(change.key.decode()))
        super().applied(outcome)

    def _check_write(self, row, before):
        if row["city"].startswith(("put", "update")):
            assert row["city"] not in self.written, f"{row['city']} was executed twice"
            self.written.add(row["city"])
        if row["city"].startswith("update"):
            assert before and json.loads(before)["email"] == row["email"], f"{row['city']} has undone another write"
            self.world.counts["an update"] += 1

    def check(self):
        assert self.confirmed <= self.written and not self.refused & self.written
        return super().check()


def check_indexes(collection, pairs):
    """Assert that the users among these pairs agree with their indexes. Returns the state of each index."""

    def below(part):
        prefix = f"{collection}/{part}"
        return {key.removeprefix(prefix): value for key, value in pairs.items() if value and key.startswith(prefix)}

    rows = {key: json.loads(value) for key, value in below("@row/").items()}
    assert len({row["email"] for row in rows.values()}) == len(rows), f"an email is not unique: {rows}"
    schema = json.loads(pairs.get(f"{collection}/@schema", "{}")).get("indexes", {})
    states = []
    for name, expected in (
        ("email:unique", {f"s:{row['email']}#": key for key, row in rows.items()}),
        ("city", {f"s:{row['city']}#{key}": key for key, row in rows.items()}),
    ):
        entries, state = below(f"@index/{name}/"), schema.get(name, {}).get("state")
        holds = {None: not entries, "building": entries.items() <= expected.items(), "ready": entries == expected}
        assert holds.get(state, True), f"the index {name} is {state}, with {entries} for {rows}"
        states.append(state)
    return states
