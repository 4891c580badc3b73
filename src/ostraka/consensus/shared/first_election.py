"""The first election after a restart, which begins early if no leader sends a message.

Follows:  Ongaro's thesis §9.6 (PreVote): a replica asks whether it could win, which changes no term and no vote.
Departs:  the paper's servers wait for a whole election timeout after a restart. But if all members were restarted,
          there is no leader. So ours wait for a shorter time. If there is a leader, it sends a heartbeat over each new
          connection, which prevents the election. If the heartbeat is late, the other followers refuse the pre-vote.
Evidence: tests/simulation/cluster/test_first_election.py.

Multi-Paxos canvasses instead of asking for pre-votes, with the same effect.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.quorum import Quorum
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.model.ids import NodeId, roll

DELAYS_PER_TIMEOUT: Final = 10
"""The number of delays in an election timeout. The first election begins one to three delays after enough voters are
connected.
"""


def on_link_up(replica: BaseReplica, peer: NodeId, elects: Quorum) -> None:
    """Shorten the election timer after a restart, once enough voters to win are connected. Preferred leaders go first.

    A leader sends a heartbeat, because the other member may have been restarted. `elects`: True for a set of voters
    that can elect a leader.
    """
    if replica.leading is not None:
        replica.leading.heartbeat_due = True
    if replica.connected is None or replica.campaign_at is None:
        return
    replica.connected.add(peer)
    if elects(replica.connected):
        replica.connected = None
        delay = replica.settings.election_timeout // DELAYS_PER_TIMEOUT
        begin = replica.now + delay * (1 if replica.settings.priority else 2) + roll(replica.rng, delay)
        replica.campaign_at = min(replica.campaign_at, begin)
