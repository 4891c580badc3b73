"""The layout of the default group's table: the key or prefix of each kind of rows, its content, and its uses.

No other module spells a prefix. In a content, the words before a colon name the rest of the key. A prefix that a
release has written stays declared, so that it is never used for something else.

The digest's two ranges, `h` and `l` to `z`, are part of the protocol between members. So a new replicated row begins
with a letter from `l` to `z`. The sharded groups have their own layouts: see `sharding.groups.group_layout`.

This module is compiled, so compiled code reads its constants as fast as its own.
Evidence: tests/database/test_layout.py. Recipe: "A row" in docs/internals/architecture.md.
"""

from typing import Final

from ostraka.database.row_kinds import CATALOG, DIGEST, NEITHER, Layout, Span
from ostraka.database.row_kinds import end as end
from ostraka.database.row_kinds import span as span

DEFAULT_TABLE: Final[Layout] = Layout("src/ostraka/database/layout.py")
_row: Final = DEFAULT_TABLE.row
_rows: Final = DEFAULT_TABLE.rows

# Rows that begin with a zero byte belong to the node, and may differ between replicas.
APPLIED: Final[bytes] = _row(b"\0applied", "the log position of the state", NEITHER)
FIRST_ORIGINAL: Final[bytes] = _row(b"\0deferred", "the first change whose current row may not be stored", NEITHER)
ERAS: Final[bytes] = _row(b"\0eras", "the eras of the applied entries, to find forks", NEITHER)
SAVED_HISTORY: Final[bytes] = _row(b"\0history", "the digest's pieces of the history", NEITHER)
INDEX_SETTINGS: Final[bytes] = _row(b"\0index", "the salt and size of the key index", NEITHER)
INDEX_LOG: Final[bytes] = _rows(b"\0index ", "number: a record of the key index, which `storage` writes", NEITHER)
OWN_OBJECTS: Final[bytes] = _rows(b"\0own/", "the rows of `OWN_OBJECTS_SECTION`", NEITHER)
HAS_STUBS: Final[bytes] = _row(b"\0stubs", "empty; the table has had a stub", NEITHER)
FIRST_UNINDEXED: Final[bytes] = _row(b"\0unindexed", "the next row that a new key index must add", NEITHER)
OBJECTS: Final[bytes] = _rows(b"\0w", "without PBFT, the rows of `OBJECTS_SECTION`", NEITHER)

# The history, and the rows that can be rebuilt from it.
CURRENT: Final[bytes] = _rows(b"c", "key: a copy of its last change, if it exists", NEITHER)
DELETED: Final[bytes] = _rows(b"d", "key: a copy of its deletion, if it does not exist", NEITHER)
DELETION_COPIES: Final[bytes] = _rows(b"e", "key: its current row, if it was put during a large deletion", NEITHER)
HISTORY: Final[bytes] = _rows(b"h", "change id: a change of a key", DIGEST)
LEASE_KEYS: Final[bytes] = _rows(b"k", "lease, key: the key is attached to the lease", NEITHER)

