"""The scenario's model rejects each kind of wrong history."""

import operator
import threading
from types import SimpleNamespace

import pytest

from ostraka.errors import Unavailable
from tests.virtual.scenario.audit import counter_faults, keyspace_faults
from tests.virtual.scenario.model import Attempt, Availability, Condition, Counter, Keyspace, Lock, Pair, Write

FIRST, SECOND = Pair(b"1", 2, 2, 1), Pair(b"2", 2, 3, 2)


@pytest.fixture
def model():
    """Two acknowledged writes of one key."""
    model = Keyspace({}, 1)
    for at, pair in enumerate((FIRST, SECOND), 2):
        model.writes[pair.value] = Write(pair.value, [b"a"], [], at - 1, at, began=at, acknowledged=at + 0.5)
        model.add_event(at, b"a", pair)
    model.check()
    return model


def fail_at(revision, version):
    """A write after the first one, which reports that its key did not have this version at this revision."""
    write = Write(b"3", [b"a"], [], 2, condition=Condition(b"a", "version", operator.eq, version), failed_at=revision)
    return lambda model: model.writes.update({write.value: write})


SPOILERS = {
    "ignored its condition": lambda model: setattr(
        model.writes[b"1"], "condition", Condition(b"a", "value", operator.ne, b"x")
    ),
    "reported a failed condition": lambda model: setattr(model.writes[b"1"], "failed_at", 1),
    "has a true condition": fail_at(3, version=2),
    "compared an old state": fail_at(1, version=2),
    "is lost": lambda model: model.events.pop(3),
    "was refused": lambda model: setattr(model.writes[b"1"], "is_refused", True),
    "executed twice": lambda model: model.add_event(4, b"a", Pair(b"2", 2, 4, 3)),
    "old revision": lambda model: setattr(model.writes[b"1"], "after", 2),
    "the watch shows": lambda model: model.add_event(3, b"b", None),
    "the watch repeats": lambda model: model.add_event(3, b"a", SECOND),
    "the watch goes back": lambda model: model.add_event(2, b"b", FIRST),
    "in the list": lambda model: model.lists.append((3, b"", {b"a": FIRST})),
    "in the restored": lambda model: model.moment_of({b"b": FIRST}),
}


@pytest.mark.parametrize("message", SPOILERS)
def test_a_wrong_history_fails(model, message):
    with pytest.raises(AssertionError, match=message):
        SPOILERS[message](model)
        model.check()


def audit_line(outcome, revision=0, key="a", **fields):
    return {"time": 0, "outcome": outcome, "revision": revision, "keys": [{"op": "put", "key": key}], **fields}


EXECUTED = audit_line("executed", 2)
WRONG_LINES = {
    "no line has its revision": [audit_line("unknown", time=2)],
    "its write is missing": [EXECUTED, audit_line("executed", 4)],
    "has other keys": [audit_line("executed", 2, "b")],
    "a second line": [EXECUTED, dict(EXECUTED)],
}


@pytest.mark.parametrize("message", WRONG_LINES)
def test_a_wrong_audit_log_fails(model, message):
    newest = audit_line("executed", 3)
    assert not list(keyspace_faults(model, [EXECUTED, newest], lambda write: False))
    assert message in next(keyspace_faults(model, [*WRONG_LINES[message], newest], lambda write: False))


@pytest.mark.parametrize(
    ("outcome", "was_killed", "faults"), [("unknown", False, 0), ("not executed", False, 1), ("not executed", True, 0)]
)
def test_an_audit_log_must_admit_a_write_whose_reply_was_lost(model, outcome, was_killed, faults):
    model.writes[b"2"].revision = 0
    assert len(list(keyspace_faults(model, [EXECUTED, audit_line(outcome, time=3)], lambda _: was_killed))) == faults


@pytest.mark.parametrize(("lines", "faults"), [(0, 1), (1, 0), (2, 0), (3, 1)])
def test_an_audit_log_has_the_additions_to_a_counter(lines, faults):
    counter = Counter(ttl=8)
    counter.additions = [Attempt(acknowledged=1), Attempt(), Attempt(is_refused=True)]
    executed = [audit_line("executed") for _ in range(lines)]
    assert len(list(counter_faults(counter, executed, lambda attempt: False))) == faults


def test_a_restored_state_is_from_between_two_writes(model):
    assert model.moment_of({b"a": FIRST}) == (2, 3.5)


@pytest.mark.parametrize(("now", "bounds"), [(26, (2, 2)), (33, (0, 2)), (35, (0, 0))])
def test_a_counter_has_the_additions_since_its_last_expiry(now, bounds):
    counter = Counter(ttl=8)
    counter.additions = [Attempt(began=at, acknowledged=at) for at in (0, 20, 25)]
    assert (counter.least(now), counter.most(now)) == bounds


def test_a_former_owner_must_know_that_it_has_lost_the_lock():
    model = Lock()
    first, second = (SimpleNamespace(token=token, lost=threading.Event()) for token in (5, 8))
    model.acquired(first)
    model.acquired(second)
    with pytest.raises(AssertionError, match="both hold the lock"):
        model.check_owner(first)
    first.lost.set()
    model.check_owner(first)
    with pytest.raises(AssertionError, match="two owners have the token 8"):
        model.acquired(second)


@pytest.mark.parametrize(
    ("is_required", "timeout", "raised"),
    [(True, None, AssertionError), (True, 0.1, Unavailable), (False, None, Unavailable)],
)
def test_a_call_may_fail_only_during_a_fault_or_with_its_own_timeout(is_required, timeout, raised):
    availability = Availability()
    availability.is_required = is_required
    with pytest.raises(raised), availability.call("put", timeout):
        raise Unavailable("no endpoint is reachable")
    assert availability.open_calls == []
