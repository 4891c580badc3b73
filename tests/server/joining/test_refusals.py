"""One faulty PBFT member ends no other, and a member that was really removed still ends."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.server.joining.bootstrap import REMOVED_FILE
from ostraka.transport.peers import tcp
from tests.server.machines import Machines, kill, ostraka, start, until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def early_calls(monkeypatch):
    monkeypatch.setattr(tcp, "CONNECT_BACK_DELAY", 0.05)


@pytest.mark.parametrize(("claim", "answer"), [("was_removed", True), ("disk_conflict", "a lie")])
async def test_one_member_that_refuses_the_others_for_good_ends_none(tmp_path, caplog, claim, answer):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        faulty, victim, *others = machines.plan(4)
        await faulty.launch()
        network = faulty.server.host.network
        setattr(network, claim, lambda *peer: answer)
        network.keys = None  # It answers calls for any id.
        await victim.launch()
        for name in (faulty.name, *[each.name for each in others]):  # It also speaks under the ids of the others.
            member = faulty.server.config.member_ids()[name]
            network.hello = msgspec.structs.replace(network.hello, member=member)
            url = faulty.server.config.initial_cluster[name][0]
            await until(lambda url=url: f"{url}: the member refuses" in caplog.text or victim.server.outcome.done())
        await start(*others)
        await victim.serving()
        await victim.put()
        assert not list(tmp_path.glob(f"*/{REMOVED_FILE}"))


async def test_wrong_marks_of_an_earlier_release_are_ignored_and_a_true_removal_is_proven(tmp_path):
    async with Machines(tmp_path, "--consensus=pbft") as machines:
        removed, *others = members = await machines.found(5)
        await kill(*members)
        for each in members:
            (each.directory / REMOVED_FILE).write_text(
                f"member {each.id:x} ({each.name}) was removed from the cluster\n"
            )
        await start(*others)
        assert await others[0].has()
        endpoints = ",".join(each.url for each in others)
        await ostraka("member", "remove", removed.name, f"--endpoints={endpoints}", f"--timeout={WHILE_STARTING}")
        assert "it takes no further part" in await removed.refusal()
        assert "never comes back" in await removed.refusal()
