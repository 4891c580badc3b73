"""Hashes, defragmentation and status, with a scripted group."""

from __future__ import annotations

import random

import pytest

from ostraka.api import etcd
from ostraka.database.commands import COMMAND_VERSION, ClusterVersion, encode
from ostraka.errors import Corruption, Overloaded, StorageError
from ostraka.model.requests import Request
from ostraka.server.services.cluster import hashing
from ostraka.storage.table.table import HeldSpace
from ostraka.transport.http2.errors import Status
from tests.server.scripted import REQUEST_TIMEOUT, World
from tests.server.services.maintenance_methods import DEFRAGMENT, HASH, HASH_KV

PUT, COMPACT = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Compact"
STOPPED = (Status.UNAVAILABLE, "etcdserver: server stopped")


def settled(world: World, path: str, request: object) -> object:
    outcomes = world.call(path, request)
    world.settle()
    assert outcomes, f"{path}: no answer"
    return outcomes[0]


def hash_kv(world: World, revision: int = 0) -> etcd.HashKVResponse:
    outcome = settled(world, HASH_KV, etcd.HashKVRequest(revision=revision))
    assert outcome.status == 0, outcome
    return etcd.HashKVResponse.FromString(outcome.body)


def filled(world: World, rounds: int = 3) -> World:
    for number in range(rounds):
        for key in (b"a", b"b", b"c"):
            world.decided(PUT, etcd.PutRequest(key=key, value=b"%d" % number))
    world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"b"))
    return world


def test_the_same_history_has_the_same_hash_and_another_one_another():
    one, other = filled(World()), filled(World())
    first = hash_kv(one)
    assert first == hash_kv(other) and first.hash and first.hash_revision == 11 and first.compact_revision == -1
    assert hash_kv(one, 5) == hash_kv(other, 5) and hash_kv(one, 5).hash != first.hash
    other.decided(PUT, etcd.PutRequest(key=b"a", value=b"changed"))
    assert hash_kv(other, 11).hash == first.hash != hash_kv(other).hash
    assert hash_kv(other, 11).header.revision == 12


@pytest.mark.parametrize("seed", range(5))
def test_a_compaction_at_a_revision_does_not_change_its_hash(seed):
    """Its reply also names the same compaction as before, which etcd's tests compare, too."""
    rng, world, seen = random.Random(seed), World(), set()
    world.group.propose(Request(encode(ClusterVersion(COMMAND_VERSION))), lambda reply, error: None)
    for _ in range(3):
        for _ in range(30):
            key = b"%d" % rng.randrange(5)
            world.decided(PUT, etcd.PutRequest(key=key, value=rng.randbytes(3)))
            if rng.random() < 0.3:
                world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=key))
        revision = hash_kv(world).hash_revision - rng.randrange(5)
        before = hash_kv(world, revision)
        settled(world, COMPACT, etcd.CompactionRequest(revision=revision))
        assert hash_kv(world, revision) == before and before.hash not in seen
        seen.add(before.hash)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_the_hash_covers_replaced_values(is_compacted):
    """As in etcd, the hash at a compacted revision includes the history that this compaction has removed."""
    hashes = set()
    for old in (b"right", b"wrong"):
        world = World()
        world.group.propose(Request(encode(ClusterVersion(COMMAND_VERSION))), lambda reply, error: None)
        for value in (old, b"new", b"newest"):
            world.decided(PUT, etcd.PutRequest(key=b"a", value=value))
        if is_compacted:
            settled(world, COMPACT, etcd.CompactionRequest(revision=4))
            world.group.machine.load(world.group.table)  # As after a restart.
        hashes.add(hash_kv(world, 4).hash)
        assert hash_kv(world, 4).compact_revision == -1
    assert len(hashes) == 2


@pytest.mark.medium
def test_the_hash_does_not_depend_on_the_progress_of_a_compaction():
    one, other = filled(World(), rounds=200), filled(World(), rounds=200)
    before = hash_kv(one)
    one.decided(COMPACT, etcd.CompactionRequest(revision=500))
    settled(other, COMPACT, etcd.CompactionRequest(revision=500, physical=True))
    outcomes = one.call(HASH_KV, etcd.HashKVRequest())
    assert not outcomes and one.engine.proposed, "the hash must wait for rows that are still to be removed"
    one.settle()
    found = etcd.HashKVResponse.FromString(outcomes[0].body)
    assert found == hash_kv(other) and found.compact_revision == 500 and found.hash != before.hash


