"""Durations in the arguments of `Node`."""

from datetime import timedelta

import pytest

from ostraka import Node
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.server.process.config import Retention


@pytest.mark.parametrize("minute", [timedelta(minutes=1), "1m", "60s", 60 * SECOND])
def test_a_duration_has_several_forms(minute, caplog):
    options = {"backups": {"interval": minute}, "token_ttl": minute, "retention": Retention.up_to(minute)}
    config = Node(name="1m", settings={"heartbeat": "10ms"}, **options)._config
    assert config.backups.interval == config.token_ttl == config.retention.max_age == 60 * SECOND
    assert (config.name, config.settings.heartbeat) == ("1m", SECOND // 100)
    assert not caplog.records


def test_a_number_that_looks_like_seconds_keeps_its_meaning_and_gets_a_warning(caplog):
    assert Node(retention={"age": 30 * 86_400})._config.retention.age == 30 * 86_400
    with pytest.raises(ConfigurationError):
        Node(backups={"interval": 60})
    assert "retention.age is 2592000 nanoseconds" in caplog.text
    assert 'backups.interval is 60 nanoseconds: for seconds, give "60s"' in caplog.text


@pytest.mark.parametrize("wrong", ["60", "soon", "", 60.0, True, None, timedelta(-1)])
def test_an_error_names_the_field(wrong):
    with pytest.raises(ConfigurationError, match=r"backups\.interval"):
        Node(backups={"interval": wrong})


def test_a_misspelled_field_gets_a_warning(caplog):
    Node(backups={"intervall": "1m"})
    assert "Node ignores backups.intervall" in caplog.text
