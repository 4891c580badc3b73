"""A `range_end` that is sent, but empty, means a single key, as in etcd 3.7.5."""

from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.api.packing import varint
from tests.server.placed_keyspace import PUT, RANGE, Placed
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


def field(number, content):
    """A field in protobuf's encoding. The library itself would leave an empty one out."""
    return varint(number << 3 | 2) + varint(len(content)) + content


KEY_A = field(1, b"a") + field(2, b"")
A_HAS_VERSION_1 = etcd.Compare(key=b"a", version=1).SerializeToString() + field(64, b"")


@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_an_empty_range_end_means_one_key(keyspace):
    port = Port(Placed(groups=((1,), (1,))), 1, keyspace)

    def ask(method, request):
        outcomes = port.call(f"/etcdserverpb.KV/{method}", SimpleNamespace(SerializeToString=lambda: request))
        return getattr(etcd, f"{method}Response").FromString(port.until(lambda: outcomes)[0].body)

    port.ask("/etcdserverpb.KV/DeleteRange", key=b"a", range_end=b"z")
    for key in (b"a", b"b", b"b", b"x"):
        port.ask(PUT, key=key)
    assert [pair.key for pair in ask("Range", KEY_A).kvs] == [b"a"]
    txn = ask("Txn", field(1, A_HAS_VERSION_1) + field(2, field(1, KEY_A)) + field(2, field(3, KEY_A)))
    assert txn.succeeded
    assert txn.responses[0].response_range.count == txn.responses[1].response_delete_range.deleted == 1
    port.ask(PUT, key=b"a")
    assert ask("DeleteRange", KEY_A).deleted == 1
    assert [pair.key for pair in port.ask(RANGE, key=b"a", range_end=b"z").kvs] == [b"b", b"x"]
