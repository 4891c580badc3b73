"""etcd's Election service: the owner of a name is its leader (see `lock_queue`), and can proclaim a value.

A leader's `rev` is its fencing token, which is also in the trailer, as for a lock. As in etcd, a refusal by the
database ends with the status Unknown and the database's text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.services import METHODS
from ostraka.database.access.users import NOBODY, Caller
from ostraka.database.commands import Failure, KeyValue, RangeDone
from ostraka.database.watches.watch_index import Interval
from ostraka.errors import OstrakaError
from ostraka.model.machine import Change, Outcome
from ostraka.model.requests import Entry
from ostraka.server.rpc.calls import Rpc, parse_message, refuse
from ostraka.server.rpc.commands import command_handler
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result, Steps
from ostraka.server.services.locks.lock_call import LockCall
from ostraka.server.services.locks.lock_queue import LockQueue, LockWaiter
from ostraka.server.services.locks.queue_index import ByQueue
from ostraka.server.services.sharding.commands import execute_for
from ostraka.server.services.sharding.watch import InnerWatch
from ostraka.translation.elections import (
    CAMPAIGN,
    LEADER,
    OBSERVE,
    PROCLAIM,
    RESIGN,
    leader_or_refusal,
    leader_response,
    proclaim_command,
    proclaim_response,
    resign_command,
    resign_response,
)
from ostraka.translation.locks import owner_query, queue_range
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.errors import Status

MAX_UNREAD_BYTES: Final = 1 << 20
"""Maximum unread bytes of an observer. Above it, leaders are skipped; the latest is sent once all bytes are read."""


class Election:
    """The Election service of one member."""

    def __init__(self, member: Member, queue: LockQueue) -> None:
        self.member: Final = member
        self.queue: Final = queue
        self.observers: Final[ByQueue[dict[Observer, None]]] = ByQueue()  # In the default keyspace.
        self.streams: Final[dict[Observer, None]] = {}  # In all keyspaces.
        member.group.observers.append(self._applied)
        member.group.on_installed.append(self._installed)
        member.access.on_change.append(self._permissions_changed)

    def register(self, methods: Methods) -> None:
        methods.unary(CAMPAIGN, self.campaign)
        methods.unary(PROCLAIM, command_handler(proclaim_command, proclaim_response, Status.UNKNOWN))
        methods.unary(RESIGN, command_handler(resign_command, resign_response, Status.UNKNOWN))
        methods.unary(LEADER, self._leader)
        methods.stream(OBSERVE, self.observe)

    def campaign(self, rpc: Rpc, request: etcd.CampaignRequest) -> None:
        """Campaign for leadership. The call is answered when the caller leads."""

        def elected(packer: Packer, waiter: LockWaiter) -> bytes:
            response = METHODS[CAMPAIGN].response()
            leader = response.leader
            leader.name, leader.key, leader.rev, leader.lease = request.name, waiter.key, waiter.token, waiter.lease
            return packer.header(waiter.put_revision) + bytes(response.SerializeToString())

        LockCall(self.queue, rpc, elected).acquire(request.name, request.lease, request.value)

    def observe(self, rpc: Rpc) -> Observer:
        """Serve a stream that sends the current leader, and all later ones."""
        observer = rpc.keyspace.observer(self, rpc)
        rpc.keyspace.streams[rpc.call] = observer.end
        return observer

    def _leader(self, rpc: Rpc, request: etcd.LeaderRequest) -> Steps[Result]:
        result = yield from rpc.keyspace.read(rpc, owner_query(request.name))
        if isinstance(result, Failure):
            return Status.UNKNOWN, result.message
        return leader_or_refusal(rpc.keyspace.packer, result, request)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if not self.observers:
            return
        if outcome.deletions:  # The changes lack deleted keys.
            self._installed()
        touched: dict[Observer, None] = {}
        for change in outcome.changes:
            for observers in self.observers.containing(change.key):
                for observer in list(observers):
                    observer.call.attempt(observer.on_change, change)
                    touched[observer] = None
        for observer in touched:
            observer.call.attempt(observer.read_leader_if_needed)

    def _installed(self) -> None:
        for observers in list(self.observers):
            for observer in list(observers):
                observer.call.attempt(observer.read_leader)

    def _permissions_changed(self) -> None:
        """End the streams whose users have lost the permission to read the election."""
        for observer in list(self.streams):
            observer.call.attempt(observer.end_if_refused)


class Observer:
    """One client's stream, which gets each leader, and each value that a leader proclaims. Implements `Receiver`.

    A client that doesn't read may miss values in between, but never the last one.
    """

    def __init__(self, service: Election, rpc: Rpc) -> None:
        self._service: Final = service
        self._rpc: Final = rpc
        self.call: Final = rpc.call
        self._name: bytes | None = None
        self._user = NOBODY
        self._leader = b""  # The leader's key; empty if there is no leader.
        self._last_sent: tuple[bytes, int] = b"", 0  # The key and revision that were sent last.
        self._seen_revision = 0  # Changes up to this revision are known.
        self._must_read = False  # True if the leader is gone, or a change was skipped.
        self._ended = False

    def on_message(self, message: bytes) -> None:
        """Begin to observe the name in the client's first message."""
        request = parse_message(etcd.LeaderRequest.FromString, message, self.end)
        if request is None:
            return
        if self._name is None:
            if not self._service.queue.reserve(self.call, len(request.name)):
                self.end(TOO_MANY_REQUESTS)
                return
            self._name = request.name
            user = self._service.member.access.identify_for_long(self.call.head, self.call.client_name)
            if isinstance(user, Caller):
                self._user = user
                self._begin()
            else:
                self.end((Status.UNKNOWN, user[1]))

    def on_half_close(self) -> None:
        """End the stream with an error if the client named nothing to observe."""
        if self._name is None:
            self.end((Status.INTERNAL, "a name to observe is expected, and there was none"))

    def on_cancel(self) -> None:
        """Close the stream, since the client is gone."""
        if not self._ended:
            self._service.member.stats_of(OBSERVE).handled[Status.CANCELLED] += 1
            self._close()

    def on_drained(self) -> None:
        """Send the latest leader if one was skipped, since the client has read everything."""
        self.read_leader_if_needed()

    def end(self, refusal: Refusal) -> None:
        """End the stream with this error."""
        if not self._ended:
            self._rpc.report_refusal(refusal, etcd.LeaderRequest(name=self._name))
            refuse(self.call, self._service.member.stats_of(OBSERVE), refusal)
            self._close()

    def on_change(self, change: Change) -> None:
        """Handle a change of one of the name's keys: the leader may be gone, or have a new value."""
        if self._must_read or change.revision <= self._seen_revision:
            return
        if change.new is None:
            self._must_read = change.key == self._leader
        elif self._leader in (b"", change.key):
            self._send(change.revision, change.new)

    def read_leader_if_needed(self) -> None:
        """Read the leader again if the changes of an entry require it."""
        if self._must_read:
            self.read_leader()

    def read_leader(self) -> None:
        """Read the current leader, and send it. A slow client gets it when it has read the earlier ones."""
        self._must_read = True
        if self._ended or self._name is None or self.call.unsent > MAX_UNREAD_BYTES:
            return
        self._read(self._name)

    def _read(self, name: bytes) -> None:
        result = self._service.member.query(owner_query(name))
        assert not isinstance(result, Failure), "a read of the present revision can't fail"
        if result is None:
            self.end(SERVER_STOPPED)
        else:
            self._show(result)

    def _show(self, result: RangeDone) -> None:
        self._must_read, self._seen_revision, self._leader = False, result.revision, b""
        for pair in result.kvs:
            self._send(result.revision, pair)

    def _begin(self) -> None:
        self._service.member.group.read_index(self.call.guarded(self._readable))

    def _readable(self, error: OstrakaError | None) -> None:
        if self._ended:
            return
        if error is not None:
            self.end(self._service.member.refusal(error))
            return
        assert self._name is not None, "it was asked for"
        self._service.observers.setdefault(self._name, {})[self] = None
        self._service.streams[self] = None
        self.end_if_refused()
        self.read_leader()

    def end_if_refused(self) -> None:
        """End the stream if its user lacks the permission to read the election."""
        assert self._name is not None, "only streams with a name are observers"
        keyspace = self._rpc.keyspace.name
        refusal = self._service.member.access.read_refusal_now(self._user, *queue_range(self._name), keyspace)
        if refusal is not None:
            self.end((Status.UNKNOWN, refusal[1]))

    def _send(self, revision: int, pair: KeyValue) -> None:
        self._leader = pair.key
        if self.call.unsent > MAX_UNREAD_BYTES:
            self._must_read = True
        elif (pair.key, pair.mod_revision) != self._last_sent:
            member, size = self._service.member, len(pair.key) + len(pair.value)
            if not member.unread.admit_message(self.call, size, self.on_drained):
                self._must_read = True
                return
            self._last_sent = pair.key, pair.mod_revision
            self.call.send(leader_response(self._rpc.keyspace.packer, revision, pair))
            if self.call.unsent:
                member.unread.total += size

    def _close(self) -> None:
        self._ended = True
        self._service.streams.pop(self, None)
        self._rpc.keyspace.streams.pop(self.call, None)
        self._service.queue.release(self.call)
        if self._name is not None and (observers := self._service.observers.get(self._name)) is not None:
            observers.pop(self, None)
            if not observers:
                self._service.observers.remove(self._name)


