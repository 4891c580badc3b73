"""`update` changes some fields of a row in one transaction."""

import asyncio
import warnings
from dataclasses import dataclass, field, replace
from datetime import date
from random import Random
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ostraka.client import AsyncClient, Collection, unique
from ostraka.errors import AlreadyExists, Conflict
from tests.client.typed_json.records import KINDS, record
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.client()


@dataclass(frozen=True)
class Ticket:
    id: int
    state: str = "open"
    mail: str | None = None
    due: date | None = None


class TicketStruct(msgspec.Struct, frozen=True, rename="upper"):
    id: int
    state: str = "open"
    mail: str | None = None
    due: date | None = None


class TicketModel(pydantic.BaseModel, frozen=True, validate_assignment=True):
    id: int
    state: str = pydantic.Field("open", serialization_alias="status")
    mail: str | None = None
    due: date | None = None


def tickets_of(client, row=Ticket, values="exact"):
    return client.collection("tickets", row, key="id", indexes=["state", unique("mail")], values=values)


@pytest.mark.parametrize("row", [Ticket, TicketStruct, TicketModel])
def test_it_changes_the_given_fields_and_their_entries(client, row):
    tickets = tickets_of(client, row)
    assert tickets.update(1, state="closed") is None and not list(client.scan(prefix=""))
    tickets.put(before := row(id=1, mail="a@example.com"))
    closed = row(id=1, state="closed", mail="a@example.com", due=date(2026, 3, 1))
    assert tickets.update("1", id=1, state="closed", due="2026-03-01") == tickets.get(1) == closed
    assert before.state == "open" and tickets.find(state="open") == [] and tickets.find(state="closed") == [closed]
    assert tickets.update(1, mail=None).mail is None and tickets.find(mail="a@example.com") == []

    revision = client.get_prefix("tickets/").revision
    assert tickets.update(1) == tickets.get(1) and tickets.update(2) is tickets.update(2, state="open") is None
    assert client.get_prefix("tickets/").revision == revision


@pytest.mark.parametrize("row", [Ticket, TicketStruct, TicketModel])
def test_a_refused_update_changes_nothing(client, row):
    tickets = tickets_of(client, row)
    tickets.put_many([first := row(id=1), row(id=2, mail="b@example.com")])
    revision = client.get_prefix("tickets/").revision
    with client.transaction() as t:
        for key, fields, error, text in (
            (1, {"status": "closed"}, ValueError, "has no field 'status', only id, state, mail, due"),
            (3, {"colour": "red"}, ValueError, "has no field 'colour'"),
            (1, {"id": 3}, ValueError, r"can't change the key \(id\)"),
            (1, {"id": 2}, ValueError, "can't change the key"),
            (1, {"id": None}, ValueError, "is no valid Ticket"),
            (1, {"due": "soon"}, ValueError, "is no valid Ticket"),
            (1, {"mail": "b@example.com"}, AlreadyExists, "the same mail$"),
            (first, {}, TypeError, "takes the key of a row, not the row: give its id"),
        ):
            for rows in (tickets, tickets.within(t)):
                with pytest.raises(error, match=text):
                    rows.update(key, state="closed", **fields)
    assert client.get_prefix("tickets/").revision == revision


def test_any_name_may_be_a_field_and_a_subclass_keeps_its_own_update(client):
    row = record("struct", shop=str, key=int, self=int, fields=int, update=int)
    rows = client.collection("rows", row, key=("shop", "key"), values="exact")
    rows.put(row(shop="a", key=1, self=0, fields=0, update=0))
    changed = row(shop="a", key=1, self=2, fields=3, update=4)
    assert rows.update(("a", 1), key=1, self=2, fields=3, update=4) == changed

    class Released(Collection):
        def update(self, row):
            self.put(row)

    Released(rows._wrapped, rows._thread).update(changed := row(shop="a", key=1, self=5, fields=5, update=5))
    assert rows.get(("a", 1)) == changed


