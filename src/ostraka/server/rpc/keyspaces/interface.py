"""The list of a node's keyspaces, and the interface through which services, checks and probes use each of them.

Reasons: docs/decisions/0047-one-list-of-keyspaces.md.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.commands import (
    Command,
    Failure,
    LeaseId,
    LeaseList,
    MemberInfo,
    Range,
    RangeDone,
    ReserveKeys,
    TimeFound,
)
from ostraka.database.mirror.steps import FINISHED
from ostraka.model.ids import Index, NodeId
from ostraka.model.machine import TableView
from ostraka.node.group import Group
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.sharding.routes import Done
from ostraka.server.rpc.finished_sources import awaits_changes
from ostraka.server.rpc.steps import Result, Steps
from ostraka.translation.refusals import ENDED_BY_STALL, NO_LEADER, Refusal, suspended
from ostraka.transport.http2.headers import RequestHead

if TYPE_CHECKING:
    from ostraka.server.rpc.calls import Call, Rpc
    from ostraka.server.rpc.keyspaces.backups import Source, StartBackup
    from ostraka.server.rpc.keyspaces.kv import KeyspaceKV
    from ostraka.server.rpc.member import Member
    from ostraka.server.services.leases.renewals import LeaseRenewals
    from ostraka.server.services.locks.election import Election, Observer
    from ostraka.server.services.locks.lock_queue import LockWaiter
    from ostraka.server.services.watch.service import Watch

_STREAMS: Final = [path for path, method in METHODS.items() if method.server_streaming]


def requires_leader(head: RequestHead) -> bool:
    return head.metadata.get("hasleader") == "true"


class LocalHistory(NamedTuple):
    """The history of a keyspace, as a node's replicas have it."""

    revision: int
    compacted: int
    led: Group | None  # The group with the time map, if this node maintains the history.


class KeyspaceStatus(NamedTuple):
    """The fields of etcd's status that depend on the keyspace. Sizes are in bytes."""

    revision: int
    leader: NodeId
    committed: Index
    applied: Index
    size: int
    size_in_use: int
    capacity: int
    errors: list[str]


class KeyspaceHash(NamedTuple):
    crc: int
    revision: int  # The current revision.
    compact_revision: int


