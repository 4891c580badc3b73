"""Calls between nodes are carried out at most once, end exactly once, and use little memory."""

import heapq
import itertools
import random
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.basics.metrics import NodeMetrics
from ostraka.node.host_core import HostCore
from ostraka.node.remote_calls import NO_REPLICA, WINDOW_BYTES, PeerCalls
from ostraka.storage.table.memory_store import MemoryStore
from ostraka.transport.peers import wire
from tests.node.scripted import ManualDisk, ManualTimer


class Clock:
    """Unlike `ManualClock`, it handles thousands of timers quickly."""

    def __init__(self):
        self.time, self._timers, self._order = 0, [], itertools.count()

    def now(self):
        return self.time

    def call_at(self, when, callback):
        timer = ManualTimer(max(when, self.time), callback)
        heapq.heappush(self._timers, (timer.when, next(self._order), timer))
        return timer

    def call_soon(self, callback):
        self.call_at(self.time, callback)

    def run(self):
        """Run until no timer is left."""
        while self._timers:
            self.time, _, timer = heapq.heappop(self._timers)
            if timer.callback is not None:
                timer.callback()


class Pair:
    """Node 1 calls node 2. `delays` returns the milliseconds after which each copy of a frame arrives."""

    def __init__(self, rng, delays=lambda: [1], answer=lambda request: request):
        self.clock, self.rng, self.delays, self.answer = Clock(), rng, delays, answer
        self.hosts, self.ends, self.served, self.answers, self.sizes = {}, {}, Counter(), {}, []
        self.start(1)
        self.start(2)

    def start(self, node):
        if node in self.hosts:
            self.hosts[node].stopped = True
        network, store = SimpleNamespace(send=partial(self.send, node)), MemoryStore(self.clock.call_soon)
        self.hosts[node] = HostCore(
            self.clock, ManualDisk(), store, network, self.rng, {}, NodeMetrics(), FlushPolicy(), 0, print, print
        )
        self.ends[node] = PeerCalls(self.hosts[node], lambda node: None)
        self.ends[node].servers[7] = self.serve

    def send(self, sender, to, frame, channel=0):
        self.sizes.append(len(frame))
        for delay in self.delays():
            self.after(delay, lambda: self.ends[to].received(sender, wire.decode_frame(frame)))

    def after(self, milliseconds, act):
        self.clock.call_at(self.clock.time + milliseconds * MILLISECOND, act)

    def serve(self, request, respond):
        self.served[request] += 1
        respond(partial(self.answer, request))

    def call(self, request):
        self.ends[1].to(2).call(7, request, SECOND, self.answers.setdefault(request, []).append)


@pytest.mark.medium
@pytest.mark.parametrize("restarted", [(2,), (1, 2)])
def test_a_call_is_carried_out_at_most_once_whatever_happens_to_frames_and_nodes(restarted):
    rng = random.Random(1)
    pair = Pair(rng, lambda: [rng.choice([1, 1, 2, 5, 30, 1500]) for _ in range(rng.choice([0, 1, 1, 1, 2, 3]))])
    for number in range(3000):
        pair.after(5 * number, partial(pair.call, b"%d" % number))
    for _ in range(30):
        pair.after(rng.randrange(15_000), partial(pair.start, rng.choice(restarted)))
        pair.after(rng.randrange(15_000), lambda: pair.ends[1].link_down(2))
    pair.clock.run()
    assert set(pair.served.values()) == {1}
    ends = Counter()
    for request, answers in pair.answers.items():
        assert answers in ([request], [None], [NO_REPLICA]) or (not answers and 1 in restarted)
        assert answers != [NO_REPLICA] or request not in pair.served
        ends[repr(answers) if answers != [request] else "answered"] += 1
    assert min(ends["answered"], ends["[None]"], ends["[b'']"]) > 10


def test_the_calls_of_a_turn_share_a_frame_and_so_do_their_answers():
    pair = Pair(random.Random(1))
    for number in range(100):
        pair.call(b"%d" % number)
    pair.clock.run()
    assert len(pair.served) == 100 and len(pair.sizes) == 4, "the first two frames are for the nonce"


@pytest.mark.parametrize(("asked", "answered"), [(1, 1 << 20), (1 << 20, 1)])
def test_large_calls_and_answers_wait_for_the_window(asked, answered):
    pair = Pair(random.Random(1), answer=lambda request: bytes(answered))
    for number in range(20):
        pair.call(bytes([number]) * asked)
    pair.clock.run()
    assert list(pair.answers.values()) == [[bytes(answered)]] * 20
    assert max(pair.sizes) < WINDOW_BYTES + 1000


def test_calls_go_on_after_a_whole_window_was_lost():
    pair = Pair(random.Random(1), answer=lambda request: bytes(WINDOW_BYTES) if request == b"large" else request)
    pair.delays = lambda: [] if pair.sizes[-1] > WINDOW_BYTES else [1]
    for place, request in enumerate((b"large", b"second", b"third")):
        pair.after(2000 * place, partial(pair.call, request))
    pair.clock.run()
    assert (pair.answers[b"large"], pair.answers[b"third"]) == ([None], [b"third"])
