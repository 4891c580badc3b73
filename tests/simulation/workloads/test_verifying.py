"""Clients that trust no single member, with the real services in virtual time."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from ostraka import errors
from ostraka.api import etcd
from ostraka.client import Get, Put
from ostraka.client.bft.replies import Replies
from ostraka.client.kv import DELETE, PUT
from ostraka.client.session import REGISTER
from ostraka.consensus.pbft import PBFT
from ostraka.database import sessions
from ostraka.database.access.auth import AuthState
from ostraka.database.cluster.consent import Consent
from ostraka.database.commands import COMMAND_VERSION, ReadStatus
from ostraka.model.engine import Settings
from ostraka.model.requests import unpack
from ostraka.server.services.signed import Signed
from ostraka.server.services.signed_replies import RecentReplies
from ostraka.simulation.cluster.client_process import ClientProcess
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes
from ostraka.simulation.workloads.programs import Programs
from ostraka.simulation.workloads.verifying import verifying_client

pytestmark = pytest.mark.medium


class Ports(Programs):
    def begin(self):
        """Start no programs."""


class Cluster:
    def __init__(self):
        self.world = world = World(1, consensus=PBFT, nodes=4, faults=[], workload=Ports, settings=Settings())
        world.start()
        world.wait_until(self.is_upgraded, "the command version has risen")
        self.group, self.signed = world.members[2].group, []
        self.group.observers.append(self.record)
        self.process = ClientProcess(world, Random(1), world.workload._ports.get)

    def is_upgraded(self):
        groups = [member.group for member in self.world.members.values()]
        return all(group and group.query(ReadStatus()).cluster_version == COMMAND_VERSION for group in groups)

    def record(self, entry, outcome):
        self.signed += [each for batch in entry.batches for each in unpack(batch.requests) if each.signature]

    def stored_bytes(self):
        return sum(len(row) for _, row in self.group.table.scan(sessions.reply_key(1, 0), b"s"))

    def run(self, program):
        async def main():
            async with verifying_client(self.world, None) as client:
                await program(client)

        ended = []
        self.process.start(main(), ended.append)
        self.world.wait_until(lambda: bool(ended), "the program has ended")
        if ended[0] is not None:
            raise ended[0]


@pytest.fixture
def cluster():
    return Cluster()


def test_concurrent_calls_share_one_signed_request_that_is_ordered_once(cluster):
    @cluster.run
    async def program(client):
        async def put(key):
            return [(await client.put(key, "v")).revision for _ in range(3)]

        await client.put("k", "v")
        await asyncio.sleep(1)
        cluster.signed.clear()
        revisions = await asyncio.gather(*[put(str(key)) for key in range(64)])
        await asyncio.sleep(1)
        assert len({each for three in revisions for each in three}) == 3 * 64 and len(cluster.signed) == 3


@pytest.mark.parametrize("forgets", [False, True])
def test_reads_are_not_stored_fail_no_put_and_a_closed_session_keeps_nothing(cluster, monkeypatch, forgets):
    if forgets:
        monkeypatch.setattr(RecentReplies, "get", lambda self, request: None)

    @cluster.run
    async def program(client):
        await client.put("large", bytes(600_000))
        calls = [client.get("large") if number % 9 == 0 else client.put("k", "v") for number in range(36)]
        assert [len(each.value) for each in (await asyncio.gather(*calls))[::9]] == [600_000] * 4
        assert 0 < cluster.stored_bytes() < 2000

    cluster.world.wait_until(lambda: cluster.stored_bytes() == 0, "the session has ended")


def test_errors_are_those_of_other_clients(cluster):
    @cluster.run
    async def program(client):
        many = client.txn().then(*[Put(str(key), "") for key in range(129)]).commit()
        calls = client.put("k", bytes(1_600_000)), client.put("k", bytes(2_200_000)), many, client.put("", "v")
        *refused, done = await asyncio.gather(*calls, client.put("k", "v"), return_exceptions=True)
        assert [*map(type, refused)] == [errors.TooLarge, errors.TooLarge, errors.TooManyOperations, errors.Refused]
        assert done.revision == 2
        cluster.process.cut_off({1, 2, 3})
        calls = client.get("k"), client.txn().then(Get("k")).commit(), client.put("k", "w")
        failed = await asyncio.gather(*calls, return_exceptions=True)
        assert [*map(type, failed)] == [errors.NotExecuted, errors.NotExecuted, errors.OutcomeUnknown]


def test_a_faulty_member_can_not_execute_a_refused_request_later(cluster, monkeypatch):
    seen, reply = [], Signed._reply
    monkeypatch.setattr(Signed, "_reply", lambda *arguments: seen.append(arguments[2]) or reply(*arguments))

    @cluster.run
    async def program(client):
        with pytest.raises(errors.TooManyOperations):
            await client.txn().then(*[Put(str(key), "") for key in range(129)]).commit()
        cluster.world.members[2].post(lambda: [cluster.group.propose(each, lambda *_: None) for each in seen])
        await asyncio.sleep(1)
        assert await client.get("0") is None


@pytest.mark.parametrize("has_earlier_write", [False, True])
@pytest.mark.parametrize("size", [0, 20_000], ids=["in a batch", "alone"])
def test_a_cancelled_write_does_not_replace_a_later_one(cluster, monkeypatch, size, has_earlier_write):
    async def hold(replies, request, *arguments):
        if b"held" not in request.payload:
            return await agreed(replies, request, *arguments)
        held.append(request)
        await asyncio.sleep(60 if b"earlier" in request.payload else 1)
        raise errors.OutcomeUnknown("no reply")

    held, agreed = [], Replies.agreed
    monkeypatch.setattr(Replies, "agreed", hold)

    @cluster.run
    async def program(client):
        await client.put("k", "first")
        earlier = asyncio.create_task(client.delete(prefix="held earlier") if has_earlier_write else client.get("k"))
        await asyncio.sleep(0.1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.put("k", b"held" + bytes(size)), 0.1)
        await client.put("k", "new")
        cluster.world.members[2].post(lambda: cluster.group.propose(held[-1], lambda *_: None))
        await asyncio.sleep(1)
        assert (await client.get("k")).value == b"new"
        earlier.cancel()


@pytest.mark.parametrize("node", [1, 2, 3, 4])
def test_a_cut_off_member_delays_only_one_call(cluster, node):
    @cluster.run
    async def program(client):
        await client.put("k", "v")
        cluster.process.cut_off({node})
        await client.put("k", "v")
        async with asyncio.timeout(1):
            for _ in range(5):
                await client.put("k", "v")


@pytest.mark.slow
def test_permissions_hold_against_a_member_that_forges_and_replays():
    world = World(1, consensus=PBFT, nodes=4, workload="verifying", faults=[Crashes])
    world.run()
    seen = "a verified answer", "a forged or replayed request", "an error of a verifying client: PermissionDenied"
    assert all(world.counts[each] for each in seen)


@pytest.mark.parametrize(
    ("owner", "name", "result", "verdict"),
    [(AuthState, "command_error", None, "without a permission|no user has"), (Consent, "give", True, "consent")],
)
def test_the_judge_finds_a_missing_check(monkeypatch, owner, name, result, verdict):
    monkeypatch.setattr(owner, name, lambda *arguments: result)
    with pytest.raises(SeedFailed, match=verdict):
        World(1, consensus=PBFT, nodes=4, workload="verifying", faults=[]).run()


def test_a_caller_with_its_own_session_numbers_gets_each_write_executed_once(cluster):
    """The gateway passes these numbers on."""

    @cluster.run
    async def program(client):
        session = (await client.call(REGISTER, etcd.RegisterRequest())).client
        numbers = ("ostraka-client", str(session)), ("ostraka-request", "1"), ("ostraka-acked", "0")
        for _ in range(2):
            assert (await client.call(PUT, etcd.PutRequest(key=b"k"), metadata=numbers)).header.revision == 2
        with pytest.raises(errors.Refused, match="its own number"):
            await client.call(DELETE, etcd.DeleteRangeRequest(key=b"k"), metadata=numbers)
