"""Buckets and their ring in the default group: names, quorums, and reasons to refuse a command."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.cluster import buckets
from ostraka.database.machine import Database
from ostraka.model.buckets import Bucket, BucketBasics, EarlierSettings, Ring, RingMember, ValueType
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

SET = ValueType.ADD_WINS_SET


@pytest.fixture
def store() -> LocalDatabase:
    store = LocalDatabase(DictTable())
    store.do(c.ClusterVersion(11))
    store.do(c.InitialMembers(((1, ("u",)), (2, ("v",)), (3, ("w",)))))
    return store


def create(store, name="cart", replicas=3, read=2, write=2, durable_write=1, voters=(3, 1, 2)):
    return store.do(c.CreateBucket(name, SET, replicas, read, write, durable_write, True, voters))


def ring_of(*members, epoch=1, before=(), left=()):
    return Ring(epoch, tuple(map(RingMember, members)), tuple(map(RingMember, before)), left)


def test_a_number_is_never_used_again(store) -> None:
    assert create(store) == c.BucketCreated(BucketBasics("cart", 1, SET, 3, 2, 2, 1))
    assert create(store, "hits") == c.BucketCreated(BucketBasics("hits", 2, SET, 3, 2, 2, 1))
    assert store.do(c.DeleteBucket("cart")) == c.Done()
    assert create(store).bucket.number == 3
    hits, again = Bucket("hits", 2, SET, 3, 2, 2, 1), Bucket("cart", 3, SET, 3, 2, 2, 1)
    store.database = Database(store.table)
    assert store.database.read(c.ListBuckets(), store.table) == c.KnownBuckets((hits, again), ring_of(1, 2, 3))


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ({"name": "Cart"}, "the bucket name 'Cart' is invalid: use 1 to 63 lower-case letters"),
        ({"name": "default"}, "the keyspace 'default' exists already: choose another name"),
        ({"name": "orders"}, "the keyspace 'orders' exists already: choose another name"),
        ({"name": "taken"}, "the bucket 'taken' exists already: choose another name"),
        ({"replicas": 0}, "a bucket can't have 0 replicas: give 1 to 16"),
        ({"replicas": 4}, "would have 4 replicas, and its ring has 3 members: use at most 3 replicas, or add members"),
        ({"read": 4}, "the read quorum is 4, and the bucket has 3 replicas: give 1 to 3"),
        ({"read": 0}, "the read quorum is 0"),
        ({"write": 4}, "the write quorum is 4, and the bucket has 3 replicas: give 1 to 3"),
        ({"durable_write": 3}, "the durable write quorum is 3, and the write quorum is 2: give 1 to 2"),
        ({"durable_write": 0}, "the durable write quorum is 0"),
        ({"voters": (1, 4)}, "the members of the cluster have just changed: try again"),
        ({"voters": ()}, "the members of the cluster have just changed: try again"),
    ],
)
def test_a_refusal_names_the_cause_and_the_next_step(store, command, reason) -> None:
    create(store, "taken")
    store.do(c.CreateKeyspace("orders", 1, (), (1,)))
    refused = create(store, **command)
    assert isinstance(refused, c.Failure) and reason in refused.message
    assert refused.message.startswith("ostraka: ") and refused.message.endswith("; nothing was done")
    assert len(store.database.read(c.ListBuckets(), store.table).buckets) == 1


def test_a_keyspace_can_not_have_the_name_of_a_bucket(store) -> None:
    create(store)
    assert "the bucket 'cart' exists already" in store.do(c.CreateKeyspace("cart", 1, (), (1,))).message
    assert "there is no bucket 'cat': create it" in store.do(c.DeleteBucket("cat")).message


def test_the_ring_changes_only_from_the_state_that_the_proposer_knows(store) -> None:
    change = c.ChangeRing(ring_of(1, 2, epoch=2, before=(1, 2, 3), left=(3,)))
    assert "there are no buckets, so there is no ring" in store.do(change).message
    create(store)
    assert store.do(change) == c.Done()
    assert store.database.read(c.ListBuckets(), store.table).ring == change.ring
    assert "the ring was changed meanwhile" in store.do(change).message
    assert "at least one member, and each one only once" in store.do(c.ChangeRing(ring_of(1, 1, epoch=3))).message
    small = store.do(c.ChangeRing(ring_of(1, epoch=3)))
    assert "the bucket 'cart' needs 2 members for its quorums, and the ring would have 1" in small.message


def test_no_bucket_is_created_before_all_members_know_the_command_or_without_space(store) -> None:
    store.do(c.Alarm(1, True))
    assert create(store) == error_messages.NO_SPACE
    old = LocalDatabase(DictTable())
    assert create(old) == old.do(c.SetSessionKey(b"early")) == error_messages.UNKNOWN_COMMAND


def test_the_number_of_buckets_is_limited(store, monkeypatch) -> None:
    monkeypatch.setattr(buckets, "MAX_BUCKETS", 2)
    assert [type(create(store, name)) for name in "abc"] == [c.BucketCreated, c.BucketCreated, c.Failure]
    store.do(c.DeleteBucket("a"))
    assert isinstance(create(store, "c"), c.BucketCreated)


def test_the_key_of_sessions_is_set_once(store) -> None:
    for key in (b"first", b"second"):
        assert store.do(c.SetSessionKey(key)) == c.Done()
    create(store)
    assert store.database.read(c.ListBuckets(), store.table).session_key == b"first"


def only_bucket(store):
    [bucket] = buckets.known(store.table).buckets
    return bucket


def copies(store):
    bucket = only_bucket(store)
    return bucket.replicas, bucket.read, bucket.write, bucket.durable_write


def test_a_bucket_grows_and_shrinks_with_its_ring(store) -> None:
    store.do(c.ClusterVersion(15))
    store.do(c.CreateGrowingBucket("cart", SET, c.BucketSettings(), (1,)))
    assert copies(store) == (1, 1, 1, 1)
    store.do(c.ChangeRing(ring_of(1, 2, 3, 4, epoch=2, before=(1,))))
    assert copies(store) == (3, 2, 2, 2) and only_bucket(store).earlier == EarlierSettings(1, 1, False, True)
    store.do(c.ChangeRing(ring_of(1, 2, 3, 4, epoch=3)))
    assert only_bucket(store).earlier is None
    assert store.do(c.ChangeRing(ring_of(2, epoch=4, before=(1, 2, 3, 4)))) == c.Done()
    assert copies(store) == (1, 1, 1, 1)


def test_an_older_bucket_keeps_its_row_until_it_is_updated(store) -> None:
    create(store, replicas=1, read=1, write=1, voters=(1,))
    store.do(c.ClusterVersion(15))
    store.do(c.ChangeRing(ring_of(1, 2, 3, epoch=2)))
    assert [row.hex() for _, row in store.table.scan(b"zb", b"zc")] == ["98a46361727401a373657401010101c3"]
    store.do(c.UpdateBucket("cart", c.BucketSettings(replicas=3), 0))
    store.do(c.UpdateBucket("cart", c.BucketSettings(ttl=5), 100))
    bucket = only_bucket(store)
    assert copies(store) == (3, 2, 2, 2) and (bucket.even, bucket.earlier.replicas, bucket.ttl_since) == (False, 1, 100)
    assert buckets.known(store.table).ring == ring_of(1, 2, 3, epoch=4, before=(1, 2, 3))
    assert store.do(c.UpdateBucket("cart", c.BucketSettings(ttl=0), 200)).bucket.former_ttl.until == 200


@pytest.mark.parametrize(
    ("kind", "settings", "words"),
    [
        (SET, {"replicas": 17}, "give 1 to 16"),
        (SET, {"replicas": 5, "write": 4}, "add members first"),
        (SET, {"replicas": 1, "read": 2}, "the read quorum is 2"),
        (SET, {"available": True, "sloppy": False}, "choose one"),
        (ValueType.BOUNDED_COUNTER, {"available": True}, "use the type counter"),
        (ValueType.BOUNDED_COUNTER, {"ttl": 1}, "use the type counter"),
    ],
)
def test_impossible_settings_are_refused(store, kind, settings, words) -> None:
    store.do(c.ClusterVersion(15))
    assert words in store.do(c.CreateGrowingBucket("cart", kind, c.BucketSettings(**settings), (1, 2, 3))).message
    created = store.do(c.CreateGrowingBucket("cart", kind, c.BucketSettings(), (1, 2, 3)))
    assert words in store.do(c.UpdateBucket("cart", c.BucketSettings(**settings), 0)).message
    assert only_bucket(store) == created.bucket


@pytest.mark.parametrize("ring", [ring_of(1, 2, -3, epoch=2), ring_of(1, 2, 3, epoch=2, before=(-1,))])
def test_a_ring_with_a_negative_id_is_refused(store, ring) -> None:
    store.do(c.ClusterVersion(14))
    create(store)
    assert "not the id of a node" in store.do(c.ChangeRing(ring)).message


def test_a_bucket_grows_only_while_its_quorums_overlap(store) -> None:
    store.do(c.ClusterVersion(15))
    store.do(c.CreateGrowingBucket("cart", SET, c.BucketSettings(read=1), (1,)))
    store.do(c.ChangeRing(ring_of(1, 2, 3, epoch=2)))
    assert copies(store) == (2, 1, 2, 2)
    store.do(c.UpdateBucket("cart", c.BucketSettings(replicas=3), 0))
    assert copies(store) == (3, 1, 2, 2)


@pytest.mark.parametrize(("version", "first", "lowest"), [(15, 2, 1), (16, 2, 2), (16, 1, 1)])
def test_updates_keep_the_lowest_durable_w(store, version, first, lowest) -> None:
    store.do(c.ClusterVersion(version))
    store.do(c.CreateGrowingBucket("cart", SET, c.BucketSettings(durable_write=first), (1, 2, 3)))
    for settings in (c.BucketSettings(write=3, durable_write=3), c.BucketSettings(ttl=5)):
        store.do(c.UpdateBucket("cart", settings, 0))
    assert only_bucket(store).lowest_durable_write == lowest
    assert only_bucket(store).earlier.durable_write == (3 if version == 15 else (lowest, 3))
