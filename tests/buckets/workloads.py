"""Clients of buckets, and the checks of what they see. Each client sends one request after the other.

`Sets` adds each element once. So all that the clients may see is known: an element is missing only if somebody tried to
remove it, and it never returns. `Counters` counts how often each addition was executed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import msgspec

from ostraka.buckets.operations import Add, ChangeSet, Delete
from ostraka.buckets.requests import Change, Changed, Found, Get, Session
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.buckets import Bucket
from ostraka.model.ids import MILLISECOND, SECOND

from .cluster import Cluster, Result

CLIENT_TIMEOUT = 7 * SECOND
KEYS = tuple(b"key%d" % number for number in range(5))
Element = tuple[bytes, bytes]
"""A key, and an element of its set."""


class Client:
    """A client that sends requests to random members until `until`."""

    def __init__(self, cluster: Cluster, until: int) -> None:
        self.cluster, self.until = cluster, until
        self.session: Session | None = Session()
        self.sent = 0
        cluster.at(cluster.now + cluster.rng.randint(0, 1000) * MILLISECOND, self.act)

    def pause(self) -> None:
        self.cluster.at(self.cluster.now + self.cluster.rng.randint(0, 300) * MILLISECOND, self.act)

    def act(self) -> None:
        """Send the next request, and call `pause` after its end."""
        raise NotImplementedError

    def send(self, request: Any, then: Any) -> None:
        """Send a request to any member. `then` gets its result; None: there is no answer in time."""
        self.sent += 1
        number, cluster = self.sent, self.cluster

        def end(result: Result | None) -> None:
            if number == self.sent:
                self.sent += 1
                cluster.counts[f"{type(request).__name__}: {type(result).__name__}"] += 1
                has_loss = cluster.counts["lost disk"] or cluster.counts["older disk"]
                assert has_loss or "lost with a disk" not in describe(result), "no disk was lost"
                then(result)

        cluster.at(cluster.now + CLIENT_TIMEOUT, end, None)
        cluster.members[cluster.rng.choice(sorted(cluster.members))].ask(request, end)


class Sets:
    """The results of all requests for one bucket of sets."""

    def __init__(self, cluster: Cluster, bucket: Bucket) -> None:
        self.cluster, self.bucket = cluster, bucket
        self.added: set[Element] = set()  # These additions were acknowledged.
        self.refused: set[Element] = set()  # These additions were not executed.
        self.removing: set[Element] = set()  # Somebody has tried to remove these.
        self.removed: set[Element] = set()  # These removals were acknowledged.
        self.needs: dict[Element, frozenset[Element]] = {}  # The elements that each writer had seen.
        self.count = 0

    def check_end(self, key: bytes, found: set[bytes], where: str) -> None:
        """Check the last state of a key."""
        elements = {(key, element) for element in found}
        lost = {each for each in self.added - self.removing if each[0] == key} - elements
        assert not lost, f"{where}: these acknowledged writes were lost: {sorted(lost)}"
        returned = elements & self.removed
        assert not returned, f"{where}: these deleted elements have returned: {sorted(returned)}"
        assert not elements & self.refused, f"{where}: refused writes were executed: {elements & self.refused}"


class SetClient(Client):
    """Adds, removes and reads elements. With a session, it checks the session's guarantees."""

    def __init__(self, cluster: Cluster, sets: Sets, until: int, has_session: bool) -> None:
        super().__init__(cluster, until)
        self.sets, self.has_session = sets, has_session
        self.begin_session()

    def begin_session(self) -> None:
        self.session = Session() if self.has_session else None
        self.present: set[Element] = set()  # The session has seen or written these, or what has seen them.
        self.absent: set[Element] = set()  # The session has seen that these were removed.
        self.failures = 0

    def act(self) -> None:
        if self.cluster.now >= self.until:
            return
        rng, key, number = self.cluster.rng, self.cluster.rng.choice(KEYS), self.sets.bucket.number
        if rng.random() < 0.4:
            self.sets.count += 1
            element = key, b"%d" % self.sets.count
            self.sets.needs[element] = frozenset(self.present)
            request = Change(number, key, ChangeSet((element[1],)), session=self.session, request=element[1])
            self.send(request, lambda result: self.on_added(element, request, result))
        else:
            self.send(Get(number, key, session=self.session), lambda result: self.on_read(key, result))

    def on_added(self, element: Element, request: Change, result: Result | None) -> None:
        sets = self.sets
        if isinstance(result, Changed):
            sets.added.add(element)
            self.check(element[0], set(result.value), result.session, element)
        elif isinstance(result, NotExecuted):
            if not request.age:
                sets.refused.add(element)
            self.count_failure()
        elif self.cluster.rng.random() < 0.7:
            retry = msgspec.structs.replace(request, age=request.age + CLIENT_TIMEOUT)
            self.send(retry, lambda again: self.on_added(element, retry, again))
            return
        self.pause()

    def on_read(self, key: bytes, result: Result | None) -> None:
        if not isinstance(result, Found):
            self.count_failure()
            self.pause()
            return
        found = set(result.value or ())
        self.check(key, found, result.session)
        if found and self.cluster.rng.random() < 0.4:
            chosen = sorted(found) if self.cluster.rng.random() < 0.3 else [self.cluster.rng.choice(sorted(found))]
            operation = Delete() if len(chosen) == len(found) else ChangeSet((), tuple(chosen))
            elements = {(key, element) for element in chosen}
            self.sets.removing |= elements
            request = Change(self.sets.bucket.number, key, operation, result.seen, session=self.session)
            self.send(request, lambda done: self.on_removed(elements, done))
        else:
            self.pause()

    def on_removed(self, elements: set[Element], result: Result | None) -> None:
        if isinstance(result, Changed):
            self.sets.removed |= elements
            self.absent |= elements
            if self.has_session:
                self.session = result.session
        else:
            self.count_failure()
        self.pause()

    def count_failure(self) -> None:
        """Begin a new session if this one has seen a write that was lost with its disk."""
        self.failures += 1
        if self.failures > 5:
            self.begin_session()

    def check(self, key: bytes, found: set[bytes], session: Session, written: Element | None = None) -> None:
        """Check a session's guarantees, and remember what it has seen. `written`: what it has just added."""
        if not self.has_session:
            return
        self.session, self.failures = session, 0
        elements = {(key, element) for element in found}
        self.present |= {written} if written else set()
        expected = {each for each in self.present if each[0] == key} - self.sets.removing
        assert expected <= elements, f"a session no longer sees {sorted(expected - elements)}"
        returned = elements & self.absent
        assert not returned, f"a session sees deleted elements again: {sorted(returned)}"
        self.absent |= {each for each in self.present if each[0] == key} - elements
        self.present |= elements
        for element in elements:
            self.present |= self.sets.needs[element]