@pytest.mark.parametrize(
    ("revision", "code", "text"),
    [
        (100, Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"),
        (4, Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
        (-1, Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"),
    ],
)
def test_missing_revisions_have_no_hash(revision, code, text):
    world = filled(World())
    world.decided(COMPACT, etcd.CompactionRequest(revision=5))
    outcome = settled(world, HASH_KV, etcd.HashKVRequest(revision=revision))
    assert (outcome.status, outcome.message) == (code, text)
    assert hash_kv(world, 5).hash_revision == 5


def test_the_full_hash_covers_only_replicated_data():
    one, other = filled(World()), filled(World())
    one.group.table.put(b"\0applied", b"the node's own")

    def whole(world: World) -> etcd.HashResponse:
        return etcd.HashResponse.FromString(settled(world, HASH, b"").body)

    assert whole(one) == whole(other) and whole(one).hash and whole(one).header.revision == 11
    other.decided("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=5, ID=7))
    assert whole(one).hash != whole(other).hash


@pytest.mark.parametrize(("limit", "value"), [("ROWS_PER_TURN", 4), ("BYTES_PER_TURN", 200)])
def test_a_long_history_is_read_in_turns(monkeypatch, limit, value):
    monkeypatch.setattr(hashing, limit, value)
    world = filled(World())
    outcomes = world.call(HASH_KV, etcd.HashKVRequest())
    turns = 0
    while not outcomes:
        world.decided(PUT, etcd.PutRequest(key=b"meanwhile"))
        world.clock.turn()
        world.deliver()
        turns += 1
    assert turns == 2
    monkeypatch.undo()
    assert etcd.HashKVResponse.FromString(outcomes[0].body).hash == hash_kv(world, 11).hash


def test_concurrent_hashes_are_limited_and_end_with_their_client(monkeypatch):
    monkeypatch.setattr(hashing, "ROWS_PER_TURN", 1)
    world = filled(World())
    waiting = [world.call(HASH_KV, etcd.HashKVRequest()) for _ in range(hashing.MAX_CONCURRENT_HASHES)]
    assert world.refused(HASH, b"") == (Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
    world.client.lost("gone")
    world.server.lost("gone")
    while world.clock.soon:
        world.clock.turn()
    assert [outcomes[0].status for outcomes in waiting] == [Status.UNAVAILABLE] * hashing.MAX_CONCURRENT_HASHES
    assert World.__init__(world) is None and hash_kv(filled(world)).hash


@pytest.mark.parametrize("path", [HASH, HASH_KV, "/etcdserverpb.Auth/AuthStatus"])
def test_a_rotten_state_ends_the_member(path):
    world = filled(World())
    damage = world.damage_state(Corruption("block 7"))
    outcome = settled(world, path, b"")
    assert (outcome.status, outcome.message) == STOPPED and world.host.failed is damage


def test_a_hash_that_waits_too_long_times_out():
    world = filled(World(), rounds=200)
    world.decided(COMPACT, etcd.CompactionRequest(revision=500))
    outcomes = world.call(HASH_KV, etcd.HashKVRequest())
    world.member.expire_calls(2 * REQUEST_TIMEOUT)
    world.deliver()
    assert outcomes[0].message == "etcdserver: request timed out"
    world.settle()
    assert not world.member.pending_calls


def test_defragmentation_is_answered_at_its_end(monkeypatch):
    world = World()
    outcomes = world.call(DEFRAGMENT, b"")
    assert not outcomes
    world.settle()
    assert outcomes[0].status == 0 and outcomes[0].body == b""

    def no_room(done: object) -> None:
        raise Overloaded("the disk is full")

    monkeypatch.setattr(world.host.store, "compact", no_room)
    assert world.refused(DEFRAGMENT, b"") == (Status.RESOURCE_EXHAUSTED, "ostraka: the disk is full")


@pytest.mark.parametrize(
    ("failure", "status"),
    [(Overloaded("the disk is full"), Status.RESOURCE_EXHAUSTED), (StorageError("a bad sector"), Status.INTERNAL)],
)
def test_a_failed_defragmentation_is_reported(monkeypatch, failure, status):
    world = World()
    monkeypatch.setattr(world.host.store, "compact", lambda done: done(failure))
    assert world.refused(DEFRAGMENT, b"") == (status, f"ostraka: {failure}")
    assert world.host.stopped == isinstance(failure, StorageError), "a table that can't be written stops the member"


@pytest.mark.parametrize(
    ("byzantine", "refusals", "waits"), [(False, 0, True), (False, 1, True), (True, 1, True), (True, 0, False)]
)
def test_defragmentation_waits_for_readers_but_not_for_a_checkpoint(monkeypatch, byzantine, refusals, waits):
    """An idle cluster of PBFT keeps the view of its stable checkpoint for ever."""
    world = World(byzantine=byzantine)
    monkeypatch.setattr(world.host.store, "held_space", lambda: HeldSpace(refusals=refusals, delays_compaction=True))
    outcomes = world.call(DEFRAGMENT, b"")
    world.settle()
    assert [outcome.status for outcome in outcomes] == ([] if waits else [Status.OK])


def test_authentication_is_not_enabled():
    world = World()
    status = world.decided("/etcdserverpb.Auth/AuthStatus", b"")
    assert (status.enabled, status.authRevision, status.header.revision) == (False, 1, 1)
    ask = etcd.AuthenticateRequest(name="root", password="x")
    assert world.refused("/etcdserverpb.Auth/Authenticate", ask) == (
        Status.FAILED_PRECONDITION,
        "etcdserver: authentication is not enabled",
    )


def test_status_reports_the_size_in_use():
    world = filled(World())
    reply = world.decided("/etcdserverpb.Maintenance/Status", b"")
    assert reply.dbSize == reply.dbSizeInUse == 4096  # A defragmentation would free no space.
    world.state_size = 2 << 20
    reply = world.decided("/etcdserverpb.Maintenance/Status", b"")
    assert reply.dbSize == 2 << 20 and reply.dbSizeInUse == world.group.live_size() == 0
