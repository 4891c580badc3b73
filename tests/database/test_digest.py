"""The incrementally updated digest equals the one computed from scratch, and covers all replicated rows."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database import digest
from ostraka.database.cluster import members
from ostraka.database.digest import digest_of
from ostraka.database.machine import Database
from ostraka.model.pieces import decode_pieces, digest_of_sum, row_hash
from ostraka.model.requests import Request
from tests.database.execution.random_entries import ALICE, BOB, random_entries

from .dict_table import DictTable
from .local_database import LocalDatabase


@pytest.mark.parametrize("every", [1, 7])
@pytest.mark.parametrize("seed", range(5))
def test_an_updated_digest_equals_one_from_scratch(seed: int, every: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digest, "MEAN_PIECE_BYTES", 200)
    monkeypatch.setattr(digest, "MAX_UNSAVED_BYTES", 300)
    table = DictTable()
    database = Database(table)
    for entry in random_entries(seed, 40):
        database.apply(entry, table)
        if entry.index % every == 0:
            assert database.digest(table) == digest_of(table), f"after entry {entry.index}"
        restarted = DictTable(table.rows)
        assert Database(restarted).digest(restarted) == digest_of(table), f"restarted after entry {entry.index}"


def test_a_second_digest_reads_only_changed_rows() -> None:
    """The test changes a row directly in the table: only a digest from scratch reads it again."""
    store = LocalDatabase(DictTable())
    store.do(c.Publish(ALICE, 1))
    before = store.database.digest(store.table)
    store.table.put(members.registration_key(ALICE.id), b"damaged")
    assert store.database.digest(store.table) == before != digest_of(store.table)


def test_after_a_restart_stored_pieces_of_the_history_are_not_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The test damages the first history row. Only a digest that reads this row again differs from the earlier one."""
    monkeypatch.setattr(digest, "MAX_UNSAVED_BYTES", 100)
    store = LocalDatabase(DictTable())
    for _ in range(5):
        store.do(c.Put(b"k", b"v" * 50))
    store.database.digest(store.table)
    store.do(c.Put(b"k", b"later"))
    right = store.database.digest(store.table)
    first = min(key for key in store.table.rows if key[:1] == b"h")
    store.table.put(first, store.table.rows[first].replace(b"vv", b"ww"))
    assert Database(store.table).digest(store.table) == right != digest_of(store.table)
    store.do(c.Compact(3))
    assert Database(store.table).digest(store.table) == digest_of(store.table)


def test_a_digest_starts_from_scratch_after_too_many_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digest, "MAX_TRACKED_ROWS", 3)
    store = LocalDatabase(DictTable())
    client = store.session()
    first = store.database.digest(store.table)
    for number in range(1, 9):
        store.submit(Request(c.encode(c.Put(b"k", b"v")), client, number, number - 1))
    assert first != store.database.digest(store.table) == digest_of(store.table)


def test_one_changed_byte_in_any_replicated_row_changes_the_digest() -> None:
    store = LocalDatabase(DictTable())
    client = store.session()
    store.submit(Request(c.encode(c.Put(b"k", b"v")), client, 1))
    for member in (ALICE, BOB):
        store.do(c.Publish(member, 1))
    store.do(c.LeaseGrant(7, 60))
    store.do(c.Put(b"leased", b"v", 7))
    store.do(c.AddMember(3, ("http://c",), True))
    whole = digest_of(store.table)
    rows = store.table.rows
    counted = [key for key in rows if key[:1] not in b"ckv"]
    assert {key[:1] for key in counted} == {b"h", b"l", b"m", b"n", b"r", b"s", b"z"}
    for key in counted:
        damaged = DictTable(rows)
        damaged.rows[key] = bytes([rows[key][0] ^ 1]) + rows[key][1:]
        assert digest_of(damaged) != whole, f"row {key!r}"
        del damaged.rows[key]
        assert digest_of(damaged) != whole, f"row {key!r}"


def test_the_digest_ignores_the_rows_of_the_node() -> None:
    table = DictTable()
    nothing = digest_of(table)
    table.put(b"\0applied", b"7")
    assert digest_of(table) == nothing and len(nothing) == 32


def test_a_state_is_made_of_pieces_that_can_be_verified_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(digest, "MEAN_PIECE_BYTES", 200)
    store = LocalDatabase(DictTable())
    for number in range(60):
        store.do(c.LeaseGrant(number + 1, 60))
        store.do(c.Put(b"k%d" % (number % 7), b"v" * number, number + 1))
        store.do(c.DeleteRange(b"k%d" % (number % 3)))
    store.do(c.Compact(60))
    pieces = decode_pieces(store.database.pieces(store.table))
    assert len(pieces) > 20
    seen = []
    for piece in pieces:
        rows = [(key, value) for key, value in store.table.rows.items() if piece.after < key <= piece.upto]
        assert piece.size == sum(len(key) + len(value) for key, value in rows) > 0
        assert piece.digest == digest_of_sum(sum(row_hash(key, value) for key, value in rows))
        seen += [key for key, _ in rows]
    assert sorted(seen) == sorted(key for key in store.table.rows if key[:1] not in (b"c", b"d", b"k"))


def test_the_boundary_of_key_and_value_changes_the_digest() -> None:
    assert digest_of(DictTable({b"nab": b"c"})) != digest_of(DictTable({b"na": b"bc"}))


@pytest.mark.parametrize("seed", range(20))
def test_rows_outside_the_digest_can_be_rebuilt(seed: int) -> None:
    """A faulty member could send wrong index rows with a snapshot, so they are rebuilt. (PBFT)"""
    table = DictTable()
    database = Database(table)
    for entry in random_entries(seed, 60):
        database.apply(entry, table)
    true = dict(table.rows)
    current = [key for key in true if key[:1] in (b"c", b"d", b"k")]
    for lie, key in enumerate(current):
        table.rows[key + b"?" * (lie % 2)] = b"forged"
    table.rows[b"c!"] = b"forged"
    if current:
        del table.rows[current[-1]]
    assert table.rows != true and database.digest(table) == digest_of(DictTable(true))
    list(database.rebuild_indexes(table))
    assert table.rows == true


def test_a_digest_computed_in_steps_is_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between the steps other work runs, and the table may be committed."""
    monkeypatch.setattr(digest, "SLICE_ROWS", 2)
    table = DictTable()
    database = Database(table)
    for entry in random_entries(1, 60):
        database.apply(entry, table)
    steps = len(list(database.update_pieces(table)))
    assert steps > 3
    assert database.digest(table) == digest_of(DictTable(dict(table.rows)))
    before = dict(table.rows)
    assert len(list(database.rebuild_indexes(table))) > 1 and table.rows == before
