"""Two programs insert and delete rows, while a third one builds and drops an index."""

import subprocess
import sys
from contextlib import ExitStack
from itertools import groupby, takewhile

import pytest

from ostraka.client import EventKind
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace
from tests.client.collections import writer
from tests.seeds import IS_SOAK
from tests.simulation.programs.transaction_programs import check_indexes

pytestmark = [pytest.mark.slow, *ON_OSTRAKA]

ROUNDS = 3


@pytest.mark.parametrize("seed", range(10 if IS_SOAK else 1))
def test_rows_and_indexes_agree_at_each_revision(client, endpoint, keyspace, seed):
    users = client.collection("orders", writer.User, key="id", indexes=["city"], values="exact")
    with client.watch(prefix="orders/") as events:
        with ExitStack() as running:
            programs = []
            for number in range(2):
                command = [sys.executable, writer.__file__, endpoint, keyspace, f"{seed} {number}"]
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
                programs.append(running.enter_context(subprocess.Popen(command, text=True, **pipes)))
            assert [program.stdout.readline() for program in programs] == ["started\n"] * 2
            for step in ROUNDS * [users.build_indexes, lambda: users.drop_index("city")]:
                with users.watch() as changes:
                    for _ in range(10):
                        next(changes)
                step()
        assert [each.returncode for each in programs] == [0, 0]
        client.put("orders/end", "")
        state, seen = {}, set()
        history = takewhile(lambda event: event.kv.key != b"orders/end", events)
        for _, together in groupby(history, lambda event: event.revision):
            for event in together:
                state[event.kv.key.decode()] = event.kv.value.decode() if event.kind == EventKind.PUT else None
            seen.update(check_indexes("orders", state))
    assert {None, "ready", "dropping"} <= seen
