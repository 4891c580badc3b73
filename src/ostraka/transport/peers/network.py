"""Interface of the network between the members of a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Protocol

from ostraka.model.ids import Index, NodeId
from ostraka.transport.peers.wire import Greeting, Rejection


class Channel(IntEnum):
    """The two connections between a pair of members: snapshots have their own, so that they never delay heartbeats."""

    CONSENSUS = 0
    BULK = 1


class Receiver(Protocol):
    """Receives frames and other events from the network. The node implements it."""

    def received(self, sender: NodeId, frame: bytes) -> None:
        """A frame has arrived. The network guarantees the sender's identity, but not the content."""

    def link_up(self, peer: NodeId) -> None:
        """A connection to this peer was made."""

    def link_down(self, peer: NodeId, refused: bool = False) -> None:
        """The connection to this peer was lost, and perhaps the last frames with it. `refused`: its port is closed."""

    def expelled(self) -> None:
        """Other members have proven that this one was removed from the cluster permanently: see `Refusals`."""

    def disowned(self, reason: str) -> None:
        """Other members have proven that another disk is registered for this one."""


class Gate(Protocol):
    """The node's part of the handshake. It comes first: a node of another lineage can't tell that one was removed."""

    def greeting(self) -> Greeting:
        """This node's own greeting."""

    def rejection(self, peer: NodeId, disk: int, greeting: Greeting) -> Rejection:
        """Check the greeting of a peer with the same id of the cluster."""

    def refused(self, peer: NodeId, greeting: Greeting, rejection: Rejection) -> None:
        """The peer has refused this node, or belongs to another cluster."""

    def answered(self, called: NodeId, greeting: Greeting) -> None:
        """This node has called a peer's address, and a node of another cluster has answered."""

    def distrusted(self, peer: NodeId, address: str) -> None:
        """Note a certificate of an unknown authority at this address. `peer`: the called node; 0: a caller."""

    def revoked(self, address: str) -> None:
        """Note a caller with a revoked key or certificate."""

    def linked(self, peer: NodeId, greeting: Greeting) -> None:
        """Note a new link, after both nodes have accepted each other."""


class Network(Protocol):
    """Carries frames between members. It may lose, delay, double and reorder them, but never alters them."""

    def start(self, receiver: Receiver) -> None:
        """Start the network. Only the event loop calls `receiver`: no method of the network does."""

    def connect(self, members: Mapping[NodeId, str], configured: Index = 0) -> None:
        """Keep connections to these members, given with their peer URLs, and to no others.

        The URL of a member is "" if it is not known yet: that member has to connect to this one.

        `configured` is the log index of this configuration. Members with a newer configuration are accepted, too,
        because they may have entries that this member lacks.
        """

    def call_itself(self, url: str, done: Callable[[bool], None]) -> None:
        """Call this peer URL. `done` gets True if the call has reached this very process."""

    def disconnect(self, peer: NodeId) -> None:
        """End the connections to this peer. New ones need a new handshake."""

    def send(self, to: NodeId, frame: bytes, channel: Channel = Channel.CONSENSUS) -> None:
        """Send a frame. It is dropped if there is no connection, or if its queue is full."""

    def bulk_bytes_from(self, peer: NodeId) -> int:
        """The count of bytes that have come from this peer on the channel BULK, including incomplete frames."""

    def cork(self) -> None:
        """Hold back all frames until `flush`. The caller must call `flush` before its callback ends."""

    def flush(self) -> None:
        """Write the frames of `send` now, and not only at the end of the event loop's turn."""


class PeerKeys(Protocol):
    """The keys of members that may lie."""

    def sign(self, statement: bytes) -> bytes:
        """This member's signature."""

    def has_signed(self, peer: NodeId, statement: bytes, signature: bytes) -> bool | None:
        """True if the signature is this peer's. None: its key is not known."""

    def are_required(self) -> bool:
        """False while the cluster has a command version without signed handshakes."""


class Refusals(Protocol):
    """Proves the refusals that end their receiver. A statement is made by `wire.refusal_statement`."""

    def sign(self, statement: bytes) -> bytes:
        """This member's signature."""

    def confirm(self, sender: NodeId, statement: bytes, signature: bytes, proven: Callable[[], None]) -> None:
        """Note a refusal of this member. Call `proven` if it is certainly true."""


class TrustedRefusals:
    """The `Refusals` of members that don't lie."""

    def sign(self, statement: bytes) -> bytes:
        return b""

    def confirm(self, sender: NodeId, statement: bytes, signature: bytes, proven: Callable[[], None]) -> None:
        proven()
