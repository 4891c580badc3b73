"""The prefixes that a full quota names."""

import pytest

from ostraka.server.monitoring.largest_prefixes import largest


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        ({"/r/events/{}/x": 70, "/r/pods/a/{}": 28, "/r/b": 2}, ["/r/events/", "/r/pods/a/"]),
        ({"logs/{}/x": 90, "logs/one/{}": 10}, ["logs/"]),
        ({"user:{}": 60, "hot": 40}, ["user:", "hot"]),
        ({"/{}": 60, "/jobs/{}": 40}, ["/jobs/"]),
        ({"{}": 100}, [""]),
        ({"a/": 60, "a/b": 40}, ["a/"]),
        ({"/" * 100: 1}, ["/" * 100]),
        ({"users/@index/city/s:Secret#s:{}#": 100}, ["users/@index/city/"]),
        ({}, []),
    ],
)
def test_a_prefix_is_as_long_as_it_can_be_without_losing_most_of_its_data(counts, expected):
    keys = [name.format(number).encode() for name, count in counts.items() for number in range(count)]
    assert [each.start.decode() for each in largest({"": keys})] == expected


def test_a_prefix_is_shown_as_text_with_its_keyspace():
    found = largest({"": [b"\x1b\xff"], "shop": [b"a"] * 3})
    assert [str(each) for each in found] == ["'a' in the keyspace shop (about 75 %)", "'\\x1b\ufffd' (about 25 %)"]
