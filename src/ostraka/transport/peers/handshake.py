"""The handshake between two nodes, which decides whether they may use a connection.

The caller sends a `Hello`. The other node answers with its own, and the caller confirms with a second `Hello`. Either
node may refuse with a reason, which both log.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.model.ids import SECOND, NodeId
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel, Gate
from ostraka.transport.peers.wire import Greeting, Hello, Rejection, Roster

if TYPE_CHECKING:
    from ostraka.transport.peers.peer_connection import PeerConnection

FIRST_CALLS_TIMEOUT: Final = 2.0  # Seconds for which a starting member waits for silent ones: see `_must_wait`.


def handle_hello(link: PeerConnection, frame: bytes) -> bool:
    """Handle a `Hello` of the peer: its first one, or the confirmation. Returns False if the peer is refused."""
    try:
        hello = wire.decode_hello(frame)
        if hello.removed or hello.disowned:
            hello = wire.decode_refusal(frame)
        elif hello.channel == wire.FOR_CLIENT and not link.is_caller and not link.hello_accepted:
            hello = wire.decode_client_hello(frame)
        elif hello.channel == wire.NEWCOMER:
            hello = wire.decode_newcomer_hello(frame)
        else:
            hello = wire.decode_peer_hello(frame)
            link.network.on_peer_hello(hello)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return refuse(link, "this is not an Ostraka peer port")
    if hello.channel == wire.NEWCOMER and not link.is_caller:
        return _answer_newcomer(link, hello)
    if _must_wait(link, hello):
        link.network.first_calls.add_done_callback(lambda _: _continue(link, frame))
        return True
    if hello.member in link.network.members:
        link.name = link.network.members[hello.member] or f"member {hello.member:x}"
    gate, greeting = link.network.gate, _believed_greeting(link, hello)
    if gate is not None and (rejection := _ask_gate(link, gate, hello, greeting)):
        reason = wire.REJECTION_REASONS[rejection].format(member=hello.member, disk=hello.disk)
        return refuse(link, reason, _own_hello(link, rejection))
    if hello.refusal:
        _handle_refusal(link, hello)
        return False
    link.peer_configured = hello.configured
    reason = wire.find_mismatch(hello, link.network.hello)
    if not reason and link.network.was_removed(hello.member):
        return _refuse_for_good(link, hello, f"member {hello.member:x} was removed from the cluster", removed=True)
    reason = reason or _check_member(link, hello)
    if reason:
        return refuse(link, reason)
    if reason := link.network.disk_conflict(hello.member, hello.disk):
        return _refuse_for_good(link, hello, reason, removed=False)
    if isinstance(hello, wire.ClientHello):
        return _pass_to_listener(link, hello)
    link.peer = hello.member
    link.channel = Channel(hello.channel)
    if link.is_caller or not link.hello_accepted:
        link.hello_accepted = True
        send_hello(link, "")
        if not link.is_caller:
            return True  # The caller must still confirm or refuse.
    link.establish(hello)
    if gate is not None and greeting is not None:
        gate.linked(link.peer, greeting)
    link.network.add_link(link)
    return not link.is_closed_here


def _must_wait(link: PeerConnection, hello: Hello) -> bool:
    """True if both nodes have just started. They would elect a leader before they know of a recovered cluster.

    A peer that has run for longer has made its own calls, so the restart of a single member never waits.
    """
    if link.network.first_calls.done() or not isinstance(hello, wire.PeerHello) or hello.greeting is None:
        return False
    is_new = hello.greeting.age < FIRST_CALLS_TIMEOUT * SECOND
    return is_new and hello.cluster == link.network.hello.cluster and not hello.refusal


def _continue(link: PeerConnection, frame: bytes) -> None:
    if not (link.established or link.is_closed_here or link.closed.done()) and link.network.receiver is not None:
        handle_hello(link, frame)


def _believed_greeting(link: PeerConnection, hello: Hello) -> Greeting | None:
    """The greeting of a hello, unless another member may have sent it."""
    if link.proof is not None:
        link.proof.note(hello)
        if hello.cluster == link.network.hello.cluster and not link.proof.is_proven():
            return None
    return hello.greeting if isinstance(hello, wire.PeerHello) else None


def _ask_gate(link: PeerConnection, gate: Gate, hello: Hello, greeting: Greeting | None) -> Rejection:
    """Show a hello to the gate, unless its certificate belongs to another node. Returns the gate's rejection reason."""
    network = link.network
    if greeting is None or _find_wrong_host_of(link, hello.member):
        return Rejection.NONE
    link.peer_incarnation = greeting.life
    if hello.cluster != network.hello.cluster:  # If it was called, it has taken the place of that node.
        if link.is_caller:
            gate.answered(link.peer, greeting)
        gate.refused(link.peer or hello.member, greeting, Rejection.OTHER_CLUSTER)
    elif isinstance(hello, wire.PeerHello) and hello.refusal:
        gate.refused(hello.member, greeting, hello.objection)
    elif not wire.find_mismatch(hello, network.hello):
        return gate.rejection(hello.member, hello.disk, greeting)
    return Rejection.NONE


