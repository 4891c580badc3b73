"""The finding about repeated restarts. Each one is too short for an alert about a node that is down.

A node counts its earlier starts among its stored events. Orderly stops count, too: a failed liveness probe causes one.

Evidence: tests/server/monitoring/test_restarts.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from ostraka import __version__
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Event
from ostraka.model.ids import SECOND, Duration
from ostraka.node.host_core import HostCore, Problem
from ostraka.node.tasks.steps import Pause, Waits

REPORTED_RESTARTS: Final = 5  # More than an upgrade with --hold-command-version and two changes of flags need.
WINDOW: Final = 1800  # Seconds in which these happen. Kubernetes restarts a failing container each 5 minutes.
STEADY_TIME: Duration = 600 * SECOND  # The time after the last start at which the finding ends.

_START: Final = re.compile(r".* has started with Ostraka \S+")
_RESTARTS: Final = Problem(
    FindingKind.RESTARTS,
    f"it restarts again and again: at least {REPORTED_RESTARTS} times within {WINDOW // 60} minutes",
    "find the cause in `ostraka events`, its log and that of its supervisor, such as a memory limit or a failing "
    "liveness probe",
)


def start_text(name: str, is_script: bool) -> str:
    """The event of a start. `is_script`: a program opens a database of its own, and may do so as often as it likes."""
    return f"{name} has started with Ostraka {__version__}" + (" in a program" if is_script else "")


def report_restarts(host: HostCore, earlier: Iterable[Event], time: float) -> Waits[None]:
    """Report this start if it is one of many. `earlier`: the events of earlier runs. `time`: seconds since 1970."""
    recent = [event for event in earlier if event.kind == "process" and abs(time - event.time) < WINDOW]
    if sum(_START.fullmatch(event.text) is not None for event in recent) >= REPORTED_RESTARTS:
        host.report("restarts", _RESTARTS)
        yield Pause(STEADY_TIME)
        host.report("restarts", None)
