"""`where`: its meaning with and without indexes, its plans, its costs and its errors."""

from __future__ import annotations

import gc
import threading
import tracemalloc
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Any
from unittest import mock

import pytest

from ostraka.client import AsyncClient, after, at_least, at_most, before, between, one_of, unique
from ostraka.client.collections import lookup, scanning, sorting
from ostraka.client.collections.indexes import Indexes
from ostraka.client.collections.scanning import Scanner
from ostraka.errors import Conflict, PartlyDeleted, Refused
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace
from tests.client.collections.counting import counted_requests

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]
in_one_keyspace = pytest.mark.parametrize("keyspace", ["default"], indirect=True)

MARCH = datetime(2026, 3, 1, tzinfo=UTC)


@dataclass
class Order:
    id: int
    state: str
    at: datetime
    total: int | None
    tags: list[str]
    term: timedelta
    note: Any = None


def order(n):
    state, total = ("new", "paid", "sent")[n % 3], None if n == 4 else n * 7 % 5
    tags, note = ["a", "b", "c"][n % 2 : n % 4], (1, "1", None, 2.5)[n % 4]
    return Order(n, state, MARCH + timedelta(days=n * 5 % 7), total, tags, timedelta(hours=n * 11 % 30), note)


ROWS = [order(n) for n in range(12)]
INDEXES = [("state", "at"), "total", "tags", ("state", "term"), "term", "note"]


def orders_of(client, indexes=INDEXES, name="orders"):
    orders = client.collection(name, Order, key="id", indexes=indexes)
    orders.put_many(ROWS)
    return orders


@pytest.fixture(params=[[], INDEXES], ids=["filtered", "indexed"])
def orders(request, client):
    return orders_of(client, request.param)


def ids(rows):
    return [row.id for row in rows]


def paged(selection, limit):
    page = selection.page(limit)
    rows = page.items
    while page.cursor:
        page = selection.page(limit, page.cursor)
        assert page.items
        rows += page.items
    return rows


DAY = timedelta(days=1)
CASES = [
    (lambda o: o.where(), lambda r: True),
    (lambda o: o.where(state="paid"), lambda r: r.state == "paid"),
    (lambda o: o.where(total=None), lambda r: r.total is None),
    (lambda o: o.where(total=before(3)), lambda r: r.total in (0, 1, 2)),
    (lambda o: o.where(total=at_most(2.5)).where(total=after(0)), lambda r: r.total in (1, 2)),
    (lambda o: o.where(total=one_of([None, 1, 3])).where(total=at_least(2)), lambda r: r.total == 3),
    (lambda o: o.where(total=between(3, 1)), lambda r: False),
    (lambda o: o.where(id=one_of([])), lambda r: False),
    (lambda o: o.where(id=one_of([9, 2, 77, "2"])), lambda r: r.id in (2, 9)),
    (lambda o: o.where(note=at_least(0)), lambda r: r.note in (1, 2.5)),
    (lambda o: o.where(tags="b").where(tags="a"), lambda r: {"a", "b"} <= {*r.tags}),
    (lambda o: o.where(tags=one_of(["a", "b", "c"])), lambda r: bool(r.tags)),
    (lambda o: o.where({"tags": after("a")}, lambda r: r.id > 2), lambda r: r.id > 2 and bool({"b", "c"} & {*r.tags})),
    (lambda o: o.where(term=between(DAY / 3, DAY)), lambda r: DAY / 3 <= r.term <= DAY),
    (lambda o: o.where(state=one_of(["new", "sent"]), term=before(DAY)), lambda r: r.state != "paid" and r.term < DAY),
    (lambda o: o.where(state="new", at=at_most(MARCH + DAY * 2)), lambda r: r.state == "new" and r.at.day <= 3),
]


@pytest.mark.slow
def test_each_use_agrees_with_a_comprehension(orders):
    for number, (select, holds) in enumerate(CASES):
        selection, expected = select(orders), [row for row in ROWS if holds(row)]
        rows = list(selection)
        assert sorted(ids(rows)) == ids(expected), number
        assert (selection.count(), selection.first()) == (len(rows), next(iter(rows), None)), number
        assert paged(selection, 4) == rows, number
        name, reverse = ("at", "term", "state")[number % 3], number % 2 == 1
        expected.sort(key=lambda row: (getattr(row, name), row.id), reverse=reverse)
        ordered = selection.order_by(name, reverse=reverse)
        assert list(ordered) == paged(ordered, 5) == expected, number
        assert ordered.page(2, offset=3).items == expected[3:5], number


