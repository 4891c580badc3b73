"""`pending_requests` with the names of commit 5ef2a39, for engines that were written against it.

It is not in `ostraka.former_names`, because a compiled class can't get aliases.
"""

from __future__ import annotations

from typing import Any, Final

from ostraka.consensus import pending_requests

_FORMER_NAMES: Final = {
    "ASKED_FOR": "READ_TIMEOUTS", "Asked": "PendingRead", "HELD_FOR": "HOLD_TIMEOUTS", "SENT_FOR": "REPLY_TIMEOUTS",
    "Seen": "SeenNumbers", "WISHED_FOR": "CHANGE_TIMEOUTS", "Waiting": "PendingBatch", "Wish": "PendingChange",
}  # fmt: skip

FORMER_MEMBERS: Final = {
    "answered": "reads_answered", "ask": "request_reads", "ask_again_at": "read_retry_at", "asked": "reads",
    "asks": "last_read_number", "decline": "reject_unsent", "finish": "stop", "fulfilled": "change_done",
    "incoming": "new_requests", "lose_sent": "lose_submitted", "me": "node", "named": "match_committed",
    "numbers": "last_number", "out": "effects", "reading": "new_reads", "sent": "submitted",
    "wait_longer": "extend_deadlines", "wish": "add_change", "wishes": "changes",
}  # fmt: skip

parcels: Final = pending_requests.split_batches


class Callers:
    """A `PendingRequests` whose methods, attributes and parameters also have their former names."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        keywords = {FORMER_MEMBERS.get(name, name): value for name, value in keywords.items()}
        vars(self)["_pending"] = pending_requests.PendingRequests(*arguments, **keywords)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_pending"), FORMER_MEMBERS.get(name, name))

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._pending, FORMER_MEMBERS.get(name, name), value)


def __getattr__(name: str) -> Any:
    if name.startswith("__"):
        raise AttributeError(name)
    return getattr(pending_requests, _FORMER_NAMES.get(name, name))
