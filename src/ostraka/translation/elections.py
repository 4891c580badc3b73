"""Translation of etcd's Election service: requests to database commands, and replies to etcd's responses."""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import KeyValueLike, Packer, pack_key_value, varint
from ostraka.database.commands import Command, DeleteRange, Put, RangeDone, Txn, TxnDone
from ostraka.translation.locks import NOT_LEADER, if_created_in
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

CAMPAIGN, PROCLAIM, LEADER, OBSERVE, RESIGN = (
    f"/v3electionpb.Election/{name}" for name in ("Campaign", "Proclaim", "Leader", "Observe", "Resign")
)
NO_ELECTED_LEADER: Final[Refusal] = (Status.UNKNOWN, "election: no leader")
MISSING_LEADER_FIELD: Final[Refusal] = (Status.UNKNOWN, '"leader" field must be provided')


def leader_response(packer: Packer, revision: int, pair: KeyValueLike) -> bytes:
    """The encoded `v3electionpb.LeaderResponse`."""
    packed = pack_key_value(pair)
    return packer.header(revision) + b"\x12" + varint(len(packed)) + packed


def leader_or_refusal(packer: Packer, found: RangeDone, request: etcd.LeaderRequest) -> bytes | Refusal:
    """The response to `v3electionpb.LeaderRequest`. `found`: the result of `owner_query`."""
    return leader_response(packer, found.revision, found.kvs[0]) if found.kvs else NO_ELECTED_LEADER


def proclaim_command(request: etcd.ProclaimRequest) -> Command | Refusal:
    """The command for `v3electionpb.ProclaimRequest`."""
    if not request.HasField("leader"):
        return MISSING_LEADER_FIELD
    leader = request.leader
    return if_created_in(
        leader.key, leader.rev, Put(leader.key, request.value, leader.lease, ignore_lease=not leader.lease)
    )


def proclaim_response(packer: Packer, done: TxnDone, command: Txn) -> bytes | Refusal:
    """The encoded `v3electionpb.ProclaimResponse`."""
    return packer.header(done.revision) if done.succeeded else (Status.UNKNOWN, NOT_LEADER.message)


def resign_command(request: etcd.ResignRequest) -> Command | Refusal:
    """The command for `v3electionpb.ResignRequest`."""
    if not request.HasField("leader"):
        return MISSING_LEADER_FIELD
    return if_created_in(request.leader.key, request.leader.rev, DeleteRange(request.leader.key))


def resign_response(packer: Packer, done: TxnDone, command: Txn) -> bytes:
    """The encoded `v3electionpb.ResignResponse`."""
    return packer.header(done.revision)
