"""A minimal consensus protocol of your own: the member with the lowest id, the sequencer, orders all requests alone.

ostraka simulate --engine sequencer:ENGINE --faults crashes,partitions,losses,duplicates,delays --seeds 20

There is no quorum and no election. While the sequencer is down, nothing is committed, and all data depends on its disk.
The other members poll it for new entries. The protocol is still safe, and the simulator checks this without knowing it.
"""

from collections.abc import Sequence
from typing import Any

from ostraka.consensus.pending_requests import PendingRequests, SeenNumbers
from ostraka.model import effects as do
from ostraka.model import events as ev
from ostraka.model.engine import Consensus, Rng, Settings, Sign, Status
from ostraka.model.requests import Batch, Entry, Kind, SnapshotMeta


class Poll(ev.Message, tag=1):  # Request the entries from `first` on. It goes to all, so that members know each other.
    first: int
    reads: tuple[int, int]  # The sender's life, and the number of its last read.


class Entries(ev.Message, tag=2):  # The answer to a poll. The reads may be served once entry `last` is applied.
    epoch: int  # The number of the sequencer's life.
    entries: tuple[Entry, ...]
    last: int
    reads: tuple[int, int]


class Forward(ev.Message, tag=3):  # Send requests to this life of the sequencer, and to no other.
    epoch: int
    batch: Batch


class Logged(do.Record, tag=1):  # An entry of the sequencer's log, committed when it is durable; None: a life begins.
    epoch: int
    entry: Entry | None = None

    def mark(self) -> int:
        return self.entry.index if self.entry else 0


class Replica:
    """Implements `ostraka.model.engine.Engine`."""

    def __init__(
        self, own_id: int, settings: Settings, dice: Rng, _: Sign, saved: Any, applied: SnapshotMeta, *now: int
    ):
        self.id, self.settings, self.members = own_id, settings, applied.members
        self.sequencer = min(applied.members.voters, default=0)  # A new node knows no voters, and never joins.
        self.leads = own_id == self.sequencer
        self.epoch = max([record.epoch for record in saved], default=0) + self.leads
        self.log: list[Entry] = [record.entry for record in saved if record.entry]  # Only the sequencer has a log.
        self.restored = self.durable = len(self.log)
        self.delivered, self.saves, self.poll_at = applied.index, 0, now[0]
        self.clock_offset = (self.log[-1].stamp if self.log else 0) - now[0]
        self.seen: dict[tuple[int, int], SeenNumbers] = {}
        self.batches: list[Batch] = []
        self.effects: list[do.Effect] = []
        self.pending = PendingRequests(own_id, dice.getrandbits(62), settings, self.effects)  # Requests of own clients.

    def step(self, events: Sequence[ev.Event], now: int) -> list[do.Effect]:
        for event in events:
            match event:
                case ev.Receive(sender=sender, message=message):
                    self.on_message(sender, message)
                case ev.Saved(token=token):
                    self.durable = self.restored + token - 1  # Each save except the first has one entry.
                case ev.Propose(requests=requests):
                    self.pending.new_requests.extend(requests)
                case ev.Read(tokens=tokens):
                    self.pending.new_reads.extend(tokens)
                case ev.ChangeMembers(token=token) | ev.TransferLeadership(token=token):
                    self.effects.append(do.Rejected((token,), do.Why.UNSUPPORTED, self.pending.leader))
        self.pending.expire(now)
        self.pending.submit(now, self.submit)
        self.pending.request_reads(now, self.request_reads)
        if self.leads and not self.saves:
            self.save(Logged(self.epoch))
            self.follow(self.epoch)
        elif self.batches:
            index, self.batches, batches = len(self.log) + 1, [], tuple(self.batches)
            self.log.append(Entry(index, self.epoch, self.clock_offset + now, Kind.REQUESTS, batches))
            self.save(Logged(self.epoch, self.log[-1]))
        if self.leads:
            self.deliver(self.log[self.delivered : self.durable])
        elif now >= self.poll_at and self.sequencer:
            self.poll_at = now + self.settings.heartbeat
            poll = Poll(self.delivered + 1, (self.pending.life, self.pending.last_read_number))
            self.effects.append(do.Send(tuple(node for node in self.members.voters if node != self.id), poll, 0))
        effects = self.effects[:]
        self.effects.clear()
        return effects

    def on_message(self, sender: int, message: ev.Message) -> None:
        match message:
            case Poll(first=first, reads=reads) if self.leads:
                entries = tuple(self.log[first - 1 : self.durable][:100])  # The answer waits for save 1: this life.
                self.effects.append(do.Send((sender,), Entries(self.epoch, entries, self.durable, reads), 1))
            case Entries(epoch=epoch, entries=entries, last=last, reads=(life, number)) if epoch >= self.epoch:
                if epoch > self.epoch:
                    self.follow(epoch)
                self.deliver([entry for entry in entries if entry.index > self.delivered])
                if life == self.pending.life:
                    self.pending.reads_answered(number, last)
                self.poll_at = 0 if last > self.delivered else self.poll_at
            case Forward(epoch=self.epoch, batch=batch):
                if self.seen.setdefault((batch.origin, batch.life), SeenNumbers()).first_time(batch.number):
                    self.batches.append(batch)

    def submit(self, batch: Batch) -> bool:
        if self.leads:
            self.batches.append(batch)
        else:
            self.effects.append(do.Send((self.sequencer,), Forward(self.epoch, batch), 0))
        return True

    def request_reads(self, number: int) -> None:
        self.poll_at = 0
        if self.leads:
            self.pending.reads_answered(number, self.durable)

    def save(self, record: do.Record) -> None:
        self.saves += 1
        self.effects.insert(0, do.Save(self.saves, (record,)))

    def follow(self, epoch: int) -> None:
        """Follow a new life of the sequencer. The outcome of requests to an earlier life is unknown."""
        self.epoch = epoch
        self.pending.follow(self.sequencer)
        self.effects.append(do.RoleChanged(self.status().role, epoch, self.sequencer))

    def deliver(self, entries: Sequence[Entry]) -> None:
        if entries and entries[0].index == self.delivered + 1:
            self.delivered = entries[-1].index
            self.effects.append(do.Commit(tuple(entries), self.pending.match_committed(entries)))

    @property
    def deadline(self) -> int | None:
        return min(
            [*self.pending.deadlines(), *([] if self.sequencer in (0, self.id) else [self.poll_at])], default=None
        )

    def status(self) -> Status:
        role, leader, end = "leader" if self.leads else "follower", self.pending.leader, self.delivered
        return Status(self.id, role, self.epoch, leader, 1, end, end, end, self.members, self.members.everyone())

    def hard_state(self) -> tuple[do.Record, ...]:
        return (Logged(self.epoch),)


ENGINE = Consensus("sequencer", Poll | Entries | Forward, Logged, Replica)
