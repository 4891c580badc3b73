"""Former names of modules, members and parameters do the same as the present ones."""

import importlib
import subprocess
import sys

import pytest

from ostraka.former_names import MODULES, NAMES, PARAMETERS


@pytest.mark.parametrize("former", MODULES)
def test_a_former_module_is_the_present_one(former):
    assert importlib.import_module(former) is importlib.import_module(MODULES[former])


@pytest.mark.parametrize("name", sorted({*NAMES, *PARAMETERS}))
def test_a_module_has_its_former_names(name):
    module = importlib.import_module(name)
    for path in NAMES.get(name, ()):
        kind, _, member = path.rpartition(".")
        assert hasattr(getattr(module, kind) if kind else module, member)


def test_aliases_load_no_module_that_a_program_does_not_use():
    program = "import ostraka, sys; print(*[name for name in sys.modules if name.startswith('ostraka.')])"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert sorted(loaded.split()) == ["ostraka.aliases", "ostraka.former_names"]


def test_former_parameters_work():
    from ostraka.checkers import history
    from ostraka.consensus.raft import RAFT
    from ostraka.model.engine import Consensus

    assert history.from_json(data=b'{"type": "invoke", "process": 0, "f": "write", "value": 1}')[0].value == 1
    engine = Consensus("own", RAFT.message, RAFT.record, RAFT.restore, refills=True)
    assert engine.can_recover_log and engine.refills


@pytest.mark.medium
def test_a_subclass_may_override_former_methods():
    from ostraka.simulation.misfortunes import Crashes
    from ostraka.simulation.world import World

    class CountedCrashes(Crashes):
        every = Crashes.every // 2

        def strike(self, world):
            world.counts["own strikes"] += 1
            assert self.strikes == self.occurrences > 0 and not world.at_peace
            super().strike(world)

    world = World(1, nodes=3, misfortunes=[CountedCrashes])
    world.run(rough=1_000_000_000)
    assert world.counts["own strikes"] and CountedCrashes.mean_interval < Crashes.mean_interval


def test_the_package_http2_has_the_names_of_its_server():
    from ostraka.transport import http2
    from ostraka.transport.http2 import server

    for name in ("Receiver", "Router", "ServerCall", "ServerConnection"):
        assert getattr(http2, name) is getattr(server, name)


def test_an_unknown_name_is_an_import_error():
    with pytest.raises(ImportError):
        from ostraka.consensus.callers import NoSuchName  # noqa: F401