def _own_hello(link: PeerConnection, rejection: Rejection = Rejection.NONE) -> Hello:
    hello, gate = link.network.hello, link.network.gate
    if gate is None:
        return hello
    return wire.PeerHello(
        **msgspec.structs.asdict(hello),
        greeting=gate.greeting(),
        objection=rejection,
        member_url=link.network.member_url,
        called_url=link.network.members.get(link.peer) or "",
    )


def _pass_to_listener(link: PeerConnection, hello: wire.ClientHello) -> bool:
    """Let the server for clients continue with this connection. Returns False."""
    network = link.network
    is_known = hello.member in network.members  # Then its disk and its certificate have been checked.
    has_data_node = network.data_node_url(hello.member) or network.data_node_url(network.hello.member)
    protocol = network.serve_client(hello) if is_known and has_data_node else None
    if protocol is None or not link.has_transport:
        return refuse(link, "it does not serve the clients of this node now")
    send_hello(link, "")
    link.hand_over(protocol)
    return False


def _check_member(link: PeerConnection, hello: Hello) -> str:
    """Check that the peer is a member, and the one that this member has called. Returns the problem, or ""."""
    if hello.channel not in tuple(Channel) and not isinstance(hello, wire.ClientHello):
        return f"there is no channel {hello.channel}"
    if hello.member not in link.network.members and not link.has_newer_configuration:
        return f"{hello.member:x} is not a member of this cluster"
    if link.is_caller and hello.member != link.peer:
        return f"member {link.peer:x} was called, and {hello.member:x} answered: compare the peer URLs"
    if link.proof is not None and not link.proof.may_be_probe() and (reason := link.proof.refusal()):
        return reason
    return _find_wrong_host_of(link, hello.member)


def _find_wrong_host_of(link: PeerConnection, node: NodeId) -> str:
    return link.find_wrong_host(link.network.members.get(node) or link.network.data_node_url(node))


def _answer_newcomer(link: PeerConnection, hello: Hello) -> bool:
    """Send the list of members to a new member, and close. The new member opens other connections later."""
    mine = link.network.hello
    reason = wire.find_mismatch(msgspec.structs.replace(hello, cluster=mine.cluster), mine)
    if reason:
        return refuse(link, reason)
    if hello.member and hello.cluster == mine.cluster and (reason := link.network.disk_conflict(hello.member, 0)):
        return refuse(link, reason, msgspec.structs.replace(mine, disowned=True))  # It would bootstrap once more.
    if isinstance(hello, wire.NewcomerHello) and (link.network.has_data() or link.network.notice):
        link.network.on_newcomer(hello, link.has_certificate)
    if link.network.has_data():
        link.network.tell_roster(partial(_send_roster, link))
    else:
        own = wire.EmptyHello(**msgspec.structs.asdict(_own_hello(link)), notice=link.network.notice)
        send_hello(link, wire.NO_DATA, own)
        link.close()
    return False


def _send_roster(link: PeerConnection, roster: Roster | None) -> None:
    if roster is None:
        send_hello(link, "the list of members is not available now, because there is no leader")
    else:
        send_hello(link, "")
        link.write_in_handshake(wire.encode(roster))
    link.close()


def _handle_refusal(link: PeerConnection, hello: Hello) -> None:
    """Log the reason why the peer refuses this member, and close the connection."""
    link.network.log_problem(link.name, f"the member refuses the connection: {hello.refusal}")
    link.close()
    mine = link.network.hello
    same = hello.magic == wire.MAGIC and hello.cluster == mine.cluster and hello.consensus == mine.consensus
    receiver = link.network.receiver
    if receiver is None or not same:  # Only a member of the same cluster can tell that this one was removed.
        return
    if link.peer in link.network.redials:  # A member that was just removed needs a moment to answer its clients.
        return
    if isinstance(hello, wire.SignedRefusal) and (hello.removed or not link.network.has_registered_disk()):
        statement = wire.refusal_statement(mine.member, mine.disk, hello.removed)
        stop = receiver.expelled if hello.removed else partial(receiver.disowned, hello.refusal)
        link.network.refusals.confirm(hello.member, statement, hello.signature, stop)


def _refuse_for_good(link: PeerConnection, peer: Hello, reason: str, removed: bool) -> bool:
    """Refuse a peer that was removed, or else has a wrong disk, so that it stops. Returns False."""
    signature = link.network.refusals.sign(wire.refusal_statement(peer.member, peer.disk, removed))
    fields = msgspec.structs.asdict(link.network.hello)
    fields.update(removed=removed, disowned=not removed, signature=signature)
    return refuse(link, reason, wire.SignedRefusal(**fields))


def refuse(link: PeerConnection, reason: str, response: Hello | None = None) -> bool:
    """Send and log the reason why the peer is refused, and close the connection. Returns False."""
    link.network.log_problem(link.name, f"connection refused: {reason}")
    send_hello(link, reason, response)
    link.close_as_refused()
    return False


def send_hello(link: PeerConnection, refusal: str, hello: Hello | None = None) -> None:
    hello = msgspec.structs.replace(hello or _own_hello(link), channel=int(link.channel), refusal=refusal)
    if link.proof is not None and isinstance(hello, wire.PeerHello):
        hello = link.proof.sign(hello)
    link.write_in_handshake(wire.encode(hello))
