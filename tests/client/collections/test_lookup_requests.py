"""A lookup takes one request if the server maps its range. Otherwise it has the same result, with more requests."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from ostraka.api.mapped_ranges import MAX_MAPPING_BYTES
from ostraka.client import AsyncClient, Client
from ostraka.client.collections import lookup
from ostraka.errors import Conflict, Refused
from ostraka.server.services.kv import mapping, ranges
from tests.costs.one_member import simulate

pytestmark = pytest.mark.medium


@dataclass
class Booking:
    seat: int
    guest: str
    note: str = ""


ROWS = [Booking(seat, "ann") for seat in range(10)]


def bookings_of(client, name="bookings"):
    return client.collection(name, Booking, key="seat", indexes=["guest"], values="exact")


def run(scenario, name="bookings"):
    """Run a scenario with a simulated member, and a collection that has `ROWS` and has checked their forms."""

    async def program():
        async with AsyncClient("n1:2379") as client:
            bookings = bookings_of(client, name)
            await bookings.put_many(ROWS)
            await bookings.find(guest="ann")
            await scenario(client, bookings)

    simulate(program())


async def with_requests(client, call):
    """The result of a call, and the methods of its requests."""
    methods = []

    def on_attempt(endpoint, path, request, metadata):
        methods.append(path.rpartition("/")[2])
        return lambda outcome: None

    client._calls.on_attempt = on_attempt
    return await call, methods


def test_a_lookup_takes_one_request():
    @run
    async def _(client, bookings):
        assert await with_requests(client, bookings.find(guest="ann")) == (ROWS, ["Range"])
        assert await with_requests(client, bookings.find(guest="bob")) == ([], ["Range"])
        page, methods = await with_requests(client, bookings.page(3, index="guest", reverse=True))
        assert (page.items, methods) == (ROWS[:-4:-1], ["Range"])
        page, methods = await with_requests(client, bookings.page(3, cursor=page.cursor, index="guest", reverse=True))
        assert (page.items, methods) == (ROWS[-4:-7:-1], ["Range"])


@pytest.mark.parametrize(
    ("module", "name", "value"),
    [
        pytest.param(ranges, "MAPPING", "unknown", id="an older server"),
        pytest.param(mapping, "MAX_MAPPED_KEYS", 4, id="too many rows"),
        pytest.param(mapping, "MAX_MAPPED_BYTES", 400, id="too large rows"),
    ],
)
def test_a_second_request_reads_the_rows_that_the_reply_lacks(monkeypatch, module, name, value):
    monkeypatch.setattr(module, name, value)

    @run
    async def _(client, bookings):
        assert await with_requests(client, bookings.find(guest="ann")) == (ROWS, ["Range", "Txn"])


def test_a_long_name_is_not_sent_as_metadata():
    async def scenario(client, bookings):
        assert await with_requests(client, bookings.find(guest="ann")) == (ROWS, ["Range", "Txn"])

    run(scenario, name="n" * MAX_MAPPING_BYTES)


def test_later_pages_show_the_revision_of_the_mapped_one(monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 3)

    @run
    async def _(client, bookings):
        scan = bookings.scan(index="guest", prefix="ann")
        first = await anext(scan)
        await bookings.put_many(Booking(seat, "ann", "changed") for seat in range(12))
        await bookings.delete(7)
        assert [first, *[row async for row in scan]] == ROWS


def test_each_page_of_a_scan_takes_one_request_also_after_other_writes(monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 4)

    @run
    async def _(client, bookings):
        async def rest():
            return [row async for row in scan]

        scan = bookings.scan(index="guest")
        await anext(scan)
        await bookings.insert(Booking(10, "ann"))
        assert await with_requests(client, rest()) == (ROWS[1:], ["Range", "Range"])


def test_a_hook_runs_once_for_a_row_and_not_far_ahead_of_the_program():
    seats = []

    @dataclass
    class Hooked(Booking):
        def __post_init__(self):
            seats.append(self.seat)

    @run
    async def _(client, bookings):
        scan = client.collection("bookings", Hooked, key="seat").scan()
        assert [(await anext(scan)).seat for _ in range(2)] == seats == [0, 1]
        assert [0, 1, *[row.seat async for row in scan]] == seats == list(range(10))


def test_a_scan_gives_all_rows_before_one_that_does_not_fit():
    @run
    async def _(client, bookings):
        await client.put((await client.get_prefix("bookings/@row/")).kvs[6].key, '{"seat":"x"}')
        scan = bookings.scan()
        assert [await anext(scan) for _ in range(6)] == ROWS[:6]
        with pytest.raises(ValueError, match="no valid Booking"):
            await anext(scan)


def test_a_row_that_was_deleted_without_its_entry_is_noticed():
    @run
    async def _(client, bookings):
        await client.delete((await client.get_prefix("bookings/@row/")).kvs[3].key)
        with pytest.raises(Refused, match="deleted without its index"):
            await bookings.find(guest="ann")


def test_a_transaction_conflicts_with_a_change_of_a_found_row():
    @run
    async def _(client, bookings):
        with pytest.raises(Conflict):
            async with client.transaction() as t:
                assert await bookings.within(t).find(guest="ann") == ROWS
                await bookings.put(Booking(3, "ann", "changed"))
                await t.put("other", "")


def test_real_servers_give_the_same_rows(endpoint):
    """One of them is etcd, which has no transactions for the writes of a collection."""
    pairs = []

    @run
    async def _(client, bookings):
        pairs.extend((await client.get_prefix("bookings/")).kvs)

    with Client(endpoint) as client:
        for pair in pairs:
            client.put(pair.key, pair.value)
        assert bookings_of(client).find(guest="ann") == ROWS
