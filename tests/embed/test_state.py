"""An object stays the same when it is stored, and beside members of the last release."""

from __future__ import annotations

import enum
import os
import pickle
import signal
import subprocess
import sys
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from ostraka.database.call_journal import EXACT
from ostraka.database.commands import COMMAND_VERSION
from ostraka.database.digest import TrackedTable
from ostraka.embed.classes.definition import Definition, encode
from ostraka.embed.replica import objects
from ostraka.embed.replica.objects import ReplicatedObjects, decode_replies
from ostraka.errors import ConfigurationError
from ostraka.values.tagged import decode_tagged
from tests.database.dict_table import DictTable
from tests.releases import ROOT, check_out, needs_history


class Replica:
    """An object on one member. Each call is a log entry."""

    def __init__(self, cls, checkpoint_bytes=1, version=COMMAND_VERSION):
        self.table, self.index, self.version, self.checkpoint_bytes = DictTable(), 0, version, checkpoint_bytes
        self.restart(cls)

    def restart(self, cls):
        self.objects = ReplicatedObjects(
            [Definition(cls, "it")], TrackedTable(self.table), False, self.checkpoint_bytes
        )
        return self.value

    def call(self, method, *arguments):
        mark = EXACT if self.version >= 12 else b""
        replies = decode_replies(self.objects.execute(mark + encode([(f"it.{method}", arguments)])))
        self.index += 1
        self.objects.end_entry(self.index, self.version)
        return replies.failures.get(0) or msgspec.msgpack.decode(replies.results[0])

    def checkpoint(self):
        """Make calls until there is a checkpoint. Returns False if there is none after many."""
        return any(self.call("wait") or not self.journal for _ in range(400))

    @property
    def journal(self):
        return [key for key in self.table.rows if key.startswith(b"\0wj")]

    @property
    def value(self):
        return self.objects.objects["it"].value


class Color(enum.IntEnum):
    RED = 1


class Point(NamedTuple):
    x: int


@dataclass
class Team:
    names: set[str] = field(default_factory=set)


class Frozen(msgspec.Struct, frozen=True):
    parts: Any


def with_extra():
    team = Team()
    team.rank = 3
    return team


VALUES = {
    "set": lambda: {1, 2},
    "tuple": lambda: (1, [frozenset("a")]),
    "dataclass": lambda: Team({"ann"}),
    "struct": lambda: Frozen((1, Point(2))),
    "enum": lambda: Color.RED,
    "collections": lambda: [defaultdict(list, a=[1]), OrderedDict(b=1), Counter("aab"), deque([1], 5), bytearray(b"x")],
    "numbers": lambda: [2**64, -(2**200), Decimal("1.50"), Fraction(1, 3), float("nan"), -0.0],
    "surrogate": lambda: {"\ud800": "\udc00"},
    "times": lambda: [date(2020, 1, 2), time(3), timedelta(4), datetime(2020, 1, 2, tzinfo=UTC), UUID(int=5)],
    "zone": lambda: datetime(2020, 1, 2, tzinfo=timezone(timedelta(hours=2))),
    "extra": with_extra,
}


class Box:
    teams: dict[str, Team]

    def __init__(self):
        self.anything, self.teams, self.captain = {}, {}, None

    def keep(self, name):
        self.anything[name] = VALUES[name]()

    def misplace(self, name):
        self.teams[name] = VALUES[name]()

    def share(self):
        self.captain = self.teams["first"] = Team()

    def keep_lock(self):
        self.anything["lock"] = threading.Lock()

    def append(self, items):
        self.anything.setdefault("items", items).append(0)

    def drop_lock(self):
        del self.anything["lock"]

    def fail(self):
        self.anything.clear()
        raise ValueError

    def wait(self):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("name", VALUES)
@pytest.mark.parametrize(("method", "attribute"), [("keep", "anything"), ("misplace", "teams")])
def test_a_value_survives_failed_calls_restarts_and_checkpoints(name, method, attribute):
    replica = Replica(Box, 100)
    replica.call(method, name)
    for event in (lambda: replica.call("fail"), lambda: replica.restart(Box), replica.checkpoint):
        assert event()
        found, expected = getattr(replica.value, attribute)[name], VALUES[name]()
        assert repr(found) == repr(expected) and getattr(found, "rank", 0) == getattr(expected, "rank", 0)
    assert repr(getattr(replica.restart(Box), attribute)) == repr({name: expected})


