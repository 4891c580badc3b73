"""A member and a data node in one event loop, joined by a pipe like the processes of one server."""

from __future__ import annotations

import asyncio
import math
import socket
from contextlib import asynccontextmanager, closing
from random import Random
from typing import NamedTuple

import pytest

from ostraka import errors
from ostraka.api import etcd
from ostraka.cli.init.folders import Issuer
from ostraka.client import AsyncClient
from ostraka.client.connections import calls
from ostraka.database import commands as c
from ostraka.model.requests import Request
from ostraka.node.scheduling.accounts import ADDRESS, USER
from ostraka.server.data_nodes import forwarding, processes
from ostraka.server.process.server import Server
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.stream import STREAM_WINDOW
from ostraka.transport.peers import pipe
from ostraka.transport.urls import endpoint
from tests.process.security.secured import ADMIN, address, init, without_backups
from tests.server.forwarded_calls import call, flags, running
from tests.server.forwarded_calls import patient_forwarding as patient_forwarding
from tests.server.machines import until
from tests.server.ports import PUT, RANGE, Grpc
from tests.timeouts import FOR_BULK_WORK, NEVER_REACHED, WHILE_STARTING

pytestmark = [pytest.mark.medium, pytest.mark.real("the kernel's pipes and their buffers")]


WATCH = "/etcdserverpb.Watch/Watch"
ELSEWHERE = "127.0.0.2"  # The address of a client. It is not that of the data node.


class Messages(list):
    """The messages of a streaming call. Implements `Caller`."""

    def on_message(self, message):
        self.append(message)

    def on_end(self, outcome):
        pass

    def on_drained(self):
        pass


class Piped(NamedTuple):
    """The two servers, and their ends of the pipe."""

    member: Server
    node: Server
    at_member: pipe.Pipe
    at_node: pipe.Pipe

    def client(self, **options):
        return AsyncClient(self.node.url, timeout=WHILE_STARTING, **options)

    @asynccontextmanager
    async def from_elsewhere(self):
        """A connection to the data node that is read only when the test says so."""
        reader, writer = await asyncio.open_connection(*endpoint(self.node.url), local_addr=(ELSEWHERE, 0))
        with closing(writer):
            yield Grpc(reader, writer)

    def forwarded_connections(self):
        """The member's connections. No test calls it directly, so all of them must use the pipe."""
        found = list(self.member.listener.grpc)
        assert all(isinstance(each.transport, pipe.PipedTunnel) for each in found)
        return found

    def upstreams(self):
        return [each.get_protocol() for each in self.at_node.tunnels.values()]


@asynccontextmanager
async def joined_by_pipe(member, node):
    await until(lambda: not member.listener.connections)  # The call that has added the data node.
    one, other = socket.socketpair()
    with (
        closing(await processes.open_pipe(member.listener, member.config, one)) as at_member,
        closing(await processes.open_pipe(node.listener, node.config, other)) as at_node,
    ):
        member.listener.pipes.add(at_member)
        node._network.pipes[member.member.id] = at_node
        yield Piped(member, node, at_member, at_node)
        await until(lambda: not at_member.tunnels and not at_node.tunnels and not member.listener.connections)


@asynccontextmanager
async def plain_servers(directory):
    async with (
        running(flags(directory, "m")) as member,
        running(flags(directory, "d", f"--join={member.url}")) as node,
        joined_by_pipe(member, node) as piped,
    ):
        yield piped


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    """A check finds that a client has left, and each test ends by waiting for that."""
    monkeypatch.setattr(forwarding, "CHECK_INTERVAL", 10_000_000)


