"""Routes from a node to the groups of a keyspace: each step goes to the local replica, or to one on another node.

A local replica never goes back in time, and works rely on that. Two replicas do. So a route remembers the highest entry
that this node has seen of its group, and no replica answers a query before it has applied this entry.

Nearly every request needs the ledger's snapshot. So that the ledger does no work for each of them, its results carry
the snapshot, the route keeps it, and all works of a turn share one read index.

A kept snapshot serves writes and serializable reads for 100 ms.

Evidence: tests/node/remote/test_routes.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, NotLeader, OstrakaError, OutcomeUnknown, Overloaded, Refused
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Epoch, GroupId, Index, Instant, NodeId
from ostraka.model.requesters import NO_DEADLINE, NOT_SENT, Requester, has_left
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.remote_calls import NO_REPLICA, PeerCall
from ostraka.node.sharding.group_checks import GroupChecks
from ostraka.node.sharding.local_replica import LocalReplica
from ostraka.node.sharding.step_times import StepTimes
from ostraka.sharding.commands import OwnedRange, ReadAt, ReadClock, ReadKeys, ReadLoad, ReadProgress, Snapshot, encode
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.remote_steps import (
    QUERY_NUMBERS,
    RESULT_DECODERS,
    Action,
    Fate,
    RemoteResult,
    RemoteStep,
    decode_result,
    decode_snapshot,
)

Done = Callable[[Any, OstrakaError | None], None]
"""Called once, with a result or with an error."""

SNAPSHOT_LIFETIME: Final[Duration] = 100 * MILLISECOND
"""The time for which a snapshot from another node serves works that need no fresh one."""
CALLS_PER_TIMEOUT: Final = 5
"""Number of calls that can time out, one after the other, within the time limit of a work. Fewer in a slow group."""
ROUND_PAUSE: Final[Duration] = 50 * MILLISECOND
"""The pause after all replicas have refused a step."""
AVOIDING_TIME: Final[Duration] = 30 * SECOND
"""The time for which other replicas are preferred to a follower that has failed a step."""

MUST_WAIT: Final = object()
"""Stands for a result that is not known at once."""


class Routes:
    """The routes to all groups of one keyspace."""

    def __init__(
        self,
        host: Host,
        ledger: GroupId,
        timeout: Duration,
        version: Callable[[], int],
        nodes_of: Callable[[GroupId], tuple[NodeId, ...]],
        checks: GroupChecks,
    ) -> None:
        """`OpenKeyspace` explains the arguments."""
        self.host: Final = host
        self.ledger: Final = ledger
        self.timeout: Final = timeout
        self.version: Final = version
        self.nodes_of: Final = nodes_of
        self.checks: Final = checks
        self.times: Final = StepTimes(host.clock)
        self._routes: Final[dict[GroupId, GroupRoute]] = {}
        self.has_ended = False

    def end(self) -> None:
        """Begin and serve no more steps, since the keyspace was deleted."""
        self.has_ended = True
        self.checks.end()
        for route in list(self._routes.values()):
            route.remove_replica()

    def to(self, group: GroupId) -> GroupRoute:
        """The route to a group, also to one that the ledger names before this node's catalog does."""
        if group not in self._routes:
            self._routes[group] = GroupRoute(self, group)
        return self._routes[group]


