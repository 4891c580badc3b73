"""New calls of a write that uses the clock or random numbers are refused. Logging and timing are no such use."""

import time
from uuid import uuid4

import pytest

import ostraka
from ostraka.embed.classes.definition import Definition
from ostraka.errors import ConfigurationError
from tests.embed.banks import load

SOURCE = """
import contextlib, dataclasses, datetime as dt, functools, heapq, logging, os, random, secrets, time, uuid
from datetime import date
from time import time as seconds
import msgspec, ostraka

log, TIMES, RNG = logging.getLogger(), [], random.Random(1)
utc_now = functools.partial(dt.datetime.now, dt.UTC)

@functools.cache
def helper(): return seconds() or helper()

def log_duration(name, elapsed):
    if elapsed > 1: log.warning("%s is slow: %s", name, elapsed)

def push(items, value): items.append(value)

def timed(method):
    @functools.wraps(method)
    def wrapper(self, *arguments):
        start = time.perf_counter()
        try:
            return method(self, *arguments)
        finally:
            elapsed = time.perf_counter() - start
            if elapsed > 1:
                log.warning("slow: %s", elapsed)
    return wrapper

@contextlib.contextmanager
def measured():
    start = time.monotonic()
    yield
    TIMES.append(time.monotonic() - start)

@dataclasses.dataclass
class Coin:
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
    def touch(self): self.id = uuid.uuid1()
class Note(msgspec.Struct):
    text: str
    day: date = msgspec.field(default_factory=lambda: date.today())
@dataclasses.dataclass
class Ledger:
    def add(self): self.last = time.time()
    def get(self): return time.time()
class Proxy:
    def __getattr__(self, name): raise RuntimeError
    def stamp(self): return time.time_ns()
request = Proxy()

class Base:
    logger = logging.getLogger()
    def __init__(self):
        self.items, self.ledger = dict(), Ledger()
    @property
    def _now(self): return time.time()
    def _new_id(self): return uuid.uuid4()
    def _keep(self, value=None): self.items[1] = value or time.time()
    def _log_since(self, start): log.info(self._text(time.time() - start))
    def _record(self, value): log.info(value); self.items[1] = value
    def _pass_on(self, *values): copy = values; self._record(*copy)
    def _log_again(self, elapsed): logging.info(elapsed); self._log_again(elapsed)
    @timed
    def _log_timed(self, elapsed): self.logger.info("%s %s", self.items, elapsed)
    @timed
    def _record_timed(self, value): self.last = value
    @staticmethod
    def _text(elapsed): return str(elapsed)
    @ostraka.read
    def get(self): return time.time()
    def other(self): return 1
    @timed
    def pay(self, coin: Coin):
        {}
class Bank(Base):
    def pay(self, coin: Coin): return super().pay(coin)
"""


def inputs_of(source, path):
    cls = load(source, path)
    return Definition(cls).find_outside_inputs()


@pytest.mark.parametrize(
    ("body", "location", "name"),
    [
        ("return time.time()", "Base.pay", "the clock"),
        ("self.at = dt.datetime.now(dt.UTC)", "Base.pay", "the clock"),
        ("self.at = utc_now()", "Base.pay", "the clock"),
        ("self.at = time.strftime('%F')", "Base.pay", "the clock"),
        ("return [date.today() for _ in 'a']", "Base.pay", "the clock"),
        ("return helper()", "helper", "the clock"),
        ("return request.stamp()", "Proxy.stamp", "the clock"),
        ("return Note('a')", "Note.<lambda>", "the clock"),
        ("return coin, self._now", "Base._now", "the clock"),
        ("self.ledger.add()", "Ledger.add", "the clock"),
        ("a = time.monotonic(); b = a + 1; log.info(a); self.deadline = b", "Base.pay", "the clock"),
        ("if time.time() > 1: raise ValueError", "Base.pay", "the clock"),
        ("heapq.heappush(self.queue, time.time())", "Base.pay", "the clock"),
        ("self._record(time.time())", "Base.pay", "the clock"),
        ("self._record(str(uuid.uuid4()))", "Base.pay", "random numbers"),
        ("start = time.time(); self._record(value=time.time() - start)", "Base.pay", "the clock"),
        ("self._pass_on(time.time())", "Base.pay", "the clock"),
        ("self._record_timed(time.time())", "Base.pay", "the clock"),
        ("push(self.queue, time.time())", "Base.pay", "the clock"),
        ("log.info(self._record(time.time()))", "Base.pay", "the clock"),
        ("self._keep(coin)", "Base._keep", "the clock"),
        ("self._text(1).times.append(time.time())", "Base.pay", "the clock"),
        ("if time.time() > 1: self.other()", "Base.pay", "the clock"),
        ("setattr(self, 'at', time.time())", "Base.pay", "the clock"),
        ("self.at = self._text(time.time())", "Base.pay", "the clock"),
        ("now = time.time(); log_duration('pay', now); self.at = now", "Base.pay", "the clock"),
        ("log.info(self._keep())", "Base._keep", "the clock"),
        ("unused = self.items.setdefault(1, uuid.uuid4())", "Base.pay", "random numbers"),
        ("return [self._new_id() for _ in 'a']", "Base._new_id", "random numbers"),
        ("return Coin()", "Base.pay", "random numbers"),
        ("coin.touch()", "Coin.touch", "random numbers"),
        ("random.shuffle(self.cards)", "Base.pay", "random numbers"),
        ("RNG.shuffle(self.cards)", "Base.pay", "random numbers"),
        ("return random.Random().random()", "Base.pay", "random numbers"),
        ("return secrets.token_hex()", "Base.pay", "random numbers"),
        ("import random as dice\n        return dice.choice('ab')", "Base.pay", "random numbers"),
        ("from uuid import UUID, uuid4\n        return uuid4()", "Base.pay", "random numbers"),
    ],
)
def test_the_input_of_a_write_is_found(body, location, name, tmp_path):
    inputs = inputs_of(SOURCE.format(body), tmp_path / "bank.py")
    assert inputs["pay"].startswith(f"{location} ({tmp_path}/bank.py:") and inputs["pay"].endswith(f"uses {name}")
    assert not inputs["other"] and "get" not in inputs