class Counters:
    """The results of all requests for one bucket of counters."""

    def __init__(self, cluster: Cluster, bucket: Bucket) -> None:
        self.cluster, self.bucket = cluster, bucket
        self.done: Counter[bytes] = Counter()
        self.lowest: Counter[bytes] = Counter()
        self.highest: Counter[bytes] = Counter()
        self.taken: defaultdict[bytes, int] = defaultdict(int)

    def check_end(self, key: bytes, found: int, where: str) -> None:
        """Check the last value of a counter."""
        low, high = self.done[key] + self.lowest[key], self.done[key] + self.highest[key]
        assert low <= found <= high, f"{where}: {key!r} is {found}, and must be from {low} to {high}"


class CounterClient(Client):
    """Adds to counters, and subtracts. It repeats a request under the same id until the outcome is known."""

    def __init__(self, cluster: Cluster, counters: Counters, until: int, is_bounded: bool) -> None:
        super().__init__(cluster, until)
        self.counters, self.is_bounded = counters, is_bounded

    def act(self) -> None:
        if self.cluster.now >= self.until:
            return
        rng, key, number = self.cluster.rng, self.cluster.rng.choice(KEYS[:2]), self.counters.bucket.number
        if rng.random() < 0.3:
            self.send(Get(number, key), self.on_read)
            return
        name = rng.getrandbits(64).to_bytes(8, "big")
        request = Change(number, key, Add(rng.choice((1, 2, 3, -1, -2, -4))), request=name)
        if name[0] < 64:  # This client gives its retries no age, so it needs a majority.
            request = msgspec.structs.replace(request, may_be_retry=True, min_owners=2)
        self.send(request, lambda result: self.on_added(request, result))

    def on_read(self, result: Result | None) -> None:
        if isinstance(result, Found) and self.is_bounded:
            assert (result.value or 0) >= 0, f"a bounded counter is {result.value}"
        self.pause()

    def on_added(self, request: Change, result: Result | None) -> None:
        amount: int = request.operation.amount  # type: ignore[union-attr]
        if isinstance(result, Changed):
            self.counters.done[request.key] += amount
        elif not isinstance(result, NotExecuted) or request.age:
            if self.cluster.rng.random() < 0.8 and self.cluster.now < self.until:
                retry = msgspec.structs.replace(request, age=request.age + CLIENT_TIMEOUT)
                sent = msgspec.structs.replace(retry, age=0) if retry.may_be_retry else retry
                self.send(sent, lambda again: self.on_added(retry, again))
                return
            (self.counters.highest if amount > 0 else self.counters.lowest)[request.key] += amount
        self.pause()


def describe(result: Result | None) -> str:
    return str(result) if isinstance(result, OstrakaError) else type(result).__name__
