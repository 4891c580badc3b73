"""Fixtures of the tests with connections between members."""

from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def only_the_lower_id_connects(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the machine stalls, the other member would connect, too, and its connection would replace the first one."""
    monkeypatch.setattr("ostraka.transport.peers.tcp.CONNECT_BACK_DELAY", 60.0)
