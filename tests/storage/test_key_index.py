"""The index of keys does the same as a dict, can be loaded after each commit, and keeps its log small."""

from __future__ import annotations

import random

import pytest

from ostraka.storage.index import key_index
from ostraka.storage.index.key_index import HASH_BYTES, MAX_CHANGES_PER_RECORD, KeyIndex
from tests.storage.table_model import SEEDS

VALUE_BYTES = 40
ENTRY_BYTES = HASH_BYTES + 1 + VALUE_BYTES


class LoggedIndex:
    """An index, its log, and the values that it must have."""

    def __init__(self, pages: int, salt: bytes = b"salt") -> None:
        self.pages, self.salt = pages, salt
        self.log: dict[int, bytes] = {}
        self.values: dict[bytes, bytes | None] = {}  # None: the key was removed.
        self.index = self.load()

    def load(self) -> KeyIndex:
        return KeyIndex(self.salt, self.pages, sorted(self.log.items()))

    def replace(self, key: bytes, value: bytes | None) -> None:
        assert self.index.replace(key, value) == self.values.get(key)
        self.values[key] = value

    def get_and_overwrite(self, key: bytes, value: bytes) -> None:
        """Overwrite a key directly after its lookup. A missing key must stay missing."""
        before = self.values.setdefault(key, None)
        assert self.index.get(key) == before
        assert self.index.overwrite(key, value) == before
        if before is not None:
            self.values[key] = value

    def commit(self) -> int:
        """Write the new records to the log. Returns their size in bytes."""
        written = 0
        for number, record in self.index.take_records().items():
            if record is None:
                self.log.pop(number, None)
            else:
                assert number not in self.log, "a record is never replaced"
                self.log[number] = record
                written += len(record)
        return written

    def check(self) -> None:
        """Check the index in memory, and one that is loaded from the log."""
        for index in (self.index, self.load()):
            assert {key: index.get(key) for key in self.values} == self.values

    def fill(self, keys: int) -> None:
        for number in range(keys):
            self.replace(b"%d" % number, bytes(VALUE_BYTES))
        self.commit()

    def overwrite(self, keys: int, chance: random.Random) -> int:
        """Change ten of these keys, and commit. Returns the number of written bytes."""
        for _ in range(10):
            self.replace(b"%d" % chance.randrange(keys), chance.randbytes(VALUE_BYTES))
        return self.commit()

    def log_bytes(self) -> int:
        return sum(map(len, self.log.values()))


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_index_does_the_same_as_a_dict_and_can_be_loaded_after_each_commit(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(key_index, "MAX_CHANGES_PER_RECORD", chance.choice([3, 2000]))
    logged = LoggedIndex([1, 2, 7, 30][seed % 4], chance.randbytes(16))
    keys = [b"", *(b"%d" % number for number in range(chance.choice([5, 100])))]
    first_records = set()
    for _ in range(120):
        for _ in range(chance.choice([0, 1, 1, 2, 5, 20])):
            key, new = chance.choice(keys), chance.randbytes(chance.choice([1, 2, 40, 40, 255]))
            value = chance.choice([new, new, new, b"\0", None, logged.values.get(key)])
            if value is not None and chance.random() < 0.4:
                logged.get_and_overwrite(key, value)
            else:
                logged.index.get(other := chance.choice(keys))
                logged.replace(key, value)
                assert logged.index.overwrite(other, new) is None
        logged.commit()
        logged.check()
        first_records.add(min(logged.log, default=0))
        if chance.random() < 0.2:
            logged.index = logged.load()
    assert len(first_records) > 10, "the log has lost its oldest records many times"


@pytest.mark.parametrize("length", [1, VALUE_BYTES - 1, VALUE_BYTES, VALUE_BYTES + 1, 255])
def test_an_overwrite_changes_only_its_key(length: int) -> None:
    """Values of another length move the later entries of a bucket. The longest ones make the page grow."""
    chance, logged = random.Random(1), LoggedIndex(1)
    logged.fill(100)
    for key in list(logged.values):
        logged.get_and_overwrite(key, chance.randbytes(length))
        logged.commit()
    logged.check()
    for number in range(500):  # A growing page parses its entries, so it would fail on the rest of an old value.
        logged.replace(b"new %d" % number, bytes(VALUE_BYTES))
    logged.commit()
    logged.check()


@pytest.mark.parametrize("between", ["another lookup", "a replacement", "a removal", "new keys", "an overwrite"])
def test_an_overwrite_changes_nothing_unless_it_follows_the_lookup_of_its_key(between: str) -> None:
    logged = LoggedIndex(1)
    logged.fill(3)
    logged.index.get(b"1")
    match between:
        case "another lookup":
            logged.index.get(b"2")
        case "a replacement":
            logged.replace(b"0", b"shorter")
        case "a removal":
            logged.replace(b"1", None)
        case "new keys":
            logged.fill(100)
        case "an overwrite":
            logged.get_and_overwrite(b"1", b"shorter")
    logged.commit()
    assert logged.index.overwrite(b"1", b"x" * VALUE_BYTES) is None
    assert logged.index.take_records() == {}
    logged.check()


def test_a_loaded_index_overwrites_nothing_before_its_first_lookup() -> None:
    logged = LoggedIndex(1)
    logged.fill(1)
    logged.index = logged.load()
    assert logged.index.overwrite(b"0", b"new") is None
    logged.check()


def test_a_log_without_all_pages_has_all_changes() -> None:
    logged = LoggedIndex(200)
    for number in range(60):
        logged.replace(b"%d" % (number % 25), None if number % 7 == 6 else b"%d" % number)
        logged.commit()
        logged.check()
        logged.index = logged.load()
    assert min(logged.log) == 0, "the first round of pages has not ended"


@pytest.mark.parametrize("pages", [3, 2000], ids=["several rounds of pages", "a part of the first round"])
def test_a_commit_can_have_more_changes_than_a_record(pages: int) -> None:
    """The same keys are in several records, so the order of the records matters."""
    logged = LoggedIndex(pages)
    for number in range(2 * MAX_CHANGES_PER_RECORD + 1):
        logged.replace(b"%d" % (number % 1500), None if number % 7 == 6 else b"%d" % number)
    logged.commit()
    logged.check()
    assert (min(logged.log) == 0) == (pages == 2000)


def test_a_commit_without_changes_writes_nothing() -> None:
    logged = LoggedIndex(3)
    logged.fill(50)
    logged.replace(b"1", logged.values[b"1"])
    logged.replace(b"missing", None)
    assert logged.index.take_records() == logged.load().take_records() == {}


def test_the_hashes_depend_on_the_salt() -> None:
    one, other = LoggedIndex(1, b"one"), LoggedIndex(1, b"other")
    for logged in (one, other):
        logged.fill(1)
    assert one.log != other.log


@pytest.mark.parametrize("reloads", [False, True])
def test_the_log_is_only_a_little_larger_than_the_index(reloads: bool) -> None:
    """Frequent restarts must not keep the pages from being written in turn."""
    chance, logged, keys = random.Random(1), LoggedIndex(8), 2000
    logged.fill(keys)
    for commit in range(500):
        logged.overwrite(keys, chance)
        assert logged.log_bytes() < 1.5 * keys * ENTRY_BYTES
        if reloads and commit % 20 == 0:
            logged.index = logged.load()


def test_the_log_shrinks_with_the_index() -> None:
    chance, logged = random.Random(1), LoggedIndex(8)
    logged.fill(2000)
    for number in range(100, 2000):
        logged.replace(b"%d" % number, None)
    for _ in range(20):
        logged.overwrite(100, chance)
    assert logged.log_bytes() < 2 * 100 * ENTRY_BYTES
    logged.check()


@pytest.mark.medium
def test_the_written_bytes_of_a_change_do_not_grow_with_the_number_of_keys() -> None:
    chance = random.Random(1)
    for keys in (200, 2000, 20_000):
        logged = LoggedIndex(64)
        logged.fill(keys)
        written = [logged.overwrite(keys, chance) for _ in range(200)]
        allowed = 10 * ENTRY_BYTES * (1 + key_index.PAGE_BYTES_PER_CHANGED_BYTE)
        assert sum(written) / len(written) < 1.1 * allowed
        page_bytes = keys * ENTRY_BYTES / logged.pages
        assert max(written) < allowed + 2 * page_bytes, "no commit writes the whole index"