@pytest.mark.parametrize(
    "body",
    [
        "return self.time.time(), coin.id, request.user",
        "seconds = 1\n        return seconds",
        "return dt.datetime.fromtimestamp(1), uuid.UUID(int=1), random.Random(1).random(), time.gmtime(1)",
        "return os.environ['FEE']",
        "return Coin(coin.id), Coin(id=coin.id), Note('a', day=self.day), isinstance(coin, Coin)",
        "return self.items.get(1), coin.options.get(1)",
        "logging.info('%s %s', time.time(), self.items.get(1))",
        "self.logger.info('%s', uuid.uuid4(), extra=dict(at=self._now))",
        "print(f'{dt.datetime.now():%T}', helper(), self._new_id())",
        "if random.random() < 0.01: logging.getLogger('sample').debug('paid')",
        "with measured(): self.items[1] = 1",
        "start = time.perf_counter(); self.items[1] = 1; log_duration('pay', time.perf_counter() - start)",
        "start = time.time(); self.items[1] = 1; self._log_since(start)",
        "start = time.time(); Base._log_since(self, start=start)",
        "self._log_again(time.time()); self._log_timed(time.time())",
        "return Coin(**coin.fields), Note(*coin.values), time.strftime(*coin.format)",
    ],
)
def test_logging_timing_and_similar_names_are_no_inputs(body, tmp_path):
    assert not any(inputs_of(SOURCE.format(body), tmp_path / "bank.py").values())


def test_an_input_of_the_initial_state_concerns_each_write_even_without_a_source():
    source = "import time\nclass Bank:\n def __init__(self): self.at = time.time()\n def pay(self): ..."
    assert inputs_of(source, None) == {"pay": "Bank.__init__ (<string>:3) uses the clock"}


class Orders:
    def __init__(self):
        self.ids = []

    def place(self):
        self.ids.append(uuid4().hex)

    def add(self, given):
        self.ids.append(given)

    @ostraka.read
    def count(self):
        return len(self.ids) if time.time() else 0


@pytest.mark.medium
async def test_new_calls_are_refused_and_stored_ones_are_repeated(tmp_path, monkeypatch):
    line = Orders.place.__code__.co_firstlineno + 1
    async with ostraka.Node(orders := ostraka.replicate(Orders), data_dir=tmp_path):
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(Definition, "refusal_of", lambda *_: "")
            await orders.place()
        monkeypatch.setattr("ostraka.embed.node._save_objects", lambda *_: None)  # As in a crash.
    async with ostraka.Node(orders := ostraka.replicate(Orders), data_dir=tmp_path) as node:
        for caller in (orders, ostraka.replicate(Orders, client=node.client())):
            with pytest.raises(ConfigurationError, match=rf"not called, since Orders.place \(.*:{line}\) uses random"):
                await caller.place()
            await caller.add("given")
        assert await orders.count() == 3


class Tickets:
    @ostraka.write
    def sell(this):
        this.last = this._new_id()

    def _new_id(this):
        return uuid4()


def test_the_receiver_may_have_any_name():
    assert "uses random numbers" in Definition(Tickets).find_outside_inputs()["sell"]