class ServedKeyspace(ABC):
    """A keyspace on one node. Each method that shows or changes data checks the permissions of its call."""

    def __init__(self, member: Member, name: str, kv: KeyspaceKV, renewals: LeaseRenewals) -> None:
        self.member: Final = member
        self.name: Final = name  # As in permissions, "" stands for the default keyspace.
        self.kv: Final = kv
        self.renewals: Final = renewals
        self.streams: Final[dict[Call, Callable[[Refusal], None]]] = {}  # Each with the function that ends it.
        self.lock_calls: Final[dict[Call, Callable[[Refusal], None]]] = {}  # The same for waiting locks.

    @property
    def sharded(self) -> OpenKeyspace:
        """The groups and the coordinator, for code behind this interface."""
        raise AssertionError("the keyspace is not sharded")

    @property
    @abstractmethod
    def packer(self) -> Packer:
        """Packs replies with the keyspace's term in their headers."""

    # Reads and writes, beside those of `kv`.

    @abstractmethod
    def read(self, rpc: Rpc, query: Range) -> Steps[RangeDone | Failure]:
        """Read a few keys linearizably."""

    @abstractmethod
    def execute(self, rpc: Rpc, command: Command) -> Steps[Any]:
        """Execute a command on leases, locks or sessions. Returns its reply, which may be a `Failure`."""

    @abstractmethod
    def commit(self, rpc: Rpc, message: bytes) -> Result | Steps[Result]:
        """Commit an interactive transaction if the keys that it has read are unchanged."""

    @abstractmethod
    def reserve(self, rpc: Rpc, request: etcd.ReserveRequest, command: ReserveKeys) -> Result | Steps[Result]:
        """Reserve the keys of a transaction, and answer when it may read them."""

    @abstractmethod
    def lacks_space(self, rpc: Rpc, size: int) -> bool:
        """True if a call that adds this many bytes must be refused. Otherwise they count for the quota."""

    @abstractmethod
    def table_of(self, key: bytes) -> TableView | None:
        """The table with this key, if this node has it."""

    # Watches, locks and leases.

    @property
    @abstractmethod
    def watch(self) -> Watch: ...

    @abstractmethod
    def waiter(self, rpc: Rpc, arguments: tuple[Any, ...]) -> LockWaiter:
        """A new place in a lock's queue, from the arguments of `LockWaiter`. Raises CallRefused."""

    @abstractmethod
    def observer(self, election: Election, rpc: Rpc) -> Observer: ...

    @abstractmethod
    def leases(self, rpc: Rpc) -> Steps[LeaseList | Failure]: ...

    def check_renewal(self, rpc: Rpc, lease: LeaseId, done: Done) -> None:
        """Check the permissions for a lease's keys that `AccessControl` can't see. `done` gets a `Failure` or None."""
        done(None, None)

    # History.

    @abstractmethod
    def history(self) -> LocalHistory | None:
        """The keyspace's local history. None if this node has no replica, or must leave the history alone."""

    @abstractmethod
    def time_map_replica(self) -> Group | None:
        """This node's replica of the group with the keyspace's `time_map`, if it has one."""

    @abstractmethod
    def auto_compact(self, revision: int, done: Done) -> None:
        """Compact on behalf of the server, without a user."""

    @abstractmethod
    def find_time(self, rpc: Rpc, time: int) -> Steps[TimeFound]: ...

    # Hashes and backups.

    @abstractmethod
    def hold_history(self, rpc: Rpc, hold: int, revision: int | None) -> Steps[int]:
        """Keep a revision for a backup, and return it. 0: the current one. None: end the hold."""

    @abstractmethod
    def replicas(self) -> list[Group]:
        """This node's replicas of the keyspace's groups."""

    @abstractmethod
    def can_compare(self) -> bool:
        """True if all nodes know the commands of `tasks.corruption_check` for this keyspace."""

    def request_comparisons(self, after_compaction: bool) -> None:  # noqa: B027
        """Pass a request of the members' leader to the groups that have other leaders."""

    @abstractmethod
    def compacted(self, replica: Group) -> int:
        """The revision of a replica's last compaction; at most 0 while its rows are being removed."""

    @abstractmethod
    def hash(self, rpc: Rpc, revision: int | None) -> Steps[KeyspaceHash]:
        """Hash the keys at a revision, 0 being the current one. None: hash the whole state."""

    @abstractmethod
    def backup(self, rpc: Rpc, start: StartBackup) -> Steps[Callable[..., Source]]:
        """Choose the state of a backup, and return the function that starts it."""

    # Health.

    def suspension(self) -> Refusal | None:
        """The refusal of calls while another lineage puts the keyspace's data in doubt, or None."""
        host = self.member.host
        return suspended(host.suspension) if host.suspension and (host.suspends_all or self.name) else None

    def refusal(self) -> Refusal | None:
        """The reason why this node serves no call on the keyspace, or None."""
        return None

    @abstractmethod
    def is_finished(self) -> bool:
        """True if this node knows that a mirror has replaced the keyspace: see `finished_sources`."""

    @abstractmethod
    def is_behind(self, head: RequestHead) -> bool:
        """True if a call could show an older state than this node has shown before its start."""

    def catch_up(self) -> Steps[None]:
        """Ask other nodes for what a call that `is_behind` lacks. Local replicas catch up by themselves."""
        yield from ()

    def knows_permissions(self) -> bool:
        """False if the keyspace requires newer users and roles than this node has."""
        return True

    @abstractmethod
    def has_leader(self) -> bool:
        """False if calls that require a leader are refused."""

    @abstractmethod
    def stalled_streams(self) -> list[Call]:
        """The streams that have been cut off from a group that they need, for `Member.leader_timeout`."""

    @abstractmethod
    def lag(self) -> str:
        """The name of a local voting replica that has not caught up since its start; "" if there is none."""

    @abstractmethod
    def confirm(self, done: Callable[[str], None], whole: bool = False) -> None:
        """Try a linearizable read. `done` gets the reason of its failure, or "". `whole`: of all keys."""

    @abstractmethod
    def status(self, rpc: Rpc) -> Steps[KeyspaceStatus]:
        """Describe the keyspace. It waits only briefly, since it must also work without a quorum."""

    @abstractmethod
    def members(self, rpc: Rpc, linearizable: bool) -> Steps[list[MemberInfo] | None]:
        """The nodes that clients can use, with their URLs for this keyspace, and those that can lead it."""

    def check_streams(self) -> None:
        """End the streams that would otherwise go silent. As in etcd, only those that require a leader need one."""
        refusal = (
            self.suspension() or self.refusal() or (ENDED_BY_STALL if self.member.host.health.is_stalled else None)
        )
        if refusal is not None:
            self.end_streams(refusal)
        elif self.streams or self.lock_calls:
            for calls in (self.streams, self.lock_calls) if self.is_finished() else ():
                for call in list(calls):
                    if call in calls and awaits_changes(call.head):
                        call.attempt(calls[call], (FINISHED.code, FINISHED.message))
            for call in self.stalled_streams():
                if call in self.streams and call.head.path in _STREAMS and requires_leader(call.head):
                    call.attempt(self.streams[call], NO_LEADER)

    def end_streams(self, refusal: Refusal) -> None:
        for call, end in list(self.streams.items()):
            call.attempt(end, refusal)


class ServedKeyspaces:
    """All keyspaces of a node."""

    def __init__(self, default: ServedKeyspace, serve: Callable[[OpenKeyspace], ServedKeyspace]) -> None:
        self.default: Final = default
        self._keyspaces: Final = default.member.keyspaces
        self._serve: Final = serve
        self._sharded: Final[dict[OpenKeyspace, ServedKeyspace]] = {}

    def get(self, name: str) -> ServedKeyspace | None:
        """The sharded keyspace of this name, if it is open."""
        opened = self._keyspaces.get(name)
        return None if opened is None else self._of(opened)

    def named_by(self, head: RequestHead) -> ServedKeyspace:
        return self.get(head.metadata.get(KEYSPACE, "")) or self.default

    def all(self) -> list[ServedKeyspace]:
        """The default keyspace, and then the others."""
        return [self.default, *[self._of(opened) for opened in self._keyspaces.open()]]

    def observe_replicas(self, observe: Callable[[ServedKeyspace, Group], None]) -> None:
        """Call `observe` with each replica on this node, and with each later one before it applies an entry."""
        for keyspace in self.all():
            for group in keyspace.replicas():
                observe(keyspace, group)
        self._keyspaces.on_opened.append(lambda opened, new: observe(self._of(opened), new))

    def _of(self, opened: OpenKeyspace) -> ServedKeyspace:
        if opened not in self._sharded:
            self._sharded[opened] = self._serve(opened)
            opened.on_deleted.append(partial(self._sharded.__delitem__, opened))
        return self._sharded[opened]
