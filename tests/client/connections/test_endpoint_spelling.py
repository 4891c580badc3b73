"""An endpoint with a login or with spaces is refused before any connection, and no error shows the password."""

import traceback
from pathlib import Path

import pytest

import ostraka
from ostraka.client.address import parse_address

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
        ["host:1", "http://app:secret@host:2"],
    ],
)
def test_a_login_is_refused_and_not_shown(create, address):
    with pytest.raises(ValueError, match="OSTRAKA_PASSWORD") as raised:
        create(address)
    assert "secret" not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("create", CREATORS)
@pytest.mark.parametrize("address", ["a:1 b:2", "a:1\nb:2", "http://a:1 http://b:2", "a:1,b:2\tc:3", ["a:1 b:2"]])
def test_spaces_between_endpoints_are_refused(create, address):
    with pytest.raises(ValueError, match="put commas between endpoints"):
        create(address)


def test_spaces_around_endpoints_and_any_character_in_a_path_are_accepted():
    assert ostraka.AsyncClient(["a:1", " b:2\n", "unix:///a b@c"]).endpoints == ["a:1", "b:2", "unix:///a b@c"]
    assert parse_address("/home/ann@example.com/my shop") == Path("/home/ann@example.com/my shop")
