"""Fast, insecure signatures for simulated members: a keyed hash, whose public key is also the secret key.

With these keys, every member could sign as any other. Simulated faulty members use only their own keys.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

from ostraka.model.effects import Claim
from ostraka.model.ids import NodeId
from ostraka.model.requests import KEY_BYTES, Members
from ostraka.transport.keys import SIGNATURE_BYTES, is_valid_signature


def key_of(node: NodeId) -> bytes:
    """The public key of a member."""
    return (b"key of n%d" % node).ljust(KEY_BYTES, b".")


def sign_as(node: NodeId, data: bytes) -> bytes:
    """Sign the data with the key of this member."""
    return blake2b(data, key=key_of(node), digest_size=16).digest()


def is_valid(claim: Claim) -> bool:
    """True if the signature is valid."""
    key, data, signature = claim
    if len(signature) == SIGNATURE_BYTES:  # Users have real keys.
        return is_valid_signature(key, data, signature)
    return blake2b(data, key=key, digest_size=16).digest() == signature


def with_keys(members: Members) -> Members:
    """A copy of the configuration that includes the members' public keys."""
    keys = tuple([(node, key_of(node)) for node in members.everyone()])
    return Members(members.voters, members.learners, members.outgoing, keys)


class FakeSigner:
    """A signer without real cryptography. Implements `node.basics.signing.Signer`."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self.public = key_of(node)

    def sign(self, data: bytes) -> bytes:
        return sign_as(self._node, data)

    def verify(self, claims: tuple[Claim, ...], answer: Callable[[bool], None]) -> None:
        answer(all(map(is_valid, claims)))
