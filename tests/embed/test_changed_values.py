"""A changed setting is new code, however a method spells its use. The members' own values are not."""

import asyncio
import decimal
import re
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica import objects, outcome_record
from ostraka.errors import ConfigurationError
from ostraka.model.ids import MILLISECOND
from tests.embed.banks import source
from tests.embed.simulated_service import Service

pytestmark = pytest.mark.medium


HEAD = """
import argparse, collections, configparser, dataclasses, datetime, functools
import ipaddress, os, pathlib, socket, string, time, uuid
LIMIT, NAME = int(os.environ["LIMIT"]), os.environ["NAME"]
"""


def limited(use="min(amount, LIMIT)", definition=""):
    return f"{HEAD}{definition}{source()}".replace("credit = net(amount)", f"NAME.upper(); credit = {use}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("definition", "use"),
    [
        ("", "amount - LIMIT"),
        ("", "0 if amount > LIMIT else amount"),
        ("", "min(amount, LIMIT)"),
        ("", "int(os.getenv('LIMIT'))"),
        ("MODE = str(LIMIT)", "len(MODE)"),
        ("ALLOWED = set(range(LIMIT))", "amount in ALLOWED"),
        ("def cap(most=LIMIT): return most", "cap()"),
        ("cap = functools.partial(min, LIMIT)", "cap(amount)"),
        ("cap = min if LIMIT == 1 else max", "cap(amount, 0)"),
        ("class Rules:\n  MOST = LIMIT\n  def now(): return time.time()", "Rules.MOST"),
        ("CONFIG = dict(name=NAME, rules=dict(owner=NAME, most=LIMIT))", "CONFIG['rules'].get('most')"),
        ("CONFIG = argparse.Namespace(host=socket.gethostname(), name=NAME, most=LIMIT)", "(c := CONFIG) and c.most"),
        ("CONFIG = collections.namedtuple('Config', 'name most')(NAME, LIMIT)", "CONFIG.most"),
        ("CONFIG = dataclasses.make_dataclass('C', ['name', 'most'], slots=True)(NAME, LIMIT)", "[CONFIG][0].most"),
        ("KEY = 'LIMIT'", "os.getenv(KEY)"),
        ("CONFIG = dict(most=LIMIT, process=os.getpid())", "CONFIG['most']"),
        ("def load(): return time.time() and float(os.getenv('LIMIT'))\nMOST = load()", "MOST"),
        ("CONFIG = collections.ChainMap(os.environ, {})", "CONFIG['LIMIT']"),
        ("NETS = [ipaddress.ip_network(LIMIT)]", "NETS"),
        ("ROOT = pathlib.Path(str(LIMIT))", "ROOT / name"),
        ("TEXT = string.Template(str(LIMIT))", "TEXT.substitute()"),
        ("CONFIG = argparse.Namespace(fee=LIMIT * 100, process=os.getpid())", "amount - CONFIG.fee"),
        ("MODE = __file__ and f'mode {LIMIT}'", "MODE"),
        ("ALLOWED = sorted(set(os.environ['LIMIT']))", "ALLOWED"),
        ("ini = configparser.ConfigParser(); ini['a'] = dict(most=LIMIT, name=NAME)", "ini.getint('a', 'most')"),
    ],
)
def test_a_setting_has_a_value_that_members_can_agree_on(definition, use, program):
    def values(limit, name):
        return Definition(program(limited(use, definition), LIMIT=limit, NAME=name)).values.items()

    assert (values(1, "a") & values(1, "b")) - values(2, "a")


def test_values_that_are_only_logged_or_read_do_not_count(program):
    text = HEAD + source().replace("return credit", "return print(NAME) or credit")
    text += "    @ostraka.read\n    def site(self): return NAME, os.getenv('NAME')"
    assert Definition(program(text, LIMIT=1, NAME="a")).values == Definition(program(text, NAME="b")).values


@pytest.mark.parametrize(("engine", "names"), [("raft", "abc"), ("pbft", "abcd")])
def test_a_rolling_restart_raises_a_limit_at_one_moment(engine, names, program, quick_deploys):
    def member(limit, name):
        own = Definition(program(limited(), LIMIT=limit, NAME=name))
        assert own.values
        return own

    service = Service(nodes=len(names), engine=engine, edits=[member(20, name) for name in names])
    service.wait_until_all_execute()
    service.workload.run(100 * MILLISECOND)
    for node, name in zip(service.nodes, names, strict=True):
        service.deploy(member(50, name), node)
        service.wait_for_calls()
        assert {service.credit(each) for each in service.nodes} == {20 if node == 1 else 50}
    service.wait_until_all_execute()
    service.check()


