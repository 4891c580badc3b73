"""A collection answers random calls as a table of SQLite does, while deploys change its class and its indexes.

Two programs run at a time, as in a rolling deploy. Each has only its own columns in the table.
"""

import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import pytest

from ostraka.client import unique
from ostraka.errors import AlreadyExists
from tests.client.collections.counting import counted_requests
from tests.client.typed_json.records import KINDS, record
from tests.seeds import share
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.slow

CALLS = 60  # For each deploy.
MAX_FIND_REQUESTS = 2  # For a repeated lookup: its rows, and the search for rows that lack a default.
VALUES = {
    "id": range(-2, 14),
    "agent": ["", "ann", "ann #2", "bob"],
    "state": [None, "closed", "open"],
    "note": ["", "é", "urgent"],
    "rank": [-10, 0, 2, 10],
    "mail": [None, "a@example.com", "b@example.com", "c@example.com"],
}


class Program:
    """One version of the class, with its collection."""

    def __init__(self, client, rng, indexes, unique_names=(), **fields):
        self.row = record(rng.choice(KINDS), id=int, agent=str, state=str | None, **fields)
        self.names = ["id", "agent", "state", *fields]
        self.orders = [("id",), *indexes, *((name,) for name in unique_names)]
        declared = [*indexes, *map(unique, unique_names)]
        self.rows = client.collection("tickets", self.row, key="id", indexes=declared, values="exact")


class Trial:
    """Each call runs on the collection and on the table, and compares the results."""

    def __init__(self, client, table, rng):
        self.client = client
        self.table = table
        self.rng = rng
        self.defaults = {}  # The values of the columns that an insert does not give.
        self.unsorted = None  # An index that has rows under null, until they are read.
        self.seen = Counter()

    def draw(self, names):
        return {name: self.rng.choice(VALUES[name]) for name in names}

    def rows_where(self, program, condition, values, order="id"):
        query = f"SELECT {', '.join(program.names)} FROM tickets WHERE {condition} ORDER BY {order}"
        return [program.row(**dict(zip(program.names, row, strict=True))) for row in self.table.execute(query, values)]

    def row(self, program, key):
        return next(iter(self.rows_where(program, "id = ?", [key])), None)

    def write(self, call, statement, values):
        """Returns the call's result in a list, which is empty if both have refused it."""
        try:
            self.table.execute(statement, values)
        except sqlite3.IntegrityError:
            with pytest.raises(AlreadyExists):
                call()
            self.seen["refusal"] += 1
            return []
        return [call()]

    def insert(self, program, key, replaces=False):
        given = self.draw(program.names) | {"id": key}
        values = self.defaults | given
        statement = f"INSERT INTO tickets ({', '.join(values)}) VALUES ({', '.join(f':{name}' for name in values)})"
        if replaces:
            statement += f" ON CONFLICT (id) DO UPDATE SET {', '.join(f'{name} = :{name}' for name in given)}"
        method = program.rows.put if replaces else program.rows.insert
        self.write(lambda: method(program.row(**given)), statement, values)

    def put(self, program, key):
        self.insert(program, key, replaces=True)

    def update(self, program, key):
        fields = self.draw(self.rng.sample(program.names[1:], self.rng.randint(1, 2)))
        statement = f"UPDATE tickets SET {', '.join(f'{name} = ?' for name in fields)} WHERE id = ?"
        for result in self.write(lambda: program.rows.update(key, **fields), statement, [*fields.values(), key]):
            assert result == self.row(program, key)
            self.seen["update" if result else "update without a row"] += 1

    def get(self, program, key):
        assert program.rows.get(key) == self.row(program, key)

    def delete(self, program, key):
        assert program.rows.delete(key) == self.row(program, key)
        self.table.execute("DELETE FROM tickets WHERE id = ?", [key])

    def assert_same(self, rows, expected, index):
        if index == self.unsorted:
            rows, expected = (sorted(each, key=lambda row: row.id) for each in (rows, expected))
        assert rows == expected
        self.seen["selected row"] += len(rows)

    def find(self, program, _):
        index = self.rng.choice(program.orders)
        if any(other != index and other[0] == index[0] for other in program.orders):
            names = index  # Its first field alone could use either index.
        else:
            names = index[: self.rng.randint(1, len(index))]
        values = self.draw(self.rng.sample(names, len(names)))
        condition = " AND ".join(f"{name} IS :{name}" for name in values)
        expected = self.rows_where(program, condition, values, ", ".join([*index, "id"]))
        self.assert_same(program.rows.find(**values), expected, index)
        self.repeat_find(program, values, expected, index)

    def repeat_find(self, program, values, expected, index):
        with counted_requests(self.client) as requests:
            self.assert_same(program.rows.find(**values), expected, index)
        assert len(requests) <= MAX_FIND_REQUESTS, values

    def selection(self, index):
        """Random bounds as the arguments of a call, and as SQL with its values."""
        selection, conditions, parameters = {"index": index}, ["1"], []
        fixed = ()
        if len(index) > 1 and self.rng.random() < 0.5:
            selection["prefix"] = fixed = (self.rng.choice(VALUES[index[0]]),)
            conditions.append(f"{index[0]} IS ?")
            parameters += fixed
        for name, operator in (("start", ">="), ("end", "<")):
            if self.rng.random() < 0.6:
                rest = index[len(fixed) :]
                bound = [*fixed, *(self.rng.choice([one for one in VALUES[each] if one is not None]) for each in rest)]
                selection[name] = tuple(bound)
                conditions.append(f"({', '.join(index)}) {operator} ({', '.join('?' * len(index))})")
                parameters += bound
        return selection, " AND ".join(conditions), parameters

    def select(self, program, _):
        index = self.rng.choice(program.orders)
        selection, condition, parameters = self.selection(index)
        selection["reverse"] = self.rng.random() < 0.5
        order = ", ".join(name + " DESC" * selection["reverse"] for name in (*index, "id"))
        expected = self.rows_where(program, condition, parameters, order)
        assert program.rows.count(**selection) == len(expected), selection
        if index == self.unsorted or self.rng.random() < 0.5:
            rows = list(program.rows.scan(**selection))
        else:
            pages = [program.rows.page(3, **selection)]
            while pages[-1].cursor:
                pages.append(program.rows.page(3, cursor=pages[-1].cursor, **selection))
            rows = [row for page in pages for row in page.items]
        self.assert_same(rows, expected, index)

    def delete_many(self, program, _):
        selection, condition, parameters = self.selection(self.rng.choice(program.orders))
        if {"start", "end"} <= selection.keys():
            deleted = self.table.execute(f"DELETE FROM tickets WHERE {condition}", parameters).rowcount
            assert program.rows.delete_many(**selection) == deleted, selection

    def run(self, *programs):
        writes = [self.insert, self.put, self.put, self.update, self.update, self.update, self.delete, self.delete_many]
        for _ in range(CALLS):
            call = self.rng.choice([*writes, self.get, self.find, self.select, self.select])
            call(self.rng.choice(programs), self.rng.choice(VALUES["id"]))

    def deploy(self, *indexes, **fields):
        program = Program(self.client, self.rng, indexes, ["mail"] if "mail" in fields else [], **fields)
        program.rows.build_indexes()
        return program


