"""A member that is alone starts with an edited class. `test_deploys` has clusters."""

import asyncio
import re
import subprocess
import sys
from contextlib import nullcontext

import pytest

from ostraka.database.commands import VERSION_14
from ostraka.embed import Node, blocking
from ostraka.embed.classes.definition import Definition
from ostraka.embed.deploying import deploys
from ostraka.embed.replica import objects
from ostraka.embed.replica.envelopes import Envelope, adapted_calls
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.server.assembly import platform
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from tests.embed.banks import EDITS, NOTES, UNSTORABLE, bank, load, source

pytestmark = pytest.mark.medium


@pytest.fixture
def options(case, tmp_path_factory, monkeypatch):
    """The arguments of `Node` for a kind of cluster."""
    if "held" in case:
        monkeypatch.setattr(platform, "COMMAND_VERSION", VERSION_14)
        monkeypatch.setattr(Node, "_take_objects", lambda *_: asyncio.sleep(0))
    if "pbft" not in case:
        return {}
    make_keys(folder := tmp_path_factory.mktemp("keys"), "a")
    return {"name": "a", "consensus": "pbft", "node_key": folder / "a.key", "cluster_keys": folder / CLUSTER_KEYS_FILE}


@pytest.mark.slow
@pytest.mark.parametrize("case", ["raft", "held", "pbft"])
def test_calls_keep_their_effect_through_each_edit_and_its_rollback(started, options):
    async def run():
        total = 0
        for edit in ["", *EDITS, "attribute", ""]:
            async with started(bank(edit), **options) as it:
                assert (await it.all()).get("ann", 0) == total
                total += await it.pay("ann", 10 if edit == "limit" else 100)
                total += 0 if edit == "removed method" else await it.gift("ann")
        assert total == 1014

    asyncio.run(run())


@pytest.mark.parametrize("way_out", ["old code", "replay"])
def test_after_a_crash_other_code_is_refused_with_the_way_out(started, way_out):
    async def run():
        async with started(bank(), crashes=True) as it:
            await it.pay("ann", 100)
        with pytest.raises(ConfigurationError, match="only the earlier code") as refusal:
            await started(bank("constant"), replay="another").__aenter__()
        [code] = re.findall(r'replay="(\w+)"', str(refusal.value))
        async with started(bank()) if way_out == "old code" else started(bank("parameter"), replay=code):
            pass
        async with started(bank("constant")) as it:
            assert await it.all() == {"ann": 100}

    asyncio.run(run())


def test_a_replay_never_drops_a_call(started):
    async def run():
        async with started(bank(), crashes=True, code="v1") as it:
            await it.gift("ann")
        with pytest.raises(NewerFormat, match=r"Bank\.gift"):
            await started(bank("removed method"), replay="v1").__aenter__()

    asyncio.run(run())


def test_code_that_can_not_load_the_state_leaves_it_to_the_earlier_code(started):
    class Converted(bank()):
        state_version = 2
        upgrade_state = staticmethod(lambda state, version: {"credits": {"bob": state["credits"]["ann"]}})

    class Broken(Converted):
        upgrade_state = staticmethod(lambda state, version: state["debits"])

    async def run():
        async with started(bank()) as it:
            await it.pay("ann", 100)
        for unable, error in ((Broken, ConfigurationError), (bank(), NewerFormat)):
            with pytest.raises(error, match="can't load"):
                await started(unable).__aenter__()
            async with started(Converted) as it:
                assert await it.all() == {"bob": 100}
                await it.pay("bob", 0)

    asyncio.run(run())


def test_an_attribute_that_a_method_has_deleted_does_not_return(started):
    methods = "\n    def close(self): del self.credits\n    def is_open(self): return hasattr(self, 'credits')"

    async def run():
        async with started(load(source() + methods)) as it:
            await it.close()
        async with started(load(source("attribute") + methods)) as it:
            assert not await it.is_open()

    asyncio.run(run())


def test_a_new_attribute_with_a_new_class_survives_a_rollback_and_gets_new_fields(started):
    text = source().replace("self.credits = {}", "self.credits, self.notes = {}, []")
    text += "    def note(self): self.notes.append(Note(len(self.notes))); return repr(self.notes)\n"
    text += "from dataclasses import *\n@dataclass\nclass Note:\n    number: int\n"

    async def run():
        async with started(load(text)) as it:
            await it.note()
        async with started(bank()) as it:
            await it.gift("ann")
        async with started(load(text + "    tags: list = field(default_factory=list)")) as it:
            assert await it.note() == "[Note(number=0, tags=[]), Note(number=1, tags=[])]"

    asyncio.run(run())