@in_one_keyspace
def test_a_deletion_agrees_with_a_comprehension(orders):
    for number, (select, holds) in enumerate(CASES[1:]):
        deleted = [row for row in ROWS if holds(row)]
        assert select(orders).delete() == len(deleted), number
        assert list(orders.scan()) == [row for row in ROWS if not holds(row)], number
        orders.put_many(deleted)


@in_one_keyspace
def test_explain_names_the_index_the_filters_and_the_sort(client):
    orders = client.collection("orders", Order, key="id", indexes=[("state", "at"), ("total", "tags"), unique("note")])
    paid = orders.where(state="paid")
    lookup_of_state = "looks up state in the index (state, at)"
    for selection, text in [
        (paid.order_by("at", reverse=True), lookup_of_state),
        (paid.order_by("total"), f"{lookup_of_state}; sorts by total, id"),
        (paid.where(bool, total=1), f"{lookup_of_state}; filters by total, a function"),
        (paid.where(id=7).order_by("at"), "looks up id in the key (id); filters by state"),
        (paid.where(note=1, at=MARCH), "looks up note in the index (note); filters by state, at"),
        (orders.where(total=1), "reads all rows in the order of the key (id); filters by total"),
        (orders.where(total=1, tags=after("a")), "looks up total, tags in the index (total, tags)"),
        (orders.where().order_by("state", "at"), "reads all rows in the order of the index (state, at)"),
        (paid.where(state="new"), "reads no rows, since no value fulfills the conditions"),
    ]:
        assert selection.explain() == text
    many = orders.where(state=one_of(map(str, range(50))), at=one_of(MARCH + n * DAY for n in range(50)))
    assert many.explain() == f"{lookup_of_state}; filters by at"
    two = client.collection("orders", Order, key="id", indexes=["state", "total"])
    assert two.where(total=1, state="paid").explain() == "looks up total in the index (total); filters by state"


@in_one_keyspace
def test_an_indexed_selection_takes_the_requests_of_the_keywords(client, monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 100)
    orders = orders_of(client)
    paid, keywords = orders.where(state="paid"), {"index": "state", "prefix": "paid"}
    for new, old in [
        (lambda: list(paid), lambda: list(orders.scan(**keywords))),
        (paid.count, lambda: orders.count(**keywords)),
        (
            lambda: paid.order_by("at", reverse=True).page(2).items,
            lambda: orders.page(2, reverse=True, **keywords).items,
        ),
        (lambda: orders.find(id=3), lambda: list(orders.scan(prefix=3))),
    ]:
        assert new() == old()
        with counted_requests(client) as new_requests:
            new()
        with counted_requests(client) as old_requests:
            old()
        assert new_requests == old_requests and len(new_requests) <= 2


@in_one_keyspace
def test_a_row_is_not_read_again_for_each_value_of_its_list(client, monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 10)
    orders = client.collection("orders", Order, key="id", indexes=["tags"])
    orders.put_many(replace(row, tags=[f"t{n}" for n in range(30)]) for row in ROWS[:3])
    tagged = orders.where(tags=at_least("t"))
    counted_entries = mock.patch.object(Indexes, "entries", autospec=True, side_effect=Indexes.entries)
    with counted_requests(client) as requests, counted_entries as entries:
        assert ids(tagged) == [0, 1, 2]
    assert entries.call_count == 3 and len(requests) <= 9 + 2  # The later pages of entries need no rows.
    monkeypatch.setattr(scanning, "MAX_REMEMBERED_ROWS", 1)
    assert ids(tagged) == ids(paged(tagged, 1)) == [0, 1, 2]


@in_one_keyspace
def test_keywords_return_a_row_of_a_list_index_once(client):
    orders = orders_of(client, ["tags", ("state", "tags")])
    tagged = [row.id for row in ROWS if row.tags]
    assert sorted(ids(orders.scan(index="tags"))) == tagged and orders.count(index="tags") == len(tagged)
    first = orders.page(2, index="tags", reverse=True)
    assert sorted(ids(first.items + orders.page(99, first.cursor, index="tags", reverse=True).items)) == tagged
    with pytest.raises(ValueError, match="no index of orders begins with 'state'"):
        orders.count(index="state")  # It lacks the rows without tags.
    assert orders.delete_many(index="tags", start="a") == len(tagged)


