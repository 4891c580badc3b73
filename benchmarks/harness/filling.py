"""Writes the data directory of a single member with very many keys, much faster than by putting them.

The rows are the same as after transactions of AT_ONCE puts each. The files are like those after a compaction.
"""

from __future__ import annotations

import random
import secrets
from collections.abc import Iterator
from itertools import groupby, islice
from pathlib import Path

import msgspec

from ostraka.backup.restoring.new_directory import write_directory
from ostraka.cli.serve.command import configure
from ostraka.database.commands import COMMAND_VERSION, KeyValue
from ostraka.database.mvcc import encode_change_id, next_header
from ostraka.database.state import STATE_KEY, DatabaseState
from ostraka.harness.cluster import Cluster
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import Identity
from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.files import new_cache, tuned
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.table.table import MEMTABLE_BYTES, STORE_DIRECTORY

AT_ONCE = 1000  # Puts in a transaction.
FACTOR, MODULUS = 7_919, 100_000_007  # See `key`. With them, the keys are not put in the order of their names.
ROWS_PER_FILE = 200_000  # About 64 MiB, as in a member.
VALUES = [random.randbytes(256) for _ in range(4096)]  # Random bytes, which can't be compressed.
_encode = msgspec.msgpack.Encoder().encode


def key(number: int) -> bytes:
    """The name of the key that is put as number `number`, from 0."""
    return b"key/%09d" % (number * FACTOR % MODULUS)


def fill(cluster: Cluster, keys: int) -> None:
    """Write the data directory of the cluster's only member, which has not been started yet."""
    (node,) = cluster.nodes
    config, _ = configure(cluster.node_flags(node), {})
    identity = Identity(secrets.randbits(63), config.member_id, secrets.randbits(63))
    urls = {config.member_id: config.initial_cluster[config.name]}
    birth = Birth(config.token, (config.member_id,), urls, config.name, config.protocol)
    state = _encode(DatabaseState(revision=2 + (keys - 1) // AT_ONCE, cluster_version=COMMAND_VERSION))
    write_directory(config.data_dir, identity, birth, lambda table, _: table.put(STATE_KEY, state))
    _add_files(config.data_dir / STORE_DIRECTORY, keys)


def _add_files(path: Path, keys: int) -> None:
    """Write the rows to files, in the order of their keys, and add these files to the table."""
    store = RocksStore(path, lambda callback: callback())
    store.use_newest_format()
    store.close()
    common, history, index_log = tuned(new_cache(MEMTABLE_BYTES), MEMTABLE_BYTES, 512)
    families = Families(path, common, history, index_log)
    options = rocksdict.IngestExternalFileOptions()
    options.set_move_files(True)
    for is_history, rows in groupby(_rows(keys), lambda row: families.family_of(row[0]) is families.history):
        while part := list(islice(rows, ROWS_PER_FILE)):
            file = str(path.with_name("new.sst"))
            writer = rocksdict.SstFileWriter(history if is_history else common)
            writer.open(file)
            for row_key, row in part:
                writer[row_key] = row
            writer.finish()
            (families.history if is_history else families.common).ingest_external_file([file], options)
    families.close()


def _rows(keys: int) -> Iterator[tuple[bytes, bytes]]:
    """All rows, in the order of their keys: the current row of each key, and then the history."""
    prefix = Descriptor().prefix(DEFAULT_GROUP)
    changes = [encode_change_id(0, change)[8:] for change in range(AT_ONCE)]
    templates = [_template(revision) for revision in range(2, 3 + (keys - 1) // AT_ONCE)]

    def row(number: int, name: bytes) -> bytes:
        start, middle, after_key, end = templates[number // AT_ONCE]
        return b"".join((start, changes[number % AT_ONCE], middle, name, after_key, VALUES[number & 4095], end))

    for packed in sorted([(number * FACTOR % MODULUS) << 32 | number for number in range(keys)]):
        name = key(packed & 0xFFFFFFFF)
        yield prefix + b"c" + name, row(packed & 0xFFFFFFFF, name)
    for number in range(keys):
        change_id = encode_change_id(2 + number // AT_ONCE, number % AT_ONCE)
        yield prefix + b"h" + change_id, row(number, key(number))


def _template(revision: int) -> tuple[bytes, bytes, bytes, bytes]:
    """The constant parts of this revision's rows. Between them are the change's number, the key and the value."""
    name, value = key(0), VALUES[0]
    header = next_header(None, encode_change_id(revision, 0))
    before, _, rest = _encode(KeyValue(name, revision, revision, 1, value, 0)).partition(name)
    after_key, _, end = rest.partition(value)
    return header[:-4], before, after_key, end
