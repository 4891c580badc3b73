"""Random commands get the same answers from our database and from a real etcd."""

from __future__ import annotations

from random import Random

import grpc
import pytest

from ostraka.database.commands import Failure
from ostraka.simulation.oracles.reference import plain
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

from .real_etcd import ask_etcd, comparable, random_command
from .real_etcd import channel as channel

pytestmark = pytest.mark.slow


@pytest.mark.real("etcd's server")
def test_random_commands_get_the_same_answers_as_from_etcd(channel: grpc.Channel) -> None:
    rng, store, seen = Random(1), LocalDatabase(DictTable()), set()
    for number in range(1500):
        command = random_command(rng, len(store.changes) + 1)
        reply = store.do(command)
        ours = (int(reply.code), reply.message) if isinstance(reply, Failure) else plain(reply)
        theirs = ask_etcd(channel, command)
        assert comparable(command, ours) == comparable(command, theirs), f"command {number}: {command}"
        seen.add(ours[1] if isinstance(reply, Failure) else type(reply).__name__)
    assert len(seen) == 9, f"three kinds of answers and six errors should have occurred, not {sorted(seen)}"
