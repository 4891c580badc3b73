"""The reply to a mapped range has further keys: only at its own revision, only readable ones, and not too many."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.api.mapped_ranges import MAPPING, mapped_pairs, mapping_metadata
from ostraka.database.commands import DeleteRange, Put
from ostraka.server.rpc.backpressure import LARGE_REPLY_BYTES
from ostraka.server.services.kv import mapping
from ostraka.server.services.kv.mapping import INVALID_MAPPING, MAX_MAPPED_KEYS
from ostraka.transport.http2.errors import Status
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import HOLDERS, Placed
from tests.server.scripted import World
from tests.server.services.kv.direct_calls import KV, do, ended, merged
from tests.server.users import READ, enable, grant, log_in
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

METADATA = dict(mapping_metadata(b"row/", b"schema"))
ALL = {b"schema": b"s", b"row/1": b"one", b"row/2": b"two"}


@pytest.fixture
def world():
    """The index `a/` names the rows 1 and 2, and one that does not exist."""
    made = World()
    do(made, *(Put(key, value) for key, value in ALL.items()), Put(b"row/unnamed", b"x"))
    do(made, Put(b"a/1", b"1"), Put(b"a/2", b"2"), Put(b"a/3", b"missing"))
    return made


def index(**fields):
    return etcd.RangeRequest(key=b"a/", range_end=b"a0", **fields)


def read(world, request, **metadata):
    outcomes = world.call(KV + "Range", request, **metadata)
    world.settle()
    assert outcomes[0].status == 0, outcomes
    return etcd.RangeResponse.FromString(outcomes[0].body)


def mapped(world, request, **metadata):
    """The mapped keys and values. The rest of the reply must be the usual one."""
    reply = read(world, request, **METADATA, **metadata)
    found = {pair.key: pair.value for pair in mapped_pairs(reply)}
    reply.DiscardUnknownFields()
    assert reply == read(world, request, **metadata)
    return found


def test_the_mapped_pairs_are_those_of_single_reads(world):
    expected = [read(world, etcd.RangeRequest(key=key)).kvs[0] for key in ALL]
    assert list(mapped_pairs(read(world, index(), **METADATA))) == expected
    assert not mapped_pairs(read(world, index()))


def test_only_the_returned_pairs_are_mapped(world):
    assert list(mapped(world, index(limit=1))) == [b"schema", b"row/1"]
    assert list(mapped(world, index(limit=2, sort_order="DESCEND"))) == [b"schema", b"row/2"]
    assert list(mapped(world, index(count_only=True))) == [b"schema"]


def test_a_weaker_read_is_mapped_too(world):
    assert mapped(world, index(serializable=True)) == ALL
    assert mapped(world, index(), **{"ostraka-consistency": "eventual"}) == ALL


def test_a_stream_is_not_mapped(world):
    stream = world.stream(KV + "RangeStream", index(), **METADATA)
    stream.call.half_close()
    world.deliver()
    assert merged(ended(world, stream)) == read(world, index())


def test_no_key_of_a_later_revision_is_sent(world):
    revision = read(world, index()).header.revision
    assert mapped(world, index(revision=revision)) == ALL
    do(world, Put(b"row/1", b"later"), DeleteRange(b"row/2"))
    assert mapped(world, index(revision=revision)) == {b"schema": b"s"}
    assert mapped(world, index()) == {b"schema": b"s", b"row/1": b"later"}


def test_each_key_needs_its_permission(world):
    root = enable(world)
    ann = log_in(world, "ann")
    assert mapped(world, index(), token=root) == ALL
    assert mapped(world, index(), token=ann) == {}
    grant(world, "ab", READ, b"row/2", token=root)
    assert mapped(world, index(), token=ann) == {b"row/2": b"two"}
    outcomes = world.call(KV + "Range", etcd.RangeRequest(key=b"x", range_end=b"y"), token=ann, **METADATA)
    world.settle()
    assert outcomes[0].status == Status.PERMISSION_DENIED


def test_the_reply_is_bounded(world, monkeypatch):
    do(world, *(Put(b"a/more%d" % number, b"1") for number in range(MAX_MAPPED_KEYS)))
    assert len(mapped_pairs(read(world, index(), **METADATA))) == MAX_MAPPED_KEYS - 1  # One row does not exist.
    monkeypatch.setattr(mapping, "MAX_MAPPED_BYTES", len(b"schema" + b"s" + b"row/1" + b"one"))
    assert list(mapped(world, index())) == [b"schema", b"row/1"]
    do(world, Put(b"a/large", bytes(LARGE_REPLY_BYTES)))
    assert mapped(world, index()) == {}


@pytest.mark.parametrize("text", ["", "61", "61,6", "row/,schema", "61,61,61"])
def test_an_invalid_mapping_is_refused(world, text):
    assert world.refused(KV + "Range", index(), **{MAPPING: text}) == INVALID_MAPPING


@pytest.mark.medium
def test_a_data_node_passes_the_mapping_on_and_a_sharded_keyspace_ignores_it():
    cluster = Placed()
    default, sharded = Port(cluster, HOLDERS[0], ""), Port(cluster, HOLDERS[0])
    for port in (default, sharded):
        for key, value in {**ALL, b"a/1": b"1"}.items():
            port.ask(KV + "Put", key=key, value=value)
    replies = [port.ask(KV + "Range", METADATA.items(), key=b"a/", range_end=b"a0") for port in (default, sharded)]
    assert [[pair.key for pair in reply.kvs] for reply in replies] == [[b"a/1"], [b"a/1"]]
    assert [[pair.key for pair in mapped_pairs(reply)] for reply in replies] == [[b"schema", b"row/1"], []]
