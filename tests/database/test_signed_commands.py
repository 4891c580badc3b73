"""With PBFT, a client signs its command itself. So no service has checked what the database gets."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec import inspect

from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request

from .dict_table import DictTable
from .local_database import entry

NUMBERS = (0, 0, 0, 1, 1, 2, 3, -1, 2**31, 2**32, 2**63 - 1, -(2**63), 2**63, 2**64 - 1)
TEXTS = ("", "a", "b", "\0", "z", "é\n", "x" * 300)
SIGNATURE = bytes(96)


def any_value(kind: inspect.Type, dice: Random, depth: int = 0) -> Any:
    """A value of this type. Numbers ignore their bounds."""
    match kind:
        case inspect.StructType():
            return kind.cls(*(any_value(field.type, dice, depth + 1) for field in kind.fields))
        case inspect.UnionType():
            return any_value(dice.choice(kind.types), dice, depth)
        case inspect.VarTupleType():
            return tuple(any_value(kind.item_type, dice, depth) for _ in range(dice.randrange(3) if depth < 4 else 0))
        case inspect.TupleType():
            return tuple(any_value(each, dice, depth) for each in kind.item_types)
        case inspect.DictType():
            return {any_value(kind.key_type, dice): any_value(kind.value_type, dice, depth)}
        case inspect.IntType() | inspect.EnumType():
            return dice.choice(NUMBERS) if dice.random() < 0.6 else 0
        case inspect.BoolType():
            return dice.random() < 0.3
        case inspect.StrType():
            return dice.choice(TEXTS)
        case inspect.BytesType():
            return dice.choice(TEXTS).encode()
        case _:
            assert isinstance(kind, inspect.NoneType), f"no values for {kind}"
            return None


@pytest.mark.parametrize("seed", range(3))
def test_no_signed_command_stops_the_database(seed):
    dice, table = Random(seed), DictTable()
    database, commands = Database(table, byzantine=True), inspect.type_info(c.decode_command.__self__.type)

    def apply(index: int, request: Request) -> c.Reply:
        return c.decode_reply(database.apply(entry(index, (request,), stamp=index * SECOND // 50), table).replies[0][0])

    client = apply(1, Request(c.encode(c.RegisterSession(1)), signature=SIGNATURE)).client
    executed = set()
    for index in range(2, 6000):
        command = any_value(commands, dice)
        reply = apply(index, Request(c.encode(command), client, index, index - 1, signature=SIGNATURE))
        if not isinstance(reply, c.Failure):
            executed.add(type(command))
    assert executed >= {c.Put, c.Range, c.Txn, c.DeleteRange, c.LeaseGrant, c.LeaseRenew}
    assert Database(table, byzantine=True).digest(table) == database.digest(table)
