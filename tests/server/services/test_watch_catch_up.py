"""Watches that resume at once share one pass over the history, in both kinds of keyspace."""

from collections import Counter

import pytest

from ostraka.api import etcd
from ostraka.checkers.watch import Request
from ostraka.database import mvcc
from ostraka.database.commands import Put
from ostraka.database.watches.unsynced import PAGES_PER_CYCLE, UnsyncedWatchers
from ostraka.database.watches.watch import WatchLimits
from ostraka.server.services.watch import service
from tests.database.watches.watched_database import WatchedDatabase, events_of
from tests.server.scripted import World
from tests.server.sharded import KeyspaceWorld

CHANGES, WATCHES = 1000, 20


@pytest.mark.medium
@pytest.mark.parametrize("kind", [World, KeyspaceWorld])
def test_one_pass_serves_all_watches_and_decodes_only_their_changes(kind, monkeypatch):
    monkeypatch.setattr(service, "WatchLimits", lambda: WatchLimits(history_changes=10))
    world, calls, revisions = kind(), Counter(), []
    keys = [b"%c%04d" % (b"xa"[2 * number // CHANGES], number) for number in range(CHANGES)]
    keys[-1] += bytes(300)  # Its length takes two bytes.
    for start in range(0, CHANGES, 10):
        puts = [{"request_put": {"key": key}} for key in keys[start : start + 10]]
        revisions.append(world.decided("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=puts)).header.revision)
    world.settle()

    def count_calls(owner, name):
        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: calls.update([name]) or function(*arguments))

    count_calls(mvcc, "key_of")
    count_calls(mvcc, "decode_pair")
    count_calls(UnsyncedWatchers, "add")
    watches = [{"key": keys[-1 - number], "start_revision": revisions[3 * number]} for number in range(WATCHES)]
    stream = world.stream("/etcdserverpb.Watch/Watch", *[etcd.WatchRequest(create_request=each) for each in watches])
    for _ in range(20):
        world.settle()
    assert sorted(event.kv.key for each in stream.heard for event in each.events) == keys[-WATCHES:]
    rows = CHANGES if kind is World else CHANGES // 2  # Only one group has watched keys.
    assert rows <= calls["key_of"] < 2 * rows, "a third of the pages is for watches that are ahead"
    assert calls["decode_pair"] <= 2 * WATCHES and calls["add"] <= 3 * WATCHES


@pytest.mark.parametrize("kind", [World, KeyspaceWorld])
def test_a_client_may_resume_after_the_header_of_any_events(kind):
    """Node's etcd3 does so. With the store's revision in each header, as in etcd, it would skip the later pages."""
    world = kind()
    large = etcd.PutRequest(key=b"a", value=bytes(WatchLimits().batch_bytes // 4))
    puts = [large] * 10 + [etcd.PutRequest(key=b"b")]
    *watched, newest = [world.decided("/etcdserverpb.KV/Put", put).header.revision for put in puts]
    world.settle()
    request = etcd.WatchRequest(create_request={"key": b"a", "start_revision": watched[0]})
    stream = world.stream("/etcdserverpb.Watch/Watch", request)
    for _ in range(20):
        world.settle()
    created, *pages = stream.heard
    assert len(pages) > 1
    assert created.header.revision == pages[-1].header.revision == newest
    received = []
    for page in pages:
        received += [event.kv.mod_revision for event in page.events]
        assert received == [revision for revision in watched if revision <= page.header.revision]


def test_no_watch_starves_while_older_and_newer_ones_keep_coming():
    database = WatchedDatabase(rows=1)
    for _ in range(60):
        database.do(Put(b"k"))
    middle, recent = (database.watch(Request(b"k", start=start)) for start in (58, 61))
    for turn in range(200):
        others = [database.watch(Request(b"other", start=start)) for start in (2, 61)]
        database.turn(1)
        for each in others:
            database.watchers.remove(each)
        assert turn < PAGES_PER_CYCLE or events_of(recent)
    assert len(events_of(middle)) == 4
