"""Calls to a PBFT cluster with faulty members: only replies of f + 1 members are accepted."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack

import pytest

from ostraka.api import etcd
from ostraka.api.mapped_ranges import mapped_pairs, mapping_metadata
from ostraka.client import AsyncClient
from ostraka.database.commands import (
    Command,
    Put,
    PutDone,
    Range,
    RangeDone,
    RegisterSession,
    Reply,
    SessionBegun,
)
from ostraka.database.error_messages import POSITION_TAKEN, SESSION_KEY_MISMATCH, TOO_MANY_REQUESTS
from ostraka.errors import NotExecuted, NotSupported
from ostraka.model.requests import KEY_BYTES, Request
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys, read_node_key
from tests.client.scripted import position_of

from .signing_members import MALFORMED, NAMES, SESSION, SigningMember, correct


def lying(command: Command, request: Request) -> Reply:
    match command:
        case RegisterSession():
            return SessionBegun(SESSION + 1)
        case Range():
            return RangeDone(2, (), False, 0)
    return PutDone(9)


def silent(command: Command, request: Request) -> None:
    return None


def malformed(command: Command, request: Request) -> object:
    return MALFORMED


class Cluster:
    """Four members and a client. `replies`: a function for each member."""

    def __init__(self, tmp_path, *replies) -> None:
        make_keys(tmp_path / "keys", NAMES)
        self.public = tmp_path / "keys" / CLUSTER_KEYS_FILE
        keys = [read_node_key(tmp_path / "keys" / f"{name}.key") for name in NAMES]
        self.members = [SigningMember(key, each) for key, each in zip(keys, replies, strict=True)]

    async def __aenter__(self) -> AsyncClient:
        self._stack = AsyncExitStack()
        for member in self.members:
            await self._stack.enter_async_context(member)
        endpoints = [member.endpoint for member in self.members]
        client = AsyncClient(endpoints, timeout=5.0, cluster_keys=self.public)
        return await self._stack.enter_async_context(client)

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()


@pytest.mark.parametrize("other", [lying, silent, malformed])
@pytest.mark.parametrize("place", range(4))
async def test_one_of_four_may_lie_or_say_nothing(tmp_path, other, place):
    replies = [correct] * 4
    replies[place] = other
    cluster = Cluster(tmp_path, *replies)
    if other is malformed:
        cluster.members[place].description = b"\xff\xff"
    async with cluster as client:
        assert (await client.put("k", "v")).revision == 3
        for _ in range(3):
            assert (await client.get("k")).value == b"true"


async def test_a_call_with_trailers_gets_the_agreed_reply_and_no_trailers(tmp_path):
    async with Cluster(tmp_path, lying, correct, correct, correct) as client:
        reply, trailers = await client.call_with_trailers("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k"))
        assert [pair.value for pair in reply.kvs] == [b"true"] and trailers == {}


async def test_a_mapped_range_gets_only_the_agreed_reply(tmp_path):
    async with Cluster(tmp_path, lying, correct, correct, correct) as client:
        metadata = mapping_metadata(b"", b"k")
        reply = await client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k"), metadata=metadata)
        assert [pair.value for pair in reply.kvs] == [b"true"] and not mapped_pairs(reply)


async def test_a_faulty_member_can_not_assign_another_clients_session(tmp_path):
    """Correct members refuse requests in that session, and the client repeats them in a session of its own."""

    def assigning_another(command: Command, request: Request) -> Reply:
        return SessionBegun(SESSION + 1) if isinstance(command, RegisterSession) else correct(command, request)

    def refusing(command: Command, request: Request) -> Reply:
        return SESSION_KEY_MISMATCH if request.client == SESSION + 1 else correct(command, request)

    cluster = Cluster(tmp_path, assigning_another, refusing, refusing, refusing)
    async with cluster as client:
        for _ in range(4):  # A random member registers the session.
            client._calls.session._session = None
            assert (await client.get("k")).value == b"true"


async def test_a_clone_of_the_process_goes_on_in_a_new_session(tmp_path):
    def taking(command: Command, request: Request) -> Reply:
        is_taken = isinstance(command, Put) and request.signature[:KEY_BYTES] == first_key
        return POSITION_TAKEN if is_taken else correct(command, request)

    first_key = b""
    async with Cluster(tmp_path, *[taking] * 4) as client:
        await client.put("k", "v")
        first_key = client._calls.session._session.key.public
        assert (await client.put("k", "v")).revision == 3


async def test_a_reply_from_only_f_members_is_not_accepted(tmp_path):
    """The only member that replies is faulty."""
    cluster = Cluster(tmp_path, lying, silent, silent, silent)
    async with cluster as client:
        with pytest.raises(NotExecuted):
            await client.get("k")


async def test_one_member_with_two_addresses_counts_once(tmp_path):
    """The member replies at two addresses, and signs with the same key."""
    cluster = Cluster(tmp_path, correct, lying, lying, silent)
    cluster.members[2].key = cluster.members[1].key
    async with cluster as client:
        with pytest.raises(NotExecuted, match="no 2 members sent the same reply"):
            await client.get("k")


async def test_replies_signed_with_unknown_keys_are_ignored(tmp_path):
    make_keys(tmp_path / "unknown", ["x"])
    cluster = Cluster(tmp_path, correct, correct, correct, lying)
    unknown = read_node_key(tmp_path / "unknown" / "x.key")
    for member in cluster.members[1:3]:
        member.key = unknown
    cluster.members[1].reply_to = cluster.members[2].reply_to = lying
    async with cluster as client:
        with pytest.raises(NotExecuted, match="no valid signature"):
            await client.get("k")


async def test_each_request_has_a_unique_number_that_is_the_same_at_all_members(tmp_path):
    cluster = Cluster(tmp_path, lying, correct, correct, correct)  # The first member invents a session.
    async with cluster as client:
        await asyncio.gather(*(client.put("k", str(number)) for number in range(20)))
    by_number: dict[int, set[bytes]] = {}
    for member in cluster.members[1:]:
        for request in member.requests:
            if request.client == SESSION:
                by_number.setdefault(request.number, set()).add(request.payload)
    assert sorted(map(position_of, by_number)) == list(range(1, 21))
    assert all(len(payloads) == 1 for payloads in by_number.values())


async def test_methods_about_a_single_member_are_not_supported(tmp_path):
    """Watches are not supported either, if the members have an older version."""
    cluster = Cluster(tmp_path, *[correct] * 4)
    async with cluster as client:
        with pytest.raises(NotSupported):
            await client.members()
        with pytest.raises(NotSupported, match="have begun the watch"):
            async for _ in client.watch("k"):
                pass
        for session in (client, client.session(consistency="session")):
            with pytest.raises(NotSupported, match="2 members must agree on each reply, so all reads are linearizable"):
                await session.get("k", consistency="eventual")


def test_too_few_endpoints_are_refused_at_once(tmp_path):
    make_keys(tmp_path / "keys", NAMES)
    with pytest.raises(ValueError, match="more endpoints than 1"):
        AsyncClient(["127.0.0.1:2379"], cluster_keys=tmp_path / "keys" / CLUSTER_KEYS_FILE)


async def test_a_request_is_repeated_until_overloaded_members_admit_it(tmp_path, monkeypatch):
    execute = SigningMember.execute

    def admit_later(member, call, message):
        if asyncio.get_running_loop().time() < busy_until:
            call.fail(TOO_MANY_REQUESTS.code, TOO_MANY_REQUESTS.message)
        else:
            execute(member, call, message)

    monkeypatch.setattr(SigningMember, "execute", admit_later)
    busy_until = asyncio.get_running_loop().time() + 2
    async with Cluster(tmp_path, *[correct] * 4) as client:
        assert (await client.put("k")).revision == 3


async def test_an_agreed_refusal_for_overload_is_retried_under_a_new_number(tmp_path):
    def busy(command, request):
        return TOO_MANY_REQUESTS if request.number in (1, 2) else correct(command, request)

    async with Cluster(tmp_path, *[busy] * 4) as client:
        assert (await client.put("k")).revision == 3
