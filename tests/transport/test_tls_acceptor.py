"""The pace and the order of a port's TLS handshakes. Mostly in virtual time, where each step takes `STEP_TIME`."""

import asyncio
import socket
import ssl
import time
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest
import uvloop
from tests.certificates import Authority
from tests.virtual.system.world import OWN_ADDRESS, World

from ostraka.transport import tls
from ostraka.transport.tls_acceptor import HANDSHAKE_TIMEOUT, TlsAcceptor

HOST = "192.0.2.1"
ADDRESS = HOST, 2379
STEP_TIME = 0.05  # Seconds. A handshake has two steps.
CAPACITY = 10  # Handshakes per second.
CALLERS_CONTEXT = ssl._create_unverified_context()


@pytest.fixture(scope="module")
def credentials(tmp_path_factory):
    cert_file, key_file = Authority(tmp_path_factory.mktemp("certificates")).issue("server", [HOST])
    return tls.Credentials(tls.TlsConfig(cert_file=cert_file, key_file=key_file))


class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(data)


class Port:
    """A port on a machine of its own."""

    def __init__(self, world, credentials, max_handshakes):
        self.world = world
        self.problems = []
        self.steps = 0
        self.longest_delay = 0.0  # Of a timer in its event loop.
        self.run_on(HOST, self._serve, credentials, max_handshakes)

    def run_on(self, machine, function, *arguments):
        process = self.world.new_process(self.world.machine(machine))
        self.world.start_thread(process, lambda: asyncio.run(function(*arguments)))

    async def _serve(self, credentials, max_handshakes):
        sock = socket.socket()
        sock.bind(ADDRESS)
        sock.listen()
        loop = asyncio.get_running_loop()
        with closing(TlsAcceptor(loop, sock, credentials, Echo, None, self._report, max_handshakes)):
            while True:
                due = loop.time() + 0.05
                await asyncio.sleep(0.05)
                self.longest_delay = max(self.longest_delay, loop.time() - due)

    def _report(self, caller, problem):
        self.problems.append(problem)

    async def call(self, delay=0.0, timeout=None):
        """The seconds for a new connection and one reply; None after the timeout."""
        await asyncio.sleep(delay)
        began = time.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                reader, writer = await asyncio.open_connection(*ADDRESS, ssl=CALLERS_CONTEXT)
                with closing(writer):
                    writer.write(b"x")
                    await reader.readexactly(1)
                    return time.monotonic() - began

    async def call_many(self, count, interval=0.0, timeout=None):
        return await asyncio.gather(*[self.call(number * interval, timeout) for number in range(count)])


@contextmanager
def slow_port(credentials, round_trip=0.001, max_handshakes=512):
    compute = tls._ServerConnection.do_handshake

    def compute_slowly(connection):
        if getattr(connection, "has_input", False):  # The loop makes its first attempt without any.
            port.steps += 1
            time.sleep(STEP_TIME)
        connection.has_input = True
        compute(connection)

    with World() as world, pytest.MonkeyPatch.context() as patch:
        patch.setattr(tls._ServerConnection, "do_handshake", compute_slowly)
        for link in (OWN_ADDRESS, HOST), (HOST, OWN_ADDRESS):
            world.network.links[link].delay = round_trip / 2
        port = Port(world, credentials, max_handshakes)
        time.sleep(0.1)
        yield port


class Caller:
    """A caller whose steps the test takes one by one."""

    def __init__(self, address=ADDRESS):
        self.socket = socket.create_connection(address)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = CALLERS_CONTEXT.wrap_bio(self._incoming, self._outgoing, server_hostname=HOST)

    def send_hello(self):
        with pytest.raises(ssl.SSLWantReadError):
            self._tls.do_handshake()
        self.socket.sendall(self._outgoing.read())

    def finish(self, request):
        """Send the end of the handshake and a request together."""
        self._complete(self._tls.do_handshake)
        self._tls.write(request)
        self.socket.sendall(self._outgoing.read())

    def read(self):
        return self._complete(self._tls.read)

    def _complete(self, operation):
        while True:
            with suppress(ssl.SSLWantReadError):
                return operation()
            data = self.socket.recv(1 << 16)
            assert data, "the port has closed the connection"
            self._incoming.write(data)


def send_hellos(count):
    callers = [Caller() for _ in range(count)]
    for caller in callers:
        caller.send_hello()
    return callers


@pytest.mark.medium
def test_hellos_and_answers_that_arrive_together_do_not_block_the_loop(credentials):
    """A machine that reconnects thousands of clients is too busy to answer at first."""
    with slow_port(credentials) as port:
        callers = send_hellos(40)
        time.sleep(5)
        for caller in callers:
            caller.finish(b"x")
        assert [caller.read() for caller in callers] == [b"x"] * 40
        time.sleep(1)
        assert port.longest_delay < 4 * STEP_TIME


