"""The decision of a member without data: which list of members it believes. The simulator runs this code, too.

With PBFT, f + 1 voters must sign the same list. With a bootstrap file, they must be voters of a configuration that its
initial members' certificates lead to, and that has the new member's key. So retired keys can't offer an earlier one.

The *bootstrap file* is the root of trust: it lists the initial members with their keys. Messages call them `first`.

Evidence: tests/server/joining/test_bootstrap.py, tests/simulation/workloads/test_membership_of_pbft.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.database.commands import Node
from ostraka.model.ids import NodeId
from ostraka.transport.peers import wire

if TYPE_CHECKING:
    from ostraka.transport.voters import Voters


class JoinInfo(msgspec.Struct, frozen=True):
    """The cluster that a new member joins. `first`: the initial members with their keys, where members may lie."""

    cluster: int
    members: tuple[wire.RosterMember, ...]
    first: tuple[tuple[NodeId, bytes], ...] = ()
    node: Node | None = None  # The new data node; None for a member.
    is_initial: bool = False  # True if `members` bootstrap the cluster, in place of those that the flags list.


class JoinResponses:
    """The signed lists of members that a new member has received."""

    def __init__(self, trusted: Voters, own_key: bytes) -> None:
        """`trusted`: all keys of the key file. A plain list has the member's own key, too, which counts for f."""
        self._trusted: Final = trusted
        self._own_key: Final = own_key
        self._signers: Final[dict[tuple[Voters, JoinInfo], set[bytes]]] = {}

    def add(self, cluster: int, roster: wire.Roster) -> JoinInfo | str:
        """Count a response. Returns it if it can be trusted now, and otherwise the reason why not."""
        voters = self._current_voters(cluster, roster)
        if isinstance(voters, str):
            return voters
        signer = voters.signer_of(wire.roster_statement(roster), roster.signature)
        if signer is None:
            return "no voter has signed its answer"
        joined = JoinInfo(cluster, roster.members, roster.first)
        signers = self._signers.setdefault((voters, joined), set())
        signers.add(signer)
        return joined if len(signers) > voters.faulty else "too few others say the same"

    def _current_voters(self, cluster: int, roster: wire.Roster) -> Voters | str:
        from ostraka.transport.voters import decode_changes  # Only signatures need its libraries.

        trusted = self._trusted
        if not trusted.is_from_bootstrap_file:
            if isinstance(roster, wire.CertifiedRoster):  # This member could not prove the changes to later ones.
                return "its cluster has a founding file (bootstrap file): give that as --cluster-keys, not a plain list"
            return trusted._replace(cluster=cluster)
        if cluster != trusted.cluster or not isinstance(roster, wire.CertifiedRoster):
            return f"it is in cluster {cluster:x}, and --cluster-keys bootstraps {trusted.cluster:x}: compare the files"
        try:
            voters = trusted.after(decode_changes(roster.changes))
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return "its certificates are invalid"
        if self._own_key not in voters.keys | voters.learners:
            return "none of its certified members has the key of --node-key: add this member first"
        return voters
