"""A member and data nodes in one event loop, with real sockets: joining, identities, and forwarded calls."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from ostraka import errors
from ostraka.api import etcd
from ostraka.cli.init.folders import Issuer
from ostraka.cli.serve.command import configure
from ostraka.client import AsyncClient
from ostraka.client.connections import calls
from ostraka.database import commands as c
from ostraka.database.features import Feature
from ostraka.harness.cluster import free_ports
from ostraka.model.requests import Request
from ostraka.node.tasks.steps import Wait
from ostraka.server.data_nodes import forwarding
from ostraka.server.joining import bootstrap
from ostraka.server.rpc import commands
from ostraka.server.services import auth
from ostraka.server.services.cluster import joining
from ostraka.transport.peers import wire
from ostraka.transport.peers.join_query import call_node
from ostraka.transport.tls import Credentials
from tests.certificates import Authority
from tests.process.security.secured import ADMIN, address, init, without_backups
from tests.server.forwarded_calls import call, flags, prepare, running
from tests.server.forwarded_calls import patient_forwarding as patient_forwarding
from tests.server.machines import until
from tests.server.ports import TEST_TIMEOUT
from tests.timeouts import WHILE_STARTING

PUT = "/etcdserverpb.KV/Put"


async def refusal(arguments):
    with pytest.raises(errors.OstrakaError) as refused:
        async with running(arguments):
            pass
    return str(refused.value)


@pytest.mark.medium
async def test_a_data_node_serves_everything_and_starts_without_members(tmp_path, monkeypatch):
    async with running(flags(tmp_path, "m", "--zone=west")) as member:
        own = flags(tmp_path, "d", f"--join={member.url}", "--zone=east")
        async with running(own) as node, AsyncClient(node.url, timeout=WHILE_STARTING) as client:
            async with client.watch("k", start_revision=1) as watch, client.lock("lock", ttl=TEST_TIMEOUT):
                for _ in range(8):  # More than the window of a stream.
                    await client.put("k", bytes(1 << 20))
                assert [len((await anext(watch)).value) for _ in range(8)] == [1 << 20] * 8
            with pytest.raises(errors.LeaseNotFound):
                await call(client, PUT, key=b"k", lease=5)
            assert node.group.query(c.Range(b"k")).count == 0
            assert node.host.store.allows_stubs(), "its table would store each large value twice"
            assert [each.name for each in await client.members()] == ["m"]
            await call(client, "/ostraka.v1.Keyspaces/Create", name="orders", sharded=True, data_groups=1)
            async with AsyncClient(node.url, timeout=WHILE_STARTING, keyspace="orders") as orders:
                await orders.put("a", "1")
                assert (await orders.get("a")).value == b"1"
            assert {each.name: each.zone for each in node.group.query(c.ListNodes())} == {"m": "west", "d": "east"}
    monkeypatch.setattr(calls, "FIRST_RETRY_PAUSE", TEST_TIMEOUT)  # A retry near the deadline has an unknown outcome.
    async with running(own) as node, AsyncClient(node.url, timeout=WHILE_STARTING) as client:
        assert node.member.keyspaces.get("orders")
        with pytest.raises(errors.NotExecuted):
            await call(client, PUT, key=b"k")


@pytest.mark.medium
async def test_the_outcome_is_unknown_if_the_member_falls_silent(tmp_path, monkeypatch):
    monkeypatch.setattr(forwarding, "CHECK_INTERVAL", 10_000_000)
    async with (
        running(flags(tmp_path, "m")) as member,
        running(flags(tmp_path, "d", f"--join={member.url}")) as node,
        AsyncClient(node.url, timeout=WHILE_STARTING) as client,
    ):
        await call(client, PUT, key=b"k")
        for protocol in member.listener.grpc:
            protocol.transport.pause_reading()
        with monkeypatch.context() as impatient:
            impatient.setattr(forwarding, "SILENT_TIMEOUTS", 1)
            with pytest.raises(errors.OutcomeUnknown, match="does not answer"):
                await call(client, PUT, key=b"k")
        assert (await call(client, PUT, key=b"k")).header.revision == 3
        for protocol in list(member.listener.grpc):
            protocol.abort()


@pytest.mark.medium
async def test_calls_that_time_out_do_not_keep_a_silent_connection_to_a_member(tmp_path, monkeypatch):
    monkeypatch.setattr(forwarding, "CHECK_INTERVAL", 10_000_000)
    async with (
        running(flags(tmp_path, "m")) as member,
        running(flags(tmp_path, "d", f"--join={member.url}")) as node,
        AsyncClient(node.url, timeout=WHILE_STARTING) as client,
    ):
        await call(client, PUT, key=b"k")
        silent = set(member.listener.grpc)
        for protocol in silent:
            protocol.transport.pause_reading()
        with monkeypatch.context() as impatient:
            impatient.setattr(forwarding, "SILENT_TIMEOUTS", 1)
            while set(member.listener.grpc) <= silent:
                with suppress(errors.NotExecuted):
                    await client.get("k", timeout=0.1)
                await asyncio.sleep(0.02)
        assert await client.get("k")
        for protocol in silent:
            protocol.abort()


@pytest.mark.medium
async def test_an_identity_is_never_used_twice(tmp_path):
    async with running(flags(tmp_path, "m")) as member:
        own = flags(tmp_path, "d", f"--join={member.url}")
        assert "can't listen" in await refusal([*own, f"--listen-client-urls={member.url}"])
        _, interrupted = await prepare(own)
        async with running(own) as node:
            assert node.member.id == interrupted.node.id
        assert "ostraka node remove" in await refusal([*own, f"--data-dir={tmp_path / 'blank'}"])
        assert "give --join" in await refusal(own[:-1])
        async with running(own) as node:
            member.group.propose(Request(c.encode(c.SetNodeState(node.member.id, c.NodeState.REMOVED))), print)
            assert "was removed" in await node.outcome
        assert "let it join again" in await refusal(own)
        async with running([*own, f"--data-dir={tmp_path / 'blank'}"]) as new:
            assert new.member.id != node.member.id


async def test_only_a_known_node_may_speak_for_a_client(tmp_path):
    async with running(flags(tmp_path, "m")) as member:
        config, joined = await prepare(flags(tmp_path, "d", f"--join={member.url}"))
        for node, disk, reason in ((5, 5, "does not serve"), (joined.node.id, 5, "is registered for it")):
            hello = wire.ClientHello(wire.MAGIC, 2, 2, joined.cluster, node, disk, "raft", wire.FOR_CLIENT, "", 99)
            with pytest.raises(ConnectionRefusedError, match=reason):
                url = member.config.listen_peer_urls[0]
                await call_node(0, url, "", hello, Credentials(config.peer_tls))


@pytest.mark.medium
async def test_a_member_refuses_a_revoked_key_behind_a_data_node_that_lags(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init(address())
    login, owner = "/etcdserverpb.Auth/Authenticate", Issuer.read(tmp_path / "cluster/admin", 1).owner("root")
    async with running([without_backups("cluster/n1")]) as member:
        access = member.member.access
        await until(lambda: access.enabled)
        await asyncio.to_thread(init, f"--add-data-node {address()}")
        async with (
            running(["--config-file=cluster/d1/ostraka.yaml"]) as node,
            AsyncClient(node.url, config=ADMIN, timeout=WHILE_STARTING) as client,
        ):
            monkeypatch.setattr(node.listener, "revocation_of", lambda certificate: "")
            assert (await call(client, login)).token
            # The member has a second login, but has not checked it yet, when the revocation is applied.
            held = []
            with monkeypatch.context() as patch:
                patch.setattr(auth, "ReadIndex", lambda: Wait(held.append, has_timeout=False))
                in_flight = asyncio.create_task(call(client, login))
                await until(lambda: held)
            revocation = access.for_server(c.RoleAdd(f"revoked-keys:{owner}=9000000000"))
            member.group.propose(Request(c.encode(revocation)), lambda reply, error: held[0]())
            with pytest.raises(errors.OutcomeUnknown):
                await in_flight
            for path, fields in ((login, {}), (PUT, {"key": b"k"})):
                with pytest.raises(errors.OstrakaError, match="was revoked"):
                    await call(client, path, **fields)


async def test_a_node_that_could_not_take_part_is_not_added(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(bootstrap, "JOIN_TIMEOUT", 0)
    async with running(flags(tmp_path, "m")) as member, AsyncClient(member.url, timeout=WHILE_STARTING) as client:
        own = flags(tmp_path, "d", f"--join={member.url}")
        assert "no member accepts" in await refusal([*own, "--consensus=multipaxos"])
        with pytest.raises(errors.ConfigurationError, match="--process-peer-port"):
            await prepare([*own, "--processes=2", "--process-peer-port=65536"])
        assert "the same --consensus" in caplog.text
        with pytest.raises(errors.Refused, match="printable"):
            await client.call(joining.JOIN, etcd.JoinRequest(name="a\x1b", disk=1))
        monkeypatch.setattr(Feature.DATA_NODES, "version", c.COMMAND_VERSION + 1)
        monkeypatch.setattr(commands, "VERSION_WAIT_MARGIN", 0)
        assert "start all members with the newest version" in await refusal(own)
        assert len(member.group.query(c.ListNodes())) == 1


@pytest.mark.medium
@pytest.mark.parametrize(
    "wrong",
    [
        "--listen-metrics-urls={taken}",
        "--listen-client-http-urls={taken}",
        "--listen-keyspace-urls=orders={taken}",
        "--listen-client-urls=http://127.0.0.1:{free} --processes=2 --process-peer-port={free}",
        "--listen-client-urls=https://127.0.0.1:{free} --cert-file={file} --key-file={file}",
    ],
)
async def test_a_node_that_could_not_start_is_not_added(tmp_path, wrong):
    (tmp_path / "empty").touch()
    async with running(flags(tmp_path, "m")) as member:
        more = wrong.format(taken=member.url, free=free_ports(1)[0], file=tmp_path / "empty").split()
        assert await refusal(flags(tmp_path, "d", f"--join={member.url}", *more))
        assert len(member.group.query(c.ListNodes())) == 1


async def test_a_member_does_not_get_the_peer_url_of_a_data_node(tmp_path):
    """The data node would be refused at its next start with another zone or version."""
    async with running(flags(tmp_path, "m")) as member, AsyncClient(member.url, timeout=WHILE_STARTING) as client:
        _, joined = await prepare(flags(tmp_path, "d", f"--join={member.url}"))
        urls = joined.node.peer_urls
        for method, fields in (("MemberAdd", {}), ("MemberUpdate", {"ID": member.member.id})):
            with pytest.raises(errors.Refused, match="Peer URLs already exists"):
                await call(client, f"/etcdserverpb.Cluster/{method}", peerURLs=urls, **fields)
        await call(client, "/ostraka.v1.Nodes/Remove", node="d")
        await call(client, "/etcdserverpb.Cluster/MemberAdd", peerURLs=urls)


@pytest.mark.medium
async def test_joining_needs_root_and_calls_keep_their_user(tmp_path):
    ca = Authority(tmp_path / "ca")
    (cert, key), ann = ca.issue("root", ["127.0.0.1"]), ca.issue("ann")  # A node's own name must give no rights.
    both = f"cert-file={cert}", f"key-file={key}", f"trusted-ca-file={ca.ca_file}", "client-cert-auth"
    tls = [f"--{prefix}{flag}" for prefix in ("", "peer-") for flag in both]

    def connect(server, files, **login):
        return AsyncClient(
            server.url, timeout=TEST_TIMEOUT, ca_cert=ca.ca_file, cert=files[0], cert_key=files[1], **login
        )

    async with running(flags(tmp_path, "m", *tls, scheme="https")) as member, connect(member, ann) as client:
        await call(client, "/etcdserverpb.Auth/UserAdd", name="root", password="a:b")
        await call(client, "/etcdserverpb.Auth/UserAdd", name="ann", password="c")
        await call(client, "/etcdserverpb.Auth/UserGrantRole", user="root", role="root")
        await call(client, "/etcdserverpb.Auth/AuthEnable")
        own = flags(tmp_path, "d", *tls, f"--join={member.url}", f"--join-cacert={ca.ca_file}", scheme="https")
        own += [f"--join-cert={ann[0]}", f"--join-key={ann[1]}"]
        assert "--join-user" in await refusal(own)
        async with running([*own, "--join-user=root:a:b"]) as node:
            async with connect(node, ann) as denied:
                with pytest.raises(errors.PermissionDenied):
                    await denied.put("k", "v")
            async with connect(node, (cert, key)) as one, connect(node, ann, user="root", password="a:b") as other:
                await one.put("k", "v")
                assert (await other.get("k")).value == b"v"


def test_a_data_node_needs_only_the_url_of_the_cluster():
    config, _ = configure(["--join=http://127.0.0.1:2379"], {})
    assert config.listen_peer_urls == config.initial_advertise_peer_urls == ("http://127.0.0.1:2380",)
    assert config.name == "127.0.0.1:2380"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--join=127.0.0.1:2379", "give http://host:port"),
        ("--join=http://127.0.0.1:1 --consensus=pbft", "a PBFT cluster has no data nodes"),
        ("--join=http://127.0.0.1:1 --initial-cluster-state=existing", "is for members"),
        ("--zone=a\x1b", "printable"),
        ("--processes=65", "at most 64"),
    ],
)
def test_wrong_flags_are_refused(arguments, reason):
    with pytest.raises(errors.ConfigurationError, match=reason):
        configure(arguments.split(), {})