@pytest.mark.slow
def test_above_its_capacity_a_port_completes_as_many_handshakes_as_it_can_and_says_so(credentials):
    with slow_port(credentials, round_trip=0.15) as port:
        times = asyncio.run(port.call_many(12 * 2 * CAPACITY, interval=1 / (2 * CAPACITY), timeout=3))
    last_seconds = times[-5 * 2 * CAPACITY : -2 * CAPACITY]  # Four. The very last callers have no successors.
    assert sum(each is not None for each in last_seconds) >= 0.9 * 4 * CAPACITY
    assert [each.partition(":")[0] for each in port.problems] == ["TLS handshakes are behind"]


@pytest.mark.slow
def test_callers_that_connect_again_and_again_starve_nobody(credentials):
    async def call_four_times(port):
        return [await port.call() for _ in range(4)]

    async def all_callers(port):
        return await asyncio.gather(*[call_four_times(port) for _ in range(2 * CAPACITY)])

    with slow_port(credentials) as port:
        assert max(map(max, asyncio.run(all_callers(port)))) < 2.5


@pytest.mark.medium
@pytest.mark.parametrize("timeout", [None, 1], ids=["patient", "impatient"])
def test_a_flood_from_one_address_hardly_delays_another(credentials, timeout):
    with slow_port(credentials) as port:
        port.run_on("192.0.2.9", port.call_many, 60, 0.04, timeout)
        assert max(asyncio.run(port.call_many(5, interval=0.5))) < 1  # The flood needs 6 s.


@pytest.mark.medium
def test_a_full_port_aborts_no_handshake_for_its_own_delay(credentials):
    with slow_port(credentials, max_handshakes=2 * CAPACITY) as port:
        assert None not in asyncio.run(port.call_many(4 * CAPACITY))
    assert not any("aborted" in each for each in port.problems)


@pytest.mark.medium
def test_callers_that_stall_delay_nobody_and_time_out(credentials):
    with slow_port(credentials) as port:
        stalled = send_hellos(20)
        time.sleep(22 * STEP_TIME)
        assert asyncio.run(port.call()) < 3 * STEP_TIME
        port.problems.clear()
        time.sleep(HANDSHAKE_TIMEOUT)
        assert port.problems == ["the connection is closed: no TLS handshake within 10 s"] * len(stalled)
        assert all(each.socket.endpoint.is_at_end for each in stalled)


def test_the_steps_of_callers_that_leave_are_dropped(credentials):
    with slow_port(credentials) as port:
        callers = send_hellos(20)
        time.sleep(STEP_TIME)
        for caller in callers:
            caller.socket.close()
        time.sleep(1)
        assert port.steps < len(callers) / 2


def test_input_that_waits_for_its_step_is_bounded(credentials):
    with slow_port(credentials):
        send_hellos(30)
        time.sleep(STEP_TIME)
        [last] = send_hellos(1)
        last.socket.sendall(bytes(1 << 20))
        time.sleep(20 * STEP_TIME)
        assert last.socket.endpoint.unread > 1 << 19


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.real("each event loop")
def test_a_request_that_comes_with_the_end_of_the_handshake_is_served(credentials, new_loop):
    def call(address):
        caller = Caller(address)
        with caller.socket:
            caller.send_hello()
            caller.finish(b"request")
            return caller.read()

    async def serve():
        with ExitStack() as stack:
            sock = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            stack.enter_context(closing(TlsAcceptor(asyncio.get_running_loop(), sock, credentials, Echo, None, print)))
            reply = await asyncio.to_thread(call, sock.getsockname())
            await asyncio.sleep(0.01)  # The port closes its side.
            return reply

    with asyncio.Runner(loop_factory=new_loop) as runner:
        assert runner.run(serve()) == b"request"


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.real("each event loop")
def test_a_port_can_close_at_any_turn_of_a_handshake(credentials, new_loop):
    """A new member closes the ports on which it has waited for the others. An error in its loop would stop it."""
    errors = []

    async def close_after(turns):
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        sock = socket.create_server(("127.0.0.1", 0))
        caller = Caller(sock.getsockname())
        with caller.socket:
            caller.send_hello()
            with closing(TlsAcceptor(loop, sock, credentials, Echo, None, print)):
                for _ in range(turns):
                    await asyncio.sleep(0)
            await asyncio.sleep(0.01)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        for turns in range(12):
            runner.run(close_after(turns))
    assert not errors
