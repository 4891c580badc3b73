"""The default group on a data node: a copy of the catalog, with an engine that has no log and no vote.

The engine asks one member, its *source*, for the changes of the catalog. It also passes proposals and read indexes to
that member. Each answer brings the catalog up to date, so all users of a `Group` work as they do on a member. If the
source is silent, or knows no leader, the next voter takes its place.

A member may have started from an older copy, and then uses its versions again. So the first answer of each of its
processes has all rows, and counts only if they continue the lineage of the copy.

Evidence: tests/node/test_data_nodes.py, tests/simulation/cluster/test_data_nodes.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.cluster import catalog, lineage
from ostraka.database.features import Feature
from ostraka.errors import StorageError
from ostraka.model import effects, events
from ostraka.model.effects import Effect, Record, Why
from ostraka.model.engine import Consensus, Engine, Settings, Sign, Status
from ostraka.model.ids import DEFAULT_GROUP, Epoch, Index, Instant, NodeId, Rng, Token
from ostraka.model.machine import Machine, Table
from ostraka.model.requests import Members, Request, SnapshotMeta
from ostraka.node.host import Host
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Wait, Waits
from ostraka.transport.peers.wire import CatalogRequest, CatalogRows, RequestEnded, encode

ROLE: Final = "data node"
QUESTIONS_PER_TIMEOUT: Final = 3  # Questions to the source in an election timeout.
REQUEST_TIMEOUTS: Final = 3  # Election timeouts after which a request ends without an answer.


class _Recovered(Record, frozen=True, tag=1):
    """The only record. Saving it clears the note of a damaged log in the second copy of the hard state."""


class _Pending(msgspec.Struct):
    request: Request | None  # None: a read index.
    deadline: Instant
    version: Index  # The copy's version when the request began.
    is_sent: bool = False


class CatalogFollower:
    """Opens the default group of a data node, and keeps its copy of the catalog current. Implements `Engine`."""

    def __init__(self, host: Host, machine: Callable[[Table], Machine], settings: Settings) -> None:
        """Raises as `Host.open_group`."""
        self.settings = settings
        self.deadline: Instant = host.clock.now()
        self.source: NodeId = 0
        self._host: Final = host
        self._incarnation: Final = host.rng.getrandbits(62) + 1
        self._source_incarnation = 0  # 0: the source has not answered yet, or knows no leader.
        self._source_until: Instant = 0  # The source is replaced then, unless it names a leader before.
        self._epoch: Epoch = 0
        self._leader: NodeId = 0
        self._leader_until: Instant = 0
        self._pending: Final[dict[Token, _Pending]] = {}
        self._checked: Final[dict[NodeId, int]] = {}  # For each member, the incarnation whose lineage fits the copy.
        self._effects: list[Effect] = []
        self._saves = 0
        self._is_recovering = False
        self._meta: SnapshotMeta  # The version of the copy. The group's own `meta` is that of the last change.
        consensus = Consensus("catalog", events.Message, _Recovered, self._restore, can_recover_log=True)
        voters = Members(tuple(sorted(host.initial_addresses.keys() - {host.identity.member})))
        self.group: Final = host.open_group(DEFAULT_GROUP, consensus, machine, voters, settings)
        self.group.role = ROLE
        host.links.handlers[CatalogRows] = self._received
        self._use_newest_format()

    def _use_newest_format(self) -> None:
        """Each release with data nodes knows the format without stubs."""
        with suppress(StorageError):  # The disk may be full. The next change of the catalog tries again.
            self._host.store.use_newest_format(self.group.supports(Feature.STUBS))

    def _restore(
        self,
        own_id: NodeId,
        settings: Settings,
        dice: Rng,
        sign: Sign,
        records: Sequence[Record],
        applied: SnapshotMeta,
        now: Instant,
        recovering_log: bool = False,
    ) -> Engine:
        self._meta, self._epoch, self._is_recovering = applied, applied.epoch, recovering_log
        return self

    @property
    def current_to(self) -> Index:
        """The last entry of the members' log that the copy is known to reflect."""
        return self._meta.index

    @property
    def preferred_member(self) -> NodeId:
        """The member for the clients' calls. A paused source is in quarantine before a long election timeout ends."""
        return self._leader if self._has_better_source(self.source) else self.source

    def status(self) -> Status:
        own, index, members = self._host.identity.member, self._meta.index, self._meta.members
        if (group := self._host.groups.get(DEFAULT_GROUP)) is not None:
            index = group.applied  # Later entries have not changed the catalog, so they are no lag.
        log = 0, 0, index, index
        return Status(own, ROLE, self._epoch, self._leader, *log, members, members.everyone(), 0, self._is_recovering)

    def hard_state(self) -> tuple[Record, ...]:
        return ()

    def log_records(self) -> tuple[Record, ...]:
        return ()

    def held_tokens(self) -> list[Token]:
        """See `events.Withdraw`."""
        return [token for token, pending in self._pending.items() if not pending.is_sent]

    def step(self, arrived: Sequence[events.Event], now: Instant) -> list[Effect]:
        deadline, version = now + REQUEST_TIMEOUTS * self.settings.election_timeout, self._meta.index
        for event in arrived:
            match event:
                case events.SaveFailed():
                    return []
                case events.Propose(requests):
                    self._pending.update({token: _Pending(request, deadline, version) for token, request in requests})
                case events.Withdraw(withdrawn):
                    for token in sorted(withdrawn.intersection(self.held_tokens())):
                        self._end(RequestEnded(token, None, is_refused=True))
                case events.Read(tokens):
                    self._pending.update({token: _Pending(None, deadline, version) for token in tokens})
                case events.ChangeMembers(token) | events.TransferLeadership(token):
                    self._effects.append(effects.Rejected((token,), Why.NOT_A_MEMBER))
                case events.LogLost():
                    self._is_recovering = True
                case events.LinkDown(self.source):
                    self._source_until = self.deadline = now
                case events.LinkUp(self.source):
                    self._ask(self.source)
        if now >= self.deadline:
            self._tick(now)
        for token, pending in self._pending.items():
            if self._source_incarnation and not pending.is_sent:
                pending.is_sent = True
                self._ask(self.source, token, pending.request)
        wanted, self._effects = self._effects, []
        return wanted

    def _tick(self, now: Instant) -> None:
        timeout = self.settings.election_timeout
        self.deadline = now + timeout // QUESTIONS_PER_TIMEOUT
        if now >= self._source_until:
            self.source, self._source_incarnation = self._next_source(), 0
            self._source_until = now + timeout if self.source in self._host.connected else self.deadline
        if now >= self._leader_until:
            self._follow(self._epoch, 0)
            for learner in sorted(self._host.connected.intersection(self._meta.members.learners)):
                self._ask(learner)  # It may have replaced all voters that this node knows.
        self._ask(self.source)
        for token, pending in list(self._pending.items()):
            if pending.request is None:
                pending.is_sent = False  # A read can be repeated.
            if now >= pending.deadline:
                self._end(RequestEnded(token, None, is_refused=not pending.is_sent))
        if self._is_recovering:
            spawn(self._host, self._recover(), key=self)

    def _next_source(self) -> NodeId:
        """The next voter. Nodes begin with different ones, so that the members share the work."""
        host, members = self._host, self._meta.members
        # All members may have been replaced while this node was down. Then the new ones call it.
        unknown = host.connected.difference(host.links.directory.data_nodes, members.learners)
        voters = sorted({*members.voters, *unknown})
        start = voters.index(self.source) + 1 if self.source in voters else host.identity.member % len(voters)
        in_turn = voters[start:] + voters[:start]
        if self.source in host.connected and not self._source_incarnation:
            return in_turn[0]  # A link may work although the network has not reported it.
        return next((voter for voter in in_turn if voter in host.connected), in_turn[0])

    def _ask(self, member: NodeId, token: Token = 0, request: Request | None = None) -> None:
        checked = self._checked.get(member, 0) if lineage.current(self.group.table).identity else None
        frame = CatalogRequest(
            DEFAULT_GROUP, self._incarnation, self._source_incarnation, self._meta.index, token, request, checked
        )
        self._host.network.send(member, encode(frame))

    def _received(self, member: NodeId, frame: CatalogRows) -> None:
        if frame.life != self._incarnation:
            return  # An earlier process may have had a newer version, so this one would miss rows.
        if self._checked.get(member) != frame.member_life and not self._check(member, frame):
            if member == self.source:
                self._source_incarnation = self._source_until = 0
            return
        if frame.meta.index > self._meta.index and frame.meta.members.voters:
            self._copy(frame)
            if frame.rows:
                self._ask(self.source)
        is_wanted = not self._source_incarnation and member not in self._meta.members.learners
        if frame.leader and (member == self.source or is_wanted) and not self._has_better_source(member):
            self.source, self._source_incarnation = member, frame.member_life
            self._leader_until = self._host.clock.now() + 2 * self.settings.election_timeout
            if member in self._meta.members.voters:
                self._source_until = self._leader_until - self.settings.election_timeout
            self._follow(frame.epoch, frame.leader)
        elif member == self.source:
            self._source_incarnation = self._source_until = 0
        if frame.ended is not None and frame.ended.token in self._pending:
            self._end(frame.ended)
        if self._effects or self._pending:
            self._host.turns.schedule(self.group)

    def _has_better_source(self, member: NodeId) -> bool:
        """True if this member is degraded, and a healthy one is known to have a leader."""
        avoided = self._host.health.avoided
        return member in avoided and self._leader in self._host.connected and self._leader not in avoided

    def _check(self, member: NodeId, frame: CatalogRows) -> bool:
        """Handle an answer of a process whose lineage is not known yet. Returns False if it must be ignored."""
        own = lineage.current(self.group.table)
        if own.identity:
            if not frame.is_whole or lineage.compare(frame.rows, own) is not lineage.Relation.CONTAINED:
                return False
            if self._proves_rollback(frame):  # No change of the lineage was lost, so the copy can follow.
                self._epoch = self.group.flushed = 0
            elif frame.meta.index < self._meta.index:
                if frame.leader and not self._pending:
                    self.group.read_index(lambda error: None)  # Its answer tells a lag from a rollback.
                return True
            self._copy(frame)
        self._checked[member] = frame.member_life
        return True

    def _proves_rollback(self, frame: CatalogRows) -> bool:
        """True if this answer is current, and yet older than the copy was before the request."""
        ended = frame.ended
        pending = None if ended is None or ended.reply is None else self._pending.get(ended.token)
        return pending is not None and frame.meta.index < pending.version

    def _copy(self, frame: CatalogRows) -> None:
        group, self._meta = self.group, frame.meta
        rows = dict.fromkeys(catalog.rows(group.table)) | frame.rows if frame.is_whole else frame.rows
        changed = {key: row for key, row in rows.items() if group.table.get(key) != row}
        if changed or frame.meta.members != group.meta.members or frame.meta.index < group.applied:
            group.copy_rows(frame.meta, changed)
            self._use_newest_format()
        if not all(key.startswith(layout.TOKENS) for key in changed):
            self._host.flusher.flush_soon()

    def _follow(self, epoch: Epoch, leader: NodeId) -> None:
        if epoch >= self._epoch and (epoch, leader) != (self._epoch, self._leader):
            self._epoch, self._leader = epoch, leader
            self._effects.append(effects.RoleChanged(ROLE, epoch, leader))

    def _end(self, ended: RequestEnded) -> None:
        tokens, is_read = (ended.token,), self._pending.pop(ended.token).request is None
        if ended.reply is not None:
            self._effects.append(effects.ReadAt(tokens, 0) if is_read else effects.Executed(ended.token, ended.reply))
        elif is_read or ended.is_refused:
            self._effects.append(effects.Rejected(tokens, Why.NO_LEADER))
        else:
            self._effects.append(effects.Lost(tokens))

    def _recover(self) -> Waits[None]:
        """End the recovery once a current catalog is durable. It names all groups whose records this node has lost."""
        yield Wait(self.group.read_index)
        yield Wait(self._host.flusher.flush)
        self._is_recovering = False
        self._saves += 1
        self._effects += [effects.Save(self._saves, (_Recovered(),)), effects.LogRecovered(self._meta.index)]
        self._host.turns.schedule(self.group)
