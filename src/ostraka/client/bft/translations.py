"""The methods whose replies f + 1 members can confirm, each with its command and its response."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.ttl_leases import key_ttl_of, new_ttl_lease_id
from ostraka.client.kv import COMMIT
from ostraka.client.transactions import RESERVE
from ostraka.database import error_messages
from ostraka.database.commands import (
    Command,
    Compact,
    LeaseGrant,
    LeaseRenew,
    LeaseRenewed,
    LeaseRevoke,
    LeaseTimeToLive,
    TtlLeaseGrant,
)
from ostraka.translation import elections, leases, locks, operations, transactions, users
from ostraka.translation.locks import owner_query
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status


class Translation(NamedTuple):
    """The translation of a method: its request to a database command, and the reply to a message of etcd."""

    command: Callable[[Any], Command | Refusal]
    response: Callable[[Packer, Any, Any], bytes | Refusal]  # Makes the response from the reply and its command.
    refused_as: Status | None = None  # The gRPC status of all refusals; None: each refusal has its own.


def _compact(request: etcd.CompactionRequest) -> Command:
    return Compact(request.revision)


def _leader(request: etcd.LeaderRequest) -> Command:
    return owner_query(request.name)


def _grant(request: etcd.LeaseGrantRequest) -> Command:
    if key_ttl := key_ttl_of(request):
        return TtlLeaseGrant(request.ID or new_ttl_lease_id(request.TTL, secrets.randbits), request.TTL, key_ttl)
    return LeaseGrant(request.ID or secrets.randbits(62) + 1, request.TTL)


def _revoke(request: etcd.LeaseRevokeRequest) -> Command:
    return LeaseRevoke(request.ID)


def _time_to_live(request: etcd.LeaseTimeToLiveRequest) -> Command:
    return LeaseTimeToLive(request.ID, request.keys)


def _renew(request: etcd.LeaseKeepAliveRequest) -> Command:
    return LeaseRenew((request.ID,))


def _renewed(packer: Packer, done: LeaseRenewed, asked: LeaseRenew) -> bytes:
    response = etcd.LeaseKeepAliveResponse(ID=asked.ids[0], TTL=done.ttls[0])
    return packer.header(done.revision) + bytes(response.SerializeToString())


def _user_command(command_of: Callable[[Any], Command | Refusal], request: Any) -> Command | Refusal:
    refusal = error_messages.NO_PASSWORDS_WITH_PBFT
    return (refusal.code, refusal.message) if getattr(request, "password", "") else command_of(request)


TRANSLATIONS: Final[Mapping[str, Translation]] = {
    "/etcdserverpb.KV/Put": Translation(
        operations.put_of, lambda packer, done, _: packer.put_response(done.revision, done.previous)
    ),
    "/etcdserverpb.KV/Range": Translation(
        operations.range_of,
        lambda packer, done, _: packer.range_response(done.revision, done.kvs, done.more, done.count),
    ),
    "/etcdserverpb.KV/DeleteRange": Translation(
        operations.delete_of, lambda packer, done, _: operations.delete_response(packer, done)
    ),
    "/etcdserverpb.KV/Txn": Translation(
        operations.txn_of, lambda packer, done, _: operations.txn_response(packer, done)
    ),
    "/etcdserverpb.KV/Compact": Translation(_compact, lambda packer, done, _: packer.header(done.revision)),
    "/etcdserverpb.Lease/LeaseGrant": Translation(_grant, leases.grant_response),
    "/etcdserverpb.Lease/LeaseRevoke": Translation(_revoke, lambda packer, done, _: packer.header(done.revision)),
    "/etcdserverpb.Lease/LeaseKeepAlive": Translation(_renew, _renewed),
    "/etcdserverpb.Lease/LeaseTimeToLive": Translation(_time_to_live, leases.time_to_live_response),
    COMMIT: Translation(transactions.commit_of, lambda packer, done, _: packer.header(done.revision)),
    RESERVE: Translation(transactions.reserve_of, lambda packer, done, _: transactions.reserve_response(packer)),
    **{
        f"/etcdserverpb.Auth/{name}": Translation(
            partial(_user_command, command_of), lambda packer, done, _: packer.header(done.revision)
        )
        for name, command_of in users.COMMANDS.items()
    },
    locks.UNLOCK: Translation(locks.unlock_command, locks.unlock_response, Status.UNKNOWN),
    elections.PROCLAIM: Translation(elections.proclaim_command, elections.proclaim_response, Status.UNKNOWN),
    elections.RESIGN: Translation(elections.resign_command, elections.resign_response, Status.UNKNOWN),
    elections.LEADER: Translation(_leader, elections.leader_or_refusal, Status.UNKNOWN),
}
"""The translation of each method, by path. All correct members send the same reply to these methods."""
