"""Two versions of a program work on the same runs, and the values of a run return as they were."""

from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from ostraka.client import Client
from ostraka.errors import ConfigurationError, Undone
from ostraka.recipes import Saga
from ostraka.recipes.saga_records import DATA, Progress, decode, encode
from ostraka.recipes.saga_values import RecordValues
from tests.client.workers import clock as clock
from tests.client.workers import member as member

from .recipe_steps import saga_of

NOON = datetime(2027, 3, 27, 12, tzinfo=ZoneInfo("Europe/Berlin"))


@pytest.fixture
def client(member):
    with Client(member) as client:
        yield client


def pay(step):
    step.sleep_after(step.data or 0)


def invoice(step):
    return "sent"


def require_waiting(saga, client, reason):
    with pytest.raises(ConfigurationError, match=reason):
        saga.run(client, "1")
    [run] = saga.runs(client, "waiting")
    assert reason in run.error


@pytest.mark.parametrize("starter", ["first", "second"])
def test_a_program_leaves_a_run_alone_if_it_lacks_a_step(client, clock, starter):
    first, second = saga_of(pay), saga_of(pay, invoice)
    (first if starter == "first" else second).start(client, "1", 10 if starter == "first" else 0)
    if starter == "first":
        second.resume(client)
        clock.seconds += 10
    require_waiting(first, client, "invoice")
    assert second.run(client, "1") == first.run(client, "1") == {"pay": None, "invoice": "sent"}
    assert [(run.state, run.error) for run in first.runs(client)] == [("done", "")]


def test_a_program_leaves_a_run_alone_if_it_lacks_an_undo(client):
    second, refunds = Saga("trip"), []
    second.step(pay).undo(refunds.append)
    second.start(client, "1", 3600)
    second.resume(client)
    second.cancel(client, "1")
    require_waiting(saga_of(pay), client, "the undo of pay")
    with pytest.raises(Undone):
        second.run(client, "1")
    assert len(refunds) == 1


def test_a_run_waits_until_its_result_fits_and_all_attempts_see_the_same_default(client, clock):
    def version(*fields):
        receipt = make_dataclass("Receipt", [("cents", int), *fields])

        def pay(step) -> receipt:
            step.sleep_after(10)
            return receipt(5)

        def ship(step):
            seen.append(step.results["pay"].id)
            assert step.attempt == 2

        return saga_of(pay, ship)

    seen = []
    version().start(client, "1")
    version().resume(client)
    clock.seconds += 10
    require_waiting(version(("id", UUID)), client, "does not fit its class")
    assert [version(("id", UUID, field(default_factory=uuid4))).run(client, "1")["pay"].id] * 2 == seen


@pytest.mark.parametrize("tagged", [{}, {DATA: b"data", "pay": b"result"}])
def test_the_fence_in_a_stored_run_is_not_taken_for_its_data(tagged):
    """Releases 0.4.0 to 0.12.0 store it in each unfinished run."""
    fenced = {name or "/": value for name, value in tagged.items()}
    fenced[DATA] = msgspec.msgpack.encode([":of a newer Ostraka (upgrade this program)"])
    run = Progress(steps=["pay"], tagged=tagged)
    assert decode(msgspec.json.encode(msgspec.structs.replace(run, tagged=fenced))) == run
    assert msgspec.json.decode(encode(run), type=Progress) == run


def values(annotation, is_exact=False):
    return RecordValues("run", {DATA: annotation, "pay": annotation}, __name__, is_exact)


def saved(progress):
    return decode(encode(msgspec.structs.replace(progress, steps=["pay"])))


@dataclass
class Credit:
    at: datetime


@dataclass
class Debit:
    at: datetime


@dataclass
class Card(Credit):
    number: str


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Login(pydantic.BaseModel):
    at: datetime
    password: Annotated[str, pydantic.AfterValidator(lambda text: f"hash of {text}")]


class Paid(pydantic.BaseModel):
    by: Credit | Debit


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (datetime, NOON),
        (dict[str, datetime], {"at": NOON}),
        (dict, {"at": NOON, "pair": (1, Decimal(2))}),
        (Credit, Credit(NOON)),
        (list[Credit], [Card(NOON, "4111")]),
        (Price, Price(3)),
        (Any, Price(3)),
        (Login, Login(at=NOON, password="a")),
    ],
)
def test_a_value_returns_as_it_was(annotation, value):
    own = values(annotation)
    if annotation in (Price, Login):
        with pytest.raises(ValueError, match=r'would change `(cents|password)`.*values="exact"'):
            own.first(value)
        own = values(annotation, is_exact=True)
    progress = saved(own.with_value(own.first(value), "pay", value))
    progress = saved(own.with_value(own.completed(progress), DATA, own.value(progress, DATA)))
    assert repr(own.value(progress, DATA)) == repr(own.value(progress, "pay")) == repr(value)


@pytest.mark.parametrize("value", [Paid(by=Debit(NOON)), Paid(by=Card(NOON, "4111"))])
def test_a_value_that_would_change_is_refused(value):
    with pytest.raises((TypeError, ValueError), match=r"Debit|Card"):
        values(Paid).first(value)


@pytest.mark.parametrize(
    ("annotation", "value"), [(type(None), 1), (Price, {"cents": 3}), (Credit | Debit, Debit(NOON))]
)
def test_a_result_returns_despite_an_annotation_that_does_not_describe_it(annotation, value):
    assert values(annotation).value(saved(values(annotation).with_value(Progress(), "pay", value)), "pay") == value


def model(name, fields):
    return pydantic.create_model(name, **{each: (kind, ...) for each, kind in fields})


@pytest.mark.parametrize(
    ("make", "is_declared"), [(make_dataclass, True), (make_dataclass, False), (msgspec.defstruct, True), (model, True)]
)
def test_an_older_version_keeps_the_new_fields_of_the_data(monkeypatch, make, is_declared):
    def deploy(*fields):
        kind = make("Order", [("cents", int), *fields])
        kind.__module__ = __name__
        monkeypatch.setitem(globals(), "Order", kind)
        return kind, values(kind if is_declared else Any)

    kind, second = deploy(("due", datetime))
    progress = saved(second.first(kind(cents=1, due=NOON)))
    _, first = deploy()
    data = first.value(progress, DATA)
    data.cents = 2
    progress = saved(first.with_value(first.completed(progress), DATA, data))
    kind, second = deploy(("due", datetime))
    assert repr(second.value(progress, DATA)) == repr(kind(cents=2, due=NOON))
    with pytest.raises(ConfigurationError, match="new fields need defaults"):
        deploy(("gift", bool))[1].value(progress, DATA)


@pytest.mark.medium
def test_a_class_can_replace_a_dict():
    assert repr(values(Credit).value(saved(values(Any).first({"at": NOON})), DATA)) == repr(Credit(NOON))