def test_the_correction_of_a_class_that_can_not_be_stored_must_keep_the_results(started):
    async def run():
        async with started(load(UNSTORABLE)) as it:
            await it.pay("ann", 100)
        with pytest.raises(ConfigurationError, match="other results"):
            await started(bank("constant")).__aenter__()
        async with started(bank()) as it:
            assert await it.all() == {"ann": 100}

    asyncio.run(run())


@pytest.mark.parametrize("kind", ["dict[str, Note]", "dict"])
@pytest.mark.parametrize("slots", [False, True])
def test_a_rollback_keeps_the_values_of_a_new_field(started, kind, slots):
    old = f"""
import dataclasses, decimal
@dataclasses.dataclass(slots={slots})
class Note:
    number: int
class Bank:
    notes: {kind}
    def __init__(self): self.notes = {{}}
    def add(self, name): self.notes[name] = Note(1); return repr(self.notes["a"])
"""
    new = old.replace(": int", ": int; fee: decimal.Decimal | None = None").replace("(1)", "(1, decimal.Decimal(2))")

    async def run():
        async with started(load(new)) as it:
            first = await it.add("a")
        with pytest.raises(ConfigurationError, match="fee") if slots else nullcontext():
            async with started(load(old)) as it:
                assert await it.add("b") == "Note(number=1)"
        async with started(load(new)) as it:
            assert await it.add("c") == first

    asyncio.run(run())


def test_old_code_keeps_a_new_field_of_an_argument():
    old = "import dataclasses\n@dataclasses.dataclass\nclass Note: number: int\n"
    old += "class Bank:\n    def add(self, note: Note): self.note = note"
    new = old.replace(": int", ": int; currency: str = 'EUR'")
    add = Definition(load(new)).methods["add"]
    call = add.encode_call((add.types[0](1, "USD"),), {})
    active = Definition(load(old))
    [adapted] = adapted_calls(Envelope(b"\x91" + call, {add.key: add.parameters}), {add.key: active.methods["add"]})
    (value := active.cls()).add(*adapted.arguments)
    saved = active.snapshot(value)
    assert vars(Definition(load(new)).restore(saved, foreign=()).note) == {"number": 1, "currency": "USD"}


@pytest.mark.parametrize("result", ["credit", "hash(SEEN[0])"])
def test_an_unchanged_program_with_a_changing_global_starts_after_a_crash(started, tmp_path_factory, result, caplog):
    text = source().replace("return credit", f"SEEN.append(name); return {result}")
    text += "import os; SEEN = [os.urandom(8)]"

    async def run():
        for total in (100, 200):
            async with started(load(text, tmp_path_factory.mktemp("code") / "bank.py"), crashes=True) as it:
                await it.pay("ann", 100)
                assert await it.all() == {"ann": total}

    asyncio.run(run())
    assert ("another outcome" in caplog.text) == (result != "credit")


@pytest.mark.slow
@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("case", ["pbft", "held", "setting"])
def test_a_start_never_gives_repeated_calls_another_outcome(
    started, case, options, crashes, tmp_path_factory, monkeypatch
):
    folder = tmp_path_factory.mktemp("code")

    def version(fee, edit=""):
        monkeypatch.setenv("FEE", str(fee))
        # During an upgrade, only this form tells a setting from a global that changes with each start.
        text = source(edit) if crashes else source(edit).replace("- FEE", "- int(FEE)")
        text += f"FEE = {fee}" if case == "pbft" else "import os; FEE = int(os.environ['FEE'])"
        return load(text if crashes else text.replace("return credit", "return 0"), folder / "bank.py")

    async def run():
        async with started(version(0), crashes, **options) as it:
            await it.pay("ann", 100)
            await it.pay("ann", 100)
        with pytest.raises(OstrakaError, match=r"must repeat answered|only the earlier") if crashes else nullcontext():
            async with started(version(1), **options) as it:
                assert await it.all() == {"ann": 200}
        for edit in ("", "attribute" if case == "setting" else "new method"):
            async with started(version(0, edit), **options) as it:
                assert await it.all() == {"ann": 200}

    asyncio.run(run())


