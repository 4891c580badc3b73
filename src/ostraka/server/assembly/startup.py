"""The steps of a node's start for which its clients wait."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, Duration
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.server.assembly.platform import Platform
from ostraka.server.backup.auto_restore import AutoRestore
from ostraka.server.basics.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.corruption_check import CorruptionCheck
from ostraka.server.tasks.downtime import count_downtime, is_alone, record_clocks
from ostraka.server.tasks.member_lifecycle import MemberLifecycle, membership_view

VOTE_CHECK_INTERVAL: Final[Duration] = 20 * MILLISECOND
ENDS_EXPIRED_LEASES: Final = "this member starts, and deletes the keys that have expired since its last run"


class Startup:
    """Takes these steps, and names the current one in the refusals of calls."""

    def __init__(
        self, config: ServerConfig, platform: Platform, host: Host, group: Group, lifecycle: MemberLifecycle | None
    ) -> None:
        self._config: Final = config
        self._platform: Final = platform
        self._host: Final = host
        self._group: Final = group
        self._lifecycle: Final = lifecycle
        # True from a program's start until the end of `count_downtime`.
        self._counts_downtime = platform.is_program and not group.byzantine and is_alone(group)
        self._awaits_version = False  # True during `MemberLifecycle.await_version`.

    def is_ready_at_once(self) -> bool:
        """True if the node may take calls before these steps."""
        return self._has_state() and not self._config.corruption_checks.at_start and not self._counts_downtime

    def _has_state(self) -> bool:
        """True if the state contains this member. Then it may be old, as for serializable reads, but is not empty.

        During log recovery the member refuses calls anyway, until it has all decided entries.
        """
        view = membership_view(self._host, self._group)
        own = self._host.identity.member
        return self._group.log_damage != "" or (view is not None and own in view.started and not view.awaits_vote(own))

    def run(self, member: Member, corruption_check: CorruptionCheck, restore: AutoRestore | None) -> Waits[bool]:
        """Take the steps, and return True if the node can serve clients.

        A member first waits until it votes, unless it is to stay a learner. Until then, it would refuse calls.
        """
        while (view := membership_view(self._host, self._group)) is not None and view.awaits_vote(member.id):
            yield Pause(VOTE_CHECK_INTERVAL)
        if view is None:
            return False
        if self._lifecycle is not None:
            self._awaits_version = True
            yield from self._lifecycle.await_version(member.request_timeout)
            self._awaits_version = False
        if self._config.corruption_checks.at_start:
            yield from corruption_check.check_first()
        if restore is not None:
            yield from restore.hear_initial_members()
        wall_clock, boot = self._platform.wall_clock, self._platform.boot
        if self._counts_downtime:
            yield from count_downtime(member, wall_clock, boot)
            self._counts_downtime = False
        record_clocks(member, wall_clock, boot)  # Not earlier: it replaces the last run's reading.
        return True

    def why_unready(self, member: Member) -> str:
        """The step of the start for which clients wait."""
        if self._counts_downtime:
            return ENDS_EXPIRED_LEASES
        if self._host.links.is_passive:
            return "this node waits until the cluster knows its new peer address: see `ostraka node update`"
        if not self._group.leader:
            return "this member has no state yet, and waits until it knows a leader"
        if self._awaits_version:
            return "this member waits a few seconds for all others to start, and to agree on a command version"
        if member.is_bootstrapping:
            return "this member waits until all others have started, and have looked for backups"
        if member.is_learner:
            return "this member catches up with the others, and waits until the leader lets it vote"
        return "this member gets its state from the others, or compares it with theirs"