@in_one_keyspace
def test_slips_raise_the_same_errors_with_and_without_an_index(orders):
    naive = datetime(2026, 3, 4)
    for slip, error, text in [
        (lambda: orders.where(colour="red"), ValueError, "has no field 'colour'"),
        (lambda: orders.where(total=before(None)), ValueError, "has None as a bound"),
        (lambda: orders.where(total=before(MARCH)), ValueError, "can't be compared with this field"),
        (lambda: orders.where(at=before(1_700_000_000)), ValueError, "can't be compared with this field"),
        (lambda: orders.where(note=between(1, "z")), ValueError, "two values of one type"),
        (lambda: orders.where(at=between(MARCH, naive)), ValueError, "only one bound of at has a time zone"),
        (lambda: orders.where(state=["new", "paid"]), ValueError, r"whole list: give one value, or one_of"),
        (lambda: orders.where(total="many"), ValueError, "only with a finite number"),
        (lambda: orders.where(note=before(float("inf"))), ValueError, "only with a string, a number or a bool"),
        (lambda: orders.where(state=one_of("paid")), TypeError, r"one_of\(\['paid'\]\)"),
        (lambda: orders.where(total=at_least(1) and before(3)), TypeError, "can't be used with and"),
        (lambda: orders.where("state"), TypeError, "where takes keywords"),
        (lambda: bool(orders.where(state="paid")), TypeError, "no truth value"),
        (lambda: orders.where().order_by("tags"), ValueError, "several values of tags"),
        (lambda: orders.where().order_by(("at", "id")), TypeError, "each name as its own argument"),
        (lambda: orders.where({}).delete(), ValueError, "nothing was deleted"),
        (lambda: orders.where().page(-1), ValueError, "at least 0"),
        (lambda: orders.where().page(1, offset=-1), ValueError, "at least 0"),
        (orders.where(state="paid", at=before(naive)).count, ValueError, "its bound has none"),
        (orders.where(state="paid", at=before(naive)).delete, ValueError, "its bound has none"),
    ]:
        with pytest.raises(error, match=text):
            slip()
    assert orders.count() == len(ROWS)


@in_one_keyspace
def test_a_cursor_belongs_to_its_selection(client):
    orders = orders_of(client)
    paid = orders.where(state="paid", at=before(MARCH + 30 * DAY))
    first = paid.page(1)
    assert orders.where(at=before(MARCH + 31 * DAY), state="paid").page(9, first.cursor).items == list(paid)[1:]
    without_index = client.collection("orders", Order, key="id")
    for other in [
        orders.where(state="new", at=before(MARCH + 30 * DAY)),
        orders.where(state="paid"),
        paid.order_by("at", reverse=True),
        paid.order_by("total"),
        without_index.where(state="paid", at=before(MARCH + 30 * DAY)),
        orders,
    ]:
        with pytest.raises(ValueError, match="is not the cursor of a page"):
            other.page(1, first.cursor)
    with pytest.raises(ValueError, match="is not the cursor of a page"):
        orders.where().page(1, orders.page(1).cursor)


@in_one_keyspace
@pytest.mark.parametrize("indexes", [[], ["day"]])
def test_a_bound_between_two_dates_includes_neither(client, indexes):
    row_class = make_dataclass("Day", [("id", int), ("day", date)])
    days = client.collection("days", row_class, key="id", indexes=indexes)
    days.put_many(row_class(n, date(2026, 3, n)) for n in (1, 2, 3))
    noon = datetime(2026, 3, 2, 12)
    found = [ids(days.where(day=condition(noon))) for condition in (before, at_most, at_least, after)]
    assert found == [[1, 2], [1, 2], [3], [3]]