# Rows that are overwritten. Write them through `TrackedTable`, or else the digest and the catalog miss the change.
LEASES: Final[bytes] = _rows(b"l", "lease: its TTL and deadline", DIGEST)
MEMBER_ADDRESSES: Final[bytes] = _rows(b"m", "member: its `MemberAddress`", DIGEST | CATALOG)
REGISTRATIONS: Final[bytes] = _rows(b"n", "member: its `Registration`", DIGEST | CATALOG)
MIRROR_CHOICE: Final[bytes] = _row(b"pc", "the last accepted `Choose` of a mirror", DIGEST)
FENCES: Final[bytes] = _row(b"pf", "the ids of the fences of a mirror's source", DIGEST)
NOT_COPIED: Final[bytes] = _row(b"pn", "the parts of the source that a mirror does not copy", DIGEST)
MIRROR_PARTS: Final[bytes] = _rows(b"pp", "step: a part of a copier's incomplete action", DIGEST)
MIRROR_STATE: Final[bytes] = _row(b"ps", "the `MirrorState`", DIGEST | CATALOG)
OWN_USERS: Final[bytes] = _row(b"pu", "a mark that a mirror has its own users", DIGEST)
REPLIES: Final[bytes] = _rows(b"r", "session, number: the reply to a request", DIGEST)
SESSIONS: Final[bytes] = _rows(b"s", "session: its `Session`", DIGEST)
TIME_MARKS: Final[bytes] = _rows(b"t", "member (with PBFT), resolution, slot: a mark of the `time_map`", DIGEST)
AUTH_STATE: Final[bytes] = _row(b"ua", "whether authentication is enabled, and its revision", DIGEST | CATALOG)
CAPS: Final[bytes] = _row(b"uc", "the rate limits of callers", DIGEST | CATALOG)
ROLES: Final[bytes] = _rows(b"ur", "name: a `Role`", DIGEST | CATALOG)
TOKENS: Final[bytes] = _rows(b"ut", "digest: a `Token`", DIGEST | CATALOG)
USERS: Final[bytes] = _rows(b"uu", "name: a `User`", DIGEST | CATALOG)
CERTIFIED_OBJECTS: Final[bytes] = _rows(b"w", "the objects' checksum; with PBFT, also `OBJECTS_SECTION`", DIGEST)
DELETION_COUNTS: Final[bytes] = _rows(b"x", "id: the number of keys that a large deletion has removed", DIGEST)
DELETIONS: Final[bytes] = _rows(b"y", "id: a `Deletion` that has hidden keys", DIGEST)
STATE: Final[bytes] = _row(b"z", "the `DatabaseState`", DIGEST | CATALOG)
ALARMS: Final[bytes] = _row(b"za", "the raised alarms", DIGEST | CATALOG)
BUCKETS: Final[bytes] = _rows(b"zb", "number: a `Bucket`", DIGEST | CATALOG)
CONSENT_MEMBERS: Final[bytes] = _row(b"zc", "with PBFT, the current members and their keys", DIGEST | CATALOG)
AGREED_CHANGES: Final[bytes] = _row(b"zca", "with PBFT, the agreed changes of the members", DIGEST | CATALOG)
FORKED_NODES: Final[bytes] = _rows(b"zd", "node: a forked `Node`", DIGEST | CATALOG)
RESTORED: Final[bytes] = _row(b"zf", "a mark that a restore has yet to raise the revision", DIGEST | CATALOG)
FIRST_REVISION: Final[bytes] = _row(b"zg", "the revision to which a restore has raised the store", DIGEST | CATALOG)
LAST_COMPACTION: Final[bytes] = _row(b"zh", "the `LastCompaction`", DIGEST)
LINEAGE: Final[bytes] = _rows(b"zi", "the `Lineage`; number: its hash; `recovered`: cluster ids", DIGEST | CATALOG)
LAST_KEYSPACE_IDS: Final[bytes] = _rows(b"zj", "the last ids; name: its next first revision", DIGEST | CATALOG)
KEYSPACES: Final[bytes] = _rows(b"zk", "number: a sharded keyspace", DIGEST | CATALOG)
LEASE_CLOCK: Final[bytes] = _row(b"zl", "the downtime that leases count, and a reading of the clock", DIGEST | CATALOG)
NODES: Final[bytes] = _rows(b"zn", "node: its `Node`", DIGEST | CATALOG)
CODE_ANNOUNCEMENTS: Final[bytes] = _rows(b"zo", "member: the code of its objects", DIGEST | CATALOG)
PLACEMENTS: Final[bytes] = _rows(b"zp", "the version of all placements; group: its `Placement`", DIGEST | CATALOG)
KEYSPACE_SETTINGS: Final[bytes] = _rows(b"zq", "the full nodes; keyspace: its `KeyspaceSettings`", DIGEST | CATALOG)
RING: Final[bytes] = _row(b"zr", "the buckets' `Ring`, and the last number of a bucket", DIGEST | CATALOG)
BUCKET_SESSION_KEY: Final[bytes] = _row(b"zs", "the key that signs the buckets' sessions", DIGEST | CATALOG)
USES_TRANSACTIONS: Final[bytes] = _row(b"zt", "empty; a PBFT cluster has executed a transaction", DIGEST | CATALOG)
KEYSPACE_URLS: Final[bytes] = _rows(b"zu", "node: its `KeyspaceUrls`", DIGEST | CATALOG)
MEMBER_VERSIONS: Final[bytes] = _rows(b"zv", "member: its command version", DIGEST | CATALOG)
CONSENTS: Final[bytes] = _rows(b"zw", "voter: its latest statements; voter, digest: one consent", DIGEST | CATALOG)
EXPIRY_REPORTS: Final[bytes] = _rows(b"zx", "lease: with PBFT, its last `Renewal`", DIGEST | CATALOG)
REPAIR_PERMIT: Final[bytes] = _row(b"zy", "the node that may repair its table", DIGEST | CATALOG)
BACKUP_SERIES: Final[bytes] = _row(b"zz", "the `Series` of scheduled backups", DIGEST | CATALOG)

