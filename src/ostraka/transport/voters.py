"""The voters whose signatures a client or a joining member accepts: those of its key file, or their successors.

Each configuration certifies the next one, so any member can prove all changes.

Evidence: tests/client/bft/test_trusted_members.py, tests/server/joining/test_bootstrap.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from ostraka.consensus.pbft.certificates import Kind, digest_of, statement
from ostraka.consensus.pbft.membership import VIEWS_PER_CONFIGURATION
from ostraka.consensus.pbft.messages import Certified
from ostraka.model.faults import faulty
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.signing import domain
from ostraka.transport.keys import is_valid_signature

MAX_CHANGES: Final = 1000  # Later changes of members are not followed.

decode_changes: Final = msgspec.msgpack.Decoder(tuple[Certified, ...]).decode


class Voters(NamedTuple):
    """The keys of a cluster's voters, from a log index on. `cluster` 0: its id is not known yet."""

    cluster: int
    since: int
    keys: frozenset[bytes]
    is_from_bootstrap_file: bool = False  # If true, the keys are exactly those of the voters.
    is_valid: Callable[[bytes, bytes, bytes], bool] = is_valid_signature  # The simulator has other signatures.
    learners: frozenset[bytes] = frozenset()  # Their keys. They sign nothing.

    @property
    def faulty(self) -> int:
        return faulty(len(self.keys))

    def signer_of(self, data: bytes, signature: bytes, likely: bytes | None = None) -> bytes | None:
        """The key that has signed these bytes, if any."""
        signed = domain(self.cluster, DEFAULT_GROUP) + data
        keys = sorted(self.keys, key=lambda key: key != likely)
        return next((key for key in keys if self.is_valid(key, signed, signature)), None)

    def count_signers(self, state: Certified, configuration: int) -> int:
        """The number of these voters that have signed a checkpoint, in the configuration with this number."""
        meta, votes = state.meta, state.proof.checkpoints[: 2 * len(self.keys)]
        signed = statement(Kind.CHECKPOINT, configuration * VIEWS_PER_CONFIGURATION, meta.index, digest_of(meta))
        return len({self.signer_of(signed, vote, dict(meta.members.keys).get(node)) for node, vote in votes} - {None})

    def after(self, changes: Sequence[Certified]) -> Voters:
        """The last voters to which these changes lead. Changes from before the time of `cluster.pub` are skipped."""
        voters, keys = self, {}
        for number, change in enumerate(changes[:MAX_CHANGES]):
            meta = change.meta
            keys.update(dict(meta.members.keys))
            if meta.index <= voters.since:
                continue
            signed = statement(Kind.CHECKPOINT, number * VIEWS_PER_CONFIGURATION, meta.index, digest_of(meta))
            votes = {keys.get(node): vote for node, vote in change.proof.checkpoints}
            signers = {voters.signer_of(signed, vote, key) for key, vote in votes.items() if key in voters.keys}
            if None in signers:
                break  # The chain is forged. Checking all of it could take seconds.
            if number == 0 and None in votes:  # No change has the key of a member that the first one removes.
                signers.add(voters.signer_of(signed, votes[None]))
            # A plain list may lack a key, or have additional ones. All other steps may pass through retired keys.
            is_from_list = voters is self and not self.is_from_bootstrap_file
            if len(signers - {None}) > (voters.faulty if is_from_list else 2 * voters.faulty):
                current = frozenset([key for node, key in meta.members.keys if node in meta.members.voters])
                learners = frozenset([key for _, key in meta.members.keys]) - current
                voters = self._replace(since=meta.index, keys=current, learners=learners)
        return voters
