"""With `--cluster-keys`, no single member chooses the revision of a time, and with it the keys that an undo deletes."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from ostraka.api import etcd
from ostraka.client import Client, history
from ostraka.errors import NotExecuted
from ostraka.transport.keys import make_keys


def test_a_revision_lies_between_those_of_correct_members(tmp_path, monkeypatch):
    def record(client, time):
        if client.endpoints == ["unix://down"]:
            raise NotExecuted("no connection")
        return etcd.HistoryFindResponse(revision=int(client.endpoints[0].removeprefix("unix://")))

    def chosen(answers):
        with Client([f"unix://{each}" for each in answers.split()], cluster_keys=tmp_path / "cluster.pub") as client:
            return history.revision_at(client, datetime.now(UTC)).revision

    make_keys(tmp_path, list("abcd"))
    monkeypatch.setattr(history, "_record", record)
    assert chosen("1 1 50 51") == 50 and chosen("999 down 50 51") == 51
    with pytest.raises(NotExecuted, match="no connection; 3 members must"):
        chosen("1 down 50")