# One of the rows of `LINEAGE`, so that earlier releases copy and compare it, too. No number is that long.
RECOVERED_FROM: Final[bytes] = LINEAGE + b"recovered"

DIGEST_RANGES: Final[tuple[Span, ...]] = DEFAULT_TABLE.ranges(DIGEST)
CATALOG_RANGES: Final[tuple[Span, ...]] = DEFAULT_TABLE.ranges(CATALOG)

# The ends of the ranges that requests scan, so that no request computes them.
CURRENT_END: Final[bytes] = end(CURRENT)
DELETED_END: Final[bytes] = end(DELETED)
HISTORY_END: Final[bytes] = end(HISTORY)

# The keys of a section follow the prefix that names it, and have the uses of that prefix.
OBJECTS_SECTION: Final[Layout] = Layout(DEFAULT_TABLE.file)
OBJECT_CHECKPOINT: Final[bytes] = OBJECTS_SECTION.rows(b"c", "number: a part of the checkpoint", NEITHER)
ACTIVE_CODE_PARTS: Final[bytes] = OBJECTS_SECTION.row(b"f", "the active code's parts; no call rewrites it", NEITHER)
CALL_JOURNAL: Final[bytes] = OBJECTS_SECTION.rows(b"j", "log index: the calls of that entry", NEITHER)
TRANSFER_PROGRESS: Final[bytes] = OBJECTS_SECTION.row(b"o", "the progress of a checkpoint's transfer", NEITHER)
TRANSFER_PARTS: Final[bytes] = OBJECTS_SECTION.rows(b"o/", "hash: a transferred part", NEITHER)
POSTPONED_CHECKPOINT: Final[bytes] = OBJECTS_SECTION.row(b"p", "the journal's size at which to try again", NEITHER)
ACTIVE_CODE: Final[bytes] = OBJECTS_SECTION.row(b"r", "the `ActiveCode`", NEITHER)
LAST_STOP: Final[bytes] = OBJECTS_SECTION.rows(b"s", "without PBFT, the last `Stop` and its checkpoint", NEITHER)
PLAIN_CALLS: Final[bytes] = OBJECTS_SECTION.row(b"u", "a mark that the objects are older than typed calls", NEITHER)

OWN_OBJECTS_SECTION: Final[Layout] = Layout(DEFAULT_TABLE.file)
ANNOUNCED_METHODS: Final[bytes] = OWN_OBJECTS_SECTION.row(b"methods", "the announced methods of each member", NEITHER)
OWN_LAST_STOP: Final[bytes] = OWN_OBJECTS_SECTION.rows(b"stop", "with PBFT, the rows `LAST_STOP`", NEITHER)
