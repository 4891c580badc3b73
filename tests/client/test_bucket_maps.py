"""A map's object replaces and deletes a field only as far as it has seen that field."""

import pytest

from ostraka.client.buckets import AsyncBucket
from ostraka.errors import PartlyWritten, Unavailable
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def users(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(3)
        cluster.run("bucket", "create", "users", "--type", "map")
        yield cluster.client().bucket("users")


def city(user):
    return user.map("address").register("city")


def test_a_call_for_another_field_has_not_seen_a_concurrent_write(users):
    reads = (lambda user: city(user).value(), lambda user: user.map("address").value(), lambda user: user.value())
    others = (
        lambda user: user.counter("visits").add(),
        lambda user: user.counter("visits").value(),
        lambda user: user.flag("active").enable(),
        lambda user: user.map("address").register("street").assign("Odos"),
        lambda user: user.set("tags").delete(),
    )
    for number, (read, other) in enumerate((read, other) for read in reads for other in others):
        ours, theirs = users.map(str(number)), users.map(str(number))
        if number % 2:
            city(theirs).assign("Sparta")
        read(ours)
        city(theirs).assign("Thebes")
        other(ours)
        assert city(ours).assign("Athens") == (b"Athens", b"Thebes"), number
        city(ours).siblings()
        assert city(ours).assign("Corinth") == (b"Corinth",)


def test_a_read_of_the_whole_map_has_seen_each_field(users):
    ours = users.map("alice")
    city(ours).assign("Sparta")
    city(users.map("alice")).assign("Thebes")
    ours.value()
    assert city(ours).assign("Athens") == (b"Athens",)


def test_a_deletion_does_not_see_the_writes_that_survive_it(users):
    ours = users.map("alice")
    city(ours).assign("Sparta")
    city(users.map("alice")).assign("Thebes")
    ours.counter("visits").add()
    city(ours).delete()
    assert city(ours).assign("Athens") == (b"Athens", b"Thebes")


def test_the_deletion_of_a_map_removes_its_own_writes_and_no_unseen_ones(users):
    for key, has_read in (("alice", True), ("bob", False)):
        ours = users.map(key)
        ours.counter("visits").add()
        city(ours).assign("Sparta")
        if has_read:
            ours.value()
        city(users.map(key)).assign("Thebes")
        ours.counter("visits").add()
        ours.set("tags").insert("new")
        ours.delete()
        assert ours.value() == {b"address": {b"city": b"Thebes"}}
        ours.counter("visits").add()
        ours.delete()
    assert list(users.scan()) == []


def test_the_deletion_of_a_map_reports_that_it_has_begun(users, monkeypatch):
    ours = users.map("alice")
    city(ours).assign("Sparta")
    ours.counter("visits").add()
    change = AsyncBucket.change

    async def fail_for_the_key(bucket, key, operation, *args, **kwargs):
        if operation.delete:
            raise Unavailable("no member answers")
        return await change(bucket, key, operation, *args, **kwargs)

    with monkeypatch.context() as patch, pytest.raises(PartlyWritten, match="only some fields"):
        patch.setattr(AsyncBucket, "change", fail_for_the_key)
        ours.delete()
    ours.delete()
    assert ours.value() == {}
