"""An endpoint with a login or with spaces is left out, or refused if there is no other. No text shows the password."""

import traceback
from pathlib import Path

import pytest

import ostraka
from ostraka.client.address import parse_address
from ostraka.client.connections.endpoints import _warn_of_ignored

CREATORS = [ostraka.connect_async, ostraka.AsyncClient]


@pytest.mark.parametrize("create", CREATORS)
@pytest.mark.parametrize(
    "address",
    [
        "http://app:secret@host:2379",
        "app:secret@host:2379",
        "//app:secret@host:2379",
        "https://app:secret@host",
        "etcd://app:secret/@secret@host:2379",
        "http://app:secret,secret@host:2379",
        "host:1 http://app:secret@host:2",
        "unix://socket http://app:secret@host:2",
        "./shop,http://app:secret@host:2379",
        "./shop,host:1,http://app:secret@host:2379",
        "http://app:secret,secret secret,secret@host:1,a:1 b:2",
        ["http://app:secret@host:1", "http://app:secret@host:2"],
    ],
)
def test_a_login_is_refused_and_not_shown(create, address):
    with pytest.raises(ValueError, match="OSTRAKA_PASSWORD") as raised:
        create(address)
    assert "secret" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("create", CREATORS)
@pytest.mark.parametrize("address", ["a:1 b:2", "a:1\nb:2", "http://a:1 http://b:2", "a:1 b:2,c:3\td:4", ["a:1 b:2"]])
def test_spaces_between_endpoints_are_refused(create, address):
    with pytest.raises(ValueError, match="put commas between endpoints"):
        create(address)


def test_spaces_around_endpoints_and_any_character_in_a_path_are_accepted():
    assert ostraka.AsyncClient(["a:1", " b:2\n", "unix:///a b@c"]).endpoints == ["a:1", "b:2", "unix:///a b@c"]
    assert parse_address("/home/ann@example.com/my shop") == Path("/home/ann@example.com/my shop")


@pytest.mark.parametrize("create", CREATORS)
@pytest.mark.parametrize(
    ("address", "advice"),
    [
        ("good:1,http://app:secret@host:2", "OSTRAKA_PASSWORD"),
        ("app:secret@host:2, good:2", "OSTRAKA_PASSWORD"),
        ("good:3,http://app:secret,secret secret,secret@host:2", "OSTRAKA_PASSWORD"),
        ("http://app:secret,secret@host:2,good:4", "OSTRAKA_PASSWORD"),
        (["good:5", "http://app:secret,secret@host:2"], "OSTRAKA_PASSWORD"),
        ("good:6,b:2\tc:3", "put commas"),
        (["a:1 b:2", "good:7"], "put commas"),
    ],
)
def test_a_list_works_through_its_good_endpoint_and_warns_once(create, address, advice, caplog):
    _warn_of_ignored.cache_clear()
    for _ in range(2):
        [endpoint] = create(address).endpoints
        assert endpoint.startswith("good:")
    assert caplog.text.count(advice) == 1 and "secret" not in caplog.text
