"""Model-based checking: all decided entries are replayed on the reference model, and the results must be equal.

Every reply, change and read of a simulated cluster is compared with `reference`, as in etcd's robustness tests. A
comparison of the nodes with each other would not be enough: the database is deterministic, so a bug gives the same
wrong result on all nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple, get_args

import msgspec
from msgspec.structs import astuple, replace

from ostraka.database import commands, error_messages, txn
from ostraka.database.access.users import NOBODY, Caller
from ostraka.database.execution.signed import commands_in, decode_signed
from ostraka.database.features import Feature
from ostraka.database.mvcc import UNREAD, is_unread
from ostraka.database.results import PAIR_BYTES, SMALL_RESULT_BYTES
from ostraka.model.ids import Index
from ostraka.model.machine import Change, Outcome
from ostraka.model.request_numbers import TAGGED
from ostraka.model.requests import Entry, Request, unpack
from ostraka.simulation.cluster.database import NEXT_VERSION_COMMAND, SideMachine
from ostraka.simulation.oracles.auth_model import AuthModel
from ostraka.simulation.oracles.effects import Effects
from ostraka.simulation.oracles.reference import Reference, plain

_MODELLED: Final = (
    commands.Put,
    commands.Range,
    commands.DeleteRange,
    commands.Txn,
    commands.CommitTransaction,
    commands.Compact,
    commands.LeaseGrant,
    commands.LeaseRevoke,
    commands.LeaseRenew,
    commands.LeaseExpire,
    commands.LeaseTimeToLive,
)
"""The commands of the reference model. All other commands concern members and versions, and change no key."""

_AUTH: Final = get_args(commands.AuthCommand)
"""The commands of the model of users and roles."""

_IN_KEYSPACES: Final = (commands.InKeyspace, commands.DeleteKeyspace, commands.DeleteClosedKeyspace)
"""The commands that change permissions in sharded keyspaces."""

_REPLIES_DROPPED: Final = {commands.encode(commands.RepliesDropped(more)) for more in (False, True)}
_REPEATED_AFTER_LOGIN: Final = (
    commands.encode(error_messages.USER_EMPTY),
    commands.encode(error_messages.AUTH_OLD_REVISION),
)
"""Refusals after which the client logs in, and repeats the request under its old number."""

_REFUSED_WITH_PBFT: Final = (
    error_messages.USER_EMPTY,
    error_messages.PERMISSION_DENIED,
    error_messages.UNKNOWN_COMMAND,
    error_messages.TOO_MANY_REQUESTS,
)

_OMITTED: Final = commands.encode(error_messages.RESULTS_OMITTED)

_UNCHECKED: Final = (commands.LeaseRenew, commands.LeaseExpire)
"""Commands that members propose for themselves, so they need no permissions."""


class Session:
    """A client's session: the replies that the client may still request again."""

    def __init__(self) -> None:
        self.floor = 0
        self.replies: dict[int, bytes] = {}
        self.users: dict[int, str] = {}  # The user of each request that has a reply.


class _Revisions(NamedTuple):
    revision: int
    compacted: int
    auth: AuthModel


