"""Random histories, and an undo from the history or from a backup, compared with dictionaries."""

from itertools import count

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ostraka.admin import plan_undo
from ostraka.admin.undo import plan
from ostraka.api import etcd
from ostraka.client import Client
from tests.timeouts import WHILE_STARTING

LEASE = 7
KEYS = st.sampled_from([b"a", b"a/", b"a/1", b"a/2", b"a\xff", b"b"])
CHANGES = st.none() | st.tuples(st.sampled_from([b"", b"x", b"y"]), st.sampled_from([0, 0, LEASE]))
WRITES = st.lists(st.tuples(KEYS, CHANGES), max_size=7)
"""Each key with its value and lease; None deletes it."""


def undone(earlier, planned, present, prefix, only_deleted):
    """The rules of docs/operate/undo.md. Returns the state, and the number of skipped keys."""
    result, skipped = dict(present), 0
    for key in {*earlier, *planned}:
        then, listed, now = earlier.get(key), planned.get(key), present.get(key)
        has_lease = any(each and each[1] for each in (then, listed))
        if not key.startswith(prefix) or then == listed or has_lease or (only_deleted and listed):
            continue
        if now == listed:
            result[key] = then
        elif (now and now[0]) != (then and then[0]):
            skipped += 1
    return {key: each for key, each in result.items() if each}, skipped


def state(client):
    return {each.key: (each.value, each.lease) for each in client.scan(prefix="")}


def write(client, writes):
    for key, change in writes:
        client.delete(key) if change is None else client.put(key, change[0], lease=change[1])
    return state(client)


@pytest.mark.parametrize(("keyspace", "examples"), [("", 60), ("model", 20)])
def test_an_undo_does_what_the_model_does(node, keyspace, examples, tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "BATCH_KEYS", 2)
    numbers = count()

    @settings(max_examples=examples, deadline=None)
    @given(WRITES, WRITES, WRITES, st.sampled_from([b"", b"a", b"a/"]), st.booleans())
    def compare(before, mistakes, meanwhile, prefix, only_deleted):
        client.delete(prefix="")
        client.put("z", "")  # So that the keyspace has a revision.
        earlier, number = write(client, before), next(numbers)
        source = {"to": client.range("z").revision}
        if number % 40 == 19:  # A snapshot takes as long as many examples.
            client.save_backup(tmp_path / "snapshot")
            source = {"backup": tmp_path / "snapshot"}
        planned = write(client, mistakes)
        with plan_undo(client, prefix, only_deleted=only_deleted, **source) as undo:
            present = write(client, meanwhile)
            skipped = undo.write()
        assert (state(client), skipped) == undone(earlier, planned, present, prefix, only_deleted)

    with (
        Client(node, timeout=WHILE_STARTING) as admin,
        Client(node, keyspace=keyspace, timeout=WHILE_STARTING) as client,
    ):
        if keyspace:
            admin.call(
                "/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name=keyspace, sharded=True, splits=[b"a/2"])
            )
        client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=LEASE, TTL=9999))
        compare()
