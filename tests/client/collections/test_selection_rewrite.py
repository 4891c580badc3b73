"""A selection's `rewrite` changes each row once that is still selected when its transaction commits."""

import asyncio
import threading
from dataclasses import dataclass, field, replace

import pytest

from ostraka.client import AsyncClient, at_least, one_of, unique
from ostraka.client.collections import bulk
from ostraka.errors import AlreadyExists, PartlyStored
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace

pytestmark = ON_OSTRAKA


@dataclass
class OldPost:
    id: int
    stars: int = 0


@dataclass
class Post:
    id: int
    stars: int = 0
    slug: str | None = None
    tags: list[str] = field(default_factory=list)


def with_slug(post):
    return replace(post, slug=f"post-{post.id}")


def with_star(post):
    return replace(post, stars=post.stars + 1)


@pytest.fixture
def posts(client, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_READS", 3)
    posts = client.collection("orders", Post, key="id", indexes=[unique("slug"), "stars", "tags"])
    posts.put_many(Post(number, tags=["a", "b"]) for number in range(7))
    return posts


def test_it_changes_the_rows_that_old_writers_have_added(client, posts):
    assert posts.rewrite("slugs", with_slug) == 7
    client.collection("orders", OldPost, key="id").put_many([OldPost(-1), OldPost(9)])
    assert [posts.where(slug=None).rewrite(with_slug) for _ in range(2)] == [2, 0]
    assert posts.find(slug="post-9") == [Post(9, slug="post-9")] and not posts.find(slug=None)


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize(
    "condition",
    [{"stars": at_least(0)}, {"tags": one_of(["a", "b"])}, {"id": at_least(0)}, lambda post: post.id < 7],
    ids=["moving", "list", "key", "function"],
)
def test_a_row_that_stays_selected_changes_once(client, posts, condition, compacts):
    threads = []

    def change(post):
        threads.append(threading.current_thread())
        if compacts and len(threads) == 4:
            client.compact(client.put("other", "").revision)
        return with_star(post)

    assert posts.where(condition).rewrite(change) == 7
    assert [post.stars for post in posts.scan()] == [1] * 7 and set(threads) == {threading.current_thread()}


@pytest.mark.parametrize("condition", [{"stars": 0}, lambda post: post.stars == 0], ids=["index", "function"])
def test_it_keeps_concurrent_changes_and_skips_rows_that_have_left(posts, condition):
    def change(post):
        if posts.get(6):
            posts.delete(6)
            posts.update(0, tags=["new"])
            posts.update(1, stars=5)
            posts.update(4, stars=5)
        return with_slug(post)

    assert posts.where(condition).rewrite(change) == 4
    assert [post.id for post in posts.scan() if post.slug] == [0, 2, 3, 5]
    assert posts.get(0).tags == ["new"] and posts.get(6) is None


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        (lambda post: {}[post.id], KeyError),
        (lambda post: None, TypeError),
        (lambda post: replace(post, id=99), ValueError),
        (lambda post: replace(post, slug="post-0"), AlreadyExists),
    ],
)
def test_an_error_tells_how_many_rows_are_changed(posts, fault, cause):
    with pytest.raises(PartlyStored, match="rewrite has stored 3 rows, and no others") as raised:
        posts.where(slug=None).rewrite(lambda post: fault(post) if post.id == 4 else with_slug(post))
    assert isinstance(raised.value.__cause__, cause) and (raised.value.stored, raised.value.uncertain) == (3, 0)
    assert posts.where(slug=None).rewrite(with_slug) == 4


def test_wrong_calls_change_nothing(client, posts):
    with pytest.raises(ValueError, match="has no condition"):
        posts.where().rewrite(with_star)
    with pytest.raises(TypeError, match="no name"):
        posts.where(stars=0).rewrite("stars")
    with pytest.raises(ValueError, match="without within"), client.transaction() as t:
        posts.within(t).where(stars=0).rewrite(with_star)
    assert posts.where(stars=0).count() == 7


async def test_the_function_may_be_async(endpoint, keyspace, posts):
    async def change(post):
        await asyncio.sleep(0)
        return with_slug(post)

    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        rows = client.collection("orders", Post, key="id")
        assert await rows.where(slug=None, id=at_least(5)).rewrite(change) == 2
        assert await rows.where(slug=None).rewrite(with_slug) == 5
        assert await rows.get(6) == Post(6, 0, "post-6", ["a", "b"])
