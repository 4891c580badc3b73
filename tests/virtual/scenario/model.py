"""The plain model: a dict for a keyspace, a list of additions for a counter in a bucket, and a token for a lock."""

import math
import time
from collections.abc import Callable
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown

CLOCK_MARGIN = 1.0  # Seconds by which an expiry may be early or late.


@dataclass(kw_only=True)
class Attempt:
    """A call that changes something. Unless it is acknowledged or refused, it may take effect at any later time."""

    began: float = field(default_factory=lambda: time.monotonic())  # noqa: PLW0108 - a world replaces the function.
    acknowledged: float = math.inf
    is_refused: bool = False

    @contextmanager
    def recorded(self):
        try:
            yield
            self.acknowledged = time.monotonic()
        except NotExecuted:
            self.is_refused = True
        except OutcomeUnknown:
            pass


class Condition(NamedTuple):
    """A comparison of a field of a key's `Pair` with an operand."""

    key: bytes
    field: str
    compare: Callable
    operand: bytes | int

    def holds(self, state):
        pair = state.get(self.key)
        if pair is None:  # As in etcd: its numbers are 0, and each comparison of its value fails.
            return self.field != "value" and self.compare(0, self.operand)
        return self.compare(getattr(pair, self.field), self.operand)


@dataclass
class Write(Attempt):
    """If its condition holds, it gives keys a value that no other write has, and deletes other keys."""

    value: bytes
    keys: list[bytes]
    deleted: list[bytes]
    after: int  # The highest revision that any client had seen before it began.
    revision: int = 0  # From its reply, if it has succeeded.
    condition: Condition | None = None
    failed_at: int = 0  # The revision of its reply, if its condition has failed.


class Pair(NamedTuple):
    value: bytes
    create_revision: int
    mod_revision: int
    version: int


def pairs_of(kvs):
    return {each.key: Pair(each.value, each.create_revision, each.mod_revision, each.version) for each in kvs}


def difference(found, expected):
    keys = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
    return f"{len(keys)} keys differ, first {keys[0]}: {found.get(keys[0])} instead of {expected.get(keys[0])}"


class Keyspace:
    """The history of a keyspace between two restores. A watch gives the order of the writes, and a dict all else."""

    def __init__(self, initial, revision):
        self.initial = initial
        self.revision = revision  # The highest one that a client has seen.
        self.writes = {}  # By their values.
        self.events = {}  # For each revision, the new pair of each changed key; None after a deletion.
        self.lists = []  # Revision, prefix and pairs.

    def saw(self, revision):
        self.revision = max(self.revision, revision)

    def add_event(self, revision, key, pair):
        assert revision >= next(reversed(self.events), 0), f"the watch goes back to revision {revision}"
        changes = self.events.setdefault(revision, {})
        assert key not in changes, f"the watch repeats {key} at revision {revision}"
        changes[key] = pair
        self.saw(revision)

    def executed(self):
        """The write of each revision."""
        values = {at: [pair.value for pair in changes.values() if pair] for at, changes in self.events.items()}
        assert all(values.values()), "the watch shows a deletion that belongs to no write"
        return {at: self.writes[each[0]] for at, each in values.items()}

    def state_at(self, revision):
        state = dict(self.initial)
        for at, changes in self.events.items():
            if at <= revision:
                state.update(changes)
        return {key: pair for key, pair in state.items() if pair}

    def check(self):
        """Call it when the watch has reached the last revision that a client has seen."""
        state, revisions = dict(self.initial), {}
        for at, write in self.executed().items():
            assert not write.is_refused, f"{write} was refused, but has revision {at}"
            assert not write.failed_at, f"{write} has reported a failed condition, but has revision {at}"
            assert revisions.setdefault(write.value, at) == at, f"{write} was executed twice"
            assert at > write.after, f"{write} has the old revision {at}"
            assert not write.condition or write.condition.holds(state), f"{write} has ignored its condition at {at}"
            changes = {key: None for key in write.deleted if state.get(key)}
            for key in write.keys:
                old = state.get(key) or Pair(b"", at, 0, 0)
                changes[key] = Pair(write.value, old.create_revision, at, old.version + 1)
            assert self.events[at] == changes, f"the watch shows {self.events[at]} instead of {changes}"
            state.update(changes)
        for write in self.writes.values():
            assert write.revision in (0, revisions.get(write.value)), f"{write} was acknowledged, and is lost"
            if write.failed_at:
                assert write.failed_at >= write.after, f"{write} has compared an old state"
                assert not write.condition.holds(self.state_at(write.failed_at)), f"{write} has a true condition"
        for at, prefix, pairs in self.lists:
            expected = {key: pair for key, pair in self.state_at(at).items() if key.startswith(prefix)}
            assert pairs == expected, f"in the list of {prefix} at revision {at}, {difference(pairs, expected)}"

    def moment_of(self, restored):
        """The earliest and the latest time at which the keyspace can have had exactly these pairs."""
        revision = max((pair.mod_revision for pair in restored.values()), default=0)
        expected = self.state_at(revision)
        assert restored == expected, f"in the restored keyspace, {difference(restored, expected)}"
        writes = self.executed().items()
        earliest = max((write.began for at, write in writes if at <= revision), default=0)
        latest = min((write.acknowledged for at, write in writes if at > revision), default=math.inf)
        return earliest, latest


class Counter:
    """A counter to which one client adds 1 at a time. It falls to 0 when it has had no addition for its TTL."""

    def __init__(self, ttl):
        self.ttl = ttl
        self.additions = []

    def least(self, now):
        """The acknowledged additions since the last pause in which it may have expired."""
        count = 0
        for each in reversed(self.additions):
            if each.acknowledged <= now < each.began + self.ttl - CLOCK_MARGIN:
                count += 1
                now = each.acknowledged
        return count

    def most(self, now):
        """The possible additions since the last pause in which it must have expired."""
        count = 0
        for each in sorted(self.additions, key=lambda each: -each.acknowledged):
            if not each.is_refused and now < each.acknowledged + self.ttl + CLOCK_MARGIN:
                count += 1
                now = min(now, each.began)
        return count


class Lock:
    """A lock has one owner at a time, and each has a higher token. A former owner knows that it has lost the lock."""

    def __init__(self):
        self.token = 0  # The highest one so far.

    def acquired(self, lock):
        assert lock.token != self.token, f"two owners have the token {lock.token}"
        self.token = max(self.token, lock.token)
        self.check_owner(lock)

    def check_owner(self, lock):
        newest = self.token
        assert lock.token == newest or lock.lost.is_set(), f"the tokens {lock.token} and {newest} both hold the lock"


class Availability:
    """Outside of faults, a call with the default timeout succeeds."""

    def __init__(self):
        self.is_required = False
        self.open_calls = []  # The names of those that must succeed.

    @contextmanager
    def call(self, name, timeout=None):
        if timeout is not None or not self.is_required:
            yield
            return
        self.open_calls.append(name)
        try:
            yield
        except OstrakaError as error:
            raise AssertionError(f"{name} has failed outside of faults: {error!r}") from error
        finally:
            self.open_calls.remove(name)
