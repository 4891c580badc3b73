"""Replicated objects on one member: their stored state, new versions of their classes, and mistakes."""

from __future__ import annotations

import threading

import pytest

from ostraka.database.commands import COMMAND_VERSION
from ostraka.database.digest import TrackedTable
from ostraka.embed import unchanged
from ostraka.embed.classes.definition import Definition, encode
from ostraka.embed.replica.clean_stops import NO_POSITION
from ostraka.embed.replica.objects import ReplicatedObjects, decode_replies
from ostraka.errors import ConfigurationError, NewerFormat
from tests.database.dict_table import DictTable
from tests.embed.machines import Counter, Groups, Notes


def load(table, *classes, checkpoint_bytes=60):
    return ReplicatedObjects([Definition(cls) for cls in classes], TrackedTable(table), False, checkpoint_bytes)


def call(objects, name, method, *arguments, version=COMMAND_VERSION):
    """Execute one call as a log entry. Returns its encoded result, or its exception."""
    replies = decode_replies(objects.execute(encode([(f"{name}.{method}", arguments)])))
    call.index += 1
    objects.end_entry(call.index, version)
    return replies.failures.get(0) or bytes(replies.results[0])


call.index = 0


@pytest.mark.slow
def test_a_restart_at_any_time_gives_the_same_state():
    version = 11
    table = DictTable()
    lengths = set()
    objects = load(table, Counter, Groups)
    for number in range(30):
        assert call(objects, "Counter", "add", 1, version=version) == encode(number + 1)
        assert call(objects, "Counter", "add", -100, version=version).type == "ValueError"
        call(objects, "Groups", "join", "red", f"p{number % 7}", version=version)
        again = load(DictTable(table.rows), Counter, Groups)
        assert again.checksum == objects.checksum
        assert again.objects["Counter"].value.value == number + 1
        assert again.objects["Groups"].value == objects.objects["Groups"].value
        lengths.add(len([key for key in table.rows if key.startswith(b"\0wj")]))
    assert max(lengths) == 54, "all members must write a checkpoint after the same entry"


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_smaller_checkpoint_replaces_all_rows_of_the_last_one(restarts, monkeypatch):
    monkeypatch.setattr("ostraka.embed.replica.checkpoints.ROW_BYTES", 10)
    table = DictTable()
    objects = load(table, Notes, checkpoint_bytes=1)
    numbers = set()
    for note in ("x" * 100, *[""] * 80):
        call(objects, "Notes", "write", "one", note, version=11)
        again = load(table, Notes, checkpoint_bytes=1)
        assert again.objects["Notes"].value.notes == {"one": note}
        objects = again if restarts else objects
        numbers.add(len([key for key in table.rows if key.startswith(b"\0wc")]))
    assert max(numbers) > 10 and len(numbers) > 1, "there should be a large and a small checkpoint"


def test_stored_rows_have_a_fixed_format():
    """Rows of earlier versions of Ostraka must stay readable."""
    table = DictTable(
        {
            b"\0wc\0\0\0\0": bytes.fromhex("81a7436f756e746572920181a576616c756505"),
            b"\0wj" + bytes(7) + b"\x09": bytes.fromhex("91c4109192ab436f756e7465722e6164649102"),
            b"w": bytes(4),
        }
    )
    assert load(table, Counter).objects["Counter"].value.value == 7


class Old:
    def __init__(self):
        self.euros = 0

    def pay(self, euros: int) -> None:
        self.euros += euros


class New:
    state_version = 2

    def __init__(self):
        self.cents = 0

    @staticmethod
    def upgrade_state(state, version):
        assert version == 1
        return {"cents": 100 * state["euros"]}

    def pay(self, euros: int) -> None:
        self.cents += 100 * euros


@pytest.mark.medium
@pytest.mark.parametrize("checkpoint_bytes", [1, 1000])  # With 1000, the new version repeats the call instead.
def test_a_new_version_of_a_class_converts_the_state(checkpoint_bytes):
    table = DictTable()
    old = ReplicatedObjects([Definition(Old, "account")], TrackedTable(table), False, checkpoint_bytes)
    call(old, "account", "pay", 5)
    new = ReplicatedObjects([Definition(New, "account")], TrackedTable(table), False, 1)
    assert new.objects["account"].value.cents == 500
    for _ in range(9):  # Until the next checkpoint.
        call(new, "account", "pay", 1)
    with pytest.raises(NewerFormat, match="version 2 of Old has written this state"):
        ReplicatedObjects([Definition(Old, "account")], TrackedTable(table), False, 1)


@pytest.mark.parametrize(("name", "arguments"), [("Other.add", ()), ("Counter.sub", ()), ("Counter.add", ("x",))])
def test_a_member_with_an_older_program_stops_before_it_changes_anything(name, arguments):
    objects = load(DictTable(), Counter)
    with pytest.raises(NewerFormat, match="start the same program"):
        objects.execute(encode([("Counter.add", (1,)), (name, arguments)]))
    assert objects.objects["Counter"].value.value == 0


