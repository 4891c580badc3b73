"""`delete_many` spares rows whose time may be local, warns of unnamed fields, and works in a full database."""

import ast
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

import pytest

from ostraka.client.typed_json.advice import warn_once
from ostraka.errors import NoSpace
from tests.client.typed_json.records import record
from tests.releases import BLOCK, ROOT
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

NOON = datetime(2026, 3, 1, 12)
HOUR = timedelta(hours=1)


@dataclass
class Login:
    token: str
    last_used: datetime


@dataclass
class Visit:
    id: int
    user: int
    time: int


@pytest.fixture
def client(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1, "--quota-backend-bytes=1000000")
        yield cluster.client()


@pytest.fixture
def set_zone():
    with pytest.MonkeyPatch.context() as patch:

        def set_zone(zone):
            patch.setenv("TZ", zone)
            time.tzset()

        yield set_zone
    time.tzset()


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.name == "ostraka.client"]


def utc(moment):
    return moment.replace(tzinfo=UTC)


@pytest.mark.parametrize("options", [{"key": "token", "indexes": ["last_used"]}, {"key": ("last_used", "token")}])
def test_fresh_logins_with_local_times_stay(client, set_zone, caplog, options):
    set_zone("EST5")
    warn_once.cache_clear()
    logins = client.collection("logins", Login, **options, values="exact")
    logins.put_many(Login(str(number), datetime.now()) for number in range(10))
    logins.put(Login("old", datetime.now() - 2 * HOUR))
    for deleted in (1, 0):
        assert logins.delete_many(index="last_used", end=datetime.now(UTC) - HOUR) == deleted
    assert logins.count() == 10
    [warning] = warnings_in(caplog)
    assert "last_used" in warning and "time zone" in warning and "datetime.now(UTC)" in warning


def test_a_row_is_deleted_only_if_both_readings_of_a_time_select_it(client, set_zone):
    twice = datetime(2026, 10, 25, 2, 30)  # In Berlin, this is 0:30 and 1:30 in UTC.
    berlin = "CET-1CEST,M3.5.0,M10.5.0/3"
    cases = [
        ("EST5", NOON, {"end": utc(NOON + 5 * HOUR)}, 0),
        ("EST5", NOON, {"end": utc(NOON + 6 * HOUR)}, 1),
        ("EST5", NOON, {"start": utc(NOON)}, 1),
        ("EST5", NOON, {"start": utc(NOON + HOUR)}, 0),
        ("EST5", utc(NOON), {"start": NOON}, 0),
        ("EST5", utc(NOON), {"start": NOON - 5 * HOUR}, 1),
        ("EST5", NOON, {"end": NOON + HOUR}, 1),
        ("EST5", utc(NOON), {"end": utc(NOON + HOUR)}, 1),
        ("JST-9", utc(NOON), {"end": NOON + 9 * HOUR}, 0),
        ("JST-9", utc(NOON), {"end": "2026-03-01T21:00:01"}, 1),
        ("JST-9", utc(NOON + 4 * HOUR), {"end": date(2026, 3, 2)}, 0),
        ("JST-9", NOON, {"start": utc(NOON)}, 0),
        ("JST-9", NOON, {"end": utc(NOON + HOUR)}, 1),
        ("JST-9", utc(NOON), {"start": datetime.min, "end": datetime.max}, 1),
        ("UTC0", NOON, {"start": utc(NOON), "end": utc(NOON + HOUR)}, 1),
        (berlin, twice, {"start": utc(twice - 1.5 * HOUR)}, 0),
        (berlin, utc(twice - 1.5 * HOUR), {"end": twice}, 0),
        ("EST5EDT,M3.2.0,M11.1.0", datetime(2026, 11, 1, 1, 30), {"end": utc(datetime(2026, 11, 1, 6))}, 0),
    ]
    for number, (zone, last_used, bounds, deleted) in enumerate(cases):
        set_zone(zone)
        for fields in (("last_used",), ("token", "last_used")):
            logins = client.collection(f"{number}-{len(fields)}", Login, key="token", indexes=[fields], values="exact")
            logins.put(Login("a", last_used))
            selection = {name: ("a", bound)[-len(fields) :] for name, bound in bounds.items()}
            assert logins.delete_many(index=fields, **selection) == deleted, cases[number]


