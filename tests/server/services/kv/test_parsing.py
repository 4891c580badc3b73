"""The parsers of frequent requests return the same commands as the translation of protobuf's messages."""

from __future__ import annotations

from random import Random

import pytest
from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.server.services.kv.transactions import _fields
from ostraka.translation.operations import put_of, txn_of
from ostraka.translation.parsing import parse_commit, parse_put, parse_run_request, parse_txn

PUT = etcd.PutRequest(key=b"k" * 200, value=b"v" * 20_000, lease=(1 << 63) - 1)
PUT_OP = etcd.RequestOp(request_put=etcd.PutRequest(key=b"k", value=b"v"))
READ_OP = etcd.RequestOp(request_range=etcd.RangeRequest(key=b"k"))
DELETE_OP = etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=b"a", range_end=b"c"))
COMPARES = [
    etcd.Compare(key=b"k", target=target, result=result, **{field: value})
    for result, (target, field, value) in enumerate(
        ((0, "version", 0), (1, "create_revision", 300), (2, "mod_revision", 1 << 40), (3, "value", b"v"))
    )
]
LEASE = etcd.Compare(key=b"k", target=4, lease=7)
TXN = etcd.TxnRequest(compare=[*COMPARES, LEASE], success=[PUT_OP, READ_OP], failure=[READ_OP, DELETE_OP])


@pytest.mark.parametrize("ask", [PUT, etcd.PutRequest(key=b"k"), etcd.PutRequest()])
def test_a_put_is_parsed(ask):
    assert parse_put(ask.SerializeToString()) == put_of(ask)


@pytest.mark.parametrize("ask", [TXN, etcd.TxnRequest(success=[PUT_OP]), etcd.TxnRequest(failure=[DELETE_OP])])
def test_a_transaction_that_writes_is_parsed(ask):
    assert parse_txn(ask.SerializeToString()) == txn_of(ask)


@pytest.mark.parametrize(
    "ask",
    [
        etcd.TxnRequest(success=[READ_OP]),
        etcd.TxnRequest(success=[PUT_OP, etcd.RequestOp()]),
        etcd.TxnRequest(success=[PUT_OP, etcd.RequestOp(request_txn=etcd.TxnRequest())]),
        etcd.TxnRequest(success=[PUT_OP], compare=[etcd.Compare(key=b"k", target=0, mod_revision=3)]),
        etcd.TxnRequest(success=[PUT_OP], compare=[etcd.Compare(key=b"k", range_end=b"l", version=3)]),
    ],
)
def test_other_transactions_are_left_to_protobuf(ask):
    assert parse_txn(ask.SerializeToString()) is None


COMMIT = etcd.CommitRequest(
    revision=1 << 40,
    request=b"0123456789abcdef",
    reads=[{"key": b"a"}, {"key": b"k" * 200}],
    writes=[{"key": b"a", "value": b"v" * 300}, {"key": b"b", "delete": True}, {"key": b"c"}],
)


def test_a_commit_is_parsed():
    assert parse_commit(COMMIT.SerializeToString()) == _fields(COMMIT)
    for field in ({"reservation": 1}, {"reads": [{"key": b"a", "range_end": b"c"}]}, {"revision": -1}):
        assert parse_commit(etcd.CommitRequest(**field).SerializeToString()) is None, "protobuf must parse this request"


def test_the_request_in_a_message_of_run_is_found():
    read, commit = etcd.RangeRequest(key=b"k" * 200), etcd.CommitRequest(request=b"1")
    assert parse_run_request(etcd.RunRequest(range=read).SerializeToString()) == (1, read.SerializeToString())
    whole = etcd.RunRequest(commit=commit).SerializeToString()
    assert parse_run_request(whole) == (2, commit.SerializeToString())
    assert {parse_run_request(each) for each in (b"", whole[:-1], whole + whole, b"\x1a" + whole[1:])} == {None}


@pytest.mark.parametrize(
    ("parse", "kind", "translate", "ask"),
    [
        (parse_put, etcd.PutRequest, put_of, PUT_OP.request_put),
        (parse_txn, etcd.TxnRequest, txn_of, TXN),
        (parse_commit, etcd.CommitRequest, _fields, COMMIT),
    ],
)
def test_damaged_requests_never_give_another_command(parse, kind, translate, ask):
    rng, whole, parsed = Random(1), ask.SerializeToString(), 0
    for _ in range(2000):
        message = bytearray(whole)
        for _ in range(rng.randint(1, 3)):
            message[rng.randrange(len(message))] = rng.choice((rng.randrange(256), rng.randrange(12)))
        message = bytes(message[: rng.choice((len(message), rng.randrange(len(message)) + 1))])
        command = parse(message)
        if command is not None:
            parsed += 1
            try:
                assert command == translate(kind.FromString(message)), message
            except DecodeError:
                pytest.fail(f"protobuf refuses {message!r}")
    assert parsed > 50
