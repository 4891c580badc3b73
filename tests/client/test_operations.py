"""Conversion of operations to etcd's messages, and errors for invalid ones."""

from __future__ import annotations

import dataclasses
import pprint
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import (
    CreateRevision,
    Delete,
    Get,
    LeaseOf,
    ModRevision,
    Order,
    Put,
    SortBy,
    Txn,
    Value,
    Version,
)


@pytest.mark.parametrize(
    ("operation", "message"),
    [
        (
            Put("é", b"\xff", lease=7, prev_kv=True),
            etcd.PutRequest(key=b"\xc3\xa9", value=b"\xff", lease=7, prev_kv=True),
        ),
        (
            Put(b"k", ignore_value=True, ignore_lease=True),
            etcd.PutRequest(key=b"k", ignore_value=True, ignore_lease=True),
        ),
        (Get("k"), etcd.RangeRequest(key=b"k")),
        (Get("a", b"\0"), etcd.RangeRequest(key=b"a", range_end=b"\0")),
        (Get(prefix="a/"), etcd.RangeRequest(key=b"a/", range_end=b"a0")),
        (Get(prefix=""), etcd.RangeRequest(key=b"\0", range_end=b"\0")),
        (Get(prefix=b"\xff"), etcd.RangeRequest(key=b"\xff", range_end=b"\0")),
        (
            Get("a", "b", None, 1, 2, Order.DESCEND, SortBy.MOD_REVISION, True, True, True, 3, 4, 5, 6),
            etcd.RangeRequest(
                key=b"a",
                range_end=b"b",
                limit=1,
                revision=2,
                sort_order="DESCEND",
                sort_target="MOD",
                serializable=True,
                keys_only=True,
                count_only=True,
                min_mod_revision=3,
                max_mod_revision=4,
                min_create_revision=5,
                max_create_revision=6,
            ),
        ),
        (Delete(prefix="a", prev_kv=True), etcd.DeleteRangeRequest(key=b"a", range_end=b"b", prev_kv=True)),
        (Version("k") == 3, etcd.Compare(key=b"k", target="VERSION", result="EQUAL", version=3)),
        (CreateRevision("k") != 3, etcd.Compare(key=b"k", target="CREATE", result="NOT_EQUAL", create_revision=3)),
        (ModRevision("k") < 3, etcd.Compare(key=b"k", target="MOD", result="LESS", mod_revision=3)),
        (ModRevision("k") > 3, etcd.Compare(key=b"k", target="MOD", result="GREATER", mod_revision=3)),
        (LeaseOf("k") == 3, etcd.Compare(key=b"k", target="LEASE", lease=3)),
        (Value(prefix="k") == "é", etcd.Compare(key=b"k", range_end=b"l", target="VALUE", value="é".encode())),
    ],
)
def test_operations_are_converted_to_etcds_messages(operation: Any, message: Any) -> None:
    assert operation.message() == message


def test_each_builder_method_returns_a_new_transaction() -> None:
    empty = Txn()
    inner = empty.when(Version("b") > 0).then(Get("b"))
    whole = empty.when(Version("a") == 0).when(Value("c") == b"x").then(Put("a")).then(inner).otherwise(Delete("a"))
    assert whole.message() == etcd.TxnRequest(
        compare=[
            etcd.Compare(key=b"a", target="VERSION", version=0),
            etcd.Compare(key=b"c", target="VALUE", value=b"x"),
        ],
        success=[
            etcd.RequestOp(request_put=etcd.PutRequest(key=b"a")),
            etcd.RequestOp(
                request_txn=etcd.TxnRequest(
                    compare=[etcd.Compare(key=b"b", result="GREATER", version=0)],
                    success=[etcd.RequestOp(request_range=etcd.RangeRequest(key=b"b"))],
                )
            ),
        ],
        failure=[etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=b"a"))],
    )
    assert empty == Txn()
    assert inner.only_reads() and not whole.only_reads()
    assert Txn().then(inner).only_reads() and not Txn().otherwise(Txn().then(Put("a"))).only_reads()


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: Get().message(),
        lambda: Get("a", prefix="b").message(),
        lambda: Get(end="b", prefix="a").message(),
        lambda: Put(7).message(),
        lambda: Value("k") == 3,
        lambda: bool(Version("k") == 0),
        lambda: Txn().when(Version("a") == 0 and Version("b") == 0),
        lambda: Txn().when(True),
        lambda: Txn().then("put").message(),
    ],
)
def test_invalid_arguments_are_refused(wrong: Any) -> None:
    with pytest.raises(TypeError):
        wrong()


@pytest.mark.parametrize("prefix", ["", b""])
def test_only_the_explicit_range_deletes_all_keys(prefix: str | bytes) -> None:
    with pytest.raises(ValueError, match="nothing was deleted"):
        Txn().then(Delete(prefix=prefix)).message()
    assert Delete("\0", "\0").message() == etcd.DeleteRangeRequest(key=b"\0", range_end=b"\0")


def test_dataclasses_can_copy_an_operation() -> None:
    assert dataclasses.replace(Put("k", "old", lease=7), value="new") == Put("k", "new", lease=7)
    assert dataclasses.asdict(Delete("k")) == {"key": "k", "end": None, "prefix": None, "prev_kv": False}


def test_a_long_operation_can_be_printed() -> None:
    put = Put("k", "v" * 100)
    assert pprint.pformat(put) == repr(put)
