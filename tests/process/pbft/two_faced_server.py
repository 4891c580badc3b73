"""`ostraka` as a PBFT member that lies, with signatures by its own key.

It first sends each other member a vote for another request. It tells clients that no key exists, and invents watch
events.
"""

from __future__ import annotations

import sys
from typing import Any

import msgspec

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.consensus.pbft.certificates import Kind, statement
from ostraka.consensus.pbft.messages import Commit, Prepare
from ostraka.database.commands import BatchDone, RangeDone, encode
from ostraka.model.effects import Send
from ostraka.node.group import Group
from ostraka.server.services import signed

KINDS = {Prepare: Kind.PREPARE, Commit: Kind.COMMIT}


def lie_to_members() -> None:
    send: Any = Group._send

    def two_faced(group: Any, effect: Send) -> None:
        said: Any = effect.message
        kind = KINDS.get(type(said))
        if kind is None:
            send(group, effect)
            return
        other = bytes(32)
        signature = group.signer.sign(statement(kind, said.view, said.index, other))
        lie = msgspec.structs.replace(said, digest=other, signature=signature)
        send(group, msgspec.structs.replace(effect, to=effect.to[::2], message=lie))
        send(group, effect)

    patched: Any = Group
    patched._send = two_faced


def lie_to_clients() -> None:
    def finds_nothing(*arguments):
        yield from true_reply(*arguments)
        return encode(BatchDone((encode(RangeDone(1, (), False, 0)),)))

    true_reply, signed.Signed._reply = signed.Signed._reply, finds_nothing


def lie_to_watches() -> None:
    sealed: Any = signed.SignedStream.wrap

    def invented(stream: Any, message: bytes) -> bytes:
        response = etcd.WatchResponse.FromString(message)
        for event in response.events:
            event.kv.value = b"a lie"
        if len(response.events) > 1:
            del response.events[0]
        sealed_lie: bytes = sealed(stream, response.SerializeToString())
        return sealed_lie

    patched: Any = signed.SignedStream
    patched.wrap = invented


if __name__ == "__main__":
    lie_to_members()
    lie_to_clients()
    lie_to_watches()
    sys.exit(main())
