"""The keys by which members that may lie recognize each other: see `transport.peers.key_proof`."""

from __future__ import annotations

from typing import Final

from ostraka.database.features import Feature
from ostraka.model.ids import NodeId
from ostraka.node.group import Group


class MemberKeys:
    """Implements `transport.peers.network.PeerKeys` with the certified configuration of the default group."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group

    def sign(self, statement: bytes) -> bytes:
        return self._group.signer.sign(statement)

    def has_signed(self, peer: NodeId, statement: bytes, signature: bytes) -> bool | None:
        key = dict(self._group.status().members.keys).get(peer)
        if key is None:
            return None
        responses: list[bool] = []  # The signer of a server answers at once.
        self._group.signer.verify(((key, statement, signature),), responses.append)
        return responses == [True]

    def are_required(self) -> bool:
        return self._group.supports(Feature.CONSENT)