@pytest.mark.parametrize("seed", range(share(9)))
def test_each_call_has_the_result_of_sqlite(tmp_path, seed):
    with virtual_cluster(tmp_path, seed=seed) as cluster, closing(sqlite3.connect(":memory:")) as table:
        cluster.found(1)
        rng = Random(seed)
        trial = Trial(cluster.client(), table, rng)
        table.execute("CREATE TABLE tickets (id INTEGER PRIMARY KEY, agent, state, note, rank, mail UNIQUE)")
        by_state, by_rank = ("agent", "state"), ("agent", "rank")

        first = trial.deploy(by_state, note=(str, ""))
        for key in VALUES["id"]:
            trial.put(first, key)
        trial.run(first)

        # A new indexed field, which gets its default only with the next deploy.
        second = trial.deploy(by_state, by_rank, note=(str, ""), rank=int)
        for key in rng.sample(VALUES["id"], 3):
            trial.put(second, key)
        trial.defaults = {"rank": (default := rng.choice(VALUES["rank"]))}
        table.execute("UPDATE tickets SET rank = ? WHERE rank IS NULL", [default])
        third = trial.deploy(by_state, by_rank, note=(str, ""), rank=(int, default))
        trial.unsorted = by_rank
        for agent in VALUES["agent"]:  # Before any other read has stored the default.
            expected = trial.rows_where(third, "agent = ? AND rank < 5", [agent])
            assert third.rows.count(index=by_rank, prefix=agent, end=(agent, 5)) == len(expected)
        trial.run(first, third)

        # A class that allows None stores rows that no lookup can give the default.
        optional = trial.deploy(by_state, by_rank, note=(str, ""), rank=int | None)
        for key in range(20, 25):
            optional.rows.put(optional.row(id=key, agent=VALUES["agent"][key % 2], state=None, rank=None))
        for agent in VALUES["agent"]:
            values = {"agent": agent, "rank": default}
            expected = trial.rows_where(third, "agent = :agent AND rank = :rank", values)
            trial.assert_same(third.rows.find(**values), expected, by_rank)
            trial.repeat_find(third, values, expected, by_rank)
        assert optional.rows.delete_many(index="id", start=20) == 5
        third.rows.rewrite("ranks")
        trial.unsorted = None

        # One field goes, and a unique one comes.
        trial.defaults["note"] = ""
        fourth = trial.deploy(by_rank, ("rank",), rank=(int, default), mail=(str | None, None))
        trial.run(first, third, fourth)
        fourth.rows.drop_index(by_state)
        fourth.rows.rewrite("notes", remove=["note"])
        trial.run(fourth)

        left = trial.rows_where(fourth, "1", [])
        assert list(fourth.rows.scan()) == left
        assert len(trial.client.get_prefix("tickets/@index/").kvs) == 3 * len(left)
        assert all(trial.seen[what] for what in ("update", "update without a row", "refusal", "selected row"))
