"""Headers and streams of ranges against a real etcd, also at a data node that has not heard of the last write.

etcd has `RangeStream` only since 3.7. For an older one, its reply to `Range` stands for a stream of one part.
"""

import asyncio
from itertools import product

import grpc
import pytest

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.harness.cluster import SERVE, Cluster
from tests.client.conftest import create_keyspace
from tests.server.machines import ostraka
from tests.timeouts import WHILE_STARTING

from .comparison import ETCD, FLAGS
from .streams import DELETE, PUT, RANGE

pytestmark = [pytest.mark.slow, pytest.mark.real("etcd's server")]


def transcript(writer, reader, metadata=()):
    """Read after each write. Revisions are left out, since a keyspace gets several transcripts."""
    found, options = [], {"metadata": metadata, "timeout": WHILE_STARTING}
    with grpc.insecure_channel(writer.endpoint) as writes, grpc.insecure_channel(reader.endpoint) as reads:

        def put(key):
            reply = writes.unary_unary(PUT)(etcd.PutRequest(key=key).SerializeToString(), **options)
            return etcd.PutResponse.FromString(reply).header.revision

        def whole(request):
            return [etcd.RangeResponse.FromString(reads.unary_unary(RANGE)(request, **options))]

        def streamed(request):
            try:
                parts = list(reads.unary_stream(RANGE + "Stream")(request, **options))
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.UNIMPLEMENTED and "unknown method" in error.details()
                return whole(request)
            return [etcd.RangeStreamResponse.FromString(part).range_response for part in parts]

        writes.unary_unary(DELETE)(etcd.DeleteRangeRequest(key=b"x").SerializeToString(), **options)
        old = [put(key) for key in (b"a", b"b", b"k", b"x")][2]
        for read, end, limit, revision in product((whole, streamed), (b"", b"j", b"\0"), (0, 1, 3, 4), (0, old)):
            written = put(b"a")
            request = etcd.RangeRequest(key=b"a", range_end=end, limit=limit, revision=revision)
            *earlier, last = parts = read(request.SerializeToString())
            found.append(
                {
                    "request": (read.__name__, end, limit, bool(revision)),
                    "keys": [(pair.key, pair.mod_revision == written) for part in parts for pair in part.kvs],
                    "earlier parts have only keys": all(part == etcd.RangeResponse(kvs=part.kvs) for part in earlier),
                    "last part": (bool(last.kvs), last.count, last.more),
                    "header is current": last.header.revision >= written,
                }
            )
    return found


def test_headers_and_ends_of_streams_are_those_of_etcd(tmp_path):
    with Cluster(tmp_path / "etcd", 1, consensus="raft", command=(str(ETCD),), flags=FLAGS) as theirs:
        theirs.start()
        expected = transcript(theirs.nodes[0], theirs.nodes[0])
    with Cluster(tmp_path / "ours", 1, consensus="raft", command=SERVE, flags=FLAGS) as ours:
        ours.start()
        member = ours.nodes[0]
        node = ours.add_data_node()
        ours.await_ready(nodes=[node])
        asyncio.run(ostraka("node", "drain", node.name, "--endpoints", member.endpoint))  # So it gets no replica.
        create_keyspace(member.endpoint, [b"h", b"p"], replicas=1)
        for reader, metadata in product((node, member), (((KEYSPACE, "sharded"),), ())):
            assert transcript(member, reader, metadata) == expected