def visits_of(client):
    visits = client.collection("visits", Visit, key="id", indexes=["time", ("user", "time")], values="exact")
    visits.put_many(Visit(number, 7, 1000 + number) for number in range(10))
    return visits


def test_a_field_that_is_compared_but_not_named_is_logged_before_the_deletion(client, caplog):
    for selection, compared, spelling in (
        ({"end": 1003}, "end=1003 with id", "index='id'"),
        ({"start": 0, "end": 1003}, "start=0 and end=1003 with id", "index='time'"),
        ({"prefix": 7}, "prefix=7 with id", "index='user'"),
        ({"index": ("user", "time"), "end": 1003}, "end=1003 with user", "a value for each field: (user, time)"),
        ({"index": ("user", "time"), "start": (7,)}, "start=(7,) with user", "index='user'"),
        ({"index": ("user", "time"), "start": (7, 0), "end": 1003}, "start=(7, 0) and end=1003 with user", "each"),
        ({"index": "user", "end": (7, 1003)}, "end=(7, 1003) with (user, time)", "index=('user', 'time')"),
    ):
        visits = visits_of(client)
        caplog.clear()
        selected = visits.count(**selection)
        with pytest.raises(ZeroDivisionError), pytest.MonkeyPatch.context() as patch:
            patch.setattr("ostraka.client.collections.bulk.BulkDelete.run", lambda _: 1 / 0)
            with client.transaction() as t:
                visits.within(t).delete_many(**selection)
        [warning] = warnings_in(caplog)
        assert f"compares {compared}." in warning and spelling in warning
        assert visits.delete_many(**selection) == selected > 0 and len(warnings_in(caplog)) == 1


def test_named_fields_are_not_logged(client, caplog):
    for selection in (
        {"index": "id", "end": 3},
        {"index": "time", "end": 1003},
        {"index": ("user", "time"), "prefix": 7, "end": (7, 1003)},
        {"index": ("user", "time"), "start": 7, "end": (7, 1003)},
    ):
        assert visits_of(client).delete_many(**selection) == 3
    assert visits_of(client).delete_many(index="user", prefix=7) == 10
    assert not warnings_in(caplog)


def fill(client):
    with pytest.raises(NoSpace):
        for number in range(100):
            client.put(f"filler/{number}", bytes(50_000))
    with pytest.raises(NoSpace):
        client.put("small", "")


def test_the_expiry_of_the_manual_works_in_a_full_database(client):
    [example] = [each for each in BLOCK.findall((ROOT / "docs/use/collections.md").read_text()) if "Login" in each]
    *definitions, with_client = ast.parse(example).body
    names = {"client": client}

    def run(statements):
        exec(compile(ast.Module(statements, []), "the manual", "exec"), names)

    run(definitions)
    *filling, expiry, check = with_client.body
    run(filling)
    fill(client)
    assert names["logins"].count() == 2
    run([expiry, check])
    assert names["logins"].count() == 1


def test_a_full_database_deletes_rows_whose_default_it_cannot_store(client):
    def deploy(*indexes, **fields):
        row = record("dataclass", id=int, **fields)
        return client.collection("tasks", row, key="id", indexes=indexes, values="exact"), row

    older, row = deploy()
    older.put(row(id=1))
    deploy("rank", rank=int)[0].build_indexes()
    fill(client)
    assert deploy("rank", rank=(int, 9))[0].delete_many(index="rank", end=5) == 0
    assert deploy("rank", rank=(int, 0))[0].delete_many(index="rank", end=5) == 1
