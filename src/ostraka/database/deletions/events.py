"""The event that tells operators of a deletion of many keys, in either kind of keyspace."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import Command
from ostraka.model.machine import Query

MIN_KEYS_FOR_EVENT: Final = 100


class KeysDeleted(Command, Query[int | None], frozen=True):
    """A notice of the default keyspace. It is never proposed.

    It is also a query. Result: the number of all deleted keys, or None while some are hidden.
    """

    revision: int
    count: int  # Without the hidden keys.
    user: str


def event_text(keyspace: str, count: int, user: str, revision: int) -> str:
    """An empty `keyspace` is the default one. `user` is empty while authentication is disabled."""
    caller = f"the user {user!r}" if user else "a client"
    location = f"keyspace {keyspace}" if keyspace else "default keyspace"
    return f"{caller} has deleted {count} keys of the {location} at revision {revision}"
