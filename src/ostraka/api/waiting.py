"""The HTTP route of a node that serves no gRPC yet.

Such a node must not answer gRPC while others may serve: etcd's clients would send it a share of their calls.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Final

import msgspec

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Finding
from ostraka.text import shell_word

WAITING_PATH: Final = "/waiting"
"""GET returns a `Finding` in JSON, or `null` if the node serves. PUT also gives an empty member a `Consent`."""

RESTORE_COMMAND: Final = "ostraka backup restore --newest"
START_EMPTY_COMMAND: Final = "ostraka backup start-empty"
FINISHED_RESTORE: Final = "the lost cluster is restored"  # The start of the event that names the backup.
FAILED_RESTORE: Final = "the ordered restore fails"  # The start of a finding.
NEWER_INCOMPLETE: Final = "newer backups are incomplete"  # The start of `incomplete_warning`, which ends an advice.
INSTEAD: Final = "; to take that one instead,"  # In that warning, the command follows.
MAX_NAMED_PARTS: Final = 5
CONSENT_LIFETIME: Final = 5.0  # Seconds. A command repeats its consent, so that it ends with the command.


class Consent(msgspec.Struct, frozen=True):
    """An operator lets empty members bootstrap a cluster. It stays closed until the operator's command has ended."""

    without: tuple[str, ...] = ()  # The peer URLs of members that are gone for good.
    needs_backup: bool = False  # True if the members must have found a backup.


def incomplete_warning(
    whole: datetime, newest: datetime, missing: Sequence[str], path: str, member: str = "", options: str = ""
) -> str:
    """The warning before a complete backup is restored in place of newer ones. Other arguments describe the newest."""
    lacks = " and the ".join(missing[:MAX_NAMED_PARTS])
    if len(missing) > MAX_NAMED_PARTS:
        lacks += f" and {len(missing) - MAX_NAMED_PARTS} more"
    where = f" on {member}," if member else ""
    return (
        f"{NEWER_INCOMPLETE}, so all keyspaces go back to {whole:%Y-%m-%d %H:%M:%S} UTC; the newest backup, of "
        f"{newest:%Y-%m-%d %H:%M:%S} UTC, lacks the {lacks}{INSTEAD}{where} run "
        f"`ostraka backup restore {shell_word(path)} --incomplete{options}`"
    )


def waits_for(what: str, advice: str, outage: bool = False) -> Finding:
    """The finding of a node without data. `outage`: no other member serves, either."""
    return Finding(FindingKind.WAITING, f"it has no data, and waits for {what}", advice, outage)
