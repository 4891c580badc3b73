"""Signing and verification on a node: the interface `Signer`, and its use for one group."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from ostraka.model.effects import Claim, Evidence
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.requests import Members
from ostraka.model.signing import domain
from ostraka.storage.disk import Disk
from ostraka.storage.evidence import Proof, keep_proof


class Signer(Protocol):
    """Holds this node's private key."""

    def sign(self, data: bytes) -> bytes:
        """The node's signature; always the same for the same bytes."""

    def verify(self, claims: tuple[Claim, ...], answer: Callable[[bool], None]) -> None:
        """Verify these signatures. Call `answer` once, now or later, with True if all are valid."""


class NoSigner:
    """The signer for engines that don't sign."""

    def sign(self, data: bytes) -> bytes:
        return b""

    def verify(self, claims: tuple[Claim, ...], answer: Callable[[bool], None]) -> None:
        raise AssertionError("only an engine that signs asks for this")


class GroupSigner:
    """Signs and verifies for one group. The signatures are invalid in other groups and clusters."""

    def __init__(self, signer: Signer, cluster: int, group: GroupId) -> None:
        self._signer: Final = signer
        self._domain: Final = domain(cluster, group)
        self._cluster_and_group: Final = (cluster, group)
        self.convicted: Final[set[NodeId]] = set()

    def sign(self, data: bytes) -> bytes:
        return self._signer.sign(self._domain + data)

    def verify(self, claims: tuple[Claim, ...], answer: Callable[[bool], None]) -> None:
        self._signer.verify(tuple([(key, self._domain + data, signature) for key, data, signature in claims]), answer)

    def convict(self, evidence: Evidence, members: Members, disk: Disk) -> None:
        """Store this proof, unless there is one against the same member already."""
        key = dict(members.keys).get(evidence.culprit)
        if key is not None and evidence.culprit not in self.convicted:
            self.convicted.add(evidence.culprit)
            keep_proof(disk, Proof(evidence.culprit, key, *self._cluster_and_group, evidence.proof))
