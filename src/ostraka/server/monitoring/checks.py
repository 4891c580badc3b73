"""A node's regular checks of itself: space, certificates, backups, the mirror and buckets.

Each change of a problem's text is logged, so the texts have no figures that change. The metrics have those.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.backup.complete.series_time import IDLE_INTERVAL
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import CLOSED, MirrorState, Phase, ReadMirror
from ostraka.model.ids import SECOND, Instant
from ostraka.node.basics.health import DiskSpace
from ostraka.node.host_core import Problem
from ostraka.server.basics.config import BackupSettings
from ostraka.server.monitoring.largest_prefixes import LargestPrefixes
from ostraka.server.monitoring.needed_space import SLACK, largest_snapshot, snapshot_headroom, warning_threshold
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.rpc.member import Member
from ostraka.text import shell_word

MIN_FREE_SHARE: Final = 0.2  # The part of a quota that should be free.
CERTIFICATE_NOTICE: Final = 30 * 86_400
"""Seconds before a certificate's end to warn; at most a quarter of its lifetime, as tools renew at a third."""
MAX_NAMED_CLIENTS: Final = 5  # Maximum clients in a warning: those whose certificates end first.
BACKUP_GRACE = 60  # Seconds beyond two intervals after which a backup is overdue.
BACKUP_OVERDUE: Final = "backup_overdue"  # The key of this problem in `Host.problems`.
MAX_MIRROR_LAG: Final = 60  # Seconds.
MAX_COPIER_SILENCE: Final = 20 * SECOND  # A copier makes a step each second.
MAX_SIBLINGS: Final = 10
MAX_REPAIR_LAG: Final = 600  # Seconds since a replica of buckets was compared with all others.

Problems = Iterator[tuple[str, Problem]]  # With their keys for `Host.report`.


def closed_mirrors(member: Member) -> dict[str, MirrorState]:
    """The keyspaces that only a copier may write, by name."""
    mirrors = {"": member.query(ReadMirror())} | {
        opened.keyspace.name: opened.mirror for opened in member.keyspaces.open()
    }
    return {name: mirror for name, mirror in mirrors.items() if mirror is not None and mirror.phase in CLOSED}


def old_key_in_use(user: str) -> str:
    """The text of a finding. `ostraka init --finish-rotation` looks for it, also at nodes of earlier releases."""
    return f"a client of the user {user} still uses an old key"


