"""Proof of a member's key in the handshake. Where members may lie, an id alone would let one speak for another.

Each hello has a nonce, and a signature that covers the other side's nonce, so it can't be replayed. It also covers
both ids and the direction, so a faulty member can't relay it: a member signs as a caller only at its peer's own URL.
The frames after the handshake are not signed. Only TLS protects them from an attacker on the path.

Evidence: tests/server/joining/test_faulty_members.py.
"""

from __future__ import annotations

import secrets
from typing import Final

import msgspec

from ostraka.model.ids import NodeId
from ostraka.transport.peers.network import PeerKeys
from ostraka.transport.peers.wire import Hello, PeerHello

NONCE_BYTES: Final = 16


class KeyProof:
    """The signatures in the handshake of one connection."""

    def __init__(self, keys: PeerKeys, own_id: NodeId, called: NodeId) -> None:
        """`called`: the member that this one calls; 0 if it has accepted the connection."""
        self._keys: Final = keys
        self._own_id: Final = own_id
        self._is_caller: Final = called != 0
        self._peer = called
        self._own_nonce = self._peer_nonce = b""  # Empty until they are sent.
        self._statement = self._signature = b""  # Of the peer's last hello.

    def sign(self, hello: PeerHello) -> PeerHello:
        self._own_nonce = self._own_nonce or secrets.token_bytes(NONCE_BYTES)
        signed = _statement(hello, self._peer, self._is_caller, self._own_nonce, self._peer_nonce)
        return msgspec.structs.replace(hello, nonce=self._own_nonce, signature=self._keys.sign(signed))

    def note(self, hello: Hello) -> None:
        self._peer = hello.member
        self._peer_nonce, self._signature = (
            (hello.nonce, hello.signature) if isinstance(hello, PeerHello) else (b"", b"")
        )
        self._statement = _statement(hello, self._own_id, not self._is_caller, self._peer_nonce, self._own_nonce)

    def is_proven(self) -> bool:
        return self._keys.has_signed(self._peer, self._statement, self._signature) is True

    def may_be_probe(self) -> bool:
        """True for the first hello of `TcpNetwork.peer_answers`, which has no signature, and leads to no link."""
        return not self._own_nonce and not self._signature

    def refusal(self) -> str:
        """The reason to refuse the peer, or "". Ask again after each change of the members or the command version.

        A member that lags doesn't know all keys. Until it does, the word of such a peer counts for nothing.
        """
        if not self._signature:
            needed = f"the cluster's command version needs a proof of the key of member {self._peer:x}"
            return f"{needed}: start it with the newer version of Ostraka" if self._keys.are_required() else ""
        if self._keys.has_signed(self._peer, self._statement, self._signature) is False:
            return f"member {self._peer:x} has not signed this handshake: compare the peer URLs and --cluster-keys"
        return ""


def _statement(hello: Hello, receiver: NodeId, is_caller: bool, nonce: bytes, echo: bytes) -> bytes:
    return b"hello" + msgspec.msgpack.encode(
        (hello.member, hello.disk, hello.channel, receiver, is_caller, nonce, echo)
    )
