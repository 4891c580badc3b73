"""Each kind of row is declared once, and the digest and the catalog select the declared rows."""

import ast
import re
from copy import deepcopy
from pathlib import Path

import pytest

from ostraka.buckets.state.replica_layout import REPLICA_TABLE
from ostraka.database import commands as c
from ostraka.database import layout
from ostraka.database.cluster.catalog import TakeWrittenKeys
from ostraka.database.digest import digest_of
from ostraka.database.error_messages import UNKNOWN_COMMAND
from ostraka.database.execution.declarations import DECLARATIONS
from ostraka.database.layout import DEFAULT_TABLE
from ostraka.database.row_kinds import CATALOG, DIGEST, NEITHER
from ostraka.sharding.groups import group_layout
from ostraka.storage.index.key_index import INDEX_LOG
from ostraka.storage.rocks import families
from tests.database.execution.successes import SUCCESSES, PreparedDatabase

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/ostraka"
FILE = DEFAULT_TABLE.file
SHARDED_FILE = group_layout.SHARD_TABLE.file
FILES = {"database": FILE, "sharding": SHARDED_FILE, "buckets": REPLICA_TABLE.file}

# The ranges of 0.11.0, and each replicated row that a version up to 0.14.0 has written.
RELEASED_DIGEST = ((b"h", b"i"), (b"l", b"{"))
RELEASED_SHARDED_DIGEST = ((b"c", b"l"),)
RELEASED_CATALOG = ((b"m", b"o"), (b"ps", b"ps\0"), (b"u", b"v"), (b"z", b"zh"), (b"zi", b"{"))
RELEASED_PREFIXES = (
    b"c d e h k l m n pc pf pn pp ps pu r s t ua uc ur ut uu w x y "
    b"z za zb zc zca zd zf zg zh zi zj zk zl zn zo zp zq zr zs zt zu zv zw zx zy zz"
).split()
REBUILT_FROM_HISTORY = {b"c", b"d", b"e", b"k"}


def is_selected(kind, ranges):
    """True if the ranges have all rows of this kind, False if they have none."""
    last = kind.prefix if kind.is_single else kind.prefix + b"\xff" * 9
    (selected,) = {any(start <= key < end for start, end in ranges) for key in (kind.prefix, last)}
    return selected


@pytest.mark.parametrize(("declare", "prefix"), [("row", b"zs"), ("rows", b"zs"), ("row", b"zk1"), ("rows", b"u")])
def test_a_taken_prefix_is_refused(declare, prefix):
    with pytest.raises(AssertionError, match=f"overlaps .*: choose a free prefix in {FILE}"):
        getattr(deepcopy(DEFAULT_TABLE), declare)(prefix, "a note", DIGEST)


def test_the_digest_has_the_ranges_of_all_releases():
    """Members send these bounds to each other."""
    assert layout.DIGEST_RANGES == RELEASED_DIGEST, f"in {FILE}, a new row needs DIGEST, and a first letter from l to z"
    assert group_layout.DIGEST_RANGES == RELEASED_SHARDED_DIGEST, (
        f"in {SHARDED_FILE}, a new row of a shard needs NEITHER, and a first letter from m to z"
    )


def test_the_digest_covers_each_replicated_row():
    for prefix, kind in DEFAULT_TABLE.kinds.items():
        if prefix[0] != 0 and prefix not in REBUILT_FROM_HISTORY:
            assert DIGEST in kind.uses and is_selected(kind, RELEASED_DIGEST), (
                f"{prefix!r} is outside the digest: in {FILE}, give it DIGEST, and a first letter from l to z"
            )


def test_data_nodes_get_the_same_released_rows_from_members_of_all_releases():
    for prefix in RELEASED_PREFIXES:
        assert prefix in DEFAULT_TABLE.kinds, f"a release has written {prefix!r}: keep it declared in {FILE}"
        kind = DEFAULT_TABLE.kinds[prefix]
        assert is_selected(kind, layout.CATALOG_RANGES) == is_selected(kind, RELEASED_CATALOG), (
            f"{prefix!r} is released: restore its uses in {FILE}"
        )


@pytest.mark.parametrize("new", [b"a", b"o", b"pa", b"psx", b"pt", b"ub", b"v", b"zcb", b"ze", b"zha", b"zzz"])
@pytest.mark.parametrize("uses", [NEITHER, CATALOG])
def test_the_ranges_select_exactly_the_rows_with_their_use(new, uses):
    table = deepcopy(DEFAULT_TABLE)
    if table.kind_of(new) is None:
        table.row(new, "a note", uses)
    for use in (DIGEST, CATALOG):
        ranges = table.ranges(use)
        assert all(is_selected(kind, ranges) == (use in kind.uses) for kind in table.kinds.values())


# Reads, and commands that only pass a notice to the observers of the log.
WRITE_NO_ROW = {
    *(c.Range, c.LeaseTimeToLive, c.ReserveKeys, c.CompareStates, c.ReportHash, c.ReportHashOfCopy),
    *(c.CompareObjects, c.ReportObjects, c.AskObjects, c.AnswerObjects),
}
each_success = pytest.mark.parametrize("success", SUCCESSES, ids=lambda success: success.name)


