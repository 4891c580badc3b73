"""Health probes for orchestrators: etcd's older /health, and /livez and /readyz with their lists of checks.

`/livez` fails if this process should be restarted, never because of other members. `/readyz` fails if this member can't
serve clients. `?exclude=NAME` leaves a check out, `?verbose` lists them all, and `/readyz/NAME` is one alone.
At the port of a keyspace, or with `?keyspace=NAME`, they describe that keyspace.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final
from urllib.parse import parse_qs

from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import DatabaseStatus, ReadStatus
from ostraka.errors import Corruption
from ostraka.model.ids import SECOND
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.keyspaces.readiness import confirm_node, lag
from ostraka.server.rpc.member import AWAITS_RESTORE, Member
from ostraka.server.rpc.options import DEFAULT
from ostraka.translation.refusals import DEPARTURE_REASON, NO_LEADER, STALL_REASON, TIMED_OUT

Check = Callable[[str], Awaitable[str]]
"""A function from the probe's keyspace, if it has one, to the reason of a failure, or ""."""


class Probes:
    """The checks of one member, with counts of their results."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.checks: Final[dict[str, dict[str, Check]]] = {
            "livez": {"serializable_read": self.serializable_read},
            "readyz": {
                "data_corruption": self.data_corruption,
                "serializable_read": self.serializable_read,
                "linearizable_read": self.linearizable_read,
                "non_learner": self.non_learner,
                "replicas": self.replicas,
            },
        }
        self.paths = ["/health"]
        for kind, checks in self.checks.items():
            self.paths += [f"/{kind}", *[f"/{kind}/{name}" for name in checks]]
        self.counts: Final[Counter[tuple[str, str, bool]]] = Counter()  # Results, by kind, name and result.
        self.last: Final[dict[tuple[str, str], bool]] = {}
        self.health_counts: Final[Counter[bool]] = Counter()

    async def respond(self, path: str, query: str, keyspace: str = "") -> tuple[int, str]:
        """Return the HTTP status and the text of the response to a probe. `path` is one of `paths`."""
        options = parse_qs(query, keep_blank_values=True)
        keyspace = keyspace or options.get("keyspace", [""])[-1]
        _, kind, *names = path.split("/")
        if kind == "health":
            return await self._health(options, keyspace)
        return await self._run_checks(kind, names, options, keyspace)

    async def _health(self, options: dict[str, list[str]], keyspace: str) -> tuple[int, str]:
        """etcd's /health. With `serializable=true` only this member has to answer."""
        reason = self.unready() or self.alarm(options.get("exclude", []))
        if reason:
            pass
        elif options.get("serializable", [""])[-1] != "true":
            error = await self.linearizable_read(keyspace, whole=True)
            lacks_leader = error == NO_LEADER[1] and (keyspace or not self.member.group.leader)
            reason = error and ("RAFT NO LEADER" if lacks_leader else f"RANGE ERROR:{error}")
        elif error := await self.serializable_read(keyspace):
            reason = f"RANGE ERROR:{error}"
        self.health_counts[not reason] += 1
        body = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
        return (503, f"{body}\n") if reason else (200, body)

    async def _run_checks(
        self, kind: str, names: list[str], options: dict[str, list[str]], keyspace: str
    ) -> tuple[int, str]:
        """Run all checks of a kind, or only those with these names."""
        excluded = [] if names else options.get("exclude", [])
        lines, failed = "", False
        for name, check in self.checks[kind].items():
            if name in excluded or (names and name not in names):
                continue
            reason = await check(keyspace)
            if reason or names or name != "replicas" or len(self.member.served.all()) > 1:  # Else the list is etcd's.
                lines += f"[-]{name} failed: {reason}\n" if reason else f"[+]{name} ok\n"
            failed = failed or bool(reason)
            self.counts[kind, name, not reason] += 1
            self.last[kind, name] = not reason
        return (503, f"{lines}\n") if failed else (200, (lines if "verbose" in options else "") + "ok\n")

    def unready(self) -> str:
        """The reason why this member serves no clients now, although its process goes on; "" if it serves them."""
        group = self.member.group
        if self.member.host.suspends_all:
            return f"ANOTHER HISTORY: {self.member.host.suspension}"  # Monitors may match this name of 0.4.0.
        if self.member.host.health.is_stalled:
            return f"STALLED: {STALL_REASON}"
        if self.member.is_departing:
            return DEPARTURE_REASON
        if not group.log_damage:
            return self.member.unready or (AWAITS_RESTORE if self.member.is_bootstrapping else "")
        waits = "" if group.leader else ", and waits until the others have a leader"
        return f"RECOVERING LOG: {group.log_damage}: this member recovers its log from the others{waits}"

    def alarm(self, excluded: list[str]) -> str:
        """etcd's reason if there is an alarm that the request doesn't exclude."""
        return next((f"ALARM {name}" for name in self._alarms() if name not in excluded), "")

    def _alarms(self) -> list[str]:
        """The kinds of the alarms because of which members refuse writes."""
        status: DatabaseStatus | None = None if self.member.failed else self.member.query(ReadStatus())
        if status is None:
            return []
        kinds = {kind for kind, _ in status.alarms if kind != AlarmKind.NOSPACE or status.puts_refused}
        return [AlarmKind(kind).name for kind in sorted(kinds)]

    # The checks: each returns the reason of its failure, or "".

    async def serializable_read(self, keyspace: str) -> str:
        """Check that this member can read its own state, and serves it."""
        if self.member.failed is not None:
            return str(self.member.failed)
        return STALL_REASON if self.member.host.health.is_stalled else ""

    async def linearizable_read(self, keyspace: str, whole: bool = False) -> str:
        """Check that the leader confirms its leadership, and that this member has applied all committed entries."""
        if self.member.failed is not None:
            return str(self.member.failed)
        if reason := self.unready():
            return reason
        done: asyncio.Future[str] = asyncio.get_running_loop().create_future()

        def confirmed(reason: str) -> None:
            if not done.done():
                done.set_result(reason)

        if not keyspace:
            confirm_node(self.member, confirmed)
        elif (served := self._find(keyspace)) is not None:
            served.confirm(confirmed, whole)
        else:
            return "this node knows no such keyspace"
        try:
            async with asyncio.timeout(self.member.request_timeout / SECOND):
                return await done
        except TimeoutError:
            return TIMED_OUT[1]

    async def replicas(self, keyspace: str) -> str:
        """Check that this node has all data that it should hold, so that an update may stop the next node."""
        served = self._find(keyspace)
        return lag(self.member) if served is None else served.lag()

    def _find(self, name: str) -> ServedKeyspace | None:
        return self.member.served.default if name == DEFAULT else self.member.served.get(name)

    async def data_corruption(self, keyspace: str) -> str:
        """Check that neither this member nor an alarm reports damage of the stored data."""
        if isinstance(self.member.failed, Corruption):
            return str(self.member.failed)
        return "alarm activated: CORRUPT" if AlarmKind.CORRUPT.name in self._alarms() else ""

    async def non_learner(self, keyspace: str) -> str:
        """Check that this member is a voter, and no learner."""
        return "not supported for learner" if self.member.id in self.member.group.meta.members.learners else ""
