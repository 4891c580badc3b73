"""Two ends of a pipe, with a scripted loop and socket: the tests decide when bytes move and when time passes."""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from random import Random

import pytest

from ostraka.transport.peers import wire
from ostraka.transport.peers.pipe import HEARTBEAT_INTERVAL, MAX_HELD_BYTES, MAX_PART_BYTES, MAX_WRITE_BYTES, Pipe

SILENT_HEARTBEATS = 3  # A pipe gives up its tunnels at the next heartbeat after these.
SOCKET_BYTES = 64 << 10  # With more unread bytes, the socket is congested.
ONE_WRITE = MAX_WRITE_BYTES + MAX_PART_BYTES + 1000  # The largest write to the socket, with the headers of its frames.
NOISE = Random(0).randbytes(4 << 20)


class Handle:
    def __init__(self, callback):
        self.callback = callback

    def cancel(self):
        self.callback = None


class Loop:
    """The event loop of one process."""

    def __init__(self):
        self.ready, self.timers, self.faults = deque(), [], []

    def call_soon(self, callback, *arguments):
        self.ready.append(Handle(partial(callback, *arguments)))
        return self.ready[-1]

    def call_later(self, delay, callback):
        assert delay == HEARTBEAT_INTERVAL
        self.timers.append(Handle(callback))
        return self.timers[-1]

    def call_exception_handler(self, context):
        assert "transport" in context, "without this key, a server stops"
        self.faults.append(context["exception"])

    def run(self):
        while self.ready:
            if callback := self.ready.popleft().callback:
                callback()

    def pass_interval(self):
        self.ready.extend(self.timers)
        self.timers.clear()
        self.run()


class Process:
    """One end of the pipe, with its loop. It is also the transport of that end."""

    def __init__(self, serve):
        self.loop = Loop()
        self.pipe = Pipe(self.loop, self.loop.call_soon, serve, SILENT_HEARTBEATS * HEARTBEAT_INTERVAL)
        self.unread = bytearray()  # Bytes that it has written, and the other process has not read.
        self.writes = 0
        self.is_congested = self.is_aborted = False
        self.pipe.connection_made(self)

    def write(self, data):
        self.writes += 1
        self.unread += data
        if len(self.unread) > SOCKET_BYTES and not self.is_congested:
            self.is_congested = True
            self.pipe.pause_writing()

    def is_closing(self):
        return self.is_aborted

    def abort(self):
        self.is_aborted = True
        self.loop.call_soon(self.pipe.connection_lost, None)

    def deliver(self, other, size=None):
        """Let the other process read this many bytes; None: all."""
        data = bytes(self.unread[:size])
        del self.unread[:size]
        if data:
            other.pipe.data_received(data)
        if self.is_congested and not self.unread:
            self.is_congested = False
            self.pipe.resume_writing()


class Recorder(asyncio.Protocol):
    """The protocol at one end of a tunnel. It checks the order of its callbacks, and calls `react` in each."""

    def __init__(self):
        self.transport = self.refusal = None
        self.sent, self.received, self.ends = bytearray(), bytearray(), []
        self.may_write = True
        self.react = lambda callback: None

    def opened(self, result):
        assert self.transport is None and self.refusal is None
        if isinstance(result, OSError):
            self.refusal = result
        else:
            self.connection_made(result)

    def connection_made(self, transport):
        self.transport = transport
        self.react("connection_made")

    def data_received(self, data):
        assert data and self.transport.is_reading() and not self.transport.is_closing()
        self.received += data
        self.react("data_received")

    def pause_writing(self):
        assert self.may_write and not self.ends
        self.may_write = False
        self.react("pause_writing")

    def resume_writing(self):
        assert not self.may_write and not self.ends
        self.may_write = True
        self.react("resume_writing")

    def connection_lost(self, exc):
        self.ends.append(exc)
        self.react("connection_lost")

    def write(self, size):
        start = len(self.sent) % 9973
        data = NOISE[start : start + size]
        if not self.transport.is_closing():
            self.sent += data
        self.transport.write(data)


