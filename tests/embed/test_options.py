"""Durations and dicts in the arguments of `Node`."""

import asyncio
from datetime import timedelta

import pytest

from ostraka import Node
from ostraka.errors import ConfigurationError
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.server.basics.config import BackupSettings, Retention

WEEK = 604_800
YEAR = 365 * 86_400


@pytest.mark.parametrize("minute", [timedelta(minutes=1), "1m", "60s", 60, 60.0])
def test_a_duration_has_several_forms(minute):
    options = {"backups": {"interval": minute}, "token_ttl": minute, "retention": {"age": minute}}
    config = Node(name="1m", settings={"heartbeat": 0.01}, **options)._config
    assert config.backups.interval == config.token_ttl == config.retention.age == 60 * SECOND
    assert (config.name, config.settings.heartbeat) == ("1m", 10 * MILLISECOND)


@pytest.mark.parametrize("minute", [timedelta(minutes=1), "1m", 60 * SECOND])
def test_a_struct_holds_nanoseconds(minute):
    assert Node(retention=Retention.up_to(minute))._config.retention == Retention.up_to(60 * SECOND)


@pytest.mark.medium
async def test_a_week_of_history_stays(tmp_path):
    async with Node(data_dir=tmp_path, retention={"age": WEEK}) as node:
        client = node.client()
        await client.put("key", "old")
        revision = (await client.get("key")).mod_revision
        for _ in range(6):
            await client.put("key", "new")
            await asyncio.sleep(10)
        assert (await client.get("key", revision=revision)).value == b"old"


@pytest.mark.parametrize(
    "options",
    [
        {"retention": {"age": WEEK * SECOND}},
        {"slow_call_time": 300 * MILLISECOND},
        {"settings": {"linger": MILLISECOND}},
        {"retention": Retention(age=2 * YEAR)},
        {"retention": Retention.up_to(WEEK)},
        {"backups": BackupSettings(interval=60)},
        {"settings": Settings(lease=0.5)},
    ],
)
def test_a_number_in_the_other_unit_is_refused(options):
    with pytest.raises(ConfigurationError, match="nanoseconds: give a timedelta"):
        Node(**options)


def test_years_are_plausible_seconds():
    assert Node(retention={"age": 10 * YEAR})._config.retention.age == 10 * YEAR * SECOND


@pytest.mark.parametrize("wrong", ["60", "soon", "", -1, float("nan"), float("inf"), True, None, timedelta(-1)])
def test_an_error_names_the_field(wrong):
    with pytest.raises(ConfigurationError, match=r"backups\.interval"):
        Node(backups={"interval": wrong})


@pytest.mark.parametrize(
    "option", ["retention", "backups", "settings", "corruption_checks", "jwt", "peer_tls", "client_tls", "log_rotation"]
)
def test_an_unknown_field_is_refused(option):
    with pytest.raises(ConfigurationError, match=rf"{option}\.agee is none of the fields"):
        Node(**{option: {"agee": 1}})


def test_an_unknown_argument_is_refused():
    with pytest.raises(ConfigurationError, match="retension is none of the fields"):
        Node(retension={"age": WEEK})


def test_an_address_that_contradicts_the_peers_is_refused():
    peers = ["a=127.0.0.1:7001", "b=127.0.0.1:7002"]
    with pytest.raises(ConfigurationError, match="listen_peer_urls"):
        Node(name="a", peers=peers, address="127.0.0.1:7003")
    assert Node(name="a", peers=peers, address="127.0.0.1:7001")._config.listen_peer_urls == ("http://127.0.0.1:7001",)
