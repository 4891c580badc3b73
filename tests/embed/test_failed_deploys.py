"""Code that can't load the objects stops its rollout at the first member. A moved class is no such code."""

import asyncio
import sys
from contextlib import AsyncExitStack
from types import ModuleType

import pytest

from ostraka.embed import Node, replicate
from ostraka.embed.classes.definition import Definition
from ostraka.errors import ConfigurationError
from ostraka.model.ids import MILLISECOND, SECOND
from tests.embed.addresses import free_addresses
from tests.embed.banks import load, source
from tests.embed.quick_settings import QUICK
from tests.embed.simulated_service import Service

pytestmark = pytest.mark.medium


RENAMED = source().replace("credits", "balances")
CONVERTED = f"""{RENAMED}
    state_version = 2
    upgrade_state = staticmethod(lambda state, version: dict(balances=state["credits"]))
"""
MODELS = """
import dataclasses, enum, typing
class Kind(enum.Enum): CARD = 1
class Seat(typing.NamedTuple): row: int
@dataclasses.dataclass
class Order: kind: Kind; seat: Seat
"""
SHOP = """
from {} import *
class Bank:
    def __init__(self): self.orders = []
    def add(self):
        self.orders.append(Order(Kind.CARD, Seat(1)))
        return self.orders.count(self.orders[-1])
"""


@pytest.mark.parametrize(("engine", "nodes", "crashes"), [("raft", 3, False), ("raft", 3, True), ("pbft", 4, False)])
def test_the_first_member_finds_a_renamed_attribute_under_load(engine, nodes, crashes, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    service = Service(engine=engine, nodes=nodes)
    service.workload.run(100 * MILLISECOND)

    def restart(edit):
        service.deploy(edit, 1, crashes=crashes)
        return service.run_until(
            lambda: 1 in service.queues and service.queues[1].deploys.may_continue_rollout(), 30 * SECOND
        )

    with pytest.raises(ConfigurationError, match="balances in place of the stored credits"):
        restart(Definition(load(RENAMED)))
    service.wait_for_calls()
    assert restart(Definition(load(CONVERTED)))
    service.check()


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_wait_until_ready_raises_for_new_code_but_not_for_a_member_whose_turn_has_not_come(shared, tmp_path):
    peers = [f"{name}={address}" for name, address in zip("abc", free_addresses(3), strict=True)]
    nodes, banks, stack = {}, {}, AsyncExitStack()

    async def restart(name, text):
        if name in nodes:
            await nodes[name].close()
        banks[name] = replicate(load(text))
        options = {"peers": peers, "settings": QUICK, "timeout": 60, "shared": shared}
        nodes[name] = await stack.enter_async_context(Node(banks[name], name=name, data_dir=tmp_path / name, **options))
        return nodes[name]

    async def run():
        async with stack:
            for name in "abc":
                await restart(name, source())
            await banks["c"].pay("ann", 100)
            with pytest.raises(ConfigurationError, match="balances in place of the stored credits"):
                await (await restart("a", RENAMED)).wait_until_ready()
            for name, text in (("a", CONVERTED), ("b", CONVERTED), ("c", source())):
                await (await restart(name, text)).wait_until_ready()
                assert await banks[name].all() == {"ann": 100}

    asyncio.run(run())


@pytest.mark.parametrize(
    "conversion", ["", "    state_version = 2; upgrade_state = staticmethod(lambda state, _: state)"]
)
def test_stored_classes_may_move_to_another_module(conversion, started):
    async def add(name, models, tail):
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(sys.modules, name, module := ModuleType(name))
            exec(models, vars(module))
            shop = SHOP.replace("Order", "Sale") if "Sale" in models else SHOP
            async with started(load(shop.format(name) + tail)) as it:
                return await it.add()

    async def run():
        assert await add("old_models", MODELS, "") == 1
        assert await add("new_models", MODELS, conversion) == 2
        renamed = MODELS.replace("Order", "Sale")
        with pytest.raises(ConfigurationError, match="Order is missing: define or import it"):
            await add("old_models", renamed, conversion)
        assert await add("old_models", renamed + "Order = Sale", conversion) == 3

    asyncio.run(run())
