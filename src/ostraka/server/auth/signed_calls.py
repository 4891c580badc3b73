"""The callers of one member of a PBFT cluster, for calls that don't go through the log: watches, status, backups.

A password or a bearer token would let a faulty member act as its caller. So the token of each call is a signature of
just this call: see `model.signing.CallToken`.

Evidence: tests/server/auth/test_signed.py. Design: docs/decisions/0052-users-are-keys.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.api.policies import POLICIES
from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.access.users import Caller
from ostraka.model.ids import SECOND, Duration
from ostraka.model.signing import AUDIENCE_BYTES, CallToken
from ostraka.node.group import Group
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.keys import is_valid_signature

MAX_CLOCK_DIFFERENCE: Final[Duration] = 300 * SECOND

INVALID: Final[Refusal] = (
    Status.UNAUTHENTICATED,
    "ostraka: the token is no signature of this call to this cluster: check --user-key and --cluster-keys",
)
EXPIRED: Final[Refusal] = (
    Status.UNAUTHENTICATED,
    "ostraka: the clocks of the client and this member differ by more than five minutes: set them right",
)
NOT_THE_OPERATOR: Final[Refusal] = (
    Status.PERMISSION_DENIED,
    "ostraka: a member does this only for its own organisation: call your own member, with its key as --user-key",
)

_CONSENTS: Final = frozenset(path for path, policy in POLICIES.items() if policy.member_key == "only own")
"""The calls after which this member votes for a change. Even the role `root` must not collect f + 1 such votes."""
_INSPECTIONS: Final = frozenset(path for path, policy in POLICIES.items() if policy.member_key == "any")
"""The calls that the other organisations may make, since their own members have the same data."""
_ADMINISTRATION: Final = frozenset(path for path, policy in POLICIES.items() if policy.member_key != "none")


class SignedCalls:
    """Checks the tokens of calls."""

    def __init__(self, group: Group, wall_clock: Callable[[], int]) -> None:
        self._group: Final = group
        self._wall_clock: Final = wall_clock

    def token_refusal(self, head: RequestHead, message: bytes) -> Refusal | None:
        """Refuse a call with an invalid token. Each call passes here first, so the other methods trust its key."""
        token = _token_of(head)
        if token is None:
            return None
        if not self._is_for_this_cluster(token):
            return INVALID
        if not is_valid_signature(token.key, token.to_sign(head.path, head.metadata, message), token.signature):
            return INVALID
        return EXPIRED if abs(token.time * SECOND - self._wall_clock()) > MAX_CLOCK_DIFFERENCE else None

    def _is_for_this_cluster(self, token: CallToken) -> bool:
        configurations = [self._group.meta, *[state.meta for state in self._group.certificates.first_states()]]
        return any(
            key[:AUDIENCE_BYTES] in token.audience
            for configuration in configurations
            for _, key in configuration.members.keys
        )

    def caller(self, head: RequestHead, state: AuthState) -> Caller:
        """The user with the token's key. For administration, a member's key counts as `root`: see `root_refusal`."""
        key = _key_of(head)
        if key in dict(self._group.meta.members.keys).values() and head.path in _ADMINISTRATION:
            return Caller(ROOT, state.revision)
        return state.caller_with(key)

    def root_refusal(self, head: RequestHead) -> Refusal | None:
        """Refuse a call of `root` that needs this member's own key."""
        key, keys = _key_of(head), dict(self._group.meta.members.keys)
        if key == keys.get(self._group.ids.own) or head.path in _INSPECTIONS:
            return None
        return NOT_THE_OPERATOR if key in keys.values() or head.path in _CONSENTS else None


def _token_of(head: RequestHead) -> CallToken | None:
    return CallToken.parse(head.metadata["token"]) if "token" in head.metadata else None


def _key_of(head: RequestHead) -> bytes:
    token = _token_of(head)
    return b"" if token is None else token.key
