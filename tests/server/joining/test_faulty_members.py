"""PBFT on real disks and sockets: members that pose as others, are convicted, or lose their data."""

from __future__ import annotations

import shutil

import msgspec
import pytest

from ostraka.database import commands as c
from ostraka.model.effects import Evidence
from ostraka.model.requests import Request
from ostraka.simulation.cluster.keys import sign_as
from ostraka.transport.keys import add_key
from ostraka.transport.peers import tcp, wire
from ostraka.transport.peers.key_proof import KeyProof
from ostraka.transport.peers.network import Channel
from tests.server.machines import Machines, ostraka, until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def early_calls(monkeypatch):
    monkeypatch.setattr(tcp, "CONNECT_BACK_DELAY", 0.05)


async def upgraded(machines):
    members = await machines.found(4)
    await until(lambda: all(each.server.group.query(c.ReadStatus()).cluster_version for each in members))
    return members


class Keys:
    def __init__(self, node):
        self.node = node

    def sign(self, statement):
        return sign_as(self.node, statement)

    def has_signed(self, peer, statement, signature):
        return signature == sign_as(peer, statement)

    def are_required(self):
        return True


def test_a_signed_hello_serves_only_its_own_connection_and_direction():
    def side(node, called=0):
        return KeyProof(Keys(node), node, called)

    def hello(node):
        return wire.PeerHello(wire.MAGIC, 1, 2, 7, node, 7, "pbft", 0)

    def proves(receiver, signed):
        receiver.note(signed)
        return receiver.is_proven()

    caller, callee, later, oracle = side(1, called=2), side(2), side(2), side(1)
    first = caller.sign(hello(1))
    assert "needs a proof" in side(2).refusal(), "no signature"
    assert proves(callee, first) and not proves(side(3), first)
    assert proves(caller, callee.sign(hello(2))) and proves(callee, confirmation := caller.sign(hello(1)))
    later.note(first)
    oracle.note(later.sign(hello(2)))
    assert not proves(later, confirmation), "a replay"
    assert not proves(later, oracle.sign(hello(1))), "the answer of member 1 to a relayed challenge"


async def test_a_member_cannot_pose_as_another_or_stop_it_with_an_invalid_address(tmp_path, caplog):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        victim, faulty, *others = sorted(await upgraded(machines), key=lambda each: -each.id)
        faulty.server.group.propose(Request(c.encode(c.UpdateMember(faulty.id, ("[",)))), lambda reply, error: None)
        await until(lambda: victim.server.group.query(c.FindNode(faulty.id)).peer_urls == ("[",))
        await victim.put()
        await others[0].kill()
        await until(lambda: others[0].id not in victim.server.host.connected)
        network, identity = faulty.server.host.network, others[0].server.host.identity
        for keys, newest, reason in (network.keys, 2, "has not signed"), (None, 1, "no common version"), (None, 2, ""):
            network.hello = msgspec.structs.replace(
                network.hello, member=identity.member, disk=identity.disk, newest=newest
            )
            network.keys = keys
            connection = await network._open_connection(victim.id, Channel.CONSENSUS, victim.peer)
            await until(lambda link=connection: link.closed.done() or identity.member in victim.server.host.connected)
            assert reason in caplog.text and identity.member not in victim.server.host.connected


async def test_a_convicted_member_is_reported_until_one_change_swaps_it_at_its_address(tmp_path):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        lost, observer, *others = await upgraded(machines)
        observer.server.group._convict(Evidence(lost.id, b""))
        finding = f"faulty {lost.id}"
        await until(lambda: finding in observer.server.host.problems and any(observer.directory.glob(f"*-{lost.id:x}")))
        assert "has broken the protocol" in await observer.command("events")
        await observer.kill()
        await observer.start()
        assert finding in observer.server.host.problems

        await lost.kill()
        shutil.rmtree(lost.directory)
        assert "`ostraka member replace`" in await lost.refusal()
        shutil.rmtree(lost.directory, ignore_errors=True)
        keys = tmp_path / "keys"
        (keys / "m0.key").unlink()
        (keys / "cluster.pub").write_text((keys / "cluster.pub").read_text().replace("m0 ", "# "))
        replacement = (
            *("member", "replace", "m0", f"--peer-urls={lost.peer}", f"--key={add_key(keys, 'm0').hex()}"),
            *(f"--endpoints={observer.url},{others[0].url}", f"--timeout={WHILE_STARTING}"),
        )
        await ostraka(*replacement)
        await until(lambda: all(each.server.group.status().configured for each in (observer, *others)))
        await ostraka(*replacement)  # Its goal is reached.
        await others[1].kill()  # Now the quorum needs the new member.
        await until(lambda: not observer.server.group.leader and not others[0].server.group.leader)
        lost.flags.append("--initial-cluster-state=existing")
        await lost.start()
        assert await lost.has()
        await until(lambda: finding not in observer.server.host.problems)


async def test_a_member_with_a_changed_byte_in_its_log_heals(tmp_path, caplog):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        damaged, *_ = await machines.found(4)
        for key in "marked", "later", "last":
            await damaged.put(key)
        await damaged.kill()
        [segment] = [each for each in damaged.directory.glob("wal-*") if b"marked" in each.read_bytes()]
        segment.write_bytes(segment.read_bytes().replace(b"marked", b"narked"))
        await damaged.start()
        await until(lambda: "has recovered its log" in caplog.text)
        assert await damaged.has("marked") and not await damaged.has("narked")