@in_one_keyspace
@pytest.mark.parametrize("day", [date(2026, 3, 2), "2026-03-02"])
def test_a_datetime_takes_a_date_only_where_the_day_and_its_midnight_agree(client, day):
    row_class = make_dataclass("Visit", [("id", int), ("at", datetime | None)])
    visits = client.collection("visits", row_class, key="id", indexes=["at"])
    visits.put_many(row_class(n, datetime(2026, 3, n, 12)) for n in (1, 2, 3))
    for condition in (between(date(2026, 3, 1), day), at_most(day), after(day), day, one_of([None, day])):
        with pytest.raises(ValueError, match=r"at is a datetime.*at_least.*before"):
            visits.where(at=condition).delete()
    for use in (visits.count, visits.delete_many):
        with pytest.raises(ValueError, match="at is a datetime"):
            use(index="at", prefix=day)
    conditions = (before(day), at_least(day), between(day, datetime(2026, 3, 3)), after(datetime(2026, 3, 2)))
    assert [ids(visits.where(at=condition)) for condition in conditions] == [[1], [2, 3], [2], [2, 3]]
    assert (visits.count(index="at", start=day), visits.count(index="at", end=day)) == (2, 1)


@in_one_keyspace
def test_the_errors_for_a_date_tell_how_to_select_a_day_in_a_time_zone(client):
    row_class, zone = make_dataclass("Visit", [("id", int), ("at", datetime)]), timezone(timedelta(hours=9))
    visits, day = client.collection("visits", row_class, key="id"), date(2026, 3, 2)
    visits.put_many(row_class(n, datetime(2026, 3, n, 1, tzinfo=zone)) for n in (1, 2, 3))
    for condition in (between(day, day), at_least(day)):
        with pytest.raises(ValueError, match=r"datetime\.combine\(day, time\(\), zone\)"):
            visits.where(at=condition).count()
    start, end = (datetime.combine(bound, time(), zone) for bound in (day, day + DAY))
    assert ids(visits.where(at=at_least(start)).where(at=before(end))) == [2]


@in_one_keyspace
@pytest.mark.parametrize("indexes", [[], ["due"]])
def test_a_range_has_only_values_of_its_kind(client, indexes):
    row_class = make_dataclass("Task", [("id", int), ("due", timedelta | int | None)])
    tasks = client.collection("tasks", row_class, key="id", indexes=indexes)
    tasks.put_many([row_class(1, DAY), row_class(2, 5), row_class(3, None)])
    soon = tasks.where(due=before(2 * DAY))
    assert (ids(soon), soon.count(), soon.delete()) == ([1], 1, 1)


@in_one_keyspace
@pytest.mark.parametrize("indexes", [[], ["rank", "label", "tags"]])
def test_a_missing_field_has_the_value_that_the_class_gives_it(client, indexes):
    old_class = make_dataclass("Item", [("id", int)])
    client.collection("items", old_class, key="id").put(old_class(1))
    added = [
        ("rank", int, field(default=5)),
        ("label", str, field(default_factory=lambda: "none")),
        ("tags", list[str], field(default_factory=lambda: ["old"])),
    ]
    new_class = make_dataclass("Item", [("id", int), *added])
    items = client.collection("items", new_class, key="id", indexes=indexes)
    items.put(new_class(2, 3, "a", []))
    assert ids(items.where(rank=after(4))) == ids(items.where(label="none")) == ids(items.where(tags="old")) == [1]
    assert ids(items.where().order_by("label")) == [2, 1]
    assert items.where(label=after("b")).delete() == 1


@dataclass
class Line:
    sku: str | None


@in_one_keyspace
@pytest.mark.parametrize("is_indexed", [False, True])
@pytest.mark.parametrize(
    ("name", "kind", "stored", "with_none"),
    [
        ("added", int | None, "", None),
        ("added.sku", Line | None, "", None),
        ("added.sku", Line, ', "added": {}', Line(None)),
        ("added.sku", list[Line], ', "added": [{"sku": "a"}, {}]', [Line(None)]),
    ],
)
def test_a_missing_field_without_a_default_is_not_none(client, is_indexed, name, kind, stored, with_none):
    client.put("items/@row/p500:1#", f'{{"id": 1{stored}}}')
    new_class = make_dataclass("Item", [("id", int), ("added", kind), ("note", str | None, field(default=None))])
    items = client.collection("items", new_class, key="id", indexes=[name, "note"] if is_indexed else [])
    for condition in (None, one_of([None, 7])):
        items.put(new_class(2, with_none))
        selection = items.where({name: condition})
        assert (ids(selection), ids(selection.order_by("note"))) == ([2], [2])
        if not is_indexed:
            assert selection.count() == 1
        assert selection.delete() == 1
    if is_indexed:
        items.put(new_class(2, with_none))
        assert items.delete_many(index=name, prefix=None) == 1
    assert items.where(note=None).count() == items.where(note=None).delete() == 1, "this one has a default"


