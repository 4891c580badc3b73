"""`ConfigureKeyspace` changes the settings of a keyspace, and its rows stay readable for older nodes."""

import msgspec
import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages as errors
from ostraka.database.cluster import settings
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.features import Feature
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

EAST = c.ConfigureKeyspace("orders", "leader_zones", '["east"]')


@pytest.fixture
def database():
    database = LocalDatabase(DictTable())
    database.do(c.ClusterVersion(c.COMMAND_VERSION))
    assert database.do(c.AddNode(c.Node(7, "n", ("http://n:1",), (), "east", 7))) == c.Done()
    assert isinstance(database.do(c.CreatePlacedKeyspace("orders", (), 3, ((7,),))), c.KeyspaceCreated)
    return database


def row_of(database):
    return msgspec.msgpack.decode(database.table.get(b"zq" + (1).to_bytes(8, "big")))


def test_a_row_ends_with_its_last_setting_that_is_set(database):
    assert row_of(database) == [3, 1]
    assert database.do(EAST) == c.Done() and row_of(database) == [3, 1, ["east"]]
    assert database.do(c.SetReplicas("orders", 5, ())) == c.Done() and row_of(database) == [5, 1, ["east"]]
    assert database.do(c.ConfigureKeyspace("orders", "leader_zones", "[]")) == c.Done() and row_of(database) == [5, 1]


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"name": "other"}, c.Code.NOT_FOUND),
        *[({"setting": each, "value": "1"}, c.Code.INVALID_ARGUMENT) for each in ("", "replicas", "first_groups")],
        *[
            ({"value": each}, c.Code.INVALID_ARGUMENT)
            for each in ("", "null", '"east"', '["west"]', '["east", "east"]', '["\\ud800"]', "[" * 100_000)
        ],
    ],
)
def test_a_wrong_setting_changes_nothing(database, change, code):
    assert database.do(msgspec.structs.replace(EAST, **change)).code == code and row_of(database) == [3, 1]


def test_the_alarm_corrupt_stops_changes_of_settings(database):
    database.do(c.SetAlarm(0, AlarmKind.CORRUPT, True))
    assert database.do(EAST) == errors.CORRUPT


def test_members_with_and_without_a_later_setting_refuse_it_alike(database, monkeypatch):
    monkeypatch.setattr(Feature.LEADER_ZONES, "version", c.COMMAND_VERSION + 1)
    refusal = database.do(EAST)
    monkeypatch.delitem(settings.SETTINGS, "leader_zones")
    assert isinstance(refusal, c.Failure) and database.do(EAST) == refusal
