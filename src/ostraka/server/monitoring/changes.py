"""Events for changes of the replicated state: leaders, nodes, users, keyspaces, alarms, compactions and versions.

Most are found by comparing the state with that of a second ago. So a change that arrives in a snapshot is found, too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ostraka.database import commands
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.cluster.caps import ListCaps
from ostraka.database.cluster.consent import ConsentGiven
from ostraka.database.commands import DatabaseStatus, Node, NodeState
from ostraka.database.deletions.events import MIN_KEYS_FOR_EVENT, KeysDeleted, event_text
from ostraka.model.ids import Epoch, GroupId, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.server.monitoring.actors import record_consent
from ostraka.server.rpc.member import Member

USER_EVENTS: Final[dict[type, str]] = {
    commands.AuthEnable: "authentication is enabled",
    commands.AuthDisable: "authentication is disabled",
    commands.UserAdd: "the user {0.name!r} was added",
    commands.UserDelete: "the user {0.name!r} was deleted",
    commands.UserChangePassword: "the user {0.name!r} has a new password",
    commands.UserGrantRole: "the user {0.user!r} has got the role {0.role!r}",
    commands.UserRevokeRole: "the user {0.user!r} has lost the role {0.role!r}",
    commands.RoleAdd: "the role {0.name!r} was added",
    commands.RoleDelete: "the role {0.name!r} was deleted",
    commands.RoleGrantPermission: "the role {0.role!r} has got a permission",
    commands.RoleRevokePermission: "the role {0.role!r} has lost a permission",
}


class Fact(NamedTuple):
    """A part of the state, with the events for its beginning and its end."""

    kind: str
    begins: str
    ends: str = ""  # Empty: the end is no event.
    warning: bool = False


class Changes:
    """Records the changes that one node sees."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._timeline: Final = member.host.timeline
        self._replayed: Final = member.group.status().last  # An earlier process has seen the log up to here.
        self._facts: dict[Fact, None] | None = None  # None: the node still replays old changes.
        self._leader: tuple[NodeId, Epoch] = (0, 0)
        self._led: dict[GroupId, Epoch] = {}  # The groups of keyspaces that this node leads.
        self._snapshots = 0
        self._deletions: list[KeysDeleted] = []  # They wait until their keys are counted.
        member.group.notice_observers.append(self._applied)

    def check(self, nodes: Sequence[Node], status: DatabaseStatus) -> None:
        """Record the changes since the last call."""
        self.check_leader()
        self._check_facts(nodes, status)
        self._check_groups()
        self._check_deletions()

    def _check_deletions(self) -> None:
        waiting, self._deletions = self._deletions, []
        for query in waiting:
            count = self._member.group.query(query)
            if count is None:
                self._deletions.append(query)
            elif count >= MIN_KEYS_FOR_EVENT:
                self._timeline.record("deletion", event_text("", count, query.user, query.revision))

    def _check_facts(self, nodes: Sequence[Node], status: DatabaseStatus) -> None:
        before, group = self._facts, self._member.group
        if before is None and not (self._member.ready and group.applied >= min(self._replayed, group.status().last)):
            return
        self._facts = facts = dict.fromkeys([*self._node_facts(nodes), *self._data_facts(status)])
        for fact in before or ():
            if fact.ends and fact not in facts:
                self._timeline.record(fact.kind, fact.ends)
        for fact in facts:
            if fact.warning if before is None else fact not in before:
                self._timeline.record(fact.kind, fact.begins, fact.warning)

    def check_leader(self) -> None:
        """Record a change of the default group's leader, as soon as its name is known."""
        member, timeline = self._member, self._timeline
        leader, former = member.group.leader, self._leader[0]
        if former and not leader:
            loss = "no longer leads" if former == member.id else f"has lost its leader {timeline.name(former)}"
            timeline.record("leader", f"{timeline.name(member.id)} {loss}")
        elif leader in timeline.names and (leader, member.term) != self._leader:
            timeline.record("leader", f"{timeline.name(leader)} leads the cluster in term {member.term}")
        else:
            return
        self._leader = leader, member.term

    def _check_groups(self) -> None:
        member, own = self._member, self._timeline.name(self._member.id)
        before, self._led = self._led, {}
        for keyspace in member.keyspaces.open():
            for group in keyspace.groups.values():
                if group.role == "leader":
                    self._led[group.id] = group.epoch
                    if before.get(group.id) != group.epoch:
                        text = f"{own} leads group {group.id} of {keyspace.keyspace.name} in term {group.epoch}"
                        self._timeline.record("leader", text)
        if count := member.host.metrics.snapshots_installed - self._snapshots:
            self._snapshots += count
            snapshots = "a snapshot" if count == 1 else f"{count} snapshots"
            self._timeline.record("snapshot", f"{own} has installed {snapshots} to catch up")

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices if self._member.ready and entry.index > self._replayed else ():
            if isinstance(notice, KeysDeleted):
                self._deletions.append(notice)
            elif isinstance(notice, ConsentGiven):
                record_consent(self._timeline, notice)
            elif type(notice) in USER_EVENTS:
                self._timeline.record("user", USER_EVENTS[type(notice)].format(notice))

    def _node_facts(self, nodes: Sequence[Node]) -> Iterator[Fact]:
        for node in nodes:
            kind, name = "member" if node.is_member else "node", self._timeline.name(node.id)
            if node.state is NodeState.REMOVED:
                yield Fact(kind, f"the {kind} {name} was removed")
                continue
            role = "voter" if node.id in self._member.group.meta.members.voters else "learner"
            location = ", ".join(node.peer_urls) + (f" in the zone {node.zone}" if node.zone else "")
            if node.name:
                yield Fact(kind, f"{name} is a {role if node.is_member else 'data node'} at {location}")
            elif location:
                yield Fact(kind, f"the member {name} was added at {location}")
            if node.state is NodeState.DRAINING:
                yield Fact(kind, f"{name} gives its replicas away", f"{name} no longer gives its replicas away")

    def _data_facts(self, status: DatabaseStatus) -> Iterator[Fact]:
        member = self._member
        yield Fact("upgrade", f"the cluster uses version {status.cluster_version} of the commands")
        if status.compact_revision > 0:
            yield Fact("compaction", f"the history before revision {status.compact_revision} is compacted")
        for kind, node in status.alarms:
            alarm = f"the alarm {AlarmKind(kind).name}" + (f" of {self._timeline.name(node)}" if node else "")
            yield Fact("alarm", f"{alarm} is active", f"{alarm} has ended", warning=True)
        for caller, name, percent in member.query(ListCaps()) or ():
            cap = f"the cap of {percent} % on the {caller} {name!r}"
            yield Fact("cap", f"{cap} is active", f"{cap} has ended")
        keyspaces = member.keyspaces.known()
        buckets = member.buckets.known().buckets
        for what in [f"keyspace {keyspace.name}" for keyspace in keyspaces] + [
            f"bucket {bucket.name}" for bucket in buckets
        ]:
            yield Fact("keyspace", f"the {what} was created", f"the {what} was deleted")
