"""`delete_many` in both kinds of keyspace."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.client.collections import bulk
from ostraka.client.commit_sessions import CommitSessions
from ostraka.errors import Conflict, OutcomeUnknown, PartlyDeleted, TooLarge, Unavailable
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]

BATCH = 4
ROWS = 12
BY_USER = {"index": ("user", "time")}


@dataclass
class Visit:
    id: int
    user: int | None = 7
    time: int | None = 0
    stay: timedelta = timedelta(0)
    day: date = date(2026, 1, 1)


def visits_of(client):
    indexes = [("user", "time"), unique("time"), "stay", "day"]
    return client.collection("orders", Visit, key="id", indexes=indexes, values="exact")


def all_visits():
    return [Visit(n, (7, 7, None)[n % 3], 10 * n if n != 1 else None, timedelta(n)) for n in range(ROWS)]


@pytest.fixture
def visits(client, monkeypatch):
    visits = visits_of(client)
    visits.put_many(all_visits())
    monkeypatch.setattr(bulk, "BATCH_READS", BATCH)
    return visits


@pytest.fixture
def before_commit(monkeypatch):
    """Awaits a function once, before the commit with this number is sent."""

    def install(number, function):
        commit, sent = CommitSessions.commit, []

        async def counting(sessions, request):
            sent.append(request)
            if len(sent) == number:
                await function()
            return await commit(sessions, request)

        monkeypatch.setattr(CommitSessions, "commit", counting)

    return install


def ids(visits):
    return [visit.id for visit in visits.scan()]


def test_it_deletes_the_rows_of_a_scan_and_their_entries(client, visits):
    for selection in (
        {"index": "id", "prefix": 3},
        {"index": "id", "start": 2, "end": 11, "reverse": True},
        {"index": "time", "end": 95},
        {"index": "user", "prefix": None},
        {**BY_USER, "prefix": 7, "start": (7, 35)},
        {"index": "stay", "start": timedelta(2), "end": timedelta(11)},
        {"index": "day", "end": datetime(2026, 1, 1, 12)},
    ):
        visits.put_many(all_visits())
        selected = list(visits.scan(**selection))
        assert visits.delete_many(**selection) == len(selected) > 0
        assert list(visits.scan()) == [visit for visit in all_visits() if visit not in selected]
        assert len(client.get_prefix("orders/@index/").kvs) == 4 * (ROWS - len(selected))
        assert visits.delete_many(**selection) == 0


def test_it_writes_nothing_to_an_empty_collection(client):
    assert visits_of(client).delete_many(index="time", end=5) == visits_of(client).delete_many(index="id", end=5) == 0
    assert not list(client.scan(prefix=""))


def test_a_selection_that_looks_like_a_slip_is_refused(visits, caplog):
    for selection, reason in (
        ({}, "needs a prefix, a start or an end"),
        ({"index": "time", "reverse": True}, "needs a prefix"),
        ({"prefix": ()}, "needs a prefix"),
        ({"index": "time", "end": None}, "end=None can't be compared"),
        ({"index": "time", "start": 0, "end": None}, "end=None can't be compared"),
        ({**BY_USER, "prefix": 7, "end": None}, "or omit end"),
        ({**BY_USER, "prefix": 7, "start": (7, None)}, "without None"),
        ({"start": (), "end": 5}, "or omit start"),
        ({"index": "day", "end": timedelta(30)}, r"can't be compared with \(day\)"),
        ({"index": "day", "start": 1_800_000_000}, "values of their declared types"),
        ({**BY_USER, "prefix": 7, "end": 50}, r"write end=\(7, 50\)"),
        ({**BY_USER, "prefix": 7, "start": 7}, "selects all rows of prefix=7"),
    ):
        with pytest.raises(ValueError, match=f"nothing was deleted.*{reason}"):
            visits.delete_many(**selection)
    with pytest.raises(TypeError, match="not by user"):
        visits.delete_many(user=7, end=5)
    assert visits.count() == ROWS and not caplog.messages


def test_a_bound_with_a_zone_is_refused_for_rows_without_one(client):
    @dataclass
    class Login:
        id: int
        time: datetime

    logins = client.collection("orders", Login, key="id", indexes=["time"])
    logins.put_many(Login(day, datetime(2026, 1, day)) for day in (1, 2))
    with pytest.raises(ValueError, match="time zone"):
        logins.delete_many(index="time", end="2025-01-01T00:00:00Z")
    assert logins.delete_many(index="time", end=datetime(2026, 1, 2)) == 1


def test_rows_that_change_meanwhile_are_deleted_only_if_they_are_still_selected(visits, before_commit):
    async def change():
        rows = visits._wrapped
        await rows.put(Visit(6, time=1000))  # It is in the batch that is being committed.
        await rows.put(Visit(10, time=1001))
        await rows.put(Visit(11, time=1))  # It moves to the part that is done.
        await rows.delete(9)

    before_commit(2, change)
    assert visits.delete_many(index="time", end=500) == ROWS - 4
    assert ids(visits) == [1, 6, 10]


def test_it_continues_after_a_compaction(client, visits, before_commit):
    async def compact():
        await client._wrapped.compact((await client._wrapped.put("other", "")).revision)

    before_commit(1, compact)
    assert visits.delete_many(index="id", start=0) == ROWS


def test_rows_need_not_fit_the_class(client, visits):
    last, before_last = (pair.key for pair in client.get_prefix("orders/@row/").kvs[:-3:-1])
    client.put(before_last, client.get(before_last).value.replace(b"2026-01-01", b"no date"))
    client.put(last, "no JSON")
    assert visits.delete_many(index="time", start=100) == 1  # The last row no longer has a time.
    assert visits.delete_many(index="id", start=10) == 1
    assert ids(visits) == list(range(10))


def test_a_row_without_the_field_counts_with_the_value_that_readers_get(client, before_commit):
    @dataclass
    class Older:
        id: int

    @dataclass
    class Newer:
        id: int
        owner: str | None = field(default_factory=lambda: "somebody")

    async def replace_by_older():
        await older._wrapped.delete(1)
        await older._wrapped.insert(Older(1))

    older = client.collection("orders", Older, key="id")
    newer = client.collection("orders", Newer, key="id", indexes=["owner"])
    newer.put_many([Newer(1, None), Newer(2, None)])
    older.insert(Older(3))
    assert newer.count(index="owner", prefix=None) == 2
    before_commit(1, replace_by_older)
    assert newer.delete_many(index="owner", prefix=None) == 1
    assert list(newer.scan()) == [Newer(1), Newer(3)]


def test_it_removes_the_entry_of_a_row_that_a_plain_delete_has_removed(client, visits, caplog):
    client.delete(client.get_prefix("orders/@row/").kvs[0].key)
    assert visits.delete_many(index="time", end=25) == 1
    assert list(visits.scan(index="time", end=25)) == []
    [warning] = caplog.messages
    assert "drop_index()" in warning


def test_it_keeps_an_entry_that_another_row_has_taken_meanwhile(visits, before_commit, caplog):
    async def replace():
        await visits._wrapped.delete(9)
        await visits._wrapped.insert(Visit(99, time=90))

    before_commit(1, replace)
    assert visits.delete_many(index="time", end=95) == 8
    assert visits.find(time=90) == [Visit(99, time=90)] and not caplog.messages


@pytest.mark.parametrize(("error", "uncertain"), [(OutcomeUnknown, BATCH), (Unavailable, 0)])
def test_an_error_tells_how_far_it_came(visits, before_commit, error, uncertain):
    async def fail():
        raise error("no answer")

    before_commit(2, fail)
    with pytest.raises(PartlyDeleted, match=f"has deleted {BATCH} rows") as raised:
        visits.delete_many(index="id", start=0, reverse=True)
    assert (raised.value.deleted, raised.value.uncertain, type(raised.value.__cause__)) == (BATCH, uncertain, error)
    assert ids(visits) == list(range(ROWS - BATCH))


async def test_a_cancellation_keeps_its_class(visits, before_commit, endpoint, keyspace):
    async def cancel():
        raise asyncio.CancelledError

    before_commit(2, cancel)
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        with pytest.raises(asyncio.CancelledError, match=f"{BATCH} rows, and perhaps up to {BATCH} others"):
            await visits_of(other).delete_many(index="id", start=0)
        assert await visits_of(other).delete_many(index="id", start=0) == ROWS - BATCH


def test_a_batch_that_is_too_large_is_halved(visits, before_commit):
    async def refuse():
        raise TooLarge("the request is too large")

    before_commit(2, refuse)
    assert visits.delete_many(index="id", start=0) == ROWS and visits.count(index="time") == 0


def test_a_transaction_deletes_all_rows_or_none(client, visits):
    with pytest.raises(Conflict), client.transaction() as t:
        assert visits.within(t).delete_many(index="time", end=95) == 9
        visits.insert(Visit(99, time=5))
    assert visits.count() == ROWS + 1
    with client.transaction() as t:
        visits.within(t).insert(Visit(100, time=6))
        visits.within(t).put(Visit(0, time=1000))
        assert visits.within(t).delete_many(index="time", end=95) == 10
    assert ids(visits) == [0, 1, 10, 11]
