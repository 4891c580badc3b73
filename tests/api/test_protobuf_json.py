"""Protobuf's parser gets no standard base64, whose `+` and `/` later Pythons will drop."""

import base64

import pytest
from google.protobuf.json_format import MessageToDict, ParseError

from ostraka.api import etcd
from ostraka.api.protobuf_json import parse_message

BYTES = b"???>>>"  # Pz8/Pj4+


@pytest.fixture(autouse=True)
def later_python(monkeypatch):
    decode = base64.urlsafe_b64decode
    monkeypatch.setattr(base64, "urlsafe_b64decode", lambda text: decode(text.translate(None, b"+/")))


@pytest.mark.parametrize("proto_names", [True, False])
@pytest.mark.parametrize(
    "message",
    [
        etcd.TxnRequest(
            compare=[{"key": BYTES, "range_end": BYTES, "value": BYTES}],
            success=[{"request_txn": {"failure": [{"request_put": {"key": BYTES, "value": BYTES, "lease": 7}}]}}],
        ),
        etcd.BucketPair(key=BYTES),
        etcd.Member(name="a+b", peerURLs=["http://a/+"]),
    ],
    ids=lambda message: type(message).__name__,
)
def test_bytes_and_texts_keep_each_character(message, proto_names):
    document = MessageToDict(message, preserving_proto_field_name=proto_names)
    assert parse_message(document, type(message)()) == message


@pytest.mark.parametrize("document", [{"sucess": []}, {"success": {}}, {"success": [7]}, {"compare": [{"key": 7}]}])
def test_an_invalid_document_is_refused(document):
    with pytest.raises(ParseError):
        parse_message(document, etcd.TxnRequest())
