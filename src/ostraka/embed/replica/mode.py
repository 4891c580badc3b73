"""The rules that a member's objects follow from one load to the next. Each change of the active code loads them."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from ostraka.database.commands import Fingerprint
from ostraka.database.objects.choice import version_of
from ostraka.database.objects.code import ActiveCode


class Rules(Enum):
    """The cluster's rules. It goes from the first to one of the others, and never back."""

    OWN_CODE = auto()  # There is no active code: before the first call, or in an unfinished upgrade.
    ACTIVE_CODE = auto()  # The usual case. Each member with that code writes its own checkpoints.
    CONFIRMED = auto()  # PBFT with an active code. A checkpoint is stored when f + 1 members have sent the same.


class Mode:
    """The active code, as one member sees it."""

    def __init__(self, fingerprint: Fingerprint, active: ActiveCode | None, byzantine: bool, replays: bool) -> None:
        """`replays`: execute the journal of any code, and leave the table unchanged."""
        self.byzantine: Final = byzantine
        self.replays: Final = replays
        self.rules: Final = _rules(active, byzantine)
        self.active_code: Final = "" if active is None else active.code.name
        self.excluded: Final = () if active is None else active.code.excluded
        self.code: Final = _own_code(fingerprint, active)  # This member's own.
        self.may_execute: Final = active is None or self.code == self.active_code or replays
        self.trusts_envelopes: Final = replays or not byzantine  # A faulty member's envelope must stop nobody.


def _own_code(fingerprint: Fingerprint, active: ActiveCode | None) -> str:
    if active is None:  # The upgrade may be taken back.
        return fingerprint.former().name
    return active.code.name if active.code.matches(fingerprint) else version_of(fingerprint, active.code.excluded).name


def _rules(active: ActiveCode | None, byzantine: bool) -> Rules:
    if active is None:
        return Rules.OWN_CODE
    return Rules.CONFIRMED if byzantine else Rules.ACTIVE_CODE