def execute(success, prepared):
    """Execute a command, which must succeed. Returns the keys of the rows that it has changed or deleted."""
    before = dict(prepared.table.rows)
    reply = prepared.do(success.submitted)
    if isinstance(success.command, c.AnnounceMethods):
        assert reply == UNKNOWN_COMMAND  # It takes effect, but keeps the reply that it has in old logs.
    else:
        assert not isinstance(reply, c.Failure), f"{success.name} is refused: {reply}"
    return {key for key, _ in before.items() ^ prepared.table.rows.items()}


def test_each_command_has_a_successful_example():
    missing = DECLARATIONS.keys() - {type(success.command) for success in SUCCESSES}
    assert not missing, f"add {missing} to SUCCESSES in tests/database/execution/successes.py"


@each_success
def test_each_command_writes_only_declared_rows(success):
    changed = execute(success, PreparedDatabase(success))
    for key in changed:
        assert DEFAULT_TABLE.kind_of(key), f"{success.name} writes {key!r}: declare its rows in {FILE}"
    # The machine extends the lineage after a notice, even if the handler has written nothing.
    own_rows = {key for key in changed if not key.startswith(layout.LINEAGE)}
    if type(success.command) in WRITE_NO_ROW:
        assert not changed, f"{success.name} writes rows: remove it from WRITE_NO_ROW"
    else:
        assert own_rows, f"{success.name} writes no row: give it an example that does, or add it to WRITE_NO_ROW"


@each_success
def test_the_digest_and_the_catalog_follow_each_command(success):
    prepared = PreparedDatabase(success)
    database, table = prepared.database, prepared.table
    # Both begin to track rows at their first use.
    database.digest(table)
    database.read(TakeWrittenKeys(), table)

    changed = execute(success, prepared)

    advice = f"{success.name} bypasses the TrackedTable: write its rows through `context.tracked`"
    assert database.digest(table) == digest_of(table), advice
    in_catalog = {key for key in changed if any(start <= key < end for start, end in layout.CATALOG_RANGES)}
    assert in_catalog <= database.read(TakeWrittenKeys(), table), advice


# In the state machines, any bytes that begin with a letter may be a key. Their readers also have many other bytes.
ANY_KEY = re.compile(rb"\0?[A-Za-z].*", re.DOTALL)
SHORT_KEYS = re.compile(rb"[a-z]{1,3}( [a-z]{1,3})*|\0[a-z].*", re.DOTALL)
SEARCHED = dict.fromkeys(FILES, ANY_KEY) | dict.fromkeys(("backup", "embed", "node", "server"), SHORT_KEYS)
OTHER_BYTES = {
    "backup": {b"key"},  # A bucket in etcd's files.
    "backup/etcd_file/history.py": {b"t"},  # etcd's mark of a deletion.
    "backup/recovery/salvage/store.py": {b"s"},  # The prefix of a whole table.
    "buckets/state/data.py": {b"clocks", b"summary"},  # The names of digests.
    "database/access/users.py": {b"ed25519:", b"ed25519:[0-9a-f]{64}"},
    "database/call_journal.py": {b"save"},
    "database/cluster/consent.py": {b"late"},
    "database/execution/byzantine.py": {b"raise", b"compact", b"replies", b"large replies"},
    "database/state.py": {b"compacted"},
    "node/basics/state_location.py": {b"d", b"g"},  # The prefixes of whole tables.
    "server/joining/restore.py": {b"key"},
    "sharding/groups/shard.py": {b"a"},
}


@pytest.mark.parametrize("package", SEARCHED)
def test_no_other_module_spells_a_prefix(package):
    spelled = []
    for path in sorted((PACKAGE / package).rglob("*.py")):
        name, text = path.relative_to(PACKAGE).as_posix(), path.read_text()
        if f"src/ostraka/{name}" in FILES.values() or not re.search(r"""\bb["'](\\x?0+)?[A-Za-z]""", text):
            continue
        allowed = OTHER_BYTES.get(package, set()) | OTHER_BYTES.get(name, set())
        for node in ast.walk(ast.parse(text)):
            is_bytes = isinstance(node, ast.Constant) and isinstance(node.value, bytes)
            if is_bytes and SEARCHED[package].fullmatch(node.value) and node.value not in allowed:
                spelled.append(f"{name}, line {node.lineno}: {node.value!r}")
    assert not spelled, (
        f"{spelled}: declare rows in {FILES.get(package, FILE)}, and use their names; "
        "list bytes that are no key in OTHER_BYTES of this test"
    )


def test_the_store_knows_the_declared_prefixes():
    """`storage` lies below `database`, so it can't import them."""
    assert (INDEX_LOG, families._HISTORY_START) == (layout.INDEX_LOG, layout.HISTORY)


def test_the_layouts_are_compiled():
    """Otherwise, compiled code would look up a prefix by its name at each use."""
    compiled = {f"src/ostraka/{name}" for name in (ROOT / "tools/compiled_modules.txt").read_text().splitlines()}
    assert set(FILES.values()) <= compiled