@pytest.mark.parametrize("case", ["raft", "held", "pbft"])
def test_after_a_crash_the_journal_begins_with_its_first_initial_state(started, options, monkeypatch):
    cls = load(source().replace("= {}", "= {'ann': int(os.getenv('GIFT'))}") + "import os")

    async def run():
        for gift, replay, total in (("10", "", 11), ("20", "", 12), ("30", "", 13), ("40", "v1", 44)):
            monkeypatch.setenv("GIFT", gift)
            async with started(cls, crashes=True, code="v1", replay=replay, **options) as it:
                await it.gift("ann")
                assert await it.all() == {"ann": total}

    asyncio.run(run())


def test_the_correction_of_a_class_that_can_not_be_stored_must_keep_the_effects(started):
    async def run():
        async with started(load(source().replace("return credit", "self.lock = object(); return 0"))) as it:
            await it.pay("ann", 100)
        with pytest.raises(ConfigurationError, match=r"another effect on Bank\.credits"):
            await started(load(source("constant").replace("return credit", "return 0"))).__aenter__()

    asyncio.run(run())


def test_a_class_that_can_not_be_stored_takes_an_edit_that_keeps_its_effects(started):
    async def run():
        for number, text in enumerate((UNSTORABLE, UNSTORABLE + "    def new(self): ...", UNSTORABLE, source())):
            async with started(load(text)) as it:
                await it.pay("ann", 100)
                assert await it.all() == {"ann": 100 * (number + 1)}

    asyncio.run(run())


def test_a_renamed_class_is_refused_and_a_removed_one_is_kept(tmp_path):
    def gift(class_name, edit="", name=""):
        it = blocking.replicate(type(class_name, (bank(edit),), {}), name=name)
        with blocking.Node(it, data_dir=tmp_path, timeout=60):
            it.pay("ann", 1)
            return it.all()["ann"]

    assert gift("Bank") == 1
    for edit in ("", "new method", "removed method"):
        with pytest.raises(ConfigurationError, match='name="Bank"'):
            gift("Other", edit)
    assert gift("Other", name="Bank") == 2
    assert gift("Other", name="Other") == 1
    assert gift("Bank") == 3


@pytest.mark.parametrize("case", ["raft", "pbft"])
def test_an_object_is_removed_in_one_deploy_and_another_is_added_in_the_next(tmp_path, options):
    def pay(*class_names):
        banks = [blocking.replicate(type(name, (bank(),), {})) for name in class_names]
        with blocking.Node(*banks, data_dir=tmp_path, timeout=60, **options):
            banks[-1].pay("ann", 1)
            return banks[-1].all()["ann"]

    assert [pay("Kept", "Old"), pay("Kept"), pay("Kept", "New"), pay("Kept", "New", "Old")] == [1, 1, 1, 2]


def test_an_attribute_that_is_replaced_in_two_deploys_keeps_its_value(started):
    both = source().replace("= {}", "= {}; self.other = {}")

    async def run():
        for text, total in ((source(), 1), (both, 2), (source().replace("credits", "other"), 1), (both, 3)):
            async with started(load(text)) as it:
                await it.gift("ann")
                assert await it.all() == {"ann": total}

    asyncio.run(run())


def test_an_attribute_that_no_call_has_changed_can_be_replaced(started):
    async def run():
        for total, name in enumerate(("limit", "ceiling"), 1):
            async with started(load(source().replace("= {}", f"= {{}}; self.{name} = 9"))) as it:
                await it.gift("ann")
                assert await it.all() == {"ann": total}

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("case", ["held", "held pbft", "pbft"])
@pytest.mark.parametrize("padding", [0, objects.CHECKPOINT_BYTES])
def test_a_field_is_never_lost_silently(started, case, options, padding):
    old = NOTES.format(kind="list[Note]") + "    def put(self, note: Note, padding: bytes): self.notes.append(note)\n"
    new = old.replace("int = 0", "int = 0; fee: int = 0") + "    def fee(self): return self.notes[0].fee"

    async def run():
        async with started(load(new), **options) as it:
            await it.put(sys.modules["edited_bank"].Note(1, 7), bytes(padding))
            await it.add(2)
        with pytest.raises(ConfigurationError, match="tip in place of the stored fee"):
            await started(load(new.replace("fee", "tip")), **options).__aenter__()
        with (
            pytest.raises(ConfigurationError, match="lose the values of fee") if case == "held pbft" else nullcontext()
        ):
            async with started(load(old), **options) as it:
                await it.add(3, bytes(3 * objects.CHECKPOINT_BYTES))
        async with started(load(new), **options) as it:
            assert await it.fee() == 7
        converted = old + "    state_version = 2; upgrade_state = staticmethod(lambda state, version: state)"
        async with started(load(converted), **options) as it:
            assert await it.add(4) == 1

    asyncio.run(run())