class ShardedObserver(Observer):
    """An observer in a sharded keyspace. It reads the leader from a snapshot, and watches the queue from there on."""

    _watch: InnerWatch | None = None

    def _begin(self) -> None:
        self._service.streams[self] = None
        self.read_leader()

    def _read(self, name: bytes) -> None:
        def answered(result: RangeDone | Failure | OstrakaError) -> None:
            if isinstance(result, Failure):
                self.end((Status.UNKNOWN, result.message))
            elif isinstance(result, OstrakaError):
                self.end(self._service.member.refusal(result))
            elif not self._ended:
                watch, keys = self._rpc.keyspace.watch, Interval(*queue_range(name))
                self._watch = InnerWatch(watch, self.call, keys, result.revision, self.call.guarded(self._changed))
                self._show(result)

        self._stop_watching()
        self._must_read = False  # So no second read begins meanwhile.
        execute_for(self._rpc, self._user, owner_query(name), answered)

    def _changed(self, changes: Sequence[Change] | None) -> None:
        self._must_read |= changes is None
        for change in changes or ():
            self.on_change(change)
        self.read_leader_if_needed()

    def _stop_watching(self) -> None:
        if self._watch is not None:
            self._watch.close()
            self._watch = None

    def _close(self) -> None:
        self._stop_watching()
        super()._close()