def test_a_value_in_two_places_stays_one_value():
    replica = Replica(Box)
    replica.call("share")
    assert replica.checkpoint()
    box = replica.restart(Box)
    assert box.captain is box.teams["first"]


@pytest.mark.medium
def test_the_journal_keeps_an_object_that_can_not_be_stored(caplog):
    replica = Replica(Box, 1000)
    replica.call("keep_lock")
    assert "Box.anything can't be stored: lock is no data" in caplog.text, "long before the first checkpoint"
    for _ in range(3):
        replica.call("append", [7])
        assert replica.call("fail").type == "ValueError"
    assert not replica.checkpoint()
    assert replica.value.anything["items"] == replica.restart(Box).anything["items"] == [7, 0, 0, 0]
    replica.call("drop_lock")
    assert replica.checkpoint() or replica.checkpoint()
    assert replica.restart(Box).anything == {"items": [7, 0, 0, 0]}


def test_a_change_that_old_members_force_is_reported_at_once(caplog):
    Replica(Box, 1000, 11).call("keep", "set")
    assert "Box.anything changes when it is stored" in caplog.text


def shop(price):
    class Shop:
        PRICES = {"nails": price}  # noqa: RUF012
        items: dict[str, int] = {}  # noqa: RUF012

        def add(self, item):
            self.items[item] = 1
            return self.PRICES[item]

        def wait(self):
            pass

    return Shop


def test_data_in_the_class_body_belongs_to_each_object_and_constants_follow_the_program():
    cls = shop(5)
    replica = Replica(cls)
    assert replica.call("add", "nails") == 5
    assert replica.call("add", "glue").type == "KeyError"
    assert replica.checkpoint() and not Replica(cls).value.items
    assert replica.restart(shop(6)).items == {"nails": 1}
    assert replica.call("add", "nails") == 6


def test_a_new_version_of_a_class_keeps_tagged_attributes():
    class Newer(Box):
        __module__, state_version = Box.__module__, 2
        upgrade_state = staticmethod(lambda state, version: state)

    replica = Replica(Box)
    replica.call("keep", "dataclass")
    assert replica.checkpoint()
    assert replica.restart(Newer).anything == {"dataclass": Team({"ann"})}


@pytest.mark.medium
def test_a_missing_class_is_named(monkeypatch):
    replica = Replica(Box)
    replica.call("keep", "enum")
    assert replica.checkpoint()
    monkeypatch.delattr(sys.modules[__name__], "Color")
    with pytest.raises(ConfigurationError, match="the class Color is missing"):
        replica.restart(Box)


@pytest.mark.parametrize("name", ["subprocess:Popen", "builtins:print"])
def test_stored_bytes_build_only_data(name):
    with pytest.raises(TypeError, match="is missing"):
        decode_tagged(encode([name]), __name__)


def test_an_argument_of_an_old_log_may_be_as_deep_as_the_stack():
    replica = Replica(Box, version=11)
    replica.objects.execute(b"\x91\x92" + encode("it.append") + b"\x91" * 990 + b"\x90")
    assert replica.call("fail").type == "ValueError"
    assert len(replica.value.anything["items"]) == 2


PROGRAM = """
import pickle, sys
from dataclasses import dataclass
from unittest.mock import MagicMock
sys.modules["rocksdict"] = MagicMock()  # The release imports it, but this program opens no store.
from ostraka.database.digest import TrackedTable
try:
    from ostraka.embed.classes.definition import Definition, encode
    from ostraka.embed.replica.objects import ReplicatedObjects
except ModuleNotFoundError:  # The release has them in other modules.
    from ostraka.embed.definition import Definition, encode
    from ostraka.embed.objects import ReplicatedObjects
from tests.database.dict_table import DictTable

@dataclass
class Row:
    seats: set[int]

class Hall:
    sold: dict[str, set[int]]

    def __init__(self):
        self.sold, self.loose, self.total = {}, {}, 0

    def sell(self, seat: int) -> Row:
        self.sold.setdefault("a", set()).add(seat)
        self.loose[seat] = ({8, 0, seat}, Row({16, 0}))
        return Row({8, 0, seat})

    def show(self):
        return repr(self.loose), [{8, 0}]

    def refuse(self, seat):
        raise KeyError((seat, {8, 0}), Row({8, 0}) if seat % 2 else Row)

table = DictTable()
objects, seen = ReplicatedObjects([Definition(Hall)], TrackedTable(table), True, 100), []
for index in range(30):
    calls = [("Hall.sell", (index * 8,)), ("Hall.show", ()), ("Hall.refuse", (index,))]
    seen.append(objects.execute(encode(calls[: 2 + (index % 7 == 0)])))
    objects.end_entry(index, 1)
    seen.append(dict(table.rows))
pickle.dump(seen, sys.stdout.buffer)
"""


