"""A bound that can't narrow its prefix is logged, with the right spelling."""

from dataclasses import dataclass

import pytest

import ostraka


@dataclass
class Visit:
    id: int
    user: int
    time: int


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with ostraka.connect(tmp_path_factory.mktemp("bounds")) as client:
        yield client


@pytest.fixture
def visits(client, caplog):
    visits = client.collection("visits", Visit, key=("user", "id"), indexes=[("user", "time", "id")], values="exact")
    visits.put_many(Visit(time, user, time) for user in (7, 8) for time in (100, 200))
    caplog.clear()
    return visits


def client_warnings(caplog):
    """The member runs in this process, too. On a busy machine, it warns of slow requests and of its disk."""
    return [each.getMessage() for each in caplog.records if each.name == "ostraka.client"]


BY_TIME = {"index": ("user", "time")}


@pytest.mark.parametrize(
    ("selection", "count", "advice"),
    [
        ({**BY_TIME, "prefix": 7, "end": 150}, 2, "write end=(7, 150)"),
        ({**BY_TIME, "prefix": 7, "start": 150}, 0, "write start=(7, 150)"),
        ({**BY_TIME, "prefix": 7, "start": 7}, 2, "write start=(7, 7)"),
        ({**BY_TIME, "prefix": (7,), "end": (150, 1)}, 2, "write end=(7, 150, 1)"),
        ({**BY_TIME, "prefix": (7, 100), "end": 50}, 1, "write end=(7, 100, 50)"),
        ({"prefix": 7, "end": 150, "reverse": True}, 2, "write end=(7, 150)"),
        ({"prefix": (7, 100), "end": 150}, 1, "omit one of them"),
    ],
)
@pytest.mark.parametrize("method", ["scan", "count", "page"])
def test_a_bound_without_its_prefix_is_logged_once(visits, caplog, method, selection, count, advice):
    read = {
        "scan": lambda: len(list(visits.scan(**selection))),
        "count": lambda: visits.count(**selection),
        "page": lambda: len(visits.page(10, **selection).items),
    }[method]
    assert read() == read() == count
    [warning] = client_warnings(caplog)
    assert warning.startswith("visits: ") and warning.endswith(advice)


def test_bounds_that_can_narrow_are_not_logged(visits, caplog):
    assert visits.count(**BY_TIME, prefix=7, end=(7, 150)) == 1
    assert visits.count(**BY_TIME, prefix="7", start=(7, 150), end=None) == 1
    assert visits.count(**BY_TIME, prefix=(), start=8) == visits.count(end=8) == 2
    assert not client_warnings(caplog)
