"""The watch of a collection can be resumed, and names the row of each change."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address
from uuid import UUID

import pytest

from ostraka.client import Bookmark
from ostraka.client.watch import AsyncWatch, Event, EventKind, create_request
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace
from tests.client.typed_json.records import record

pytestmark = ON_OSTRAKA


@dataclass
class Order:
    id: int
    total: int = 0


@dataclass
class PaidOrder:
    id: int
    paid: int


class Color(Enum):
    RED = "red"


class Size(IntEnum):
    LARGE = 3


NOON = datetime(2026, 3, 1, 12, tzinfo=timezone(timedelta(hours=1)))
KEYS = [
    0,
    -42,
    10**18,
    2.5,
    3.0,
    1e300,
    True,
    "",
    "Zoë #1 100%",
    "7",
    Decimal("0.50"),
    Decimal("1.00000000000000000001"),
]
KEYS += [UUID(int=7), date(2026, 3, 1), NOON, timedelta(seconds=90), Color.RED, Size.LARGE]


def test_a_consumer_resumes_within_a_transaction(client):
    orders = client.collection("orders", Order, key="id")
    with orders.watch() as changes:
        orders.put_many(map(Order, range(5)))
        assert [next(changes).key for _ in range(2)] == [0, 1]
    with orders.watch(start_revision=changes.revision + 1) as resumed:
        seen = [next(resumed) for _ in range(5)]
    assert [change.key for change in seen] == [0, 1, 2, 3, 4] and resumed.revision == seen[0].revision


def test_an_idle_consumer_resumes_after_a_compaction(client):
    orders = client.collection("orders", Order, key="id")
    changes = orders.watch(bookmarks=True)
    client.put("other")
    revision = client.put("other").revision
    while changes.revision < revision:
        changes.request_progress()
        assert isinstance(next(changes), Bookmark)
    changes.close()
    assert changes.closed and list(changes) == []
    client.compact(revision)
    orders.put(Order(1))
    with orders.watch(start_revision=changes.revision + 1) as resumed:
        assert next(resumed).row == Order(1)


def test_a_bookmark_does_not_hide_the_end_of_a_transaction(client):
    watch = AsyncWatch(client._wrapped._calls, create_request("a", None, None, 0, False, True, True), bookmarks=False)
    revision = client.put("a").revision
    watch._ready.extend([Event(EventKind.PUT, client.get("a")), Bookmark(revision)])
    assert watch.pop().revision == watch.revision


@pytest.mark.parametrize("kind", ["dataclass", "model"])
def test_a_change_has_the_key_as_get_takes_it(client, kind):
    for number, key in enumerate([*KEYS, *([IPv4Address("192.0.2.1")] if kind == "model" else [])]):
        row = record(kind, id=type(key), line=int)
        rows = client.collection(f"rows{number}", row, key=("id", "line") if number % 2 else "id")
        with rows.watch() as changes:
            rows.put(row(id=key, line=1))
            found = next(changes).key
            assert rows.delete(found) is not None and next(changes).key == found
        value = found[0] if number % 2 else found
        assert (value, type(value)) == (key, type(key))


def test_a_time_without_a_zone_is_a_key_in_utc(client):
    row = record("dataclass", at=datetime)
    rows = client.collection("rows", row, key="at")
    with rows.watch() as changes:
        rows.put(row(at=NOON.replace(tzinfo=None)))
        change = next(changes)
    assert change.key == NOON.replace(tzinfo=UTC) and rows.get(change.key) == change.row


def test_a_previous_row_need_not_fit_or_exist(client):
    old, orders = (client.collection("orders", row, key="id") for row in (Order, PaidOrder))
    old.put_many([Order(1, 5), Order(2)])
    with orders.watch() as changes:
        old.delete(2)
        orders.rewrite("paid", lambda order: PaidOrder(order.id, order.total), old_class=Order)
        old.put(Order(3))
        client.put("orders/@row/plain", "{}")
        client.delete("orders/@row/plain")
        seen = [next(changes), next(changes)]
        for _ in range(2):
            with pytest.raises(ValueError, match="no valid PaidOrder"):
                next(changes)
        assert next(changes).key == b"orders/@row/plain"
    assert [(each.key, each.row, each.previous) for each in seen] == [(2, None, None), (1, PaidOrder(1, 5), None)]
    orders.delete(1)
    client.compact(revision := client.range("any").revision, physical=True)
    with orders.watch(start_revision=revision) as changes:
        assert next(changes).key == 1