class Replay:
    """Executes each decided entry once on the reference model, and compares the results."""

    def __init__(self, byzantine: bool = False) -> None:
        self._byzantine: Final = byzantine
        self.effects: Final = Effects()
        # The reply to each executed request, by session and number.
        self.executed: Final[dict[tuple[int, int], bytes]] = {}
        # The refusals that a session does not store, with the request's session and number. A retry may be executed.
        self.passing_refusals: Final[set[tuple[int, int, bytes]]] = set()
        self.own_machine: SideMachine | None = None  # The user's own state machine, if the workload has one.
        # Called with each decided request to replicated objects, its payload, and its results if the reply has them.
        self.on_calls: Callable[[Request, bytes, bytes | None], None] = lambda request, calls, reply: None
        self._reference: Final = Reference()
        self._sessions: Final[dict[int, Session]] = {}
        self._has_dropped_replies = False  # True once a retry may find its reply gone.
        self._auth = AuthModel()
        self._lacks_space: Final[dict[int, bool]] = {}  # The last alarm of each member.
        self._after: Final = [_Revisions(1, -1, self._auth)]  # The store's revisions after each entry, by index.

    def begin_at(self, version: int) -> None:
        """Begin at this command version, as the cluster of a bootstrap file does."""
        self._auth, _ = self._auth.after(commands.ClusterVersion(version))

    def entry(self, entry: Entry, outcome: Outcome) -> Outcome:
        """Check that the next decided entry has the same outcome as in the reference model.

        Returns the outcome with the full previous value in each change.
        """
        reference = self._reference
        reference.now = entry.stamp
        before = len(reference.events)
        for batch, replies in zip(entry.batches, outcome.replies, strict=True):
            for request, reply in zip(unpack(batch.requests), replies, strict=True):
                self._request(request, reply)
        expected = [Change(*event) for event in reference.events[before:]]
        assert _are_same_changes(outcome.changes, expected), (
            f"entry {entry.index} has the changes {outcome.changes}, but the reference model {expected}"
        )
        self._after.append(_Revisions(reference.revision, reference.compacted, self._auth))
        return replace(outcome, changes=expected) if expected else outcome

    @property
    def compacted(self) -> int:
        """The revision of the last compaction."""
        return self._reference.compacted

    def revision_at(self, index: Index) -> int:
        """The store's revision after this entry."""
        return self._after[index].revision

    def read(self, index: Index, query: Any, result: Any) -> None:
        """Check the reply to a query. `index` is the last entry that the answering node has executed."""
        if not isinstance(query, commands.Range | commands.Txn):
            return
        assert isinstance(query, commands.Range) or txn.is_read_only(query), f"a query must not write: {query}"
        revision, compacted, _ = self._after[index]
        expected = self._reference.as_of(revision, compacted).execute(query)
        actual = plain(result)
        assert actual == expected, f"after entry {index}, {query} returned {actual}, but the reference model {expected}"

    def read_refusal(self, index: Index, caller: Caller, query: commands.Range | commands.Txn) -> str | None:
        """The error if the caller lacked the permission for this query after entry `index`."""
        return self._after[index].auth.refusal(caller.user, caller.revision, query, {})

    def _request(self, request: Request, reply: bytes) -> None:
        """Check that a repeated request is executed once in a session, and that no other request is decided twice."""
        client, number = request.client, request.number
        if request.signature:
            self._signed_request(request, reply)
            return
        if client == 0:
            assert not number or (0, number) not in self.executed, (
                f"request {number} without a session was executed twice"
            )
            self._has_dropped_replies |= reply in _REPLIES_DROPPED
            self._execute(request, reply)
            return
        session = self._sessions.get(client)
        if session is None:
            assert reply == commands.encode(error_messages.SESSION_UNKNOWN), (
                f"session {client} is unknown, but the reply is {reply!r}"
            )
            return
        if session.floor < request.acked < number:
            session.floor = request.acked
        if number <= session.floor:
            is_taken = number >= TAGGED and reply == commands.encode(error_messages.POSITION_TAKEN)
            assert is_taken or reply == commands.encode(error_messages.REPLY_DISCARDED), (
                f"request {client}/{number} was acknowledged, but the reply is {reply!r}"
            )
        elif number in session.replies:
            first = session.replies[number]
            user = self._user_of(request)
            if self._auth.enabled and not (user and user == session.users[number]):
                first = commands.encode(error_messages.REPLY_OF_ANOTHER_USER)
            if self._has_dropped_replies and reply == commands.encode(error_messages.REPLY_DISCARDED):
                return
            assert reply == first, f"request {client}/{number} was answered {first!r}, and then {reply!r}"
        else:
            if reply in _REPEATED_AFTER_LOGIN or reply == commands.encode(error_messages.CODE_CHANGES):
                self.passing_refusals.add((client, number, reply))
            else:
                session.replies[number], session.users[number] = reply, self._user_of(request)
            self._execute(request, reply)

    def _signed_request(self, request: Request, reply: bytes) -> None:
        """Check a signed request, which is executed at most once. `signed_users` checks its permissions."""
        name, done = (request.client, request.number), commands.decode_reply(reply)
        is_taken = request.number >= TAGGED and done == error_messages.POSITION_TAKEN
        if not request.client or is_taken or done in (error_messages.SESSION_UNKNOWN, error_messages.REPLY_DISCARDED):
            return
        if name in self.executed:
            assert reply == self.executed[name], f"request {name} was answered differently the second time: {done}"
            return
        self.executed[name] = reply
        replies = map(commands.decode_reply, done.replies) if isinstance(done, commands.BatchDone) else [done]
        for command, actual in zip(commands_in(decode_signed(request.payload)), replies, strict=False):
            if isinstance(command, _MODELLED) and actual not in _REFUSED_WITH_PBFT:
                expected = self._reference.execute(command)
                assert plain(actual) == expected, f"{command} returned {actual}, but the reference model {expected}"

    @property
    def _needs_consent(self) -> bool:
        return Feature.CONSENT.is_on(self._auth.version, self._byzantine)

    def _user_of(self, request: Request) -> str:
        """The user of a request; "" if it has none, or is not a command of the current version."""
        try:
            command = commands.decode_command(request.payload)
        except msgspec.DecodeError:
            return ""
        return command.user if isinstance(command, commands.ForUser) and Feature.USERS.is_in(self._auth.version) else ""

    def _execute(self, request: Request, reply: bytes) -> None:
        """Check that the reply to a request is that of the reference model."""
        self.effects.took_effect(request, f"in entry {len(self._after)}")
        if request.number:
            self.executed[request.client, request.number] = reply
        if self.own_machine is not None and self.own_machine.knows(request.payload):
            self.own_machine.decided(request, reply)
            return
        if request.payload == NEXT_VERSION_COMMAND:
            return  # The model does not have this command. The oracle compares the states of the nodes instead.
        command, done = commands.decode_command(request.payload), commands.decode_reply(reply)
        if self._needs_consent and done in (error_messages.USER_EMPTY, error_messages.NOT_WITH_PBFT):
            return
        caller = NOBODY
        if isinstance(command, commands.Calls) and isinstance(done, commands.CallsDone):
            self.on_calls(request, command.payload, done.payload)
        if isinstance(command, commands.CallObjects) and isinstance(done, commands.Done):
            self.on_calls(request, command.payload, None)
        if isinstance(command, commands.ClusterVersion) and isinstance(done, commands.Done):
            self._auth, _ = self._auth.after(command)
        if isinstance(command, (*_AUTH, commands.ForUser)) and not Feature.USERS.is_in(self._auth.version):
            assert done == error_messages.UNKNOWN_COMMAND, f"{command} was executed with older members: {done}"
            return
        is_early = isinstance(command, commands.CommitTransaction) and not Feature.TRANSACTIONS.is_in(
            self._auth.version
        )
        if is_early and done == error_messages.UNKNOWN_COMMAND:
            return  # A member of a PBFT cluster is too old.
        if self._byzantine and done == error_messages.NOT_WITH_PBFT and not isinstance(command, _MODELLED):
            return
        if self._needs_consent and isinstance(done, commands.LeaseExpired):
            # Cluster time says nothing here. The workloads check by real time that no lease ends early.
            for lease_id in done.expired:
                self._reference.end(lease_id)
            return
        if isinstance(command, commands.Alarm):
            self._lacks_space[command.member] = command.raised
        if done == error_messages.NO_SPACE and any(self._lacks_space.values()):
            return
        if isinstance(command, commands.ForServer) and self._auth.enabled:
            caller, command = Caller("root", self._auth.revision), command.command
        if isinstance(command, commands.ForUser):
            caller, command = Caller(command.user, command.auth_revision), command.command
        self._compare(caller, command, done)

    def _compare(self, caller: Caller, command: commands.Command, done: commands.Reply) -> None:
        if isinstance(command, _AUTH + _MODELLED) and not isinstance(command, _UNCHECKED):
            refusal = self._auth.refusal(
                caller.user, caller.revision, command, self._reference.states[self._reference.revision]
            )
            if refusal is not None:
                assert plain(done) == refusal, f"{command} of {caller} returned {done}, but the model {refusal}"
                return
        if isinstance(command, _AUTH):
            self._auth, error = self._auth.after(command)
            expected = error or commands.AuthDone(self._reference.revision)
            assert plain(done) == expected, f"{command} returned {done}, but the model {expected}"
        elif isinstance(command, _MODELLED):
            expected, actual = self._reference.execute(command), plain(done)
            assert actual == expected, f"{command} returned {actual}, but the reference model {expected}"
        elif isinstance(command, _IN_KEYSPACES) and not isinstance(done, commands.Failure):
            self._auth = self._auth.after_keyspace_change(command)
        elif isinstance(done, commands.SessionBegun):
            assert done.client > 0 and done.client not in self._sessions, f"session {done.client} began twice"
            self._sessions[done.client] = Session()
        elif isinstance(done, commands.SweepDone):
            assert done.revision == self._reference.revision, (
                f"{done}, but the reference model is at {self._reference.revision}"
            )


