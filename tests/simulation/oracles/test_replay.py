"""The judge's comparison of a later replica's results with those of the first one."""

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.results import PAIR_BYTES, SMALL_RESULT_BYTES
from ostraka.model.requests import Request
from ostraka.simulation.oracles.replay import is_same_outcome
from tests.database.large_results import database, gets
from tests.database.local_database import entry

OMITTED = c.encode(error_messages.RESULTS_OMITTED)


def outcome_of(command, pair_bytes, awaited=None):
    db = database(value=bytes(pair_bytes - PAIR_BYTES - len(b"k0")))
    return db.database.apply(entry(db.index + 1, (Request(c.encode(command)),)), db.table, awaited)


@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.parametrize(
    ("command", "pairs"),
    [(c.Range(b"k0"), 1), (c.Put(b"k0", prev_kv=True), 1), (c.DeleteRange(b"k0", prev_kv=True), 1), (gets(64), 64)],
)
def test_only_a_large_result_may_be_omitted(command, pairs, is_large):
    size = SMALL_RESULT_BYTES // pairs + is_large
    complete, later = outcome_of(command, size), outcome_of(command, size, awaited=())
    assert (later.replies[0][0] == OMITTED) == is_large and is_same_outcome(later, complete)
    assert is_same_outcome(replace(complete, replies=[[OMITTED]]), complete) == is_large
    assert not is_same_outcome(replace(complete, replies=[[c.encode(c.Done())]]), complete)


@pytest.mark.parametrize("command", [c.Put(b"k0"), c.LeaseRevoke(99)])
def test_a_reply_without_results_may_not_be_omitted(command):
    complete = outcome_of(command, 2 * SMALL_RESULT_BYTES)
    assert not is_same_outcome(replace(complete, replies=[[OMITTED]]), complete)