class Pair:
    """A further process that opens tunnels, and the first process that serves them."""

    def __init__(self):
        self.servers = {}  # The protocol for each user. Other users are refused.
        self.further = Process(lambda hello: None)
        self.first = Process(lambda hello: self.serve(hello))  # noqa: PLW0108
        self.settle()

    def serve(self, hello):
        return self.servers.get(hello.user)

    def begin_opening(self, client, server):
        """Returns the function that cancels the opening."""
        user = str(len(self.servers))
        self.servers[user] = server
        hello = wire.ClientHello(wire.MAGIC, 2, 2, 1, 2, 3, "raft", wire.FOR_CLIENT, user=user)
        return self.further.pipe.open_tunnel(hello, client, client.opened)

    def open(self):
        client, server = Recorder(), Recorder()
        self.begin_opening(client, server)
        self.settle()
        return client, server

    def exchange(self):
        """Each process has a turn, and the other one reads its output."""
        for sender, receiver in ((self.further, self.first), (self.first, self.further)):
            sender.loop.run()
            sender.deliver(receiver)

    def settle(self):
        while any(each.loop.ready or each.unread for each in (self.first, self.further)):
            self.exchange()

    def assert_passes(self, client, server):
        client.write(10)
        server.write(20)
        self.settle()
        assert server.received == client.sent and client.received == server.sent
        assert client.ends == server.ends == []

    def assert_is_empty(self):
        assert self.first.pipe.tunnels == self.further.pipe.tunnels == {}


@pytest.fixture
def pair():
    pair = Pair()
    yield pair
    assert pair.first.loop.faults == pair.further.loop.faults == []  # A recorder's assertions end up here.


class Actor(Recorder):
    """A protocol that acts at random, also inside its callbacks."""

    SIZES = (0, 1, 50, 50, 50, 5000, MAX_PART_BYTES, MAX_PART_BYTES + 1, MAX_HELD_BYTES + 1)

    def __init__(self, random):
        super().__init__()
        self.random = random
        self.pauses, self.closes = random.random() < 0.6, random.random() < 0.3
        self.has_aborted = self.has_closed = self.has_stopped = False
        self.react = self.sometimes_act

    def sometimes_act(self, callback):
        if callback != "connection_made" and not self.has_stopped and self.random.random() < 0.15:
            self.act()

    def act(self):
        action = self.random.choice(["write"] * 4 + ["pause", "pause", "resume", "end"])
        if action == "write":
            self.write(self.random.choice(self.SIZES))
        elif action == "pause" and self.pauses:
            self.transport.pause_reading()
        elif action == "resume":
            self.transport.resume_reading()
        elif action == "end" and self.closes and self.random.random() < 0.5:
            self.has_closed = True
            self.transport.close()
        elif action == "end" and self.closes:
            self.has_aborted = True
            self.transport.abort()

    def must_get_all_of(self, sender):
        if sender.has_aborted or self.has_aborted or self.has_closed:
            return False
        return not (sender.has_closed and self.pauses)  # Input that is held at the end is dropped.


@pytest.mark.parametrize("seed", range(20))
def test_each_tunnel_passes_its_bytes_in_order_and_ends_once(pair, seed):
    random, tunnels = Random(seed), []
    for step in range(600):
        one, other = random.sample([pair.first, pair.further], 2)
        actors = [each for tunnel in tunnels for each in tunnel if each.transport]
        if step % 60 == 0:
            tunnels.append((Actor(random), Actor(random)))
            pair.begin_opening(*tunnels[-1])
        elif actors and random.random() < 0.35:
            random.choice(actors).act()
        elif random.random() < 0.4:
            one.loop.run()
        else:
            one.deliver(other, random.choice([random.randrange(30), random.randrange(100_000), None]))
    pair.settle()
    actors = [each for tunnel in tunnels for each in tunnel]
    for each in actors:
        each.has_stopped = True
        each.transport.resume_reading()
    pair.settle()

    for client, server in tunnels:
        for sender, receiver in ((client, server), (server, client)):
            assert sender.sent.startswith(receiver.received)
            assert len(receiver.received) == len(sender.sent) or not receiver.must_get_all_of(sender)
            assert sender.may_write or sender.ends
        has_ended = any(each.has_closed or each.has_aborted for each in (client, server))
        assert len(client.ends) == len(server.ends) == has_ended
        client.transport.close()
    pair.settle()
    assert all(len(each.ends) == 1 and not each.transport.get_write_buffer_size() for each in actors)
    pair.assert_is_empty()


def test_the_frames_of_a_turn_share_one_write(pair):
    tunnels = [pair.open() for _ in range(10)]
    before = pair.further.writes
    for client, _ in tunnels:
        client.write(100)
    pair.settle()
    assert pair.further.writes == before + 1
    assert all(server.received == client.sent for client, server in tunnels)


