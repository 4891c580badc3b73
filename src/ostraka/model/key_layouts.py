"""The keys in which clients store collections, locks, queues and sagas. Repair tools and the dashboard read them, too.

Follows:  docs/reference/collection-format.md, recipes.md and sagas.md.
Evidence: tests/backup/test_after_salvage.py.
"""

from __future__ import annotations

import re
from typing import Final

from ostraka.model.queue_items import ITEM_NAME

# ---- Collections: the name, and then one of these --------------------------------------------------------------------

COLLECTION: Final = b"/@"  # All others begin with this. A name has no "@".
SCHEMA: Final = COLLECTION + b"schema"
FORMS: Final = COLLECTION + b"forms"
ROWS: Final = COLLECTION + b"row/"
INDEX_ENTRIES: Final = COLLECTION + b"index/"
INDEX_MARKS: Final = COLLECTION + b"incomplete/"
INDEX_PROGRESS: Final = COLLECTION + b"progress/"
REWRITES: Final = COLLECTION + b"rewrite/"

_INDEX_PREFIXES: Final = INDEX_ENTRIES, INDEX_MARKS, INDEX_PROGRESS


def indexed_collection_of(key: bytes) -> bytes | None:
    """The name of the collection whose schema or index has this key. None for rows, and for all other keys."""
    name = key.partition(COLLECTION)[0]
    rest = key.removeprefix(name)
    is_of_index = rest.startswith(_INDEX_PREFIXES) and rest not in _INDEX_PREFIXES
    return name if name and b"@" not in name and (rest == SCHEMA or is_of_index) else None


# ---- Locks: the name, a slash, one of these folders, and the owner's lease -------------------------------------------

PLAIN_LOCK: Final = b""
READERS: Final = b"read/"
WRITERS: Final = b"write/"
LOCK_BLOCKERS: Final = {PLAIN_LOCK: (PLAIN_LOCK,), READERS: (WRITERS,), WRITERS: (PLAIN_LOCK, READERS, WRITERS)}
"""A key in one of these folders holds the lock if the listed folders have no older key."""

SEMAPHORE_QUEUE: Final = b"queue/"  # All these keys wait.
SEMAPHORE_SLOTS: Final = b"slots/"  # All these keys hold a slot. They end with its number.
BARRIER_WAITERS: Final = b"waiters/"
BARRIER_READY: Final = b"ready"  # One key. The waiters that are older have passed the double barrier.


# ---- Queues: the name, a slash and a ready item; or `QUEUE_STATE`, the name, and then one of these -------------------

QUEUE_STATE: Final = b"__"
DELAYED_ITEMS: Final = b"/delayed/"
TAKEN_ITEMS: Final = b"/taken/"  # The worker and a slash come before the item.
FAILED_ITEMS: Final = b"/failed/"
SCHEDULE: Final = b"/schedule"

_READY_KEY: Final = rb"(.+)/%b" % ITEM_NAME.pattern
_OTHER_ITEM: Final = rb"(?:%b|%b|%b[0-9a-f]+/)%b" % (DELAYED_ITEMS, FAILED_ITEMS, TAKEN_ITEMS, ITEM_NAME.pattern)
_STATE_KEY: Final = rb"%b(.+)(?:%b|%b)" % (QUEUE_STATE, SCHEDULE, _OTHER_ITEM)


def queue_of(key: bytes) -> bytes | None:
    """The name of the queue whose item or schedule has this key."""
    match = re.fullmatch(_STATE_KEY if key.startswith(QUEUE_STATE) else _READY_KEY, key)
    return match[1] if match else None


# ---- Sagas: `SAGAS`, the name, a slash, and the id of a run ----------------------------------------------------------

SAGAS: Final = b"sagas/"


def saga_of(key: bytes) -> bytes | None:
    """The name of the saga whose run has this key."""
    name, _, run_id = key.removeprefix(SAGAS).partition(b"/")
    return name if key.startswith(SAGAS) and name and run_id else None
