"""The replies of a Byzantine node to verifying clients: immediate, false, and validly signed."""

from __future__ import annotations

import msgspec

from ostraka.api import etcd
from ostraka.database import commands
from ostraka.database.access.signed_commands import CommandBatch
from ostraka.database.commands import Command, encode
from ostraka.database.error_messages import USER_EMPTY
from ostraka.database.execution.signed import commands_in, decode_signed
from ostraka.model.ids import Rng, roll
from ostraka.model.requests import Request
from ostraka.model.signing import Transcript, reply_to_sign
from ostraka.node.group import Group
from ostraka.simulation.faults.arbitrary import arbitrary
from ostraka.transport.http2.server import ServerCall


def reply_falsely(group: Group, rng: Rng, call: ServerCall, message: bytes) -> None:
    """Refuse a signed request or invent its result, whether or not it is executed."""
    request = msgspec.msgpack.decode(etcd.SignedRequest.FromString(message).request, type=Request)
    if roll(rng, 2):
        group.propose(request, lambda reply, error: None)
    if roll(rng, 4):
        reply = _false_reply(decode_signed(request.payload), rng)
        call.reply(_signed(group, reply, reply_to_sign(request, reply)))
    else:
        call.fail(USER_EMPTY.code, USER_EMPTY.message)


def _false_reply(command: Command | None, rng: Rng) -> bytes:
    if isinstance(command, CommandBatch):
        return encode(commands.BatchDone(tuple([_false_reply(inner, rng) for inner in commands_in(command)])))
    return encode(arbitrary(commands.PutDone, rng) if isinstance(command, commands.Put) else USER_EMPTY)


def _signed(group: Group, reply: bytes, statement: bytes) -> bytes:
    return bytes(etcd.SignedReply(reply=reply, signature=group.signer.sign(statement)).SerializeToString())


class FalseWatch:
    """A signed watch that reports a put at the next revision. Implements `Receiver`."""

    def __init__(self, group: Group, call: ServerCall) -> None:
        self._group, self._call = group, call

    def on_message(self, message: bytes) -> None:
        key, transcript = etcd.WatchRequest.FromString(message).create_request.key, Transcript()
        transcript.add(message)
        revision = self._group.query(commands.ReadStatus()).revision
        event = {"kv": {"key": key, "value": b"forged", "mod_revision": revision + 1}}
        for response in (
            etcd.WatchResponse(header={"revision": revision}, created=True).SerializeToString(),
            etcd.WatchResponse(header={"revision": revision + 1}, events=[event]).SerializeToString(),
        ):
            self._call.send(_signed(self._group, response, transcript.add(response)))

    def on_half_close(self) -> None: ...
    def on_cancel(self) -> None: ...
    def on_drained(self) -> None: ...
