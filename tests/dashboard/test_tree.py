"""The tree of keys has the folders and keys that its user may read, and shows nothing of others."""

from __future__ import annotations

import asyncio
import ssl
from itertools import repeat
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.dashboard import rows, tree
from ostraka.dashboard.application import Dashboard, Reader
from ostraka.dashboard.tree import LeasedRequest, Level, LevelRequest, Refused, Tree
from tests.server.scripted import World
from tests.server.users import READ, administer, enable, grant, log_in

KEYS = ("/app/a", "/app/b/1", "/app/b/2", "/app/c", "/secret/x/1", "/secret/y/1", "/secret/z", "b", "top")


@pytest.fixture
def world() -> World:
    world = World()
    for key in KEYS:
        world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=key.encode(), value=b"value"))
    return world


def level(world: World, prefix: bytes = b"", start: bytes = b"", token: str = "") -> Level:
    return read(world, Tree.level, LevelRequest(prefix, start), token)


def read(world: World, reader: Reader, request: object, token: str = "") -> Any:
    async def ask() -> Any:
        reading = Tree(world.member, world.router, token)
        asked = asyncio.ensure_future(reader(reading, request))
        while not asked.done():
            world.settle()
            await asyncio.sleep(0)
        reading.close()
        return await asked

    return asyncio.run(ask())


def test_a_level_has_folders_and_keys(world: World) -> None:
    assert level(world).entries == [b"/app/", b"/secret/", b"b", b"top"]
    assert level(world, b"/app/").entries == [b"/app/a", b"/app/b/", b"/app/c"]
    assert level(world, b"/none/") == Level([], b"", [(b"/none/", b"/none0")])


def test_a_level_is_complete_wherever_its_folders_are(world: World) -> None:
    """Several keys are read at once, also those after the first key of a folder."""
    names = [f"/mixed/{number:02}" + "/key" * (number in (3, 4, 8, 14)) for number in range(17)]
    for name in names:
        world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=name.encode(), value=b"value"))
    entries = [name.replace("/key", "/").encode() for name in names]
    for count, first in enumerate(entries):
        assert level(world, b"/mixed/", first).entries == entries[count:]


def test_a_level_asks_the_leader_only_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """The number of folders makes no difference."""
    asked, read_index = [], world.group.read_index
    monkeypatch.setattr(world.group, "read_index", lambda *ask: (asked.append(ask), read_index(*ask)))
    assert len(level(world).entries) == 4
    assert len(asked) == 1


def test_a_long_level_has_pages(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree, "MAX_ENTRIES", 3)
    first = level(world)
    assert first.entries == [b"/app/", b"/secret/", b"b"] and first.next
    assert level(world, start=first.next).entries == [b"top"]


def test_the_pages_of_leased_keys_have_each_one_once(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree, "LEASED_SLICE", 2)
    monkeypatch.setattr(tree, "MAX_LEASED", 3)
    expected = []
    for lease in (1, 2**63 - 1, -(2**63), -1):
        world.decided("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=60))
        for key in (b"%d/%d" % (lease, number) for number in range(3)):
            world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=key, lease=lease))
            expected.append((f"{lease:x}", key))
    pages = [read(world, Tree.leased, LeasedRequest())]
    while pages[-1].more:
        pages.append(read(world, Tree.leased, LeasedRequest(pages[-1].keys[-1])))
    assert len(pages) > 2 and [pair for page in pages for pair in page.keys] == expected


def test_the_search_for_collections_goes_on_where_it_ended(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rows, "SEARCH_KEYS", 2)
    monkeypatch.setattr(rows, "MAX_SEARCH_READS", 2)
    for key in (b"/app/@schema", b"c/@row/1", b"c/@row/2", b"c/@row/3/@schema", b"c/@schema", b"z/@schema"):
        world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=key))
    pages = [read(world, rows.list_collections, rows.CollectionsRequest())]
    while pages[-1].next:
        pages.append(read(world, rows.list_collections, rows.CollectionsRequest(pages[-1].next)))
    assert len(pages) > 2 and [name for page in pages for name in page.names] == [b"/app", b"c", b"z"]