def test_a_small_write_waits_for_one_round_of_the_large_ones(pair):
    large, (client, server) = [pair.open() for _ in range(6)], pair.open()
    for _, sender in large:
        sender.write(20 * MAX_PART_BYTES)
    pair.first.loop.run()
    assert pair.first.is_congested
    waiting = [sender.transport.get_write_buffer_size() for _, sender in large]
    server.write(10)
    arrived = []
    client.react = lambda callback: arrived.extend(len(receiver.received) for receiver, _ in large)
    pair.settle()
    for before, received, (receiver, sender) in zip(waiting, arrived, large, strict=True):
        assert received <= len(sender.sent) - before + MAX_PART_BYTES
        assert receiver.received == sender.sent


def test_new_writes_do_not_starve_the_output_that_waits(pair):
    (client, server), busy = pair.open(), [pair.open() for _ in range(MAX_WRITE_BYTES // MAX_PART_BYTES)]
    server.write(2 * MAX_PART_BYTES)
    for _ in range(5):
        for _, sender in busy:  # Together they fill each write.
            sender.write(MAX_PART_BYTES)
        pair.exchange()
    assert client.received == server.sent


@pytest.mark.parametrize("size", [MAX_PART_BYTES // 2, 4 * MAX_PART_BYTES])
def test_output_waits_in_its_tunnel_while_the_socket_is_full(pair, size):
    """There a member counts it as unread, and frees it if it disconnects the client."""
    tunnels = [pair.open() for _ in range(20)]
    for _ in range(3):
        for _, server in tunnels:
            server.write(size)
        pair.first.loop.run()
    waiting = sum(server.transport.get_write_buffer_size() for _, server in tunnels)
    assert len(pair.first.unread) <= ONE_WRITE and waiting >= 60 * size - ONE_WRITE
    assert not tunnels[-1][1].may_write
    pair.settle()
    assert all(client.received == server.sent and server.may_write for client, server in tunnels)


def test_a_reader_that_pauses_holds_few_bytes_and_stalls_no_other(pair):
    (client, server), other = pair.open(), pair.open()
    for _ in range(2):
        server.transport.pause_reading()
        client.write(len(NOISE) // 2)
        pair.settle()
        for _ in range(20):  # Small writes wait, too.
            client.write(MAX_PART_BYTES)
            pair.settle()
        held = len(client.sent) - client.transport.get_write_buffer_size() - len(server.received)
        assert MAX_HELD_BYTES < held <= MAX_HELD_BYTES + 2 * ONE_WRITE and not client.may_write
        pair.assert_passes(*other)
        server.transport.resume_reading()
        pair.settle()
        assert server.received == client.sent and client.may_write


def test_small_writes_alone_are_paused_too(pair):
    client, server = pair.open()
    server.transport.pause_reading()
    for _ in range(2 * MAX_HELD_BYTES // 10_000):
        client.write(10_000)
        pair.settle()
    assert len(client.sent) - client.transport.get_write_buffer_size() <= MAX_HELD_BYTES + 10_000
    assert not client.may_write


def test_held_input_arrives_after_the_call_that_resumes_and_before_newer_input(pair):
    client, server = pair.open()
    server.transport.pause_reading()
    client.write(10)
    pair.settle()
    client.write(20)
    pair.further.loop.run()
    server.transport.resume_reading()
    assert not server.received
    pair.further.deliver(pair.first)
    pair.settle()
    assert server.received == client.sent


def test_a_close_sends_the_waiting_output_and_an_abort_drops_it(pair):
    (patient, closing), (cut_off, aborting) = pair.open(), pair.open()
    for server in (closing, aborting):
        server.write(3 * MAX_WRITE_BYTES)
    closing.transport.close()
    aborting.transport.abort()
    assert closing.ends == aborting.ends == [], "a protocol expects no callback during these calls"
    pair.settle()
    assert patient.received == closing.sent and not cut_off.received
    assert closing.ends == aborting.ends == [None] and len(patient.ends) == len(cut_off.ends) == 1
    pair.assert_is_empty()


def test_last_words_before_an_abort_arrive(pair):
    """An evicted client learns from them that its calls were not executed."""
    client, server = pair.open()
    server.write(30)
    server.transport.abort()
    pair.settle()
    assert client.received == server.sent and len(client.ends) == 1


@pytest.mark.parametrize("has_protocol", [False, True])
def test_a_refused_client_never_gets_its_tunnel(pair, has_protocol):
    client, server = Recorder(), Recorder()
    server.react = lambda callback: server.transport.abort()
    pair.begin_opening(client, server if has_protocol else None)
    pair.settle()
    assert isinstance(client.refusal, OSError) and client.transport is None and client.ends == []
    assert len(server.ends) == has_protocol
    pair.assert_is_empty()


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_cancelled_opening_has_no_result(pair, is_answered):
    client, server = Recorder(), Recorder()
    cancel = pair.begin_opening(client, server)
    if is_answered:
        pair.further.loop.run()
        pair.further.deliver(pair.first)
        pair.first.loop.run()
    cancel()
    pair.settle()
    assert client.refusal is None and client.transport is None and client.ends == []
    assert len(server.ends) == 1
    pair.assert_is_empty()


def test_heartbeats_keep_quiet_tunnels_open(pair):
    tunnel = pair.open()
    for _ in range(3 * SILENT_HEARTBEATS):
        pair.first.loop.pass_interval()
        pair.further.loop.pass_interval()
        pair.settle()
    pair.assert_passes(*tunnel)


def test_silence_ends_all_tunnels_until_the_other_process_speaks_again(pair):
    (client, server), opening, late = pair.open(), Recorder(), Recorder()
    pair.begin_opening(opening, Recorder())
    for _ in range(SILENT_HEARTBEATS):
        pair.further.loop.pass_interval()
    assert client.ends == [] and opening.refusal is None
    pair.further.loop.pass_interval()
    assert [str(each) for each in (*client.ends, opening.refusal)] == ["it does not answer"] * 2

    pair.begin_opening(late, Recorder())
    pair.further.loop.run()
    assert str(late.refusal) == "it does not answer"

    pair.first.loop.pass_interval()
    pair.settle()
    assert len(server.ends) == 1 and opening.transport is None
    pair.assert_is_empty()
    pair.assert_passes(*pair.open())


def test_a_lost_socket_ends_all_tunnels_and_counts_as_silence(pair):
    """Otherwise the first process would keep a further one that can forward no call."""
    (client, server), late = pair.open(), Recorder()
    for each in (pair.first, pair.further):
        each.abort()
        each.loop.run()
    pair.begin_opening(late, Recorder())
    pair.further.loop.run()
    assert all(isinstance(each, OSError) for each in (*client.ends, *server.ends, late.refusal))
    assert len(client.ends) == len(server.ends) == 1
    for _ in range(SILENT_HEARTBEATS + 1):
        pair.first.loop.pass_interval()
    assert pair.first.pipe.silence > SILENT_HEARTBEATS * HEARTBEAT_INTERVAL and not pair.first.unread


def test_a_closed_pipe_leaves_no_tunnel_and_no_timer(pair):
    _, server = pair.open()
    pair.first.pipe.close()
    pair.first.loop.pass_interval()
    assert len(server.ends) == 1 and pair.first.is_aborted and pair.first.loop.timers == []


@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.parametrize("faulty", ["connection_made", "data_received", "resume_writing"])
@pytest.mark.parametrize("side", ["further", "first"])
def test_an_exception_of_a_protocol_ends_only_its_tunnel(pair, side, faulty, is_held):
    other, client, server, fault = pair.open(), Recorder(), Recorder(), ValueError("a bug")

    def fail(callback):
        if callback == faulty:
            raise fault

    (client if side == "further" else server).react = fail
    pair.begin_opening(client, server)
    pair.settle()
    opened = [each for each in (client, server) if each.transport]
    for each in opened:
        if is_held:
            each.transport.pause_reading()
        each.write(2 * MAX_PART_BYTES)
    pair.assert_passes(*other)
    for each in opened:
        each.transport.resume_reading()
    pair.assert_passes(*other)
    assert getattr(pair, side).loop.faults.pop() is fault
    assert len(server.ends) == 1 and (len(client.ends) == 1 or client.refusal)


def test_an_exception_in_the_search_for_a_protocol_refuses_the_client(pair):
    other = pair.open()
    pair.serve = lambda hello: 1 / 0
    client, _ = pair.open()
    assert isinstance(client.refusal, OSError) and isinstance(pair.first.loop.faults.pop(), ZeroDivisionError)
    pair.assert_passes(*other)
