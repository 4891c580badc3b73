"""An unchanged program keeps the fingerprint that release 0.6.0 has given it."""

import asyncio
import json
import os
import subprocess
import sys

import pytest
from msgspec import Raw
from msgspec.structs import replace

from ostraka.database.commands import COMMAND_VERSION, VERSION_15, AnnounceCode, Fingerprint, decode_command, encode
from ostraka.database.digest import TrackedTable
from ostraka.database.objects.choice import CodeChoice, CodeVersion
from ostraka.database.objects.code import Codes
from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.program import fingerprint_of
from ostraka.embed.deploying.deploys import Deploys
from ostraka.model.ids import MILLISECOND, SECOND
from tests.database.dict_table import DictTable
from tests.embed import uses
from tests.embed.banks import load, source
from tests.embed.simulated_service import HOSTS, Service
from tests.releases import ROOT, check_out
from tests.stores import needs_rocksdb

BANK = source().replace("FEE = 0", "FEE = int('1')").replace("(amount):", "(amount):\n    'A docstring.'")
RELEASED = """
import json, os, pathlib, sys, ostraka
from ostraka.database.commands import AnnounceCode, encode
from ostraka.embed.definition import Definition
from ostraka.embed.objects import fingerprint_of
from tests.embed.banks import load

for text in json.load(sys.stdin):
    for path in (None, pathlib.Path("bank.py")):
        cls = load(text, path)
        print(encode(AnnounceCode(1, fingerprint_of([Definition(cls)], ""), 1)).hex(), flush=True)
bank = ostraka.blocking.replicate(cls)
with ostraka.blocking.Node(bank, data_dir=sys.argv[1], timeout=60):
    bank.pay("ann", 100)
    os._exit(0)
"""


@pytest.mark.slow
@pytest.mark.real("a process of an earlier release")
@needs_rocksdb
def test_announcements_and_a_crash_of_the_release_are_recognized(started, tmp_path, tmp_path_factory):
    release = check_out("8b6a9973", tmp_path_factory.mktemp("release"), "src")
    texts = [*[uses.program(*each) for each in uses.USES], BANK]
    environment = os.environ | {"PYTHONPATH": f"{release}/src:{ROOT}"}
    command = [sys.executable, "-c", RELEASED, tmp_path]
    rows = iter(
        subprocess.check_output(command, input=json.dumps(texts), env=environment, cwd=release, text=True).split()
    )
    for text in texts:
        for path in (None, release / "bank.py"):
            proposed = fingerprint_of([Definition(load(text, path))], "").swapped()
            Codes(TrackedTable(table := DictTable()), False).announce(AnnounceCode(1, proposed, 1), has_values=False)
            assert bytes.fromhex(next(rows)) in table.rows.values(), text

    async def run():
        for total in (99, 198):
            async with started(load(BANK, release / "bank.py"), crashes=True) as it:
                assert await it.all() == {"ann": total}
                await it.pay("ann", 100)

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"edits": HOSTS}, {"edits": 3 * ["unstorable"]}, {"engine": "pbft", "nodes": 4}])
def test_the_end_of_the_upgrade_changes_to_the_present_fingerprint(options, quick_deploys):
    service = Service(version=VERSION_15, **options)
    service.workload.run(100 * MILLISECOND)
    for node in service.nodes:
        assert not service.queues[node].application.codes.active_parts()
        service.members[node].version = COMMAND_VERSION
        service.crash(node)
        service.wait_for_calls()
    assert service.run_until(lambda: bool(service.queues[1].application.codes.active_parts()), 30 * SECOND)
    service.wait_until_all_execute()
    service.check()
    service.compare_rows()


def test_a_former_fingerprint_never_becomes_active_again(program):
    """Member 1 has been down since the last moment of the upgrade, and the others have two limits."""
    text = "import os; LIMIT = int(os.environ['LIMIT'])" + source().replace("amount - FEE", "min(amount, LIMIT)")
    old, new = [fingerprint_of([Definition(program(text, LIMIT=limit))], "") for limit in (1, 2)]
    assert old.former() == new.former()
    members = enumerate((old.former(), old, new), 1)
    announced = {
        member: AnnounceCode(member, replace(each, agreed=tuple(old.values.items())), 1) for member, each in members
    }
    assert CodeChoice(announced, 3, 0).preferred(CodeVersion(old.name), []) == CodeVersion(old.name)


def test_a_member_that_has_not_seen_the_end_of_the_upgrade_announces_its_values(monkeypatch):
    service = Service()
    monkeypatch.setattr(Deploys, "_fingerprint", lambda deploys: deploys.objects.fingerprint.former())
    codes = service.queues[2].application.codes
    earlier = codes.announcement(1)
    service.crash(1)
    assert service.run_until(lambda: codes.announcement(1).run != earlier.run, 30 * SECOND)
    assert codes.announcement(1).fingerprint == earlier.fingerprint


@pytest.mark.parametrize("extra", [7, {"a": 1}, Raw(b"\x81\xa1\xff\xa0")])
def test_fields_that_the_release_skips_make_no_announcement_invalid(extra):
    decoded = decode_command(encode(AnnounceCode(1, ["name", {}, "", extra], 2)))
    assert decoded == AnnounceCode(1, Fingerprint("name"), 2)
