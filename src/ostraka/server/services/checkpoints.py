"""Sends a stable checkpoint of PBFT to a client, which saves it as a backup: see `admin.backup.certified`."""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.database.commands import encode
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import ReadIndex, Result, Steps
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.peers import wire

_RELEASED: Final[Refusal] = (Status.UNAVAILABLE, "ostraka: this member does not hold that checkpoint: try again")


def send_checkpoint(rpc: Rpc, request: etcd.CheckpointRequest) -> Steps[Result]:
    """Reply with a certificate and the list of chunks, or with rows. An empty reply: the client must ask again."""
    group, reply = rpc.member.group, etcd.CheckpointReply()
    if request.after:
        held = group.snapshots.held_at(request.index)
        if held is None:
            return _RELEASED
    else:
        yield ReadIndex()  # With PBFT, this adds an entry, so an idle cluster reaches its next checkpoint, too.
        stable, states = group.certificates.stable_checkpoint(), group.certificates.first_states()
        is_recent = stable is not None and stable.index >= request.index and stable.index > states[-1].meta.index
        held = group.snapshots.held_at(stable.index) if is_recent else None
        if held is None:
            return b""
        reply.certified, reply.configuration = encode((held.meta, stable)), len(states) - 1
    chunk = wire.ChunkRequest(group.id, 0, held.meta.index, held.meta.epoch, request.after or None)
    reply.rows = held.chunk(chunk, rpc.member.host.clock.now()).pairs
    return bytes(reply.SerializeToString())