def test_after_a_crash_only_a_setting_in_reach_prevents_the_start(started, program):
    text = limited("min(amount, LIMIT, STARTED)", "STARTED = time.time()").replace("return credit", "return 0")
    text = text.replace("= {}", "= {'ann': int(os.environ['FIRST'])}").replace("return 1", "return os.getenv('GIFT')")

    async def run():
        for first, gift, total in ((1, 1, 21), (1, 1, 41), (5, 1, 61), (5, 2, 81)):
            async with started(program(text, LIMIT=20, NAME="a", FIRST=first, GIFT=gift), crashes=True) as it:
                await it.pay("ann", 100)
                assert await it.all() == {"ann": total}
        with pytest.raises(ConfigurationError, match="value of Bank:LIMIT"):
            await started(program(text, LIMIT=50)).__aenter__()
        for limit in (20, 50):
            async with started(program(text, LIMIT=limit)) as it:
                assert await it.all() == {"ann": 81}

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "result", "has_checksums", "expected"),
    [
        ("min(amount, 20, LIMIT)", "credit", True, "silent"),
        ("20", "LIMIT", True, "another outcome"),
        ("min(amount, LIMIT)", "0", True, "refused"),
        ("min(amount, 20, LIMIT)", "credit", False, "no checksum covers"),
        ("int(os.getenv('LIMIT'))", "credit", False, "refused"),
        ("amount - LIMIT", "0", False, "refused"),
    ],
)
def test_after_a_crash_the_outcome_decides(use, result, has_checksums, expected, started, program, monkeypatch, caplog):
    text = limited(use).replace("return credit", f"return {result}")
    if not has_checksums:
        monkeypatch.setattr(objects, "MAX_CHECKSUM_BYTES", -1)

    async def run():
        async with started(program(text, LIMIT=20, NAME="pod 1"), crashes=True) as it:
            await it.pay("ann", 100)
        with pytest.raises(ConfigurationError, match="LIMIT") if expected == "refused" else nullcontext() as refusal:
            async with started(program(text, LIMIT=50, NAME="pod 2")) as it:
                assert await it.all() == {"ann": 20}
            assert "repeated" not in caplog.text if expected == "silent" else expected in caplog.text
        if refusal:
            async with started(program(text), replay=re.findall(r'replay="(\w+)"', str(refusal.value))[0]) as it:
                assert await it.all() == {"ann": 50}

    asyncio.run(run())


def test_a_crash_that_loses_a_checkpoint_does_not_look_like_other_results(started, program, caplog):
    async def run():
        async with started(program(limited(), LIMIT=20, NAME="pod 1"), crashes=True) as it:
            for name in ("x" * objects.CHECKPOINT_BYTES, "ann"):
                await it.pay(name, 100)
        async with started(program(limited() + "    def new(self): ...", NAME="pod 2")) as it:
            assert (await it.all())["ann"] == 20

    asyncio.run(run())
    assert "repeated" not in caplog.text


def test_another_state_without_a_known_change_is_reported(started, program, monkeypatch, caplog):
    text = limited("float(decimal.Decimal(1) / 3)", "import decimal").replace("return credit", "return 0")

    async def run():
        async with started(program(text, LIMIT=1, NAME="a"), crashes=True) as it:
            await it.pay("ann", 1)

    for precision in (2, 2, 4):
        monkeypatch.setattr(decimal.getcontext(), "prec", precision)
        asyncio.run(run())
        assert ("another outcome" in caplog.text) == (precision == 4)


def test_a_cluster_repeats_no_unverified_call_with_another_agreed_value(program, quick_deploys):
    def member(limit):
        own = Definition(program(limited(), LIMIT=limit, NAME="a"))
        assert own.values
        return own

    service = Service(edits=3 * [member(20)])
    service.deploy(member(50), *service.nodes, crashes=True)
    assert any("value of Bank:LIMIT" in str(service.call(1, "all")) for _ in range(5))


def test_checksums_take_a_bounded_share_of_the_time(tmp_path, monkeypatch):
    costs = []
    clock = SimpleNamespace(monotonic=lambda: 100 + call / 100, thread_time=lambda: sum(costs))
    monkeypatch.setattr(outcome_record, "time", clock)
    own = outcome_record.OutcomeRecord(tmp_path / "calls", [], "", "")
    for call in range(1000):
        own.note_state(call.to_bytes(8), lambda: costs.append(0.01))
    assert sum(costs) == pytest.approx(outcome_record.CHECKSUM_BURST + 10 * outcome_record.CHECKSUM_SHARE, abs=0.02)


def test_an_object_that_can_not_be_stored_starts_on_another_pod_after_a_crash(started, program):
    text = limited().replace("return credit", "self.lock = object(); return credit")

    async def run():
        for pod in (1, 2, 3):
            async with started(program(text, LIMIT=20, NAME=pod), crashes=True) as it:
                await it.pay("ann", 100)
                assert await it.all() == {"ann": 20 * pod}

    asyncio.run(run())
