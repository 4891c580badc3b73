"""An operator's answers to an empty cluster that waits beside its backups.

Each first lets the members bootstrap a closed cluster. Its log then decides between competing answers.
Evidence: tests/clusters/test_empty_nodes.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ostraka.admin.reporter import Reporter
from ostraka.api import etcd
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import EVENTS, ClusterEvent, Finding
from ostraka.api.services import MIRROR_STATUS
from ostraka.api.waiting import CONSENT_LIFETIME, FAILED_RESTORE, FINISHED_RESTORE, RESTORE_COMMAND, Consent
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.diagnosis import list_nodes
from ostraka.client.waiting import ask_waiting
from ostraka.database.mirror.actions import OPEN, Choice, Choose
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, TlsError
from ostraka.mirror.clusters import Target
from ostraka.text import printable

BOOTSTRAP_TIMEOUT: Final = 20.0  # Seconds for each step of a bootstrap, unless the client's timeout is longer.
POLL_INTERVAL: Final = 0.25  # Seconds.
POLL_TIMEOUT: Final = 1.0  # Seconds.


def allow_bootstrap(
    client: Client,
    consent: Consent,
    reporter: Reporter,
    start_timeout: float = 0,
    review: Callable[[Sequence[Finding]], None] | None = None,
) -> None:
    """Let waiting members bootstrap their cluster. Raises NotExecuted if they still wait.

    Other problems are left to calls.
    `start_timeout`: seconds in which members that are just starting must answer.
    `review`: gets their findings before each consent. It may ask the operator, and raise.
    """
    deadline = time.monotonic() + start_timeout
    settled_at = deadline
    reasons: set[str] = set()
    while not _answers(client):
        if review is not None:
            findings = ask_waiting(client)
            asked_at = time.monotonic()
            review(findings)
            deadline += time.monotonic() - asked_at
        may_consent = time.monotonic() < deadline or not reasons
        waiting = ask_waiting(client, consent if may_consent else None)
        if waiting and may_consent:
            # An error must mean that nothing follows. So the consent must have ended, and shown any effect.
            settled_at = time.monotonic() + CONSENT_LIFETIME + POLL_TIMEOUT
        for finding in waiting:
            if finding.what not in reasons:  # A new reason is progress.
                reasons.add(finding.what)
                reporter.say(printable(f"{finding.where[0]}: {finding.what}"))
                lacks_backup = consent.needs_backup and finding.outage and RESTORE_COMMAND not in finding.advice
                deadline = time.monotonic() + (0 if lacks_backup else step_timeout(client))
        if time.monotonic() >= max(deadline, settled_at):
            for finding in waiting:
                raise NotExecuted(f"the cluster stays closed: {finding.where[0]}: {finding.what}; {finding.advice}")
            return
        time.sleep(POLL_INTERVAL)
    if reasons:
        with suppress(OstrakaError):
            _await_version(client)


def step_timeout(client: Client) -> float:
    return max(BOOTSTRAP_TIMEOUT, calls_of(client).timeout)


def _await_version(client: Client) -> None:
    """Give a new cluster time to raise its command version. Raises OstrakaError."""
    wait_for(client, Target(calls_of(client)).require_version(BOOTSTRAP_TIMEOUT))


def _answers(client: Client) -> bool:
    try:
        client.call(MIRROR_STATUS, etcd.MirrorStatusRequest(), POLL_TIMEOUT)
    except OstrakaError as error:
        return isinstance(error, TlsError) or not is_temporary(error)
    return True


def begun_source(client: Client, timeout: float | None = None) -> int:
    """The number of the backup whose restore has begun in the cluster; 0 if none has. Raises OstrakaError."""
    return int(client.call(MIRROR_STATUS, etcd.MirrorStatusRequest(), timeout).source)


def restore_findings(client: Client) -> list[Finding]:
    """The findings of a bootstrapped cluster that waits for its restore. Raises OstrakaError."""
    return [finding for node in list_nodes(client) for finding in node.findings if finding.kind == FindingKind.RESTORE]


def choose(client: Client, choice: Choice) -> None:
    """Store a choice in the cluster. Raises OstrakaError."""
    wait_for(client, Target(calls_of(client)).begin(Choose(choice)))


def note_automatic_restore(client: Client, source: int, description: str) -> None:
    """Store that no operator has ordered the restore that follows. Raises OstrakaError."""
    _await_version(client)
    wait_for(client, Target(calls_of(client)).begin(Choose(Choice.AUTOMATIC, source, description)))


def restore_newest(client: Client) -> str:
    """Let the member with the newest backup restore it, and return its report. Raises OstrakaError."""
    choose(client, Choice.NEWEST)
    try:
        while not _is_restored(client):
            time.sleep(POLL_INTERVAL)
    except OstrakaError as error:
        raise OutcomeUnknown(f"the restore is ordered, and `ostraka doctor` shows its state: {error}") from error
    return _report(client)


def _report(client: Client) -> str:
    """The event of the member that has restored. It reaches the others some seconds later."""
    deadline = time.monotonic() + BOOTSTRAP_TIMEOUT
    with suppress(OstrakaError):
        while time.monotonic() < deadline:
            reply = client.call(EVENTS, etcd.MonitoringRequest())
            for event in msgspec.json.decode(reply.json, type=list[ClusterEvent]):
                if event.text.startswith(FINISHED_RESTORE):
                    return event.text
            time.sleep(POLL_INTERVAL)
    return f"{FINISHED_RESTORE}, but no member has named the backup: see `ostraka events`"


def _is_restored(client: Client) -> bool:
    """True if the members' restore has ended. Raises OstrakaError if it has failed."""
    findings = restore_findings(client)
    if client.call(MIRROR_STATUS, etcd.MirrorStatusRequest()).phase in OPEN:
        return True
    for finding in findings:
        if finding.what.startswith(FAILED_RESTORE):
            raise NotExecuted(f"{', '.join(finding.where)}: {finding.what}; {finding.advice}")
    if not findings:
        choose(client, Choice.NEWEST)  # It is refused if another operator has opened the empty cluster.
    return False