async def test_the_member_checks_each_client_and_accounts_its_calls(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init(address())
    async with running([without_backups("cluster/n1"), "--bcrypt-cost=4"]) as member:
        access = member.member.access
        await until(lambda: access.enabled)
        await asyncio.to_thread(init, f"--add-data-node {address()}")
        async with (
            running(["--config-file=cluster/d1/ostraka.yaml"]) as node,
            joined_by_pipe(member, node) as piped,
            piped.client(config=ADMIN) as root,
        ):
            await root.put("k", "v")
            [connection] = piped.forwarded_connections()
            assert connection.connection.client_address == "127.0.0.1"
            assert member.listener.client_certificates() == node.listener.client_certificates() != set()

            account = member.host.accounts.of(USER, "root")
            before = account.calls
            for _ in range(5):  # Equal gets may be answered in batches.
                await asyncio.gather(*[root.get("k") for _ in range(4)])
            assert account.calls >= before + 20

            await call(root, "/etcdserverpb.Auth/UserAdd", name="ann", password="secret")
            async with piped.client(config=ADMIN, user="ann", password="secret") as ann:
                for denied in (ann.get("k"), ann.put("k", "other")):
                    with pytest.raises(errors.PermissionDenied):
                        await denied

            monkeypatch.setattr(node.listener, "revocation_of", lambda certificate: "")  # The data node lags.
            owner = Issuer.read(tmp_path / "cluster/admin", 1).owner("root")
            revocation = access.for_server(c.RoleAdd(f"revoked-keys:{owner}=9000000000"))
            member.group.propose(Request(c.encode(revocation)), lambda reply, error: None)
            await until(lambda: connection not in piped.forwarded_connections())
            with pytest.raises(errors.OstrakaError, match="was revoked"):
                await call(root, PUT, key=b"k", value=b"other")


async def test_a_client_that_reads_nothing_stalls_no_other(tmp_path):
    values = [Random(number).randbytes(STREAM_WINDOW) for number in range(6)]
    async with plain_servers(tmp_path) as piped, piped.client() as client, piped.from_elsewhere() as stalled:
        events, replies = Messages(), Messages()
        watch = stalled.http2.stream(WATCH, events, 0)
        watch.send(etcd.WatchRequest(create_request={"key": b"k", "range_end": b"l"}).SerializeToString())
        stalled.writer.write(stalled.http2.take())
        await stalled.answered(events)
        watch.pause()

        for number, value in enumerate(values):
            await client.put(f"k{number}", value, timeout=FOR_BULK_WORK)
        # The data node holds about one event and one window. The other events wait at the member.
        [at_member] = [each for each in piped.forwarded_connections() if each.connection.client_address == ELSEWHERE]
        await until(lambda: at_member.unread_bytes > STREAM_WINDOW // 2)
        assert sum(each.unread_bytes for each in piped.node.listener.grpc) <= 2 * STREAM_WINDOW

        everything = etcd.RangeRequest(key=b"k", range_end=b"l")
        listing = stalled.http2.stream(RANGE, replies, 0, only_message=everything.SerializeToString())
        listing.pause()
        stalled.writer.write(stalled.http2.take())
        await until(lambda: any(each.unread_bytes > 4 * STREAM_WINDOW for each in piped.node.listener.grpc))
        assert [each.value for each in (await client.call(RANGE, everything, FOR_BULK_WORK)).kvs] == values

        watch.resume()
        listing.resume()
        stalled.writer.write(stalled.http2.take())
        await stalled.answered(replies)
        assert [each.value for each in etcd.RangeResponse.FromString(replies[0]).kvs] == values
        seen = []
        while len(seen) < len(values):
            await stalled.answered(events)
            seen += [each.kv.value for each in etcd.WatchResponse.FromString(events.pop(0)).events]
        assert seen == values


async def test_errors_tell_if_a_member_that_refuses_or_hangs_got_the_call(tmp_path, monkeypatch):
    monkeypatch.setattr(pipe, "HEARTBEAT_INTERVAL", 0.02)
    monkeypatch.setattr(calls, "FIRST_RETRY_PAUSE", NEVER_REACHED)
    async with plain_servers(tmp_path) as piped, piped.client() as old, piped.client() as new:
        table = piped.member.listener.table
        usual, table.limit = table.limit, 0
        with pytest.raises(errors.NotExecuted, match="closed the connection"):
            await call(old, PUT, key=b"refused")
        table.limit = usual
        await call(old, PUT, key=b"first")

        sockets = piped.at_member._transport, piped.at_node._transport
        for each in sockets:
            each.pause_reading()
        sent = asyncio.create_task(call(old, PUT, key=b"sent"))
        unsent = asyncio.create_task(call(new, PUT, key=b"unsent"))
        await until(lambda: [len(each.relays) for each in piped.upstreams()] == [1, 1])
        piped.at_node.silence = math.inf
        with pytest.raises(errors.OutcomeUnknown, match="does not answer"):
            await sent
        for refused in (unsent, call(old, PUT, key=b"late")):
            with pytest.raises(errors.NotExecuted, match="does not answer"):
                await refused

        for each in sockets:
            each.resume_reading()
        await until(lambda: piped.at_node.silence < math.inf)
        await call(old, PUT, key=b"last")
        stored = await call(new, RANGE, key=b"a", range_end=b"z")
        assert {each.key for each in stored.kvs} - {b"sent"} == {b"first", b"last"}


async def test_the_member_evicts_and_accounts_by_the_address_of_the_client(tmp_path):
    async with plain_servers(tmp_path) as piped, piped.client() as one, piped.client() as two:
        for client in (one, two):
            await client.put("k", "v")
        table, before = piped.member.listener.table, set(piped.forwarded_connections())
        usual, table.limit = table.limit, 2
        async with piped.from_elsewhere() as newcomer:
            outcomes = newcomer.send(PUT, etcd.PutRequest(key=b"k"))
            await newcomer.answered(outcomes)
            assert outcomes[0].status == Status.OK
            assert piped.member.host.accounts.of(ADDRESS, ELSEWHERE).calls == 1
            assert table.counts() == {"127.0.0.1": 1, ELSEWHERE: 1}
            assert len(before & set(piped.forwarded_connections())) == 1
            await until(lambda: len(piped.at_node.tunnels) == 2)
        table.limit = usual
        assert [(await call(client, PUT, key=b"k")).header.revision for client in (one, two)] == [5, 6]


async def test_a_quiet_watch_causes_no_pings_and_an_unused_tunnel_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(forwarding, "CHECK_INTERVAL", forwarding.IDLE_TIMEOUT)

    def check_after_long_silence():
        for upstream in piped.upstreams():
            upstream._heard -= 2 * forwarding.IDLE_TIMEOUT
            upstream._check()

    async with plain_servers(tmp_path) as piped, piped.from_elsewhere() as client:
        events = Messages()
        watch = client.http2.stream(WATCH, events, 0)
        watch.send(etcd.WatchRequest(create_request={"key": b"k"}).SerializeToString())
        client.writer.write(client.http2.take())
        await client.answered(events)
        [upstream], [at_member] = piped.upstreams(), piped.forwarded_connections()
        pings = upstream.connection._ping_count
        check_after_long_silence()
        assert upstream.connection._ping_count == pings and piped.upstreams() == [upstream]

        # The client gives up a call that has no answer. No ping will ever bring one.
        at_member.transport.pause_reading()
        unanswered = client.http2.unary(RANGE, b"", lambda outcome: None, 0)
        client.writer.write(client.http2.take())
        await until(lambda: len(upstream.relays) == 2)
        watch.cancel()
        unanswered.cancel()
        client.writer.write(client.http2.take())
        await until(lambda: not upstream.relays)
        check_after_long_silence()
        assert piped.upstreams() == []


async def test_the_data_node_serves_a_sharded_keyspace_itself(tmp_path):
    async with plain_servers(tmp_path) as piped:
        async with piped.client() as client:
            await call(client, "/ostraka.v1.Keyspaces/Create", name="orders", sharded=True, data_groups=1)
        async with piped.client(keyspace="orders") as orders:
            await orders.put("a", "1")
            piped.at_member._transport.pause_reading()
            await orders.put("a", "2")
            assert (await orders.get("a")).value == b"2"
            piped.at_member._transport.resume_reading()