def test_it_keeps_the_fields_of_a_newer_class(client):
    for kind in KINDS:
        old_item, new_item = record(kind, "Item", sku=int), record(kind, "Item", sku=int, count=(int, 0))
        old = record(kind, id=int, state=str, items=list[old_item])
        new = record(kind, id=int, state=str, items=list[new_item], agent=(str, ""))
        newer = client.collection(kind, new, key="id", indexes=[("agent", "state")], values="exact")
        newer.put(new(id=1, state="open", items=[new_item(sku=7, count=2)], agent="ann"))
        client.collection(kind, old, key="id", values="exact").update(1, state="closed")
        expected = new(id=1, state="closed", items=[new_item(sku=7, count=2)], agent="ann")
        assert newer.find(agent="ann", state="closed") == [expected]


def hashed(password):
    return password if password.startswith("hash(") else f"hash({password})"


@dataclass
class Account:
    id: int
    password: str
    name: str
    prices: list[int]
    total: int = 0

    def __post_init__(self):
        self.password = hashed(self.password)
        self.name = self.name.strip()
        self.total = sum(self.prices)


def test_the_class_gets_the_values_and_computed_fields_follow(client):
    accounts = client.collection("accounts", Account, key="id", indexes=["total"])
    accounts.put(Account(id=1, password="a", name="ann", prices=[1]))
    changed = accounts.update(1, name="Bob ", prices=[2, 3])
    assert [changed] == accounts.find(total=5) == [Account(id=1, password="a", name="Bob", prices=[2, 3])]
    assert accounts.update(1, **vars(changed) | {"name": " Bob", "prices": [7]}).total == 7
    with pytest.raises(ValueError, match="sets `total` itself"):
        accounts.update(1, total=9)
    assert accounts.update(1, password="b") == accounts.get(1) == Account(id=1, password="b", name="Bob", prices=[7])


def test_with_exact_computed_fields_follow_and_no_hook_changes_a_given_value(client):
    accounts = client.collection("accounts", Account, key="id", values="exact")
    accounts.put(Account(id=1, password="a", name="ann", prices=[1]))
    assert accounts.update(1, prices=[2, 3]).total == 5
    for name, value in (("total", 9), ("password", "b"), ("name", "Bob ")):
        with pytest.raises(ValueError, match=rf"would change the given value of `{name}`.*put\(\)"):
            accounts.update(1, **{name: value})
    assert accounts.update(1, password=hashed("b")) == Account(id=1, password="b", name="ann", prices=[2, 3])


def test_a_check_of_two_fields_sees_both_new_values(client):
    class Period(pydantic.BaseModel, validate_assignment=True):
        id: int
        first: date
        last: date

        @pydantic.model_validator(mode="after")
        def is_ordered(self):
            assert self.first <= self.last
            return self

    periods = client.collection("periods", Period, key="id", values="exact")
    periods.put(Period(id=1, first=date.min, last=date.min))
    for days in (
        {"first": date(2026, 3, 1), "last": date(2026, 3, 2)},
        {"first": "2026-04-01", "last": "2026-04-02"},
        {"last": "2026-02-02", "first": "2026-02-01"},
    ):
        assert periods.update(1, **days) == Period(id=1, **days)
    for days in ({"first": date.max}, {"first": "2026-05-02", "last": "2026-05-01"}):
        with pytest.raises(ValueError, match="is no valid Period"):
            periods.update(1, **days)


class Address(pydantic.BaseModel):
    city: str


@pytest.mark.parametrize("validates", [False, True])
@pytest.mark.parametrize("values", ["exact", None])
def test_the_values_of_a_form_are_converted_without_a_warning(client, caplog, values, validates):
    class Parcel(pydantic.BaseModel, validate_assignment=validates):
        id: int = pydantic.Field(frozen=True)
        due: date | None = None
        to: Address | None = None

    parcels = client.collection("parcels", Parcel, key="id", values=values)
    parcels.put(Parcel(id=1))
    form = {"id": 1, "due": "2026-03-01", "to": {"city": "Bonn"}}
    with warnings.catch_warnings(record=True, action="always") as caught:
        assert parcels.update(1, **form) == parcels.get(1) == Parcel(**form)
    assert not caught and "Parcel" not in caplog.text
    with pytest.raises(ValueError, match="can't change the key"):
        parcels.update(1, id=2)


