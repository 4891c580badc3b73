"""With PBFT, a client signs its command itself. So no service has checked what the database gets."""

from __future__ import annotations

from random import Random

import pytest
from msgspec import inspect

from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from tests.database.dict_table import DictTable
from tests.database.local_database import entry

from .arbitrary_values import any_value

pytestmark = pytest.mark.medium


SIGNATURE = bytes(96)


@pytest.mark.parametrize("seed", range(3))
def test_no_signed_command_stops_the_database(seed):
    rng, table = Random(seed), DictTable()
    database, commands = Database(table, byzantine=True), inspect.type_info(c.AnyCommand)

    def apply(index: int, request: Request) -> c.Reply:
        return c.decode_reply(database.apply(entry(index, (request,), stamp=index * SECOND // 50), table).replies[0][0])

    client = apply(1, Request(c.encode(c.RegisterSession(1)), signature=SIGNATURE)).client
    executed = set()
    for index in range(2, 6000):
        command = any_value(commands, rng)
        reply = apply(index, Request(c.encode(command), client, index, index - 1, signature=SIGNATURE))
        if not isinstance(reply, c.Failure):
            executed.add(type(command))
    assert executed >= {c.Put, c.Range, c.Txn, c.DeleteRange, c.LeaseGrant, c.LeaseRenew}
    assert Database(table, byzantine=True).digest(table) == database.digest(table)
