"""Pages: their cursors, merged ranges, and their costs."""

from dataclasses import dataclass, field, make_dataclass
from random import Random

import pytest

import ostraka
from ostraka.client import at_least, one_of, unique
from ostraka.client.collections import merging
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import InvalidCursor
from tests.client.collections.counting import counted_requests


@dataclass
class Post:
    id: int
    author: int
    at: int | None
    tags: list[int] = field(default_factory=list)
    text: str = ""


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with ostraka.connect(tmp_path_factory.mktemp("pages")) as client:
        yield client


@pytest.fixture
def posts_of(client, request):
    def posts_of(rows, key="id", indexes=(("author", "at"),), row_class=Post):
        posts = client.collection(request.node.name, row_class, key=key, indexes=indexes)
        posts.put_many(rows)
        return posts

    return posts_of


def paged(selection, limit):
    pages = [selection.page(limit)]
    while pages[-1].cursor:
        pages.append(selection.page(limit, pages[-1].cursor))
        assert len(pages) < 100
    return [row for page in pages for row in page.items]


def test_a_cut_or_altered_cursor_is_refused(posts_of):
    posts = posts_of(Post(n, n % 2, n, text=str(n)) for n in range(6))
    both = posts.where(author=one_of([0, 1]))
    for page in (posts.page, both.page, both.order_by("at").page, both.order_by("text").page):
        cursor = page(2).cursor
        cuts = [cursor[:length] for length in range(1, len(cursor))] + [cursor[1:], cursor[2:]]
        altered = [cursor[:n] + "01"[cursor[n] == "0"] + cursor[n + 1 :] for n in range(len(cursor))]
        position, checksum = cursor.split("-")
        rearranged = [position, f"{checksum}-{position}"]
        for wrong in (*cuts, *altered, *rearranged, f" {cursor}", cursor + "0", "é\ud800", cursor.encode(), 7):
            with pytest.raises(InvalidCursor, match="begin again without a cursor"):
                page(2, wrong)
        assert len(page(9, cursor).items) == 4


def test_a_cursor_is_at_most_as_long_as_the_longest_keys(posts_of, monkeypatch):
    row_class = make_dataclass("Long", [("id", str), ("name", str), ("text", str)])
    rows = [row_class(letter * 2045, letter * 2045, letter * 9000) for letter in "ab"]
    posts = posts_of(rows, indexes=["name"], row_class=row_class)
    assert paged(posts.where().order_by("name"), 1) == paged(posts.where().order_by("text"), 1) == rows
    monkeypatch.setattr("ostraka.client.collections.paging.cursor_at", None)  # It is not even checked.
    with pytest.raises(InvalidCursor) as raised:
        posts.page(1, "ab" * 5000 + "-00000000")
    assert len(str(raised.value)) < 300


def test_a_page_of_no_rows_has_a_cursor_if_rows_follow(posts_of):
    rows = [Post(n, n % 2, n, text=str(n)) for n in range(3)]
    posts = posts_of(rows)
    both = posts.where(author=one_of([0, 1]))
    for selection in (posts.where(), posts.where(bool), both.order_by("at"), both.order_by("text")):
        for offset in range(3):
            page = selection.page(0, offset=offset)
            assert page.items == []
            assert selection.page(9, selection.page(0, page.cursor).cursor).items == rows[offset:]
        assert selection.page(0, offset=3).cursor is None
    assert posts.page(0).items == [] and posts.where(author=5).page(0).cursor is None


@pytest.mark.parametrize(
    ("key", "index", "name", "order"),
    [
        ("id", ("author", "at"), "author", ["at"]),
        ("id", unique("author", "at"), "author", ["at"]),
        ("id", "author", "author", []),
        ("id", ("tags", "at"), "tags", ["at"]),
        (("author", "id"), "text", "author", ["id"]),
    ],
)
@pytest.mark.parametrize("reverse", [False, True])
def test_merged_ranges_have_the_order_with_its_ties(client, posts_of, monkeypatch, key, index, name, order, reverse):
    monkeypatch.setattr(merging, "MIN_PAGE_KEYS", 2)
    monkeypatch.setattr(merging, "CONCURRENT_RANGES", 1)
    rng = Random(1)
    places = [(author, at) for author in range(4) for at in (None, None, 1, 10, 11)]
    rng.shuffle(places)
    rows = [
        Post(n if key == "id" else at or -n, author, at, rng.sample(range(4), 2))
        for n, (author, at) in enumerate(places)
    ]
    posts = posts_of(rows, key, [index])
    selected = [row for row in rows if {0, 1, 3} & {*(row.tags if name == "tags" else [row.author])}]
    names = [*order, *([key] if key == "id" else key)]
    selected.sort(key=lambda row: [getattr(row, name) or 0 for name in names], reverse=reverse)

    def select(posts):
        return posts.where({name: one_of([0, 1, 3, 9])}).order_by(*order, reverse=reverse)

    assert "merges by" in select(posts).explain()
    assert list(select(posts)) == paged(select(posts), 1) == paged(select(posts), 7) == selected
    assert select(posts).page(2, offset=5).items == selected[5:7]
    with client.transaction() as t:
        posts.within(t).update(tuple(getattr(selected[3], name) for name in names[len(order) :]), text="new")
        selected[3].text = "new"
        assert list(select(posts.within(t))) == paged(select(posts.within(t)), 4) == selected


def test_a_merged_page_fetches_only_its_own_rows(client, posts_of, monkeypatch):
    posts = posts_of(Post(n, n % 3, n) for n in range(330))
    feed = posts.where(author=one_of([0, 1, 2]), at=at_least(5)).order_by("at", reverse=True)
    cursor = feed.page(5).cursor
    with counted_requests(client) as requests:
        assert [row.id for row in feed.page(3, cursor).items] == [324, 323, 322]
    assert len(requests) == 3 + 1


def versions(posts_of):
    """A collection whose class has got an indexed field with a factory, and the older class's collection."""
    old_class = make_dataclass("Post", [("id", int), ("author", int)])
    new_class = make_dataclass("Post", [("id", int), ("author", int), ("at", int, field(default_factory=lambda: 5))])
    posts = posts_of([new_class(n, n // 2, n % 2 * 9) for n in range(40)], row_class=new_class)
    return posts, posts_of([], indexes=[], row_class=old_class), old_class


def test_a_page_of_many_values_looks_only_at_the_ranges_that_it_reaches(posts_of, monkeypatch):
    posts, _, _ = versions(posts_of)
    searched = []

    def ranges(t, queries, original=RowTransaction.ranges):
        searched.extend(queries)
        return original(t, queries)

    monkeypatch.setattr(RowTransaction, "ranges", ranges)
    assert len(paged(posts.where(author=one_of(range(20))).order_by("author", "at"), 4)) == 40
    assert len(searched) <= 10 * 5  # Each page reaches four ranges, and looks for marks.


@pytest.mark.parametrize("reverse", [False, True])
def test_pages_of_many_values_have_the_rows_that_lack_the_field(client, posts_of, reverse):
    posts, older, old_class = versions(posts_of)
    older.put_many(old_class(100 + author, author) for author in range(20))
    client.delete(prefix=f"{posts.name}/@incomplete/")  # Older clients write no marks.
    selection = posts.where(author=one_of(range(20)), at=at_least(1)).order_by("author", "at", reverse=reverse)
    expected = sorted([(author, at) for author in range(20) for at in (5, 9)], reverse=reverse)
    assert [(row.author, row.at) for row in paged(selection, 3)] == expected
