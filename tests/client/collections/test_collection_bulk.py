"""`count` and `put_many`, and reads of an empty collection, in both kinds of keyspace."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.client.collections.bulk import BATCH_READS
from ostraka.client.commit_sessions import CommitSessions
from ostraka.errors import AlreadyExists, Conflict, OutcomeUnknown, PartlyStored, TooLarge, Unavailable
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]

BATCH = BATCH_READS // 2  # Each row has one unique value.


@dataclass
class Guest:
    id: int
    seat: int | None = None
    stay: timedelta = timedelta(0)
    note: str = ""


@dataclass
class OlderGuest:
    id: int
    note: str = ""

    def __post_init__(self):
        self.note = self.note.strip()


def guests_of(client, name="guests"):
    return client.collection(name, Guest, key="id", indexes=[unique("seat"), "stay"])


def seated(*numbers):
    return [Guest(number, number) for number in range(*numbers)]


def test_count_agrees_with_scan_and_fetches_no_rows(client):
    def counts(count):
        return [
            count(),
            count(start=3, end=11, reverse=True),
            count(start=9, end=2),
            count(prefix=5),
            count(index="seat", prefix=None),
            count(index="seat", end=8),
            count(index="stay"),
            count(index="stay", prefix=timedelta(2)),
            count(index="stay", start=timedelta(2), end=timedelta(11)),
        ]

    guests = guests_of(client)
    guests.put_many(Guest(n, n if n % 3 else None, timedelta(n % 12), "the row") for n in range(20))
    assert counts(guests.count) == [20, 8, 0, 1, 7, 5, 20, 2, 15]
    replies = []
    client._wrapped._calls.on_attempt = lambda *request: replies.append
    counts(guests.count)
    client._wrapped._calls.on_attempt = None
    assert replies and not any(b"the row" in reply.body for reply in replies)
    with client.transaction() as t:
        own = guests.within(t)
        own.delete(5)
        own.put_many(seated(18, 24))
        assert counts(own.count) == counts(lambda **selection: len(list(own.scan(**selection))))
        assert (own.count(), guests.count()) == (23, 20)


@pytest.mark.parametrize("before", [0, 2])
def test_a_new_row_conflicts_with_a_count(client, before):
    guests = guests_of(client)
    guests.put_many(seated(before))
    with pytest.raises(Conflict), client.transaction() as t:
        t.put("total", str(guests.within(t).count(index="seat")))
        guests.put(Guest(7, 7))


def test_reading_an_empty_collection_writes_nothing(client):
    with client.transaction() as t:
        for guests in (guests_of(client), guests_of(client).within(t)):
            assert guests.find(seat=1) == list(guests.scan(index="stay")) == guests.page(5, index="seat").items == []
            assert guests.count(index="seat") == guests.put_many([]) == 0
            assert guests.get(1) is guests.delete(1) is None
    assert not list(client.scan(prefix=""))


def test_it_stores_the_same_keys_as_a_loop_of_put(client):
    # Rows replace each other within a batch, and take the seats that others have left.
    rows = [Guest(n % 7, n % 8, timedelta(n % 3)) for n in range(BATCH + 5)]
    assert guests_of(client, "bulk").put_many(rows) == len(rows)
    with client.transaction() as t:
        for row in rows:
            guests_of(client, "loop").within(t).put(row)
    bulk, loop = ({pair.key[4:]: pair.value for pair in client.scan(prefix=name)} for name in ("bulk", "loop"))
    assert bulk == loop


def test_it_reads_one_batch_ahead_in_the_thread_of_its_caller(client):
    def rows():
        for row in seated(2 * BATCH + 1):
            if row.id % BATCH == 0:
                assert guests.count() == row.id
            yield row

    guests = guests_of(client)
    assert guests.put_many(rows()) == guests.count(index="seat") == 2 * BATCH + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "cause"),
    [
        (lambda: Guest(999, 0), AlreadyExists),
        (lambda: Guest(999, BATCH + 1), AlreadyExists),
        (lambda: Guest("x"), ValueError),
        (lambda: {"id": 999}, TypeError),
        (lambda: Guest(999, note="x" * 1_600_000), TooLarge),
        (lambda: 1 / 0, ZeroDivisionError),
    ],
)
def test_exactly_the_rows_before_an_error_are_stored(client, bad, cause):
    guests, good = guests_of(client), BATCH + 3
    with pytest.raises(PartlyStored, match=f"first {good} rows, and no others") as raised:
        guests.put_many(bad() if row.id == good else row for row in seated(200))
    assert isinstance(raised.value.__cause__, cause) and raised.value.stored == good
    assert list(guests.scan()) == list(guests.scan(index="seat")) == seated(good)


@pytest.mark.parametrize(("error", "uncertain"), [(OutcomeUnknown, 5), (Unavailable, 0)])
def test_only_a_commit_without_an_answer_is_uncertain(client, monkeypatch, error, uncertain):
    async def fail(*arguments):
        raise error("no answer")

    def rows():
        yield from seated(BATCH)
        patch.setattr(CommitSessions, "commit", fail)
        yield from seated(BATCH, BATCH + 5)

    with monkeypatch.context() as patch, pytest.raises(PartlyStored) as raised:
        guests_of(client).put_many(rows())
    assert (raised.value.stored, raised.value.uncertain) == (BATCH, uncertain)


def test_an_interrupt_keeps_its_class(client):
    def rows():
        yield from seated(BATCH)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt, match=f"first {BATCH} rows"):
        guests_of(client).put_many(rows())


def test_a_transaction_stores_all_rows_or_none(client):
    with pytest.raises(AlreadyExists), client.transaction() as t:
        guests_of(client).within(t).put_many([*seated(BATCH + 1), Guest(999, 0)])
    assert guests_of(client).count() == 0


def test_an_older_class_keeps_fields_and_a_reused_object_damages_no_row(client):
    def reused():
        row = OlderGuest(0)
        row.note = " "  # The class would change it, so the row is checked again in its transaction.
        for row.id in range(3):
            yield row

    guests_of(client).put_many(seated(3))
    older = client.collection("guests", OlderGuest, key="id")
    older.put_many(map(OlderGuest, range(3)))
    with pytest.raises(PartlyStored, match="would change `note`"):
        older.put_many(reused())
    assert client.collection("guests", OlderGuest, key="id", values="exact").put_many(reused()) == 3
    assert [row.note for row in older.scan()] == [" "] * 3
    older.put_many(map(OlderGuest, range(3)))
    assert list(guests_of(client).scan(index="seat")) == seated(3)


def test_concurrent_loads_keep_a_unique_index(client, keyspace):
    async def load():
        async with AsyncClient(client.endpoints, keyspace=keyspace) as other:
            guests = guests_of(other)
            loads = [guests.put_many([Guest(first + n, n) for n in range(20)]) for first in (0, 100)]
            assert {type(each) for each in await asyncio.gather(*loads, return_exceptions=True)} == {int, PartlyStored}
            assert await guests_of(other, "copy").put_many(guests.scan()) == 20

    asyncio.run(load())
