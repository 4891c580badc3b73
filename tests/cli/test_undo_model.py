"""Random histories, and an undo from the history or from a backup, compared with dictionaries."""

from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from ostraka.admin import plan_undo
from ostraka.admin.undo import plan
from ostraka.api import etcd
from ostraka.client import Client
from tests.seeds import IS_SOAK
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


LEASE = 7
KEYS = [b"a", b"a/", b"a\xff", b"b", *[b"a/%d" % number for number in range(36)]]
CHANGES = st.sampled_from(["keep", (b"x", 0), "delete", (b"x", LEASE), (b"", 0), (b"y", LEASE)])
WRITES = st.lists(CHANGES, min_size=len(KEYS), max_size=len(KEYS))
"""For each key, a new value and lease, or an action."""


def undone(earlier, planned, present, prefix, only_deleted):
    """The rules of docs/operate/undo.md. Returns the state, and the number of skipped keys."""
    result, skipped = dict(present), 0
    for key in {*earlier, *planned}:
        then, listed, now = earlier.get(key), planned.get(key), present.get(key)
        has_lease = any(each and each[1] for each in (then, listed))
        if not key.startswith(prefix) or then == listed or (only_deleted and listed):
            continue
        if has_lease:
            skipped += (then and then[0]) != (listed and listed[0])
        elif now == listed:
            result[key] = then
        elif (now and now[0]) != (then and then[0]):
            skipped += 1
    return {key: each for key, each in result.items() if each}, skipped


def state(client):
    return {each.key: (each.value, each.lease) for each in client.scan(prefix="")}


def write(client, writes):
    def change_key(key, change):
        if change != "keep":
            client.delete(key) if change == "delete" else client.put(key, change[0], lease=change[1])

    with ThreadPoolExecutor(20) as threads:
        list(threads.map(change_key, KEYS, writes))
    return state(client)


@pytest.mark.parametrize(("keyspace", "examples"), [("", 10), ("model", 5)])
def test_an_undo_does_what_the_model_does(node, keyspace, examples, tmp_path, monkeypatch):
    monkeypatch.setattr(plan, "BATCH_KEYS", 9)
    numbers = count()

    @settings(max_examples=examples * (10 if IS_SOAK else 1), phases=[Phase.generate])  # Shrinking would take minutes.
    @given(WRITES, WRITES, WRITES, st.sampled_from([b"a/", b"", b"a"]), st.booleans())
    def compare(before, mistakes, meanwhile, prefix, only_deleted):
        client.delete("\0", "\0")
        client.put("z", "")  # So that the keyspace has a revision.
        earlier, number = write(client, before), next(numbers)
        source = {"to": client.range("z").revision}
        if number % 10 == 4:  # A snapshot takes as long as many examples.
            client.save_backup(tmp_path / "snapshot")
            source = {"backup": tmp_path / "snapshot"}
        planned = write(client, mistakes)
        with plan_undo(client, prefix, only_deleted=only_deleted, **source) as undo:
            present = write(client, meanwhile)
            skipped = undo.write()
        assert (state(client), skipped) == undone(earlier, planned, present, prefix, only_deleted)

    with (
        Client(node, timeout=WHILE_STARTING) as admin,
        Client(node, keyspace=keyspace or "default", timeout=WHILE_STARTING) as client,
    ):
        if keyspace:
            admin.call(
                "/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name=keyspace, sharded=True, splits=[b"a/2"])
            )
        client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=LEASE, TTL=9999))
        compare()
