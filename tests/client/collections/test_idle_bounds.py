"""A bound that can't narrow its prefix is refused, with the right spelling."""

import re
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
def visits(client):
    visits = client.collection("visits", Visit, key=("user", "id"), indexes=[("user", "time", "id")], values="exact")
    visits.put_many(Visit(time, user, time) for user in (7, 8) for time in (100, 200))
    return visits


BY_TIME = {"index": ("user", "time")}


@pytest.mark.parametrize(
    ("selection", "advice"),
    [
        ({**BY_TIME, "prefix": 7, "end": 150}, "write end=(7, 150)"),
        ({**BY_TIME, "prefix": 7, "start": 150}, "write start=(7, 150)"),
        ({**BY_TIME, "prefix": 7, "start": 7}, "write start=(7, 7)"),
        ({**BY_TIME, "prefix": (7,), "end": (150, 1)}, "write end=(7, 150, 1)"),
        ({**BY_TIME, "prefix": (7, 100), "end": 50}, "write end=(7, 100, 50)"),
        ({"prefix": 7, "end": 150, "reverse": True}, "write end=(7, 150)"),
        ({"prefix": (7, 100), "end": 150}, "omit one of them"),
    ],
)
@pytest.mark.parametrize("method", ["scan", "count", "page"])
def test_a_bound_without_its_prefix_is_refused(visits, method, selection, advice):
    read = {
        "scan": lambda: len(list(visits.scan(**selection))),
        "count": lambda: visits.count(**selection),
        "page": lambda: len(visits.page(10, **selection).items),
    }[method]
    with pytest.raises(ValueError, match=re.escape(advice) + "$"):
        read()


def test_bounds_that_can_narrow_are_accepted(visits):
    assert visits.count(**BY_TIME, prefix=7, end=(7, 150)) == 1
    assert visits.count(**BY_TIME, prefix="7", start=(7, 150), end=None) == 1
    assert visits.count(**BY_TIME, prefix=(), start=8) == visits.count(end=8) == 2
