"""Selections refuse to mix times with and without a zone. `delete_many` needs named fields, and no free space."""

import ast
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from itertools import product

import pytest

from ostraka.errors import NoSpace, PartlyDeleted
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


def utc(moment):
    return moment.replace(tzinfo=UTC)


CALLS = (
    lambda rows, selection: rows.count(**selection),
    lambda rows, selection: len(list(rows.scan(**selection))),
    lambda rows, selection: len(rows.page(5, **selection).items),
    lambda rows, selection: rows.delete_many(**selection),
)


@pytest.mark.slow
@pytest.mark.parametrize("fields", [("last_used",), ("token", "last_used")])
@pytest.mark.parametrize("is_key", [False, True])
def test_a_bound_has_a_zone_only_if_the_rows_have_one(client, fields, is_key):
    options = {"key": fields} if is_key else {"key": "token", "indexes": [fields]}

    def selection(**bounds):
        return {"index": fields} | {name: ("a", bound)[-len(fields) :] for name, bound in bounds.items()}

    for number, (last_used, wrong_bounds, right_end, advice) in enumerate(
        (
            (NOON, [utc(NOON + HOUR), utc(NOON - HOUR), "2026-03-02T00:00:00Z"], date(2026, 3, 2), "rewrite"),
            (utc(NOON), [NOON + HOUR, NOON - HOUR, date(2026, 3, 2), "2026-03-02"], utc(NOON + HOUR), "UTC"),
        )
    ):
        logins = client.collection(f"logins{number}", Login, **options)
        assert logins.count(**selection(end=wrong_bounds[0])) == 0  # No row shows its kind yet.
        logins.put(Login("a", last_used))
        for call, name, bound in product(CALLS, ("start", "end"), wrong_bounds):
            with pytest.raises(ValueError, match=f"last_used has a time zone.*{advice}"):
                call(logins, selection(**{name: bound}))
        with pytest.raises(ValueError, match="time zone"), client.transaction() as t:
            logins.within(t).count(**selection(end=wrong_bounds[0]))
        assert logins.count(**selection(start=datetime.min, end=datetime.max)) == 1
        assert [call(logins, selection(end=right_end)) for call in CALLS] == [1] * 4


def test_a_deletion_checks_the_zone_of_each_row(client, monkeypatch):
    logins = client.collection("logins", Login, key="token", indexes=["last_used"])
    logins.put_many([Login("a", utc(NOON - HOUR)), Login("b", NOON), Login("c", utc(NOON + HOUR))])
    selection = {"index": "last_used", "end": utc(NOON + 2 * HOUR)}
    with pytest.raises(ValueError, match="time zone"):
        logins.delete_many(**selection)
    assert logins.count() == 3
    monkeypatch.setattr("ostraka.client.collections.bulk.BATCH_READS", 1)
    with pytest.raises(PartlyDeleted, match=r"has deleted 1 rows, and no others.*time zone"):
        logins.delete_many(**selection)
    logins.rewrite("zones", lambda login: Login(login.token, utc(login.last_used)))
    assert logins.delete_many(**selection) == 2


def visits_of(client):
    visits = client.collection("visits", Visit, key="id", indexes=["time", ("user", "time")], values="exact")
    visits.put_many(Visit(number, 7, 1000 + number) for number in range(10))
    return visits


def test_a_field_that_is_compared_but_not_named_is_refused(client):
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
        with pytest.raises(ValueError, match="nothing was deleted") as raised:
            visits.delete_many(**selection)
        assert f"would compare {compared}." in str(raised.value) and spelling in str(raised.value)
        with pytest.raises(ValueError, match="nothing was deleted"), client.transaction() as t:
            visits.within(t).delete_many(**selection)
        assert visits.count() == 10


def test_named_fields_are_accepted(client):
    for selection in (
        {"index": "id", "end": 3},
        {"index": "time", "end": 1003},
        {"index": ("user", "time"), "prefix": 7, "end": (7, 1003)},
        {"index": ("user", "time"), "start": 7, "end": (7, 1003)},
    ):
        assert visits_of(client).delete_many(**selection) == 3
    assert visits_of(client).delete_many(index="user", prefix=7) == 10


def fill(client):
    with pytest.raises(NoSpace):
        for number in range(100):
            client.put(f"filler/{number}", bytes(50_000))
    with pytest.raises(NoSpace):
        client.put("small", "")


def test_the_expiry_of_the_manual_works_in_a_full_database(client):
    page = (ROOT / "docs/reference/collections.md").read_text()
    [example] = [each for each in BLOCK.findall(page) if "Login" in each]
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


def test_a_bound_for_another_field_gets_advice(client):
    visits = client.collection("visits", Visit, key="id", indexes=[("user", "time")])
    for call in CALLS:
        with pytest.raises(ValueError, match="compared with id: index= names other fields"):
            call(visits, {"end": NOON})
        with pytest.raises(ValueError, match=r"compared with \(user, time\): repeat the prefix"):
            call(visits, {"index": "user", "prefix": 7, "end": NOON})