@pytest.mark.slow
@pytest.mark.real("a process of an earlier release")
@needs_history
def test_calls_in_an_old_log_give_the_same_replies_and_rows_as_in_its_release(tmp_path):
    def run(source):
        environment = {**os.environ, "PYTHONPATH": f"{source}{os.pathsep}{ROOT}"}
        return pickle.loads(subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, cwd=tmp_path))

    assert run(check_out("76601742", tmp_path, "src") / "src") == run(ROOT / "src")


class Exits(Box):
    def leave(self, kind):
        self.anything["left"] = True
        if kind == "SystemExit":
            sys.exit(3)
        raise KeyboardInterrupt

    def blame(self):
        def check():
            caller = sys._getframe(1)
            raise ValueError(caller.f_code.co_name)

        check()

    def signalled(self):
        self.anything["signalled"] = True
        signal.raise_signal(signal.SIGUSR1)


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["SystemExit", "KeyboardInterrupt"])
def test_a_method_that_ends_the_program_fails_as_any_other(kind):
    replica = Replica(Exits, 1000)
    try:
        assert replica.call("leave", kind).type == kind
    except (SystemExit, KeyboardInterrupt):
        pytest.fail("the member has ended")
    assert replica.value.anything == replica.restart(Exits).anything == {}


def test_a_function_that_looks_at_its_caller_is_no_signal_handler():
    assert Replica(Exits).call("blame").message == "blame"


def exit_without_arguments(number, frame):
    del number, frame
    sys.exit()


def time_out(number, frame):
    signal.signal(number, signal.SIG_IGN)
    raise TimeoutError


@pytest.mark.medium
@pytest.mark.parametrize(
    ("handler", "kind"),
    [
        (lambda *_: sys.exit(), SystemExit),
        (exit_without_arguments, SystemExit),
        (signal.default_int_handler, KeyboardInterrupt),
        (time_out, TimeoutError),
    ],
)
def test_an_exception_of_a_signal_is_no_result_of_the_call(handler, kind):
    """The other members have no signal, and execute the call."""
    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(kind):
            Replica(Exits).call("signalled")
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_a_change_is_also_reported_after_the_trials(caplog, monkeypatch):
    monkeypatch.setattr(objects, "TRIAL_BYTES", 0)
    replica = Replica(Box, 100, 11)
    replica.call("keep", "set")
    assert replica.checkpoint() and "Box.anything changes when it is stored" in caplog.text


@dataclass(eq=False)
class Unequal:
    number: float


def test_a_value_that_equals_nothing_is_no_change(caplog):
    class Keeper:
        value: Unequal | None

        def __init__(self):
            self.value = None

        def keep(self):
            self.value = Unequal(float("nan"))

    Replica(Keeper, 1000, 11).call("keep")
    assert not caplog.text


@pytest.mark.parametrize("hint", [Any, list[Any], list[float], list[int | float], list[int], set[int], list[Color]])
@pytest.mark.parametrize("value", [[1], [True], [1.0, 2], {"a": None}])
def test_plain_data_keeps_its_types_under_any_annotation(hint, value):
    class Keeper(Box):
        __annotations__ = {"captain": hint}

    definition, keeper = Definition(Keeper), Keeper()
    keeper.captain = value
    assert repr(definition.restore(definition.snapshot(keeper)).captain) == repr(value)


def test_frequent_failures_neither_store_the_object_each_time_nor_repeat_ever_more_calls():
    counts = Counter()

    class Counting(Box):
        def __getstate__(self):
            counts["stored"] += 1
            return vars(self)

        def add(self, items):
            counts["executed"] += 1
            self.append(items)

    replica = Replica(Counting)
    counts.clear()
    for _ in range(100):
        replica.objects.execute(EXACT + encode([("it.add", ([7],)), ("it.fail", ())]))
    assert replica.value.anything["items"] == [7] + [0] * 100
    assert counts["stored"] <= 50 and counts["executed"] <= 500