def doubled(method):
    def twice(self, *, amount):
        return 2 * method(self, amount)

    return twice


class Decorated:
    """All its methods have the same function name, and a keyword-only argument."""

    @doubled
    def one(self, amount):
        return amount

    @doubled
    def ten(self, amount):
        return 10 * amount


def test_methods_may_have_decorators_and_keyword_only_arguments():
    objects = load(DictTable(), Decorated)
    assert call(objects, "Decorated", "one", 1) == encode(2)
    assert call(objects, "Decorated", "ten", 1) == encode(20)
    ten = Definition(Decorated).methods["ten"]
    assert ten.encode_call((), {"amount": 1}) == encode(("Decorated.ten", (1,)))
    with pytest.raises(TypeError, match="positional"):
        ten.encode_call((1,), {})


class WithLock:
    def __init__(self):
        self.lock = threading.Lock()

    def use(self): ...


class WithCoroutine:
    async def use(self): ...


class WithAnyArguments:
    def use(self, *arguments): ...


class Empty: ...


@pytest.mark.parametrize(
    ("cls", "reason"),
    [
        (WithLock, r"WithLock.lock can't be stored"),
        (WithCoroutine, "must be an ordinary function"),
        (WithAnyArguments, r"instead of \*arguments"),
        (Empty, "has no public methods"),
        (Empty(), "only a class can be replicated"),
    ],
)
def test_classes_that_can_not_be_replicated_are_refused(cls, reason):
    with pytest.raises(ConfigurationError, match=reason):
        Definition(cls)


class Careless:
    """Its results and exceptions have an order or an address that differs between processes."""

    def both(self, first: int, second: int) -> set[int]:
        return {first, second}  # A set of these numbers has the order in which they were added.

    def refuse(self, first: int, second: int) -> None:
        raise ValueError("these are unknown", {first, second})

    def search(self) -> None:
        raise ValueError(f"{self} is not in the list")

    def find(self) -> None:
        raise KeyError(Careless())


@pytest.mark.parametrize(
    ("method", "one", "other"),
    [("both", (0, 8), (8, 0)), ("refuse", (0, 8), (8, 0)), ("search", (), ()), ("find", (), ())],
)
def test_replies_don_t_depend_on_the_order_of_a_set_or_on_addresses(method, one, other):
    """Otherwise a member would count as damaged, because its process has other hashes or addresses."""
    first, second = load(DictTable(), Careless), load(DictTable(), Careless)
    reply, kept = first.execute(encode([(f"Careless.{method}", one)])), [Careless() for _ in range(100)]
    assert second.execute(encode([(f"Careless.{method}", other)])) == reply
    del kept  # Until here, these objects have kept the addresses that the first ones had.


class Stock:
    def __init__(self):
        self.count = 1

    def take(self) -> None:
        if not self.count:
            raise unchanged(ValueError("sold out"))
        self.count -= 1

    def take_two(self) -> None:
        self.take()
        self.take()

    def mistaken(self) -> None:
        self.count += 1
        raise unchanged(ValueError("too late"))


def test_an_exception_with_the_mark_needs_no_rollback_unless_a_helper_raises_it():
    objects = load(DictTable(), Stock, checkpoint_bytes=10_000)
    stock = objects.objects["Stock"]
    assert call(objects, "Stock", "take_two").message == "sold out"
    assert stock.value.count == 1
    call(objects, "Stock", "take")
    before = stock.value
    assert call(objects, "Stock", "take").message == "sold out"
    assert stock.value is before
    call(objects, "Stock", "mistaken")
    call(objects, "Stock", "take_two")
    assert stock.value.count == 1, "the effect of a wrong mark must not depend on a later rollback"


def test_a_clean_stop_does_not_count_after_its_journal_was_replaced():
    """A release that doesn't know the rows of a stop leaves them in place, and writes later checkpoints."""
    objects = load(table := DictTable(), Counter)
    call(objects, "Counter", "add", 1)
    objects.save_at_stop((1,), NO_POSITION)
    stop = {key: row for key, row in table.rows.items() if key.startswith(b"\0ws")}
    for total in range(2, 9):
        call(objects, "Counter", "add", 1)
        assert load(DictTable(table.rows | stop), Counter).objects["Counter"].value.value == total
    assert stop and objects.journal.checkpoint_size


def test_a_clean_stop_keeps_the_checksum_of_replies_that_can_not_be_repeated():
    numbers = iter(range(9))

    class Clock:
        def now(self):
            return next(numbers)

    objects = load(table := DictTable(), Clock)
    call(objects, "Clock", "now")
    objects.save_at_stop((1,), NO_POSITION)
    assert load(table, Clock).executor.journal_checksum == objects.executor.journal_checksum
