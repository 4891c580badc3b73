"""Balancing: key ranges are split, moved and merged, so that all data groups get a similar load.

Each replica samples its writes and reads. The node that leads the ledger asks the leader of each group, so the
samples need not be the same on all nodes. A wrong decision causes a useless move, but no wrong result.

Ascending keys all go to one range, however it is split. So that range moves on to the group with the least data.
While there are few writes, groups that had no range get their share of the stored data.

Keys outside the ledger's group need two-phase commit. So by default, ranges move only for space: see `Spreading`.

A range moves only if it takes at most half of the free space on each node of the target. A range of over 64 MiB is
halved until a part fits. If none does, another group gets the range. While a data node leads the ledger, only its own
free space and that of the target's leader are known.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from math import inf
from typing import Final

from ostraka.database.commands import Command
from ostraka.model.ids import SECOND, Duration, GroupId, Instant
from ostraka.model.machine import Change
from ostraka.sharding.commands import BeginMove, GroupLoad, KeyRange, Merge, OwnedRange, ReadLoad, Snapshot, Split
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import propose
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import RunQuery, Work, all_of, ask

SAMPLE_INTERVAL: Final = 16
"""Number of changes from one sample to the next."""
READ_WEIGHT: Final = 32
SCAN_WEIGHT: Final = 512
"""The weights of reads in written bytes: for a key, and for a range."""
MAX_SAMPLES: Final = 1024
"""Maximum number of samples of one group. The oldest ones are dropped."""
MAX_SAMPLE_BYTES: Final = 1 << 10
"""Maximum length of a sample. Only the beginning of a longer key is kept, so no split key is longer."""
ROUNDS_PER_DECISION: Final = 10
"""Number of rounds from one decision to the next, so that the samples show the effect of the last decision."""
SAMPLE_PERIOD: Final[Duration] = 20 * SECOND
"""Samples stand for the writes of at most this time, also if nobody has asked for them for long."""
STORED_SAMPLES: Final = 128
"""Number of samples of the keys that a group stores."""
MIN_STORED = 8 << 20
"""Minimum size in bytes of a keyspace whose ranges are moved because of their size."""
FILLED_SHARE: Final = 0.6
"""A group that had no range gets ranges until it stores this share of the average."""
MAX_SPACE_SHARE: Final = 0.5
"""The part of a node's room that a copy may take. The source frees nothing for minutes, and writers need room, too."""
MIN_WRITTEN: Final = 1 << 20
"""Minimum number of bytes written between two decisions. Below it, no range is moved."""
MAX_RANGE_BYTES: Final = 64 << 20
"""Maximum number of bytes written to a range before it is split. So a later move has less to copy."""
MAX_RANGES_PER_GROUP: Final = 64
"""Average number of ranges in a data group above which neighbouring ranges without writes are merged."""
TOLERANCE: Final = 1.25
"""Maximum ratio between the loads of the most and the least loaded group. Above it, a range is moved."""
LARGE_SPACE_SHARE: Final = 0.25
"""A group needs space once it has this share of its fullest node's free space. A later move might not end in time."""
LARGE_GROUP_BYTES = 32 << 30
"""It also needs space at this size, since rebuilding one of its replicas then takes half an hour or more."""


class Spreading(Enum):
    """The condition on which ranges are balanced: docs/decisions/0072-keys-spread-on-demand.md."""

    ALWAYS = auto()  # The operator has asked for it.
    NEVER = auto()  # All groups are on the same nodes.
    FOR_SPACE = auto()

    def allows(self, size: int, free_bytes: float) -> bool:
        """True if a group with this size and this free space is a reason to balance its keyspace."""
        if self is Spreading.FOR_SPACE:
            return size >= min(LARGE_SPACE_SHARE * free_bytes, LARGE_GROUP_BYTES)
        return self is Spreading.ALWAYS


