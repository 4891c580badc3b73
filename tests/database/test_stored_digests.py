"""The digest, the catalog and the comparison of sharded groups keep selecting the same rows of each release's data."""

from hashlib import sha256

import msgspec
import pytest

from ostraka.buckets.state.replica_layout import REPLICA_TABLE
from ostraka.database import layout
from ostraka.database.cluster import catalog
from ostraka.database.digest import StateDigest, TrackedTable
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP
from ostraka.server.tasks.replica_comparison import SHARDED_ROWS
from ostraka.sharding.groups import group_layout
from tests.database.stored_tables import stored_tables
from tests.releases import RELEASES
from tests.stores import needs_rocksdb

pytestmark = pytest.mark.medium

# For each archive in tests/process/stored: the hashes of its digests, of its catalogs' keys, and of its compared rows.
# Members of different releases compare these, so a value must never change.
HASHES = {
    "5ef2a39": ("145ecd7cf812963c", "27f766ec64ff6e3f", "9e076ceaf246b600"),
    "76601742": ("39b0ee3e3f8585a6", "36d3bd0902b683c4", "754733f1f7b80e37"),
    "77ad1288": ("70e694db35a7b79a", "670cc6826d897ba4", "aba62d2132676a2e"),
    "8eb561a8": ("600725fe65a9d971", "7ff46954be315b1f", "36377df936d9819f"),
    "93dfc5ba": ("6442af14d983a6a3", "72c9bc05118fb0a8", "bca2fac17dc68254"),
    "8b6a9973": ("5305f44ce4da1a07", "194be38ae34b5a40", "cbd50d10716ce7f1"),
    "cd0c7f91": ("ab6aa7f58256a974", "fec066e0b82884d1", "be2524687cd2d713"),
    "c815cd89": ("06326b11248b8c4b", "912fc7158b7bf181", "35074bbef4e1ff52"),
    "d022f209": ("b527967d74cb7d56", "07791f782e98b122", "9c0a2a1faaa9147f"),
    "c8dc3da9": ("1ef17d0821ebf42d", "de861c44cba41745", "dceeec32b04d3855"),
    "a704be6d": ("fde4de3162f3bcbc", "ca84d75105f88330", "e08816197fc50d69"),
    "c2ca2f89": ("088c123d02cd0bd7", "dcf1b9ca1dc94394", "d596cfcd3b737910"),
    "48eb331e": ("7dec44fc86e2717d", "6ee501fead59189e", "d2da9e301dff4706"),
    "9e8d3bc9": ("2f9a07e25c677c95", "155490b3c2b465aa", "c02dc21fb30f4d1d"),
    "sqlite_format_1": ("c111dd66ff91c572", "41a9de74bcc5a50e", "ea7fa881324ebef5"),
}
ARCHIVES = [
    pytest.param(name, marks=() if name == "sqlite_format_1" else needs_rocksdb)
    for name in dict.fromkeys([*HASHES, *RELEASES])
]


def hashes_of(release):
    digests, catalogs, compared = [], [], []
    for group, table in stored_tables(release):
        if group == DEFAULT_GROUP:
            digests.append(StateDigest(TrackedTable(table), uses_saved=False).pieces())
            catalogs.append(list(catalog.rows(table)))
            assert catalogs[-1] == [key for key in table.rows if catalog.row(table, key) is not None]
        else:
            compared.append(list(table.scan(*SHARDED_ROWS)))
    return tuple(sha256(msgspec.msgpack.encode(part)).hexdigest()[:16] for part in (digests, catalogs, compared))


@pytest.mark.slow
@pytest.mark.parametrize("release", ARCHIVES)
def test_the_stored_data_of_a_release_keeps_its_hashes(release):
    hashes = hashes_of(release)
    assert release in HASHES, f"add the new release to HASHES: {hashes}"
    assert hashes == HASHES[release]


DEFAULT_SECTIONS = {
    layout.OBJECTS: layout.OBJECTS_SECTION,
    layout.CERTIFIED_OBJECTS: layout.OBJECTS_SECTION,
    layout.OWN_OBJECTS: layout.OWN_OBJECTS_SECTION,
}
SHARD_SECTIONS = {group_layout.LEDGER: group_layout.LEDGER_SECTION}
LAYOUTS = {DEFAULT_GROUP: (layout.DEFAULT_TABLE, DEFAULT_SECTIONS), BUCKETS: (REPLICA_TABLE, {})}


@pytest.mark.parametrize("release", ARCHIVES)
def test_each_row_that_a_release_has_stored_is_declared(release):
    for group, table in stored_tables(release, buckets=True):
        declared, sections = LAYOUTS.get(group, (group_layout.SHARD_TABLE, SHARD_SECTIONS))
        for key in table.rows:
            kind = declared.kind_of(key)
            assert kind is not None, f"declare {key!r} in {declared.file}"
            rest = key.removeprefix(kind.prefix)
            if rest and kind.prefix in sections:
                assert sections[kind.prefix].kind_of(rest) is not None, f"declare {key!r} in {declared.file}"