@in_one_keyspace
def test_a_count_and_an_offset_of_none_use_the_index_alone(client, monkeypatch):
    async def fetch(scanner, places, fetch=Scanner.fetch):
        fetched.extend(places)
        return await fetch(scanner, places)

    fetched = []
    row_class = make_dataclass("Item", [("id", int), ("owner", int | None)])
    items = client.collection("items", row_class, key="id", indexes=["owner"])
    items.put_many(row_class(number, None if number else 7) for number in range(21))
    monkeypatch.setattr(Scanner, "fetch", fetch)
    assert items.where(owner=None).count() == items.count(index="owner", prefix=None) == 20 and not fetched
    page = items.where(owner=None).page(2, offset=16)
    assert ids(page.items) == [17, 18] and len(fetched) == 3
    assert ids(items.where(owner=None).page(5, page.cursor).items) == [19, 20]
    assert items.where(owner=None, id=one_of([0, 1])).count() == 1


@in_one_keyspace
def test_a_row_is_not_deleted_by_a_default_that_the_class_has_lost(client):
    client.put("items/@row/p500:1#", '{"id": 1, "shop": "a"}')
    fields, indexes = [("id", int), ("shop", str)], ["rank", ("shop", "rank")]
    old_class = make_dataclass("Item", [*fields, ("rank", int, field(default=5))])
    client.collection("items", old_class, key="id", indexes=indexes).build_indexes()
    items = client.collection("items", make_dataclass("Item", [*fields, ("rank", int)]), key="id", indexes=indexes)
    assert items.where(rank=5).delete() == items.where(rank=before(9)).delete() == 0
    assert items.delete_many(index="rank", prefix=5) == items.delete_many(index="rank", end=9) == 0
    assert items.delete_many(index="shop", prefix="a") == 1


@in_one_keyspace
def test_filters_take_values_that_no_key_can_have(client):
    orders = orders_of(client, [])
    orders.update(1, state="z" * 5000, note={"a": 1})
    assert ids(orders.where(state=after("t"))) == [1] and orders.where(note=1).count() == 3
    assert orders.where().order_by("note", reverse=True).first().id == 1


def test_a_loop_in_a_transaction_sees_its_own_changes(client, orders):
    with client.transaction() as t:
        mine = orders.within(t)
        mine.update(0, state="paid", tags=["a", "c"])
        seen = []
        for row in mine.where(state="paid").order_by("id"):
            seen.append((row.id, row.total))
            mine.update(4, state="new")
            mine.update(7, total=99)
            mine.delete(10)
        assert seen == [(0, 0), (1, 2), (7, 99)]
        tagged = mine.where(tags=at_least("a"))
        expected = [row.id for row in mine.scan() if row.tags]
        assert sorted(mine.update(row.id, tags=["x", "z"]).id for row in tagged) == expected
        assert tagged.count() == len(expected)


def test_a_transaction_conflicts_with_a_row_that_enters_its_selection(client, orders):
    with pytest.raises(Conflict), client.transaction() as t:
        assert orders.within(t).where(state="paid", total=99).count() == 0
        orders.update(1, total=99)
        t.put("other", "")


def test_a_function_runs_in_the_calling_thread_and_may_use_the_client(client, orders):
    def is_followed_by_paid(rows, row):
        assert threading.current_thread() is threading.main_thread()
        return rows.where(id=row.id + 1, state="paid").count()

    selection = orders.where(lambda row: is_followed_by_paid(orders, row), id=before(5))
    assert (ids(selection), selection.count(), ids(selection.page(1, offset=1).items)) == ([0, 3], 2, [3])
    assert ids(orders.find(lambda row: is_followed_by_paid(orders, row), {"id": before(5)}, state="new")) == [0, 3]
    with client.transaction() as t:
        mine = orders.within(t)
        assert mine.where(lambda row: is_followed_by_paid(mine, row), id=after(5)).delete() == 2
    assert selection.delete() == 2


