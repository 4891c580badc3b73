"""A consensus engine for the default group whose requests wait until the test commits or refuses them."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from ostraka.consensus.raft import RAFT
from ostraka.errors import MembersChanged
from ostraka.model import effects, events
from ostraka.model.engine import Settings, Status, nothing_waits
from ostraka.model.requests import Batch, Entry, Kind, pack

FIRST_EPOCH = 3


class HeldEngine:
    """Implements `model.engine.Engine`. Its role, epoch and leader are those that the test gives to its group."""

    deadline = None

    def __init__(self, own_id, settings, members):
        self.id, self.settings, self._first_members = own_id, settings, members
        self.group = self._clock = None
        self._proposed, self._changes, self._transfers, self._effects = [], [], [], []

    def lead(self, group, clock):
        self.group, self._clock = group, clock
        group.role, group.leader = "leader", self.id

    # The side of the node.

    def step(self, arrived, now):
        for event in arrived:
            match event:
                case events.Propose(requests):
                    self._proposed += [(request, partial(self._answer, token)) for token, request in requests]
                case events.ChangeMembers(token, members, base):
                    self._changes.append((members, partial(self._end, token), base))
                case events.TransferLeadership(token, to):
                    self._transfers.append((to, partial(self._end, token)))
                case events.SaveFailed():  # The group answers all requests itself.
                    self._proposed, self._changes, self._transfers = [], [], []
        wanted, self._effects = self._effects, []
        return wanted

    def status(self):
        group = self.group
        if group is None:
            return Status(self.id, "follower", FIRST_EPOCH, 0, 1, 0, 0, 0, self._first_members)
        last, members = group.applied, group.meta.members
        return Status(self.id, group.role, group.epoch, group.leader, 1, last, last, last, members, members.everyone())

    def hard_state(self):
        return ()

    # The side of the test.

    def turn(self, *wanted):
        """Take the group's new requests, and let it carry out these effects."""
        self._effects += wanted
        self.group.step(self._clock.now())
        self.group.finish_turn()

    @property
    def proposed(self):
        """The waiting requests, each with a function that answers it with a reply or an error."""
        self.turn()
        return self._proposed

    @proposed.setter
    def proposed(self, proposed):
        self._proposed = proposed

    @property
    def changes(self):
        """The waiting changes of members, each with a function that ends it, and with its base."""
        self.turn()
        return self._changes

    @property
    def transfers(self):
        """The targets of leadership transfers, each with a function that ends it."""
        self.turn()
        return self._transfers

    @property
    def reads(self):
        """The callbacks that wait for a read index."""
        waiters = self.group.read_waiters
        return [ready for asked in (*waiters.asked.values(), waiters.new) for ready in asked]

    def commit_requests(self):
        """Commit all requests, each in its own entry."""
        proposed, self.proposed = self.proposed, []
        for request, answer in proposed:
            self.apply_together([request], tokens=answer.args)

    def decide(self):
        """Commit all requests, then all changes of members. Then answer all reads."""
        self.commit_requests()
        changes, self._changes = self.changes, []
        for members, done, base in changes:
            if base == self.group.meta.members:
                self.configure(members)
                done(None)
            else:
                done(MembersChanged("others came first"))
        self.turn()
        self.answer_reads()

    def answer_reads(self):
        """Answer the reads that the group has asked for until its last turn."""
        self.turn(effects.ReadAt(tuple(self.group.read_waiters.asked), self.group.applied))

    def refuse(self, error):
        """Refuse all waiting requests and reads with this error."""
        proposed, self.proposed = self.proposed, []
        self.group.requests.refuse((*[answer.args[0] for _, answer in proposed], *self.group.read_waiters.asked), error)

    def configure(self, members):
        """Commit this configuration."""
        self._commit(Kind.MEMBERS, members=members)

    def assume(self, members):
        """Replace the configuration without an entry, as if the cluster had begun with it."""
        self.group.meta = replace(self.group.meta, members=members)

    def apply_together(self, requests, tokens=()):
        """Commit these requests in one entry. `tokens`: those of their callers, if they have any."""
        self._commit(Kind.REQUESTS, tokens, batches=(Batch(self.id, 1, self.group.applied + 1, pack(tuple(requests))),))

    def _commit(self, kind, tokens=(), **content):
        entry = Entry(self.group.applied + 1, self.group.epoch, self._clock.now(), kind, **content)
        self.turn(effects.Commit((entry,), (effects.Named(entry.index, 0, tokens),) if tokens else ()))

    def _answer(self, token, reply, error):
        self._proposed = [each for each in self._proposed if each[1].args != (token,)]
        if error is None:
            self.turn(effects.Executed(token, reply))
        else:
            self.group.requests.refuse((token,), error)

    def _end(self, token, error):
        self._changes = [each for each in self._changes if each[1].args != (token,)]
        if error is None:
            self.turn(effects.Done((token,)))
        else:
            self.group.requests.refuse((token,), error)


def _restore(own_id, settings, rng, sign, records, applied, now, recovering_log=False):
    """The groups of sharded keyspaces run Raft. Unlike the default group, they send fewer heartbeats than usual."""
    if settings.heartbeat == Settings().heartbeat:
        return HeldEngine(own_id, settings, applied.members)
    return RAFT.restore(own_id, settings, rng, sign, records, applied, now, recovering_log)


HELD = replace(RAFT, restore=_restore, can_wait=nothing_waits)
HELD_PBFT = replace(HELD, name="pbft", signs=True)
