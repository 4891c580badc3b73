"""The directories of a single member with all kinds of data, and the check of what `ostraka recover` makes of them."""

from __future__ import annotations

import ast
import asyncio
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

import ostraka
from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup
from ostraka.backup.saving.export import backup, read_state
from ostraka.cli.__main__ import main
from ostraka.errors import AlreadyExists
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.flushing import Flusher
from ostraka.server.process import platform
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.storage.log.log_end import noted_sequence
from ostraka.storage.rocks import files as rocks
from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.rocks import store as rocks_store
from tests.backup.data_directories import values
from tests.backup.people import CITIES, Person, people_of
from tests.database.local_database import LocalDatabase
from tests.server.machines import until

USE_NEWEST_FORMAT = rocks_store.RocksStore.use_newest_format
KEYS = [b"key%03d" % number for number in range(300)]
PASSWORD = "secret"
DOUBTS = "THESE KEYS MAY BE MISSING, OUTDATED, OR BACK AFTER THEIR DELETION:"


@dataclass
class Content:
    """The values in the default keyspace, the sharded keyspace `shop`, and the bucket `hits`."""

    default: dict = field(default_factory=dict)
    shop: dict = field(default_factory=dict)
    hits: dict = field(default_factory=dict)

    def copy(self):
        return Content(dict(self.default), dict(self.shop), dict(self.hits))


class Member:
    """Writes, overwrites and deletes keys. Its log has small segments, so it soon lacks the first entries."""

    def __init__(self, node, rng):
        self.node, self.rng, self.content = node, rng, Content()
        self.client = node.client()
        self.shop = ostraka.AsyncClient(self.client.endpoints, keyspace="shop")

    async def create(self):
        request = etcd.KeyspaceCreateRequest(name="shop", sharded=True, splits=[b"key150"])
        await self.client.call("/ostraka.v1.Keyspaces/Create", request)
        endpoints = ",".join(self.client.endpoints)
        assert not await asyncio.to_thread(main, f"bucket create hits --type counter --endpoints {endpoints}".split())
        await self.client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=3000, ID=7))

    async def enable_users(self):
        endpoints = f"--endpoints={','.join(self.client.endpoints)}"
        for command in (f"user add root:{PASSWORD}", "user grant-role root root", "auth enable"):
            assert not await asyncio.to_thread(main, [*command.split(), endpoints])
        await self.shop.close()
        self.client = ostraka.AsyncClient(self.client.endpoints, user="root", password=PASSWORD)
        self.shop = ostraka.AsyncClient(self.client.endpoints, user="root", password=PASSWORD, keyspace="shop")

    async def write_people(self):
        """Rows move to other cities, and take the seats that others have left."""
        for people in map(people_of, (self.client, self.shop)):
            for number in self.rng.sample(range(12), 6):
                note = self.rng.randbytes(self.rng.choice([10, 2500])).hex()
                with suppress(AlreadyExists):
                    await people.put(Person(number, self.rng.choice(CITIES), self.rng.randrange(20), note))

    async def write(self, count):
        self.content.default[b"leased"] = b"1"
        await self.client.put(b"leased", b"1", lease=7)
        for client, expected in ((self.client, self.content.default), (self.shop, self.content.shop)):
            await asyncio.gather(*[self._change(client, expected, key) for key in self.rng.sample(KEYS, count)])
            source, target = self.rng.sample(sorted(expected.keys() - {b"leased"}), 2)
            async with client.transaction() as transaction:
                await transaction.put(target, (await transaction.get(source)).value)
            expected[target] = expected[source]
        for key in self.rng.sample(KEYS, count // 10):
            await self.client.bucket("hits").counter(key).add()
            self.content.hits[key] = self.content.hits.get(key, 0) + 1

    async def _change(self, client, expected, key):
        if self.rng.random() < 0.25:
            expected.pop(key, None)
            await client.delete(key)
        else:
            expected[key] = self.rng.randbytes(5000 if self.rng.random() < 0.05 else 200)  # Large rows are stubs.
            await client.put(key, expected[key])

    async def use_newest_format(self):
        store = self.node._server.host.store
        await self.flush()
        (type(store).use_newest_format if store.fallback else USE_NEWEST_FORMAT)(store)
        await self.flush()
        assert store.allows_stubs()

    async def flush(self):
        done = asyncio.Event()
        self.node._server.host.flusher.flush(done.set)
        await done.wait()

    async def note_log_end(self):
        log = self.node._server.host.log
        log.note_end()
        durable = log.wal.durable
        await until(lambda: noted_sequence(DirectoryFiles(self.node.data_dir), log.wal.identity) >= durable)

    async def merge(self):
        """Merge the files as RocksDB does by itself, which leaves those of the history alone."""
        if self.node._server.host.store.fallback:
            return  # SQLite has one file.
        common, table = self.node._server.host.store._families.common, self.node.data_dir / "table"
        await asyncio.to_thread(common.compact_range, None, None)
        # If a scan was still reading the replaced files, another thread deletes them later.
        await until(lambda: len([*table.glob("*.sst")]) == len(common.live_files()))

    def copy(self, target, only=None):
        """Copy the directory, or those of the files `only` that still exist."""
        host = self.node._server.host
        flusher = host.store._writer._thread if host.store.fallback else host.store._flusher
        flusher.submit(lambda: None).result()  # A running flush replaces files.
        host.disk.run(lambda: None)  # This thread may be renaming a segment. Only the event loop gives it more work.
        root = self.node.data_dir
        for path in root.rglob("*") if only is None else only:
            if path.is_file() and path.name != "reserve":
                (target / path.relative_to(root)).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, target / path.relative_to(root))


