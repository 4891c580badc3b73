"""After a crash, new code repeats the unsaved calls if, and only if, they reach no edit."""

import asyncio

import pytest

from ostraka.database.objects.choice import counted_parts
from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.program import Program
from ostraka.errors import ConfigurationError, NotSupported, TimedOut
from tests.embed import uses
from tests.embed.banks import HIDDEN_FEE, load, source
from tests.embed.simulated_service import Service

SHOP = """
import dataclasses, ostraka
TAX = 5
def rounded(n): return n
def abs(n): return n
@dataclasses.dataclass
class Order:
    price: int
    def fee(self): return 11
class Base:
    def _rate(self): return 21
class Bank(Base):
    def __init__(self): self.orders = {}
    def _rate(self): return 22
    def add(self, name): self.orders[name] = Order(rounded(TAX))
    def pay(self, name): self.paid = abs(self.orders.get(name).fee() * self._rate())
    # END
"""


@pytest.fixture(params=["source", "loaded"])
def changes(request, program):
    """The parts between two texts that a call of `pay` reaches."""

    def changes(*texts):
        start = program if request.param == "source" else load
        old, new = [Program([Definition(start(each))], "", False) for each in texts]
        assert old.fingerprint.name != new.fingerprint.name
        return new.changes_in_reach(dict(counted_parts(old.fingerprint, ())), ["Bank.pay"], with_init=False)

    return changes


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("# END", "def refund(self): self.pay('a')"),
        ("# END", "@ostraka.read\n    def get(self) -> list[Order]: return getattr(self, 'orders')"),
        ("# END", "def note(self): return Note(MOST)\nMOST = 1\n@dataclasses.dataclass\nclass Note: n: int"),
        ("    def fee", "    def total(self): ...\n    def fee"),
        ("TAX = 5", "TAX = 6"),
        ("rounded(TAX)", "0"),
        ("def add(self, name)", "def put(self, name, price=1)"),
        ("= {}", "= {}; self.notes = []"),
    ],
)
def test_an_edit_out_of_reach(old, new, changes):
    assert not changes(SHOP, SHOP.replace(old, new))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("11", "12"),
        ("22", "23"),
        ("def _rate(self): return 22", ""),
        ("def abs(n): return n", ""),
        ("def pay", "def settle"),
        ("price: int", "price: float"),
        ("    def fee", "    def __post_init__(self): self.price = 0\n    def fee"),
        ("# END", "def __setattr__(self, name, value): ..."),
        ("# END", "paid = property(None, print)"),
        ("# END", "state_version = 2"),
        ("# END", "orders: dict[str, Order]"),
    ],
)
def test_an_edit_in_reach(old, new, changes):
    assert changes(SHOP, SHOP.replace(old, new))
    assert changes(SHOP.replace(old, new), SHOP)


@pytest.mark.parametrize(("definition", "use"), uses.USES)
def test_each_use_is_in_reach_and_hides_no_new_method(definition, use, changes):
    text = uses.program(definition, use)
    assert changes(text, text.replace("11", "12"))
    assert not changes(text, text + "    def new(self): ...")


@pytest.mark.parametrize("call", ["getattr(self, name)()", "self.TABLE[name](self)", "self.__init__()", "Bank()"])
def test_a_method_is_reached_without_its_name(call, changes):
    text = "class Bank:\n  def __init__(self): self._a()\n  def _a(self): self.n = 11\n"
    text += f"  {'TABLE = dict(a=_a)' if 'TABLE' in call else ''}\n  def pay(self, name): {call}"
    assert changes(text, text.replace("11", "12"))


@pytest.mark.parametrize("use", ["TEXT.format(self)", "GET(self)", "match self:\n      case Bank(fee=1): ..."])
def test_a_property_is_reached_through_a_text(use, changes):
    text = "import operator\nTEXT, GET = '{0.fee}', operator.attrgetter('fee')\n"
    text += f"class Bank:\n  @property\n  def fee(self): return 11\n  def pay(self):\n    {use}"
    assert changes(text, text.replace("11", "12"))


@pytest.mark.parametrize("use", ["print(file=self)", "[print(file=self) for _ in 'a']", "it = self; print(file=it)"])
def test_a_library_that_gets_the_object_reaches_its_methods(use, changes):
    text = f"class Bank:\n  def write(self, text): self.n = 11\n  def pay(self): {use}\n"
    assert changes(text, text.replace("11", "12"))
    assert not changes(text, text + "  def new(self): ...")


def test_a_new_method_is_reached_if_the_old_code_has_tried_it(changes):
    text = "class Bank:\n  def pay(self):\n    try: self._fee()\n    except AttributeError: pass\n"
    assert changes(text, text + "  def _fee(self): ...")


@pytest.mark.medium
def test_a_member_that_is_alone_starts_after_each_crash_unless_its_calls_reach_the_edit(started, program):
    documented = source().replace("credit = net", "'Pay.'; credit = net")

    async def run():
        for number, text in enumerate((documented, source(), source("new method"), source("removed method"))):
            async with started(program(text), crashes=True) as it:
                await it.pay("ann", 100)
                assert await it.all() == {"ann": 100 * (number + 1)}
            # The first code has no checkpoint, so its calls begin with `__init__`.
            edited, part = (HIDDEN_FEE, "pay") if number else (source().replace("= {}", "= {'bob': 1}"), "__init__")
            with pytest.raises(ConfigurationError, match=f"they reach 'Bank:Bank.{part}'"):
                await started(program(edited)).__aenter__()

    asyncio.run(run())


@pytest.mark.medium
@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_a_quorum_continues_with_a_new_method_after_a_crash_of_all(engine, nodes, quick_deploys):
    service = Service(engine=engine, nodes=nodes)
    assert service.queues[1].application.journal.envelopes
    service.down = {nodes}
    service.deploy("new method", *service.nodes, crashes=True)
    service.check()
    assert service.call(1, "bonus") == 7


@pytest.mark.medium
def test_a_call_that_the_old_code_has_refused_is_not_executed_later():
    service = Service()
    service.roll("new method", 1)
    assert type(service.call(1, "bonus")) is NotSupported
    service.deploy("new method", 2, 3, crashes=True)
    assert all(type(service.call(1, "all")) is TimedOut for _ in range(3))
