"""The calls that a mirror's source refuses, since only the mirror has the current keys.

Reads end with the writes, before the mirror opens, and resume if the switch is undone. Watches only fall silent until
`ostraka mirror finish`, so that they outlast a switch that is undone.

Reads at a named revision are still right. Backups and standbys still need the keys, and their cluster stays healthy.

Evidence: tests/server/rpc/test_finished_sources.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.api.policies import POLICIES
from ostraka.api.services import COPIER
from ostraka.database.commands import Range, Txn
from ostraka.transport.http2.headers import RequestHead

_PROBES: Final = (b"health", b"\0")  # `etcdctl endpoint health` and `ostraka backup save` ignore what they read there.
_WAITING: Final = frozenset(path for path, policy in POLICIES.items() if policy.awaits_changes)


def reads_current(head: RequestHead, query: Range | Txn) -> bool:
    """True if the caller would take the result for the current state of its keys."""
    is_exempt = isinstance(query, Range) and (query.revision > 0 or (query.key in _PROBES and not query.range_end))
    return not is_exempt and COPIER not in head.metadata


def awaits_changes(head: RequestHead) -> bool:
    """True for a call whose caller would take its silence for the absence of changes."""
    return head.path in _WAITING and COPIER not in head.metadata