@pytest.mark.parametrize("case", ["raft", "held"])
@pytest.mark.parametrize(("kind", "name"), [("list[Note]", "number"), ("list", "number"), ("list", "notes")])
def test_a_renamed_field_or_attribute_never_reads_its_default(started, case, options, kind, name):
    old = NOTES.format(kind=kind)

    async def run():
        async with started(load(old)) as it:
            await it.add(7, bytes(objects.CHECKPOINT_BYTES))
        with pytest.raises(ConfigurationError, match=f"other in place of the stored {name}"):
            await started(load(old.replace(name, "other"))).__aenter__()
        async with started(load(old)) as it:
            assert await it.add(1) == 7

    asyncio.run(run())


@pytest.mark.parametrize("case", ["held pbft"])
def test_a_renamed_field_is_also_refused_after_a_crash(started, options):
    old = NOTES.format(kind="list[Note]")

    async def run():
        for crashes in (False, True):
            async with started(load(old), crashes, **options) as it:
                await it.add(7, bytes(objects.CHECKPOINT_BYTES))
        with pytest.raises(ConfigurationError, match="other in place of the stored number"):
            await started(load(old.replace("number", "other")), **options).__aenter__()

    asyncio.run(run())


@pytest.mark.parametrize("case", ["held", "held pbft"])
def test_a_field_that_was_replaced_under_an_earlier_release_does_not_prevent_the_upgrade(
    started, options, tmp_path, monkeypatch, caplog
):
    old = NOTES.format(kind="list[Note]").replace("number: int = 0", "number: int = 0; colour: str = ''")

    async def run():
        with monkeypatch.context() as earlier:  # As in 0.5.0, whose checkpoint may be older than many edits.
            earlier.setattr(deploys.Deploys, "save_at_stop", lambda _: None)
            async with started(load(old), **options) as it:
                await it.add(7, bytes(objects.CHECKPOINT_BYTES))
        (tmp_path / "calls").unlink()
        for edit in ("", "", "    def unrelated(self): ..."):
            async with started(load(old.replace("colour", "owner") + edit), **options) as it:
                assert await it.add(1) == 7
        assert "owner in place of the stored colour" in caplog.text

    asyncio.run(run())


@pytest.mark.parametrize("case", ["held"])
@pytest.mark.parametrize("later", ["1", "2"])
def test_other_results_than_under_an_earlier_release_are_reported(
    started, options, later, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(deploys.Deploys, "save_at_stop", lambda _: None)  # As in 0.5.0.
    unchanged = load(source().replace("return credit", "import os; return int(os.getenv('DAY'))"))

    async def run():
        monkeypatch.setenv("DAY", "1")
        async with started(unchanged) as it:
            await it.pay("ann", 100)
        (tmp_path / "calls").unlink()
        monkeypatch.setenv("DAY", later)
        async with started(unchanged) as it:
            assert await it.all() == {"ann": 100}
        assert ("that is harmless if" in caplog.text) == (later != "1")

    asyncio.run(run())


def test_the_end_of_python_is_a_clean_stop(started, tmp_path):
    """Python's thread pools end first, while the member may still flush its table."""
    program = f"""{source()}
import atexit, threading
bank = ostraka.blocking.replicate(Bank)
node = ostraka.blocking.Node(bank, data_dir={str(tmp_path)!r}, timeout=60)
node.start()

@atexit.register
def last():
    server, flushed = node._wrapped._server, threading.Event()
    server.loop.call_soon_threadsafe(server.host.flusher.flush, flushed.set)
    assert flushed.wait(60)
    bank.pay("ann", 100)
"""
    assert "Traceback" not in subprocess.check_output(
        [sys.executable, "-c", program], stderr=subprocess.STDOUT, text=True
    )

    async def run():
        async with started(bank("constant")) as it:
            assert await it.all() == {"ann": 100}

    asyncio.run(run())


def test_a_member_that_can_not_decode_its_own_journal_does_not_wait_for_itself(started):
    async def run():
        async with started(bank(), crashes=True, code="v1") as it:
            await it.gift("ann")
        with pytest.raises(NewerFormat, match=r"Bank\.gift"):
            await started(bank("removed method"), code="v1").__aenter__()
        async with started(bank(), code="v1") as it:
            assert await it.all() == {"ann": 1}

    asyncio.run(run())