def test_a_deletion_checks_a_changed_row_again(orders):
    changes = [(1, {"state": "new"}), (4, {"note": "keep"}), (7, {"total": 50})]

    def is_obsolete(row):
        while changes:
            key, fields = changes.pop()
            orders.update(key, **fields)
        return row.note != "keep"

    assert orders.where(is_obsolete, state="paid").delete() == 2
    assert ids(orders.where(id=one_of([1, 4, 7, 10]))) == [1, 4]


@in_one_keyspace
def test_a_failing_function_deletes_nothing(orders):
    async def is_old(row):
        return False

    async def old_tags(row):
        yield False

    for function, cause in [
        (is_old, TypeError),
        (old_tags, TypeError),
        (lambda row: row.state.isupper, TypeError),
        (lambda row: row.__repr__, TypeError),
        (lambda row: is_old, TypeError),
        (lambda row: (tag for tag in row.tags), TypeError),
        (lambda row: row.state != one_of(["paid"]), TypeError),
        (lambda row: not row.at == before(MARCH), TypeError),  # noqa: SIM201
        (lambda row: row.total not in [at_least(1)], TypeError),
        (lambda row: 1 / 0, ZeroDivisionError),
    ]:
        with pytest.raises(cause):
            orders.where(function).count()
        with pytest.raises(PartlyDeleted, match="delete has deleted 0 rows, and no others") as raised:
            orders.where(function).delete()
        assert isinstance(raised.value.__cause__, cause)


@in_one_keyspace
def test_too_many_rows_are_sorted_only_for_pages(client, monkeypatch):
    monkeypatch.setattr(sorting, "MAX_SORTED_ROWS", 3)
    orders = orders_of(client)
    by_note = orders.where(state="paid").order_by("note")
    for selection in (by_note, by_note.where(bool)):
        assert paged(selection.order_by("state", "total", "at"), 2) == [ROWS[n] for n in (4, 10, 1, 7)]
    by_time = orders.where().order_by("at")
    with counted_requests(client) as requests, pytest.raises(Refused, match=r"order \(at, id\).* at most 3 rows"):
        list(by_time)
    assert len(requests) == 1  # It has only counted them.
    for too_many in (lambda: list(by_time.where(bool)), lambda: by_time.page(2, offset=2)):
        with pytest.raises(Refused, match="at most 3 rows"):
            too_many()
    assert "sorts" in by_note.explain() and ids(by_note) == [10, 4, 7, 1]  # It falls back to the index of the order.


@in_one_keyspace
def test_memory_does_not_grow_with_the_rows(client, monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 20)
    row_class = make_dataclass("Item", [("id", str), ("group", int), ("rank", int)])
    items = client.collection("items", row_class, key="id", indexes=["group"])
    items.put_many(row_class(f"{n:0500}", 1, -n) for n in range(900))

    sizes = []

    def measure(row):
        if row.rank in (-200, -899):
            gc.collect()
            sizes.append(tracemalloc.get_traced_memory()[0])
        return True

    tracemalloc.start()
    try:
        assert items.where(measure, group=1).order_by("rank").page(1, offset=2).items[0].rank == -897
    finally:
        tracemalloc.stop()
    assert sizes[1] < sizes[0] + 150_000  # The keys between them have 350,000 bytes.


async def test_asyncio_has_the_same_methods(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as connected:
        orders = connected.collection("orders", Order, key="id", indexes=INDEXES)
        await orders.put_many(ROWS)
        paid = orders.where(lambda row: row.id > 1, state="paid").order_by("total")
        assert [row.id async for row in paid] == [4, 10, 7]
        assert ids(await orders.find(lambda row: row.id > 1, {"id": before(7)}, state="paid")) == [4]
        assert (await paid.count(), await paid.first()) == (3, ROWS[4])
        assert (await paid.page(5, (await paid.page(1)).cursor, offset=1)).items == [ROWS[7]]
        with pytest.raises(Refused, match=r"delete\(\) has not ended"):
            async with connected.transaction() as t:
                forgotten = orders.within(t).where(state="paid").delete()
        forgotten.close()
        assert await paid.delete() == 3
