"""The oracle of the workload `verifying`: permissions hold, and clients get the replies of the log.

It has its own model. The user `a` may read and write the key `a`, and so on. The role `guest` adds the key `shared`.
"""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import AuthCommand, AuthEnable, Command, UserGrantRole, UserRevokeRole
from ostraka.model.machine import Outcome

SHARED: Final = "shared"
GUEST: Final = "guest"


class SignedUsersOracle:
    """Compares the decided entries with the calls of users and organisations."""

    def __init__(self) -> None:
        self.is_enabled = False
        self.revision = 0  # The newest revision that a client has seen.
        self.agreed: Final[set[Command]] = set()  # The changes of users that correct organisations have signed.
        self.sent: Final[dict[bytes, tuple[str, str]]] = {}  # The user and the key of each value that may be written.
        self._guests: Final[set[str]] = set()
        self._versions: Final[dict[str, list[tuple[int, bytes | None]]]] = {}  # Revisions and values of each key.
        self._open_until = 1  # The last revision before users were enabled.

    def applied(self, outcome: Outcome) -> None:
        """Check an entry. Its writes may come before or after its changes of users."""
        was_enabled, guests = self.is_enabled, set(self._guests)
        for notice in outcome.notices:
            if isinstance(notice, AuthCommand):
                assert notice in self.agreed, f"{notice} was executed without the consent of a correct organisation"
                self.is_enabled |= isinstance(notice, AuthEnable)
            if isinstance(notice, UserGrantRole) and notice.role == GUEST:
                self._guests.add(notice.user)
                guests.add(notice.user)
            elif isinstance(notice, UserRevokeRole):
                self._guests.discard(notice.user)
        for change in outcome.changes:
            key, value = change.key.decode(errors="replace"), None if change.new is None else change.new.value
            user, signed_key = self.sent.pop(value or b"", ("", ""))
            self._versions.setdefault(key, []).append((change.revision, value))
            if not was_enabled:
                self._open_until = change.revision
                continue
            assert signed_key == key, f"no user has signed {value!r} for {key}, or it was refused, or executed before"
            assert key == user or (key == SHARED and user in guests), f"{user} has written {key} without a permission"

    def refused(self, value: bytes) -> None:
        assert self.sent.pop(value, None), f"{value!r} was written, but its client was told that it was not"

    def answered(self, user: str, key: str, value: bytes | None, revision: int, known_revision: int) -> None:
        """Check that a key had this value at this revision. `known`: `self.revision` when the call began."""
        assert key in (user, SHARED) or revision <= self._open_until, f"{user} has seen {key} without a permission"
        assert revision >= known_revision, (
            f"{user} got an answer of revision {revision}, after another one of {known_revision}"
        )
        true = next((written for at, written in reversed(self._versions.get(key, [])) if at <= revision), None)
        assert value == true, f"{user} was told that {key} has {value!r} at revision {revision}, but it has {true!r}"
        self.revision = max(self.revision, revision)
