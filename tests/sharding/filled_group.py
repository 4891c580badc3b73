"""A local group with many keys."""

from __future__ import annotations

from ostraka.sharding.commands import Prepare, Resolve, Write

from .local_group import LocalGroup, make_ledger_shard, txn


def do(keyspace, command):
    return keyspace.run(keyspace.coordinator.execute(command))


def group_with(pairs):
    group = LocalGroup(make_ledger_shard)
    group.submit(
        Prepare(txn(1, 0), 1, (), tuple(Write(*pair, sub) for sub, pair in enumerate(pairs))),
        Resolve(((txn(1, 0), 2),)),
    )
    return group