class Checks:
    """Reports the problems that it finds, and withdraws those that have ended."""

    def __init__(self, member: Member, backups: BackupSettings, process_stats: ProcessStats) -> None:
        self._member: Final = member
        self._backups: Final = backups
        self._process_stats: Final = process_stats
        self._prefixes: Final = LargestPrefixes(member)
        self._found: dict[str, Problem] = {}
        self._started_at = member.host.clock.now()
        self._steps: dict[str, tuple[tuple[int, int], Instant]] = {}  # Each mirror's last epoch and number, and when.

    def run(self, time: float) -> None:
        """Run all checks. `time`: seconds since 1970."""
        problems = dict(
            [*self._space(), *self._quota(), *self._renewals(), *self._certificates(time), *self._rotations()]
        )
        problems.update([*self._backup(time), *self._mirrors(time), *self._buckets()])
        for key in self._found | problems:
            self._member.host.report(key, problems.get(key))
        self._found = problems

    def _space(self) -> Problems:
        member = self._member
        if member.host.health.disk_space is DiskSpace.FULL:  # That has a finding of its own.
            return
        advice = "delete keys, run `ostraka compaction --all` (with --keyspace for sharded keys) and `ostraka defrag`"
        if "backup_disk" in member.host.problems:
            advice = f"give --backup-dir another disk; or {advice}"
        threshold = warning_threshold(member, self._process_stats.volume)
        if self._is_low("space disk", member.space.disk_headroom, threshold):
            yield (
                "space disk",
                Problem(
                    FindingKind.SPACE, "its disk is nearly full", f"enlarge it, or delete other files; or {advice}"
                ),
            )
        elif (size := largest_snapshot(member)) and self._is_low("space snapshot", snapshot_headroom(member), size):
            what = "its disk has no room for a snapshot, so it could not catch up after a long absence"
            yield "space snapshot", Problem(FindingKind.SPACE, what, f"enlarge it to over twice the data; or {advice}")

    def _quota(self) -> Problems:
        member = self._member
        if not member.space.quota or not self._is_low(
            "space quota", member.space.quota - member.space.size_in_use(), MIN_FREE_SHARE * member.space.quota
        ):
            self._prefixes.forget()
            return
        what = "its quota is nearly full"
        prefixes = self._prefixes.known()
        if prefixes:
            what += f"; the largest prefixes, with their history, are {', '.join(map(str, prefixes))}"
        options = sorted({f" --keyspace={prefix.keyspace}" if prefix.keyspace else "" for prefix in prefixes}) or [""]
        commands = " and ".join([f"`ostraka compaction --all{option}`" for option in options])
        advice = (
            f"raise --quota-backend-bytes; or delete keys that you don't need, and drop the history with {commands}"
        )
        if 2 * member.buckets.live_size() > member.space.live_size():
            what = "its quota is nearly full, mostly with buckets"
            advice = "raise --quota-backend-bytes; or delete values or buckets, and run `ostraka defrag`"
        yield "space quota", Problem(FindingKind.SPACE, what, advice)

    def _is_low(self, key: str, headroom: int, needed: float) -> bool:
        return headroom <= needed * (SLACK if key in self._found else 1)

    def _certificates(self, time: float) -> Problems:
        periods = [period for port in self._process_stats.ports for period in port.credentials.validity().items()]
        for flag, (end, begin) in periods:
            self._member.host.metrics.certificate_ends[flag] = end
            if _ends_soon(begin, end, time):
                what = f"a certificate of {flag} {'expires' if time < end else 'has expired'} on {_date(end)}"
                advice = "renew it, since new connections fail without it; the node loads the new file by itself"
                yield f"certificate {flag}", Problem(FindingKind.CERTIFICATE, what, advice, outage=time >= end)
        ending = {
            (client.end, client.user)
            for client in self._process_stats.clients()
            if _ends_soon(client.begin, client.end, time)
        }
        for end, user in sorted(ending)[:MAX_NAMED_CLIENTS]:
            what = f"a certificate of the user {user} {'expires' if time < end else 'has expired'} on {_date(end)}"
            advice = "renew it, as with `ostraka init --renew`, and restart the application"
            yield f"certificate user {user}", Problem(FindingKind.CERTIFICATE, what, advice)

    def _renewals(self) -> Problems:
        for port in self._process_stats.ports:
            flag = port.credentials.config.flag("cert-file")
            for subject, error in port.load_errors().items():
                what = f"a changed file can't be used, so the previous {subject} stay in use: {error}"
                advice = "correct the file now, since the node can't start with it; that needs no restart"
                yield f"certificate {flag} {subject}", Problem(FindingKind.CERTIFICATE, what, advice)
            if reason := port.refusal():
                what = f"the renewed certificate of {flag} is in use, but fails the check of its hosts and CA: {reason}"
                advice = "issue a valid one from the trusted CA; if all callers accept this one, restart the node"
                yield f"certificate {flag} refused", Problem(FindingKind.CERTIFICATE, what, advice)

    def _rotations(self) -> Problems:
        users = {client.user for client in self._process_stats.clients() if self._member.access.is_superseded(client)}
        for user in sorted(users):  # All are named, since the end of a rotation relies on this.
            command = f"ostraka init --finish-rotation {shell_word(user)}"
            advice = f"restart it with the new key, and only then run `{command}`"
            yield f"certificate old {user}", Problem(FindingKind.CERTIFICATE, old_key_in_use(user), advice)

    def _backup(self, time: float) -> Problems:
        member, last = self._member, self._member.host.metrics.last_backup
        uptime = (member.host.clock.now() - self._started_at) / SECOND
        age = time - last if last else uptime
        backups = self._backups
        if backups.period and uptime < BACKUP_GRACE:  # Before its start, backups may have been skipped as unchanged.
            age -= IDLE_INTERVAL
        if backups.is_incremental:
            backups = backups.in_effect(member.group.supports(Feature.BACKUP_SERIES))
        if backups.directory is not None and age > 2 * backups.interval / SECOND + BACKUP_GRACE:
            what = f"the scheduled backup is overdue: none was saved since {_date(last) if last else 'its start'}"
            advice = "if `ostraka events` shows progress, wait; else read its log, and run `ostraka backup save`"
            yield BACKUP_OVERDUE, Problem(FindingKind.BACKUP_OVERDUE, what, advice)

    def _mirrors(self, time: float) -> Problems:
        mirrors = closed_mirrors(self._member)
        if "" in mirrors and mirrors[""].restores:  # Its sharded keyspaces are mirrors, too, until it ends.
            mirrors = {"": mirrors[""]}
        self._steps = {name: step for name, step in self._steps.items() if name in mirrors}
        for name, mirror in mirrors.items():
            for key, problem in self._mirror(name, mirror, time):
                yield f"{key} {name}".strip(), problem

    def _mirror(self, name: str, mirror: MirrorState, time: float) -> Problems:
        member, now, step = self._member, self._member.host.clock.now(), (mirror.epoch, mirror.number)
        if name not in self._steps or self._steps[name][0] != step or not member.group.leader:
            self._steps[name] = step, now
        has_stopped = now - self._steps[name][1] > MAX_COPIER_SILENCE
        subject = f"the mirror in the keyspace {name}" if name else "the mirror"
        lag = time - mirror.complete_at / 1000 if mirror.complete_at and member.group.leader else 0
        advice = "check that `ostraka mirror follow` runs, and read its output"
        if mirror.restores:
            advice = "wait for `ostraka backup restore`; if it has ended, run it again"
            yield (
                "restore",
                Problem(FindingKind.RESTORE, "the restore of a backup is incomplete", advice, outage=has_stopped),
            )
        elif has_stopped:
            yield (
                "mirror",
                Problem(FindingKind.MIRROR, f"{subject} has stopped: it gets no changes from its source", advice),
            )
        elif mirror.phase is Phase.LOADING and mirror.epoch:
            yield (
                "mirror",
                Problem(
                    FindingKind.MIRROR,
                    f"{subject} loads a snapshot, so it can't replace its source",
                    "wait for the load",
                ),
            )
        elif lag > MAX_MIRROR_LAG:
            yield (
                "mirror",
                Problem(FindingKind.MIRROR, f"{subject} lags behind its source by over {MAX_MIRROR_LAG} s", advice),
            )

    def _buckets(self) -> Problems:
        status = self._member.buckets.status()
        if status is None:
            return
        if status.hints:
            advice = "start the missing members; if a disk is lost, run `ostraka bucket ring --drop ID`"
            yield (
                "buckets hints",
                Problem(FindingKind.BUCKETS, "it keeps writes to buckets for members that it can't reach", advice),
            )
        if status.siblings > MAX_SIBLINGS:
            advice = "let clients read a register before they write it: the new value then replaces all siblings"
            yield (
                "buckets siblings",
                Problem(FindingKind.BUCKETS, f"a register in a bucket has had over {MAX_SIBLINGS} siblings", advice),
            )
        if status.repair_lag > MAX_REPAIR_LAG * SECOND:
            what = f"its buckets were last compared with those of all others over {MAX_REPAIR_LAG} s ago"
            yield (
                "buckets repair",
                Problem(FindingKind.BUCKETS, what, "start the missing members; until then, deleted keys take space"),
            )


def _ends_soon(begin: float, end: float, time: float) -> bool:
    return end - time < min(CERTIFICATE_NOTICE, (end - begin) / 4)


def _date(time: float) -> str:
    return f"{datetime.fromtimestamp(time, UTC):%Y-%m-%d %H:%M} UTC"