class Sampler:
    """Samples of the keys that one replica writes, or of those that it reads."""

    def __init__(self, now: Instant) -> None:
        self._samples: Final = deque[tuple[bytes, int]](maxlen=MAX_SAMPLES)
        self._changes = 0
        self._since = now

    def observe(self, changes: Sequence[Change]) -> None:
        """Sample the changes of an applied log entry."""
        for change in changes:
            self._changes += 1
            if self._changes % SAMPLE_INTERVAL == 0:
                value = change.new.value if change.new else b""
                self._samples.append((change.key[:MAX_SAMPLE_BYTES], len(change.key) + len(value)))

    def observe_reads(self, keys: Sequence[bytes], weight: int) -> None:
        for key in keys[-self._changes % SAMPLE_INTERVAL :: SAMPLE_INTERVAL]:
            self._samples.append((key[:MAX_SAMPLE_BYTES], weight))
        self._changes += len(keys)

    def take(self, now: Instant) -> list[tuple[bytes, int]]:
        """The keys that were sampled since the last call, and the bytes that each stands for."""
        changes = self._changes * SAMPLE_PERIOD // max(now - self._since, SAMPLE_PERIOD)
        samples = [(key, size * changes // len(self._samples)) for key, size in self._samples]
        self._samples.clear()
        self._changes, self._since = self._changes % SAMPLE_INTERVAL, now
        return samples


class Balancer:
    """The balancing of one keyspace on one node."""

    def __init__(self, ledger: GroupId) -> None:
        self._ledger: Final = ledger
        self.spreading = Spreading.ALWAYS
        self.reported_free_bytes: Callable[[GroupId], float] = lambda group: inf  # That of the group's fullest node.
        self._rounds = 0
        self._written: Counter[bytes] = Counter()  # Bytes written to each range since its last split, by its first key.
        self._filling: set[GroupId] = set()  # Groups that had no range, and have less than their share.
        self._earlier: list[bytes] = []  # The sampled keys of the last decision, in order.

    def run(self) -> Work[None]:
        """Run one round. Every tenth round proposes a change of the ranges if one is useful."""
        self._rounds += 1
        if self._rounds % ROUNDS_PER_DECISION:
            return
        snapshot: Snapshot = yield RunQuery(self._ledger, READ_CLOCK)
        ranges, data = snapshot.ranges, list(snapshot.needed)
        if len(data) < 2:
            return
        owners = {owned.owners[-1][1] for owned in ranges}
        self._filling |= set(data) - owners
        query = ReadLoad(STORED_SAMPLES if self._filling else 1)  # Without a sample, the result has no size.
        loads: list[GroupLoad] = yield from all_of([ask(group, query) for group in data])
        by_group = dict(zip(data, loads, strict=True))
        sizes = {group: load.size for group, load in by_group.items()}
        free_bytes = {group: self._free_bytes(group, load) for group, load in by_group.items()}
        if not any(self.spreading.allows(sizes[group], free_bytes[group]) for group in sorted(owners)):
            return
        samples = sorted([sample for load in loads for sample in load.written])
        starts = [owned.start for owned in ranges]
        for key, size in samples:
            self._written[starts[bisect_right(starts, key) - 1]] += size
        samples = sorted(samples + [sample for load in loads for sample in load.read])
        self._written = still_stored(ranges, self._written, sizes)
        earlier, self._earlier = self._earlier, [key for key, _ in samples]
        # Of groups with the same load, the first is chosen.
        targets = sorted(data, key=lambda group: -free_bytes[group])
        while targets:
            command = next_change(ranges, data, samples, self._written, earlier, sizes, targets)
            if command is None and self._filling and sum([size for _, size in samples]) < MIN_WRITTEN:
                command = self._fill(ranges, by_group, targets)
            if not isinstance(command, BeginMove):
                if command is not None:
                    yield from self._change(ranges, command)
                return
            if (yield from self._move(ranges, command, samples, MAX_SPACE_SHARE * free_bytes[command.to])):
                return
            targets.remove(command.to)  # It stays the least loaded group, and would block the moves to all others.

    def _free_bytes(self, group: GroupId, load: GroupLoad) -> float:
        """The bytes that each node of a group can still take."""
        return min(self.reported_free_bytes(group), inf if load.room is None else load.room)

    def _change(self, ranges: Sequence[OwnedRange], command: Command) -> Work[None]:
        if isinstance(command, Split):
            del self._written[max(owned.start for owned in ranges if owned.start <= command.key)]
        yield from propose(self._ledger, command)

    def _move(
        self, ranges: Sequence[OwnedRange], move: BeginMove, samples: Sequence[tuple[bytes, int]], max_bytes: float
    ) -> Work[bool]:
        """Begin to move a range, or a part of it if the whole is too large. False: no part fits."""
        [owned] = [owned for owned in ranges if owned.start == move.start]
        source: GroupLoad = yield RunQuery(owned.owners[-1][1], ReadLoad(STORED_SAMPLES))
        part = _fitting_part(KeyRange(owned.start, owned.end), source, samples, max_bytes)
        if part is None:
            return False
        for key in sorted({part.start, part.end} - {owned.start, owned.end}):
            yield from self._change(ranges, Split(key))
        yield from self._change(ranges, BeginMove(part.start, move.epoch, move.to))  # A split keeps the epoch.
        return True

    def _fill(
        self, ranges: Sequence[OwnedRange], loads: dict[GroupId, GroupLoad], targets: Sequence[GroupId]
    ) -> Command | None:
        """The next change that evens out the stored data, until all groups that had no range have their share."""
        samples: list[tuple[bytes, int]] = []
        sizes: Counter[GroupId] = Counter()
        for group, load in loads.items():
            for key in load.stored:
                if owner_of(ranges, key) == group:  # A group keeps a range for a while after it has left.
                    samples.append((key, load.size // len(load.stored)))
                    sizes[group] += samples[-1][1]
        if sizes.total() < MIN_STORED:
            return None
        self._filling = {group for group in self._filling if sizes[group] < FILLED_SHARE * sizes.total() / len(loads)}
        return next_change(ranges, list(loads), sorted(samples), Counter(), targets=targets) if self._filling else None


def _fitting_part(
    keys: KeyRange, source: GroupLoad, samples: Sequence[tuple[bytes, int]], max_bytes: float
) -> KeyRange | None:
    """Halve a range until it stores at most `max_bytes`, and keep the half with more load. None: no part fits.

    A range can have any size: none is split before the keys spread, and a new leader does not know earlier writes.
    """
    while True:
        inside = sorted([key for key in source.stored if contains(keys, key)])
        size = source.size * len(inside) // max(len(source.stored), 1)
        if size <= max_bytes:
            return keys
        # Ever smaller parts would use up the last free space of a node.
        if size <= MAX_RANGE_BYTES or inside[0] == inside[-1]:
            return None
        middle = next(key for key in inside[len(inside) // 2 :] if key > inside[0])
        halves = KeyRange(keys.start, middle), KeyRange(middle, keys.end)
        keys = max(halves, key=lambda half: sum([weight for key, weight in samples if contains(half, key)]))


def still_stored(ranges: Sequence[OwnedRange], written: Counter[bytes], sizes: Mapping[GroupId, int]) -> Counter[bytes]:
    """The bytes written to each range, as far as its group can still have them.

    Compactions remove what was overwritten or deleted. If that counted, a few busy keys would be split for ever.
    """
    owners = {owned.start: owned.owners[-1][1] for owned in ranges}
    totals: Counter[GroupId] = Counter()
    for start, group in owners.items():
        totals[group] += written[start]
    return Counter(
        {
            start: written[start] * min(sizes[group], totals[group]) // totals[group]
            for start, group in owners.items()
            if written[start]
        }
    )


def next_change(
    ranges: Sequence[OwnedRange],
    data: Sequence[GroupId],
    samples: Sequence[tuple[bytes, int]],
    written: Counter[bytes],
    earlier: Sequence[bytes] = (),
    sizes: Mapping[GroupId, int] = {},
    targets: Sequence[GroupId] = (),
) -> Command | None:
    """The next useful change of the ranges, or None. There is at most one move at a time.

    `samples`: used keys and their weights, sorted by key. `written`: the bytes written to each range since its last
    split, by its first key. `earlier`: the sorted keys of the last decision's samples. `sizes`: the stored bytes.
    `targets`: the groups that may get a range; by default, all.
    """
    targets = targets or data
    if any(owned.moving_to for owned in ranges):
        return None
    starts = [owned.start for owned in ranges]
    parts: list[list[tuple[bytes, int]]] = [[] for _ in ranges]
    for key, size in samples:
        parts[bisect_right(starts, key) - 1].append((key, size))
    loads = [sum(size for _, size in part) for part in parts]
    for owned, part in zip(ranges, parts, strict=True):
        if written[owned.start] > MAX_RANGE_BYTES and (split := _split_in_half(owned, part)):
            return split
    change = _balance(ranges, targets, parts, loads)
    if isinstance(change, Split):
        index = bisect_right(starts, change.key) - 1
        if _is_sequential(ranges[index], parts[index], earlier):
            change = _move_on(ranges[index], written[starts[index]], sizes, targets)
    return change or _merge(ranges, data, loads)


def _is_sequential(owned: OwnedRange, part: Sequence[tuple[bytes, int]], earlier: Sequence[bytes]) -> bool:
    """True if nine tenths of a range's load have passed all of its earlier keys. Then a split would share no load."""
    before = [key for key in earlier if owned.start <= key and (not owned.end or key < owned.end)]
    tenth = len(part) // 10
    return bool(before) and (part[tenth][0] > before[-1] or part[-1 - tenth][0] < before[0])


def _move_on(
    owned: OwnedRange, written: int, sizes: Mapping[GroupId, int], targets: Sequence[GroupId]
) -> BeginMove | None:
    """Move a growing range to the group with the least data, if its group has more even without the range."""
    least = min(targets, key=sizes.__getitem__)
    is_useful = sizes[owned.owners[-1][1]] - written > sizes[least] + MIN_STORED
    return BeginMove(owned.start, owned.epoch, least) if is_useful else None


def _balance(
    ranges: Sequence[OwnedRange], targets: Sequence[GroupId], parts: Sequence[list[tuple[bytes, int]]], loads: list[int]
) -> Command | None:
    """Move a range from the most loaded group to the least loaded one, or split it if it is too large for that."""
    by_group: Counter[GroupId] = Counter()
    for owned, load in zip(ranges, loads, strict=True):
        by_group[owned.owners[-1][1]] += load
    most, least = max(sorted(by_group), key=by_group.__getitem__), min(targets, key=by_group.__getitem__)
    difference = by_group[most] - by_group[least]
    if sum(loads) < MIN_WRITTEN or by_group[most] <= TOLERANCE * by_group[least]:
        return None
    mine = [index for index, owned in enumerate(ranges) if owned.owners[-1][1] == most and loads[index]]
    best = min(mine, key=lambda index: abs(loads[index] - difference / 2))
    if loads[best] < 0.9 * difference:  # Otherwise the target would become the most loaded group.
        return BeginMove(ranges[best].start, ranges[best].epoch, least)
    return _split_in_half(ranges[best], parts[best])


def _split_in_half(owned: OwnedRange, part: Sequence[tuple[bytes, int]]) -> Split | None:
    """Split a range at the middle of the data written to it. None if nearly all of this data belongs to one key."""
    half = sum(size for _, size in part) / 2
    passed = 0
    for key, size in part:
        if passed >= half and key > max(owned.start, part[0][0]):
            return Split(key)
        passed += size
    return None


def _merge(ranges: Sequence[OwnedRange], data: Sequence[GroupId], loads: Sequence[int]) -> Merge | None:
    """Merge two neighbours without writes, if there are many ranges."""
    if len(ranges) <= MAX_RANGES_PER_GROUP * len(data):
        return None
    for index in range(1, len(ranges)):
        before, owned = ranges[index - 1], ranges[index]
        if not loads[index - 1] and not loads[index] and before.owners == owned.owners:
            return Merge(owned.start)
    return None
