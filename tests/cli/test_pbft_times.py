"""With `--cluster-keys`, no single member chooses the revision of a time, and with it the keys that an undo deletes."""

from __future__ import annotations

from argparse import Namespace

import pytest

from ostraka.api import etcd
from ostraka.cli import times
from ostraka.errors import NotExecuted
from ostraka.transport.keys import make_keys


def test_a_revision_lies_between_those_of_correct_members(tmp_path, monkeypatch):
    def record(options, endpoints):
        if endpoints == ["down"]:
            raise NotExecuted("no connection")
        return etcd.HistoryFindResponse(revision=int(*endpoints))

    def chosen(answers):
        keys = tmp_path / "cluster.pub"
        return times.chosen_revision(
            Namespace(time=times.past_time("1m"), cluster_keys=keys, endpoints=answers.split())
        )

    make_keys(tmp_path, list("abcd"))
    monkeypatch.setattr(times, "_record", record)
    assert chosen("1 1 50 51") == 50 and chosen("999 down 50 51") == 51
    with pytest.raises(NotExecuted, match="no connection; 3 members must"):
        chosen("1 down 50")