def is_same_outcome(actual: Outcome, complete: Outcome) -> bool:
    """True if the outcomes are equal, except that `found` may lack previous values, and large results.

    See `model.machine.Change` and `Machine.apply`. The workloads check the replies that clients get.
    """
    return actual == complete or (
        replace(actual, replies=complete.replies, changes=complete.changes) == complete
        and _are_same_replies(actual.replies, complete.replies)
        and _are_same_changes(actual.changes, complete.changes)
    )


def _are_same_replies(actual: Sequence[Sequence[bytes]], complete: Sequence[Sequence[bytes]]) -> bool:
    return list(map(len, actual)) == list(map(len, complete)) and all(
        actual_reply == reply
        or (actual_reply == _OMITTED and _result_bytes(commands.decode_reply(reply)) > SMALL_RESULT_BYTES)
        for actual_reply, reply in zip(chain(*actual), chain(*complete), strict=True)
    )


def _result_bytes(result: object) -> int:
    """The size of the keys and values in a reply, or in a part of it.

    `results.Cost` overestimates some commands, such as a sorted range with a limit. The workloads keep those small.
    """
    match result:
        case commands.KeyValue():
            return PAIR_BYTES + len(result.key) + len(result.value)
        case commands.Reply():
            return _result_bytes(astuple(result))
        case tuple():
            return sum(map(_result_bytes, result))
    return 0


def _are_same_changes(actual: Sequence[Change], complete: Sequence[Change]) -> bool:
    return len(actual) == len(complete) and all(
        _without_unread_lease(actual_change) in (change, _summarized(change))
        for actual_change, change in zip(actual, complete, strict=True)
    )


def _without_unread_lease(change: Change) -> Change:
    return _summarized(change) if is_unread(change.old) else change


def _summarized(change: Change) -> Change:
    """The change as a put reports it if it has not read the previous value."""
    if change.old is None:
        return change
    return replace(change, old=UNREAD)