class GroupRoute:
    """The route to one group."""

    def __init__(self, routes: Routes, group: GroupId) -> None:
        self.seen: Index = 0  # The highest entry that works have seen or required, apart from the local replica's.
        self._had_read_index = False
        self._commit_time: Duration = 0  # The longest recent wait for a proposal. Each shorter one lowers it.
        self._routes: Final = routes
        self._host: Final = routes.host
        self._checks: Final = routes.checks
        self._passed: Final = routes.checks.passed
        self._group: Final = group
        self._replica: LocalReplica | None = None
        self._has_detour = self._seeks_detour = False  # See `check_detour`.
        self._epoch: Epoch = 0
        self._leader: NodeId = 0
        self._was_led = False  # True if the last replica that has answered had a leader.
        self._avoided: NodeId = 0  # The last node that has failed, or that had no leader.
        self._avoided_until: Instant = 0
        self._shared: Final[dict[Action, _OpenStep]] = {}  # The last read index, and the last request for a snapshot.
        self._clock = 0  # The highest timestamp from replicas of the ledger that are not, or no longer, on this node.
        self._snapshot = Snapshot(0, {}, ())
        self._snapshot_index: Index = -1
        self._snapshot_expiry: Instant = 0
        self._digest = b""  # That of the snapshot's range map.

    def add_replica(self, group: Group) -> None:
        self._replica = LocalReplica(self._host, group, group.id == self._routes.ledger, self._checks)

    def remove_replica(self) -> None:
        replica = self._replica
        if replica is not None:
            self._note_local(replica)
            self._clock = self.revision if self._group == self._routes.ledger else 0
            self._replica = None
            replica.end()

    def _note_local(self, replica: LocalReplica) -> None:
        """Make sure that other replicas show at least what the local one has shown."""
        self.require(replica.group.applied)

    def local(self) -> LocalReplica | None:
        """The local replica, if steps go to it. Members below command version 12 serve no steps of others."""
        replica, routes = self._replica, self._routes
        if replica is None:
            return None
        nodes = routes.nodes_of(self._group)
        serves = self._host.identity.member in nodes and replica.is_voter and not self._has_detour
        if not nodes or serves or not Feature.PLACEMENT.is_in(routes.version()):
            return replica
        self._note_local(replica)
        return None

    def check_detour(self, changed: Callable[[], None]) -> None:
        """Send the steps to other replicas while these reach a leader, and the local one does not. Call this regularly.

        A missing leader alone is no reason: a node that reaches nobody still serves eventual reads from its replica.
        """

        def is_cut_off() -> bool:
            return self._replica is not None and not self._replica.group.leader

        def take(detour: bool) -> None:
            if detour != self._has_detour and not self._routes.has_ended:
                self._has_detour = detour
                changed()

        def answered(result: Any, error: OstrakaError | None) -> None:
            self._seeks_detour = False
            take(error is None and is_cut_off())

        if not is_cut_off():
            take(False)
        elif not self._seeks_detour and Feature.PLACEMENT.is_in(self._routes.version()):
            step = _OpenStep(
                Action.READ_INDEX, READ_CLOCK, 0, self._host.clock.now() + self._routes.timeout // 2, answered
            )
            self._seeks_detour = step.is_remote = True
            self._call(step)

    @property
    def leader(self) -> NodeId:
        """The group's leader, as far as this node knows; 0: none."""
        replica = self.local()
        return self._leader if replica is None else replica.group.leader

    @property
    def has_leader(self) -> bool:
        """True if the replica that gets the steps follows a leader."""
        replica = self.local()
        return self._was_led if replica is None else replica.group.leader != 0

    @property
    def epoch(self) -> Epoch:
        """The group's epoch, as far as this node knows."""
        return self._epoch if self._replica is None else max(self._epoch, self._replica.group.epoch)

    @property
    def has_been_current(self) -> bool:
        """True if queries show at least what was committed when this node started."""
        replica = self._replica
        return self._had_read_index or (replica is not None and not replica.group.read_waiters.is_behind)

    @property
    def revision(self) -> int:
        """The highest timestamp of the ledger that this node has seen."""
        return max(self._clock, self.last_snapshot().timestamp)

    def last_snapshot(self) -> Snapshot:
        """The ledger's newest snapshot on this node, of any age. If there is none, its timestamp is 0."""
        replica = self._replica
        if replica is None or replica.group.applied < self._snapshot_index:
            return self._snapshot
        snapshot: Snapshot = replica.query(READ_CLOCK)
        return snapshot

    # Steps.

    def require(self, index: Index) -> None:
        """Let later queries show this committed entry."""
        self.seen = max(self.seen, index)

    def ask_now(self, query: Any, needed: Index = 0) -> Any:
        """The result of a query, or `MUST_WAIT`. `needed`: an entry that a data group must have applied."""
        if type(query) is ReadLoad or (self._group not in self._passed and not self._reads_own_disk()):
            return MUST_WAIT
        replica = self.local()
        if replica is not None:
            return replica.query(query) if replica.group.applied >= max(self.seen, needed) else MUST_WAIT
        is_known = type(query) is ReadClock and self._snapshot_index >= self.seen
        return self._snapshot if is_known and self._host.clock.now() < self._snapshot_expiry else MUST_WAIT

    def _reads_own_disk(self) -> bool:
        """True if this node has not reached the ledger since its start. Then it serves only eventual reads."""
        ledger = self._routes.to(self._routes.ledger)
        return ledger.local() is not None and not ledger.has_been_current

    def ask(self, query: Any, wait: Duration, done: Done) -> None:
        """Run a query. `wait`: while the result is True, wait for up to this time."""
        if type(query) is ReadClock:
            self._share(Action.READ_CLOCK, done)
        else:
            self._begin(Action.ASK, query, wait, done)

    def read_index(self, done: Done) -> None:
        """Let later queries show all that was committed before this call."""
        self._share(Action.READ_INDEX, done)

    def propose(self, payload: bytes, done: Done, requester: Requester | None = None) -> None:
        """Propose a command. `done` gets the encoded reply, NotExecuted or OutcomeUnknown."""
        self._begin(Action.PROPOSE, payload, 0, done, requester)

    def _share(self, action: Action, done: Done) -> None:
        # A call that has left may get an older state than this step needs.
        step = self._shared.get(action)
        if step is not None and step.call is not None and step.call.is_queued and step.seen == self.seen:
            step.waiting.append(done)
        else:
            self._shared[action] = self._begin(action, READ_CLOCK, 0, done)

    def _begin(
        self, action: Action, subject: Any, wait: Duration, done: Done, requester: Requester | None = None
    ) -> _OpenStep:
        step = _OpenStep(action, subject, wait, self._host.clock.now() + wait + self._routes.timeout // 2, done)
        step.requester = requester
        if not wait:  # A wait for a lock says nothing about the group.
            self._routes.times.begin(step, self._group)
            step.waiting.insert(0, partial(self._routes.times.end, step))
        self._try(step)
        return step

    def _try(self, step: _OpenStep) -> None:
        """Give a step to the best replica that has not failed it."""
        replica = self.local()
        if step.is_remote:
            self._call(step)
        elif self._group not in self._passed and type(step.subject) is not ReadProgress:
            self._checks.wait(self._group, partial(self._on_checked, step))
        elif replica is None:
            self._call(step)
        elif (
            type(step.subject) is ReadLoad
            and replica.group.role != "leader"
            and Feature.PLACEMENT.is_in(self._routes.version())
        ):
            self._leader = replica.group.leader  # Clients that call the owner read only there.
            self._call(step)
        elif step.action is Action.PROPOSE:
            replica.holds.propose(step.subject, partial(self._on_local_result, step, replica), step.requester)
        elif step.action is Action.READ_INDEX:
            replica.group.read_index(partial(self._on_local_result, step, replica, None))
        else:
            replica.prepare(self.seen, step.subject, step.wait, partial(self._on_prepared, step, replica))

    def _on_checked(self, step: _OpenStep, error: OstrakaError | None) -> None:
        if error is None:
            self._try(step)
        elif isinstance(error, Refused) or self._host.clock.now() >= step.deadline or self._routes.has_ended:
            step.end(None, error)
        else:
            self._try_later(step)

    def _try_later(self, step: _OpenStep) -> None:
        host = self._host
        host.clock.call_at(host.clock.now() + ROUND_PAUSE, partial(host.attempt, partial(self._try, step)))

    def _on_prepared(self, step: _OpenStep, replica: LocalReplica, error: OstrakaError | None) -> None:
        if replica.has_ended:
            self._try(step)
        else:
            self._on_local_result(step, replica, None if error else replica.query(step.subject), error)

    def _on_local_result(self, step: _OpenStep, replica: LocalReplica, result: Any, error: OstrakaError | None) -> None:
        if replica.has_ended:
            self._note_local(replica)
        if isinstance(error, NotExecuted) and not self._host.stopped and replica is not self.local():
            self._try(step)
        else:
            step.end(result, error)

    # Other nodes.

    def _call(self, step: _OpenStep) -> None:
        host, now = self._host, self._host.clock.now()
        if now >= step.deadline or self._routes.has_ended:
            step.end(None, NotLeader(f"no replica of the group {self._group} can serve: {step.problem}"))
            return
        time_left = (NO_DEADLINE if step.requester is None else step.requester.send_before()) - now
        if time_left <= 0:  # All earlier calls were refused: an unknown outcome ends a proposal's step.
            step.end(None, NotExecuted(NOT_SENT))
            return
        node = self._choose(self._first_choice(step), step.failed)
        if not node:
            step.failed.clear()
            self._try_later(step)
            return
        body = step.subject if step.action is Action.PROPOSE else encode(step.subject)
        query = QUERY_NUMBERS[type(step.subject)] if step.action is Action.ASK else 0
        limit = self._routes.timeout
        timeout = step.wait + max(limit // CALLS_PER_TIMEOUT, min(2 * self._commit_time, limit // 2))
        # A replica without a leader must refuse in time. Otherwise the outcome is unknown, and the work repeats it.
        wait = step.wait if step.requester is None else min(time_left, timeout // 2)
        request = encode(RemoteStep(step.action, self.seen, self._digest, body, query, wait))
        answered = partial(self._on_response, step, node, self._snapshot.ranges)
        step.seen = self.seen
        step.call = host.links.calls.to(node).call(self._group, request, timeout, answered, step.requester)

    def _first_choice(self, step: _OpenStep) -> NodeId:
        """The leader, but for reads a replica in this node's zone.

        It is near, a round of gets needs frames to fewer nodes, and the ledger's followers relieve its leader.
        """
        if step.action is not Action.READ_INDEX and not isinstance(step.subject, (ReadKeys, ReadAt)):
            return self._leader
        zones = self._host.links.directory.zones
        zone = zones.get(self._host.identity.member)
        if zone is not None and zones.get(self._leader) != zone:
            for node in self._routes.nodes_of(self._group):
                if zones.get(node) == zone:
                    return node
        return self._leader

    def _choose(self, first: NodeId, failed: list[NodeId]) -> NodeId:
        """The node for the next call; 0: all have failed. Each replica can reach the leader."""
        host, best, best_rank = self._host, 0, -1
        for node in (first, self._leader, *self._routes.nodes_of(self._group)):
            if node and node != host.identity.member and node not in failed:
                is_ready = host.links.calls.to(node).is_ready()
                is_trusted = node != self._avoided and node not in host.health.avoided
                if is_ready and is_trusted:
                    return node
                rank = 4 * is_ready + 2 * (node in host.connected) + is_trusted
                if rank > best_rank:
                    best, best_rank = node, rank
        return best

    def _on_response(
        self, step: _OpenStep, node: NodeId, ranges: tuple[OwnedRange, ...], response: bytes | None
    ) -> None:
        """`ranges`: the range map whose digest the call has named."""
        if step.action is Action.PROPOSE and step.call is not None and response != NO_REPLICA:
            # A timeout counts, too, and so doubles the next one. Otherwise no reply of a slow group would be in time.
            self._commit_time = max(self._host.clock.now() - step.call.began, self._commit_time * 7 // 8)
        fate = Fate.UNKNOWN if response is None else Fate.REFUSED
        if response:
            result = decode_result(response)
            self._note_rollback(step, node, result)
            self._note_leader(node, result)
            if result.fate is Fate.DONE:
                self._note_state(result, ranges)
                # Without this cost, the window would admit far more writes than the replicas can apply.
                self._host.apply_costs.current = result.cost
                step.end(self._value_of(step, result), None)
                self._host.apply_costs.current = 0
                return
            fate, step.problem = result.fate, result.body.decode()
        if fate is Fate.OVERLOADED:
            step.end(None, Overloaded(step.problem))
            return
        if fate is Fate.UNKNOWN or not has_left(step.requester, self._host.clock.now()):
            self._avoid(node)
        if fate is Fate.UNKNOWN and step.action is Action.PROPOSE:
            step.end(None, OutcomeUnknown(f"the group {self._group} has not told the outcome"))
        else:
            step.failed.append(node)
            self._try(step)

    def _avoid(self, node: NodeId) -> None:
        self._avoided, self._avoided_until = node, self._host.clock.now() + AVOIDING_TIME

    def _note_rollback(self, step: _OpenStep, node: NodeId, result: RemoteResult) -> None:
        """Look for signs that a group has gone back to older copies of its disks while this node was running."""
        if result.life:
            self._checks.note_ledger(node, result.life)
        if result.suspect == self._routes.ledger:
            self.read_index(lambda _result, _error: None)
        elif result.suspect:
            self._checks.doubt(result.suspect)
        is_current = step.action is Action.READ_INDEX or type(step.subject) is ReadProgress
        if is_current and result.fate is Fate.DONE and result.applied < step.seen:
            self._host.say(f"the group {self._group} has lost entries, so its disks are older copies")
            self.seen, self._epoch, self._clock, self._snapshot_index = 0, 0, 0, -1

    def _note_leader(self, node: NodeId, result: RemoteResult) -> None:
        self._was_led = result.leader != 0
        if not result.leader or result.epoch < self._epoch:  # The replica may be cut off or removed, and stay stale.
            self._avoid(node)
        else:
            self._epoch, self._leader = result.epoch, result.leader
            if self._avoided == result.leader or self._host.clock.now() >= self._avoided_until:
                self._avoided = 0

    def _note_state(self, result: RemoteResult, ranges: tuple[OwnedRange, ...]) -> None:
        self.require(result.applied)
        self._clock = max(self._clock, result.clock)
        if result.snapshot and result.applied >= self._snapshot_index:
            self._snapshot_expiry = self._host.clock.now() + SNAPSHOT_LIFETIME
            if result.applied > self._snapshot_index:
                snapshot = decode_snapshot(result.snapshot)
                self._snapshot = snapshot if snapshot.ranges else replace(snapshot, ranges=ranges)
                self._snapshot_index, self._digest = result.applied, result.ranges

    def _value_of(self, step: _OpenStep, result: RemoteResult) -> Any:
        if step.action is Action.PROPOSE:
            return result.body
        if step.action is Action.ASK:
            return RESULT_DECODERS[QUERY_NUMBERS[type(step.subject)]](result.body)
        if step.action is Action.READ_CLOCK:
            return self._snapshot
        self._had_read_index = True
        return None


class _OpenStep:
    """A step on its way through the replicas, until one of them has carried it out."""

    __slots__ = (
        "action",
        "call",
        "deadline",
        "failed",
        "is_remote",
        "problem",
        "requester",
        "seen",
        "subject",
        "wait",
        "waiting",
    )

    def __init__(self, action: Action, subject: Any, wait: Duration, deadline: Instant, done: Done) -> None:
        self.action: Final = action
        self.subject: Final = subject  # The encoded command, or the query.
        self.wait: Final = wait
        self.deadline: Final = deadline  # No call begins later.
        self.waiting = [done]
        self.requester: Requester | None = None
        self.is_remote = False  # True if the local replica must not get it.
        self.call: PeerCall | None = None  # The last call.
        self.seen: Index = 0  # The entry that the last call requires.
        self.failed: Final[list[NodeId]] = []
        self.problem = "none can be reached from here"

    def end(self, result: Any, error: OstrakaError | None) -> None:
        waiting, self.waiting, self.call = self.waiting, [], None
        for done in waiting:
            done(result, error)
