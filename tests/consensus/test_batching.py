"""Batching: the requests in an entry, and the time at which it is proposed."""

from __future__ import annotations

from itertools import count

import pytest

from ostraka.consensus.batching import FULL_ENTRY_BYTES, BatchQueue
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Batch, Request, pack, request_count

SETTINGS = Settings(linger=4 * MILLISECOND)
NUMBERS = count(1)


def ask(gathered: BatchQueue, callers: int, size: int = 10) -> None:
    """Add one batch with this number of requests."""
    assert gathered.add(Batch(1, 5, next(NUMBERS), pack((Request(bytes(size)),) * callers)))


def after(callers: int, late: int = 0) -> BatchQueue:
    """A queue whose last entry had this many callers and took one millisecond; `late` more callers missed it."""
    gathered = BatchQueue(SETTINGS, taken_at=0)
    ask(gathered, callers)
    gathered.take(0)
    if late:
        ask(gathered, late)
    gathered.on_idle(MILLISECOND)
    return gathered


def leaves_with(gathered: BatchQueue) -> int:
    """The number of requests at which the next entry leaves at once, if they come one by one."""
    while gathered.due(MILLISECOND, writing=False, under_way=False) > MILLISECOND:
        ask(gathered, 1)
    return gathered.count


@pytest.mark.parametrize(
    ("callers", "late", "wanted"),
    [(1, 0, 1), (3, 0, 1), (4, 0, 3), (16, 0, 13), (13, 3, 13), (8, 8, 13), (64, 0, 32), (256, 0, 128)],
)
def test_an_entry_waits_for_most_callers_of_the_last_one_but_not_for_more_than_it_takes(
    callers: int, late: int, wanted: int
) -> None:
    gathered = after(callers, late)
    if not late:
        ask(gathered, 1)
    assert leaves_with(gathered) == wanted


def test_no_batch_waits_longer_than_the_last_entry_took() -> None:
    gathered = after(16)
    ask(gathered, 1)
    assert gathered.due(MILLISECOND, writing=False, under_way=False) == 2 * MILLISECOND
    slow = after(16)
    slow.on_idle(100 * MILLISECOND)
    ask(slow, 1)
    assert slow.due(100 * MILLISECOND, writing=False, under_way=False) == 102 * MILLISECOND


def test_a_single_caller_after_many_waits_only_once() -> None:
    gathered = after(16)
    ask(gathered, 1)
    gathered.take(2 * MILLISECOND)
    gathered.on_idle(3 * MILLISECOND)
    ask(gathered, 1)
    assert gathered.due(3 * MILLISECOND, writing=False, under_way=False) == 3 * MILLISECOND


@pytest.mark.parametrize(("callers", "waits"), [(3, False), (16, True)])
def test_a_caller_that_misses_a_large_entry_waits_until_it_is_decided(callers: int, waits: bool) -> None:
    gathered = BatchQueue(SETTINGS, taken_at=0)
    ask(gathered, callers)
    gathered.take(0)
    ask(gathered, 1)
    assert gathered.due(5, writing=False, under_way=True) == (SETTINGS.linger if waits else 5)


def test_a_large_batch_is_sent_at_once_unless_the_disk_is_busy() -> None:
    gathered = after(1)
    ask(gathered, 1)
    assert gathered.due(MILLISECOND, writing=True, under_way=True) == SETTINGS.linger
    ask(gathered, 1, FULL_ENTRY_BYTES)
    assert gathered.due(MILLISECOND, writing=True, under_way=True) == MILLISECOND


@pytest.mark.parametrize("number", [0, 1, 15, 16, 65535, 65536])
def test_a_batch_says_how_many_requests_it_has(number: int) -> None:
    assert request_count(pack((Request(b""),) * number)) == number


def test_bytes_that_are_no_batch_also_have_a_request_count() -> None:
    assert request_count(b"") == 0 and request_count(b"\xdd") == 0 and request_count(b"\xff") == 15
