"""Simple tokens: random letters, which the members store in their replicated state.

Follows:  etcd's `server/auth/simple_token.go`: 16 letters, a dot, and the index of the token's log entry.
Departs:  tokens are replicated, and survive restarts. A use of a token on one member renews it on all members.
Evidence: tests/server/auth/test_auth.py.

A member renews a token by a log entry when the token is used, but at most `RENEWALS_PER_TTL` times in its lifetime. The
leader removes expired tokens (`tasks.lease_expiry`).
"""

from __future__ import annotations

from collections import OrderedDict
from random import Random, SystemRandom
from string import ascii_letters
from typing import Final

from ostraka.database.access.auth import AuthState
from ostraka.database.access.tokens import token_digest
from ostraka.database.access.users import Caller
from ostraka.database.commands import TokenRenew
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Wait, proposal

LETTERS: Final = 16
"""The number of random letters in a token, as in etcd: 91 bits."""

RENEWALS_PER_TTL: Final = 4
"""A member renews a token at most this many times in the token's lifetime."""

TOKEN_BYTES: Final = 512  # The memory of a token, without its user's name.
MAX_BYTES_PER_USER: Final = 32 << 20  # One log entry removes all tokens of a user, which must not take long.


def tokens_allowed(memory: int, user: str) -> int:
    """The number of a user's tokens that fit into a 32nd of these bytes."""
    return min(memory // 32, MAX_BYTES_PER_USER) // (TOKEN_BYTES + len(user.encode()))


class SimpleTokens:
    """The simple tokens of one member."""

    description: Final = "simple"

    def __init__(self, host: Host, group: Group, ttl: Duration = 300 * SECOND, secrets: Random | None = None) -> None:
        """`ttl`: the lifetime of a token after its last use."""
        self.ttl: Final = ttl
        # The time after a renewal when a token ends. The last use may come just before the next renewal is due.
        self.lifetime: Final[Duration] = ttl + -(-ttl // RENEWALS_PER_TTL // SECOND) * SECOND
        self._secrets: Final = secrets or SystemRandom()
        self._host: Final = host
        self._group: Final = group
        self.memory = 0  # Bytes that this process may use.
        self._renewed: Final[OrderedDict[bytes, Instant]] = OrderedDict()  # Its recent renewals, by the token's digest.
        self._to_renew: list[bytes] = []  # The digests of tokens for the next command.
        self._renewal: Final = Task(host, self._renew)

    def caller(self, text: str, state: AuthState) -> Caller | None:
        """The user of this token; None if the token is unknown or has expired. The call renews the token."""
        token = state.token(text)
        if token is None:
            return None
        digest, now = token_digest(text), self._host.clock.now()
        if now - self._renewed.get(digest, -self.ttl) >= self.ttl // RENEWALS_PER_TTL:
            self._note_renewal(digest, now)
            self._to_renew.append(digest)
            self._renewal.wake()
        return Caller(token.user, state.revision)

    def new_letters(self) -> str:
        """The random part of a new token. `Host.rng` is not used, since clients see some of its numbers."""
        return "".join([self._secrets.choice(ascii_letters) for _ in range(LETTERS)])

    def created(self, text: str) -> None:
        """Record the creation time of a token, so that its first use needs no renewal."""
        self._note_renewal(token_digest(text), self._host.clock.now())

    def _note_renewal(self, digest: bytes, now: Instant) -> None:
        while self._renewed and now - next(iter(self._renewed.values())) >= self.ttl // RENEWALS_PER_TTL:
            self._renewed.popitem(last=False)
        self._renewed[digest] = now

    def _renew(self) -> Wait:
        """Renew the tokens that were used since the last time. If this fails, a later use of a token repeats it."""
        digests, self._to_renew = self._to_renew, []
        return proposal(self._group, TokenRenew(tuple(digests)))