def test_an_iterator_is_refused_since_it_can_be_read_only_once(client):
    row = record("model", id=int, tags=list[str])
    rows = client.collection("rows", row, key="id")
    rows.put(row(id=1, tags=["a"]))
    with pytest.raises(TypeError, match="tags is an iterator"):
        rows.update(1, tags=map(str.strip, ["b "]))
    assert rows.get(1).tags == ["a"]


def test_it_is_part_of_the_program_s_transaction(client):
    tickets = tickets_of(client)
    tickets.put(Ticket(1))
    with pytest.raises(Conflict), client.transaction() as t:
        assert tickets.within(t).update(1, state="closed") == Ticket(1, "closed")
        assert tickets.delete(1) == Ticket(1)
    with client.transaction() as t:
        rows = tickets.within(t)
        assert rows.update(1, state="closed") is None
        rows.insert(Ticket(1))
        rows.update(1, state="closed")
        assert rows.find(state="closed") == [Ticket(1, "closed")]
        rows.update(1, mail="a@example.com")
    assert list(tickets.scan()) == [Ticket(1, "closed", "a@example.com")]


def test_it_keeps_a_varying_default_that_its_transaction_has_read(client):
    @dataclass(frozen=True)
    class Newer(Ticket):
        token: UUID = field(default_factory=uuid4)

    tickets_of(client).put_many([Ticket(1), Ticket(2)])
    tickets = tickets_of(client, Newer)
    with client.transaction() as t:
        seen = tickets.within(t).get(1)
        tickets.within(t).update(1, state="closed")
    assert tickets.get(1) == replace(seen, state="closed")
    assert tickets.update(2, state="closed") == tickets.get(2)


@dataclass
class Shared:
    id: int
    a: int = 0
    b: int = 0
    c: int = 0


@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_concurrent_updates_lose_no_change_and_bring_back_no_row(cluster, keyspace):
    """Each caller counts up its own field in all rows, while another one deletes half of the rows."""
    if keyspace == "sharded":
        cluster.run("keyspace", "create", keyspace, "--sharded", "--split", "shared/@r")
    keys, doomed, rounds = range(4), (1, 3), 4
    rng = Random(1)
    written = {(key, name): 0 for key in keys for name in "abc"}

    def rows_of(client):
        return client.collection("shared", Shared, key="id", indexes=["a", ("b", "c")], values="exact")

    async def count_up(rows, name, key):
        for value in range(1, rounds + 1):
            await asyncio.sleep(rng.random() / 1000)
            if (row := await rows.update(key, **{name: value})) is None:
                return
            assert getattr(row, name) == value
            written[key, name] = value

    async def delete(rows, key):
        while not any(written[key, name] for name in "abc"):
            await asyncio.sleep(0.001)
        return await rows.delete(key)

    async def run():
        clients = [AsyncClient(cluster.endpoints, keyspace=keyspace) for _ in range(2)]
        async with clients[0], clients[1]:
            await rows_of(clients[0]).put_many(map(Shared, keys))
            calls = [delete(rows_of(clients[0]), key) for key in doomed]
            calls += [count_up(rows_of(rng.choice(clients)), name, key) for key, name in written]
            return (await asyncio.gather(*calls))[: len(doomed)]

    deleted = asyncio.run(run())
    assert deleted == [Shared(key, *(written[key, name] for name in "abc")) for key in doomed]
    assert all(row != Shared(row.id, rounds, rounds, rounds) for row in deleted), "the deletions came too late"
    client = cluster.client(keyspace=keyspace)
    rows = rows_of(client)
    left = [Shared(key, rounds, rounds, rounds) for key in keys if key not in doomed]
    assert list(rows.scan()) == rows.find(a=rounds) == rows.find(b=rounds, c=rounds) == left
    assert len(client.get_prefix("shared/@index/").kvs) == 2 * len(left)


def test_a_row_moves_to_another_key_as_the_error_advises(client):
    tickets = tickets_of(client)
    tickets.put(Ticket(1, mail="a@example.com"))
    with pytest.raises(ValueError, match="delete and insert the row in one transaction"):
        tickets.update(1, id=2)

    @client.transactional
    def move(t):
        tickets.within(t).insert(replace(tickets.within(t).delete(1), id=2))

    move()
    assert list(tickets.scan()) == tickets.find(mail="a@example.com") == [Ticket(2, mail="a@example.com")]
