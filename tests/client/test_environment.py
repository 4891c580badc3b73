"""A client without endpoints reads the variables of the command line."""

from __future__ import annotations

import pytest

from ostraka.client import AsyncClient
from ostraka.client.environment import complete_login, defaults
from ostraka.errors import ConfigurationError


def test_only_a_client_without_endpoints_reads_the_variables(monkeypatch, tmp_path, ostraka_environment):
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "127.0.0.1:1, 127.0.0.1:2")
    monkeypatch.setenv("OSTRAKA_USER", "ada:se:cret")
    assert AsyncClient().endpoints == AsyncClient("127.0.0.1:1,127.0.0.1:2").endpoints == ["127.0.0.1:1", "127.0.0.1:2"]
    assert AsyncClient()._calls.login is not None and complete_login(defaults(), "", "") == ("ada", "se:cret")
    monkeypatch.setenv("OSTRAKA_PASSWORD", "other")
    assert complete_login(defaults(), "bob", "") == ("bob", "other") and complete_login(defaults(), "bob", "own") == (
        "bob",
        "own",
    )
    monkeypatch.setenv("OSTRAKA_CACERT", str(tmp_path / "missing.crt"))
    with pytest.raises(ConfigurationError, match=r"missing\.crt"):
        AsyncClient()
    assert AsyncClient("127.0.0.1:1")._calls.login is None