def rows_of(world: World, schema: bytes, *key: str) -> rows.Rows:
    world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"c/@schema", value=schema))
    return read(world, rows.list_rows, rows.RowsRequest(b"c", list(key)))


def test_an_odd_schema_or_search_gets_an_explanation(world: World) -> None:
    deep = "[" * 50_000
    for schema in (b"", b'{"key": [{"name": "\xff"}]}', b'{"key": [{"name": "id", "default": %b' % deep.encode()):
        assert "is damaged" in rows_of(world, schema).error
    assert rows_of(world, b'{"key": [{"name": "id"}]}', deep).error.endswith("at most 2048 bytes")


def test_a_search_by_many_fields_is_refused_at_once(world: World) -> None:
    """Each "1" may be a text or a number, so each field doubles the reads."""
    count = rows.MAX_SEARCHED_FIELDS + 1
    schema = b'{"key": [%b]}' % b",".join(b'{"name": "f%d"}' % number for number in range(count))
    assert "at most" in rows_of(world, schema, *["1"] * count).error


@pytest.mark.parametrize(("event", "status"), [("http.request", 413), ("http.disconnect", 400)])
def test_an_endless_or_incomplete_request_does_no_harm(world: World, event: str, status: int) -> None:
    """It needs no login. So it must not fill the member's memory or log."""
    parts = repeat({"type": event, "body": b" " * 1000, "more_body": True}, 1000)
    sent = []

    async def receive() -> object:
        return next(parts)

    async def send(message: dict[str, object]) -> None:
        sent.append(message)

    scope = {"type": "http", "method": "POST", "path": "/level", "headers": []}
    asyncio.run(Dashboard(world.member, world.router, ssl.create_default_context).app(scope, receive, send))
    assert sent[0]["status"] == status


@pytest.mark.medium
def test_a_user_sees_only_folders_with_readable_keys(world: World) -> None:
    """`ann` may read [a, c), one key of a folder, and a part of another one."""
    root = enable(world)
    for key, end in ((b"/app/b/2", b""), (b"/secret/x/", b"/secret/y"), (b"/unused/", b"/unused0")):
        grant(world, "ab", READ, key, end, root)
    ann = log_in(world, "ann")
    assert level(world, token=ann).entries == [b"/app/", b"/secret/", b"b"]
    assert level(world, b"/app/", token=ann).entries == [b"/app/b/"]
    assert level(world, b"/secret/", token=ann).entries == [b"/secret/x/"]
    assert level(world, b"/secret/y/", token=ann) == level(world, b"/secret/n/", token=ann) == Level([], b"", [])
    assert level(world, b"/secret/", b"/secret/y/", ann).entries == []
    assert level(world, token=root).entries == [b"/app/", b"/secret/", b"b", b"top"]
    for token in ("", "wrong.1"):
        with pytest.raises(Refused, match=r"user name is empty|invalid auth token"):
            level(world, token=token)


@pytest.mark.medium
def test_the_search_for_leased_keys_heeds_a_revocation_that_arrives_meanwhile(world: World) -> None:
    """A member that lags gets the revocation only while the search waits for it."""
    root = enable(world)
    grant(world, "ab", READ, b"x", b"y", root)
    world.decided("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=1, TTL=60), token=root)

    async def revoke_meanwhile(reading: Tree, request: LeasedRequest) -> tree.Leased:
        search = asyncio.ensure_future(reading.leased(request))
        await asyncio.sleep(0)
        administer(world, "RoleRevokePermission", root, role="ab", key=b"x", range_end=b"y")
        for key in (b"a/1", b"x/1"):
            world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=key, lease=1), token=root)
        return await search

    assert read(world, revoke_meanwhile, LeasedRequest(), log_in(world, "ann")).keys == [("1", b"a/1")]