def directories(root: Path, kind: str) -> tuple[Content, Content]:
    """Write `crashed`, and two slow copies: `copied` during a flush, and `merged` during a merge, too.

    `after flush 0` to `after flush 5` are earlier copies.

    `kind`: "plain", "sqlite", "indexed", or "upgraded": its first writes are from before the history had its own files.
    All but "plain" also have users, and the collection `people` in both keyspaces. It is not part of the `Content`.
    Returns the content at the crash, when the copies begin, and that of the last flush before.
    """

    async def run():
        node = ostraka.Node(data_dir=root / "running")
        node._config = replace(node._config, settings=replace(node._config.settings, tail=5, compact_every=5))
        async with node:
            member = Member(node, Random(1))
            await member.create()
            for turn in range(6):
                if turn == (kind == "upgraded"):
                    await member.use_newest_format()
                await member.write(120)
                if kind != "plain":
                    await member.write_people()
                    if turn == 1:
                        await member.enable_users()
                if turn == 2:
                    await member.client.compact((await member.client.get(b"leased")).mod_revision)
                    await member.merge()
                await member.flush()
                await member.note_log_end()
                member.copy(root / f"after flush {turn}")
            flushed = member.content.copy()
            await member.write(10)
            await member.note_log_end()
            content, listed = member.content.copy(), [*(node.data_dir / "table").iterdir()]
            member.copy(root / "crashed")
            for name in ("copied", "merged"):  # As rsync does, list all files, and copy those of the table last.
                member.copy(root / name, [*node.data_dir.iterdir()])
            await member.write(10)
            await member.flush()
            member.copy(root / "copied", listed)
            await member.merge()
            member.copy(root / "merged", listed)
            await member.shop.close()
            await member.client.close()
            return content, flushed

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(platform, "staggered_policy", lambda chance: FlushPolicy(segment_size=64 << 10))
        patch.setattr(Flusher, "flush_if_due", lambda *arguments: None)  # The files must not depend on timing.
        patch.setattr(rocks_store.RocksStore, "use_newest_format", lambda *arguments: None)
        patch.setattr(rocks, "FILES_PER_COMPACTION", 100)
        if kind == "sqlite":
            patch.setattr(rocks_library, "has_rocksdict", lambda: False)
        if kind == "indexed":
            patch.setattr(rocks_store, "MISSES_BEFORE_INDEX", 0)
            patch.setattr(rocks_store, "INDEX_PAGES", 4)
        contents = asyncio.run(run())
    shutil.rmtree(root / "running")
    assert not (root / "crashed" / "wal-0000000000000001").exists(), "the log alone must not have all data"
    return contents


@dataclass
class Result:
    """The outcome of `ostraka recover --partial`."""

    report: str
    content: Content
    doubted: dict  # The keys in the named ranges, for each field of the `Content`.


def recovered(directory: Path, output: Path, capsys) -> Result:
    new, saved = output / "new", output / "saved"
    code = main(["recover", str(directory), f"--data-dir={new}", f"--save-keyspaces={saved}", "--partial"])
    shown = capsys.readouterr()
    assert code == 0, shown
    state = read_state(new / "table", wants_current_rows=True)
    content = Content(dict(values(LocalDatabase(state.table))))
    (output / "backup.db").write_bytes(b"".join(backup(state)))
    assert _in_backup(output / "backup.db") == content.default, "the history agrees with the keys"
    first, *others = shown.out.split(f"\n{saved}/")
    doubted = {"default": _doubted(first), "shop": set(), "hits": set()}
    if "LIST OF KEYSPACES AND BUCKETS ARE IN DOUBT" in first:
        doubted["shop"] = doubted["hits"] = set(KEYS)
    for text in others:
        name = text.partition(":")[0]
        assert (DOUBTS in text) == (".partial." in name)
        if name.startswith("hits"):
            content.hits = {each.key: each.value.counter for each in bucket_file.read(saved / name)[1]}
            doubted["hits"] = _doubted(text)
        else:
            content.shop |= _in_backup(saved / name)
            doubted["shop"] = _doubted(text)
    return Result(shown.out, content, doubted)


def wrong_keys(result: Result, expected: Content, part: str) -> set:
    found, wanted = getattr(result.content, part), getattr(expected, part)
    return {key for key in {*found, *wanted} if found.get(key) != wanted.get(key) and not key.startswith(b"people/@")}


def _in_backup(path):
    return {pair.key: pair.value for pair in newest_pairs(open_backup(path))}


def _doubted(text):
    """The keys in the ranges that this part of a report names."""
    doubted = set()
    for line in text.partition(DOUBTS)[2].splitlines()[1:]:
        keys = [ast.literal_eval(f"b{each}") for each in re.findall(r"""'(?:\\.|[^'])*'|"(?:\\.|[^"])*\"""", line)]
        if line.strip() == "all keys":
            start, end = b"", b"\xff"
        elif line.strip().startswith("from "):
            start, end = [*keys, b"\xff"][:2]
        elif len(keys) == 1:
            start, end = keys[0], keys[0] + b"\0"
        else:
            break
        doubted |= {key for key in (*KEYS, b"leased") if start <= key < end}
    return doubted
