"""Random requests to etcd's KV and Lease services, many of them invalid, for two servers with different revisions.

A request is a tree of dicts with the arguments of protobuf's constructors. `Rev` stands for a revision, with its number
on each server.

Some requests are never generated. They crash etcd 3.5 (a comparison whose value is not of its target; an unknown sort
target; a key deleted by "all from k on" and then put with `ignore_value` in one transaction), or only later versions
refuse them (an unknown sort order).
"""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple

from ostraka.api import etcd

PUT, RANGE, DELETE, TXN, COMPACT = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange", "Txn", "Compact")
)
GRANT, REVOKE, LIFE = (f"/etcdserverpb.Lease/Lease{name}" for name in ("Grant", "Revoke", "TimeToLive"))
KINDS = {
    PUT: etcd.PutRequest,
    RANGE: etcd.RangeRequest,
    DELETE: etcd.DeleteRangeRequest,
    TXN: etcd.TxnRequest,
    COMPACT: etcd.CompactionRequest,
    GRANT: etcd.LeaseGrantRequest,
    REVOKE: etcd.LeaseRevokeRequest,
    LIFE: etcd.LeaseTimeToLiveRequest,
}
VALUES = [b"", b"1", b"2", b"\0", b"x" * 100]
NAMES = [b"", b"\0", b"a", b"a\0", b"a\0\xff", b"ab", b"b", b"c", b"\xff", b"\xff\xff"]
MAX_TXN_OPERATIONS = 128
MAX_REQUEST_BYTES = 1_572_864
FUTURE_REVISIONS = 10**12


class Rev(NamedTuple):
    """A revision with its number on each server."""

    ours: int
    theirs: int


class Ask(NamedTuple):
    """A request. If `spec` is None, its bytes are not a valid message."""

    path: str
    spec: dict[str, Any] | None

    def message(self, side: int) -> bytes:
        if self.spec is None:
            return b"\x0a\xff"
        return bytes(KINDS[self.path](**rendered(self.spec, side)).SerializeToString())


def rendered(spec: Any, side: int) -> Any:
    """The request with the revisions of this side."""
    if isinstance(spec, Rev):
        return spec[side]
    if isinstance(spec, dict):
        return {name: rendered(value, side) for name, value in spec.items()}
    if isinstance(spec, list):
        return [rendered(value, side) for value in spec]
    return spec


class Stream:
    """The requests of one client. It uses only keys that begin with `prefix`, and its own leases.

    `alone`: no other client sends requests at the same time, so requests may make an unknown number of revisions.
    """

    def __init__(self, rng: Random, prefix: bytes, alone: bool) -> None:
        self.rng, self.prefix, self.alone = rng, prefix, alone
        first = int.from_bytes(prefix, "big")
        self.leases = [first, -first, (1 << 62) + first]
        self.end = prefix[:-1] + bytes([prefix[-1] + 1])
        self.revisions: list[Rev] = []  # The revisions of its own changes.
        self.current: int | None = None  # The store's revision, if no other client changes it.
        self.compacted = -1

    def chance(self, percent: int) -> bool:
        return self.rng.randrange(100) < percent

    def key(self) -> bytes:
        return self.prefix + self.rng.choice(NAMES)

    def range_end(self) -> bytes:
        ends = [b"", b"", self.end, self.key(), self.key()]
        return self.rng.choice([*ends, b"\0"] if self.alone else ends)

    def revision(self) -> Any:
        """A revision to read: mostly the present or a known one."""
        draw = self.rng.randrange(20)
        if draw < 10 or not self.revisions:
            return 0
        if draw < 17:
            return self.known()
        if draw == 17:
            return -self.rng.randrange(1, 3)
        if self.current is None:
            return FUTURE_REVISIONS
        return self.current + 1 if draw == 18 else self.current

    def known(self) -> Any:
        return self.rng.choice(self.revisions[-40:]) if self.revisions else 0

    # Mostly valid requests.

    def put(self, ignore: bool = True) -> dict[str, Any]:
        spec: dict[str, Any] = {"key": self.key(), "value": self.rng.choice(VALUES), "prev_kv": self.chance(50)}
        if ignore and self.chance(15):
            spec["ignore_lease"] = True
        elif self.chance(25):
            spec["lease"] = self.rng.choice(self.leases)
        if ignore and self.chance(10):
            spec.update(ignore_value=True, value=b"")
        return spec

    def delete(self, open_ended: bool = True) -> dict[str, Any]:
        end = self.range_end()
        end = self.end if end == b"\0" and not open_ended else end
        return {"key": self.key(), "range_end": end if self.chance(40) else b"", "prev_kv": self.chance(50)}

    def range(self) -> dict[str, Any]:
        spec: dict[str, Any] = {"key": self.key(), "range_end": self.range_end(), "revision": self.revision()}
        if self.chance(50):
            spec["limit"] = self.rng.randrange(-1, 6)
        if self.chance(30):
            spec.update(sort_order=self.rng.randrange(3), sort_target=self.rng.randrange(5))
        for name in ("keys_only", "count_only"):
            if self.chance(8):
                spec[name] = True
        if self.chance(15):
            name = self.rng.choice(("min_mod", "max_mod", "min_create", "max_create"))
            spec[f"{name}_revision"] = self.known()
        return spec

    def compare(self) -> dict[str, Any]:
        target = self.rng.randrange(5)
        spec: dict[str, Any] = {"key": self.key(), "target": target, "result": self.rng.randrange(4)}
        if self.chance(20):
            spec["range_end"] = self.range_end()
        if self.chance(90):
            name = ("version", "create_revision", "mod_revision", "value", "lease")[target]
            small = self.rng.randrange(3)
            revision = self.known() if self.chance(80) else 0
            spec[name] = (small, revision, revision, self.rng.choice(VALUES), small)[target]
        return spec

    def txn(self, depth: int = 2, hazard: bool | None = None) -> dict[str, Any]:
        if hazard is None:
            # etcd can't handle open-ended deletions together with puts that keep a value or a lease.
            hazard = self.chance(50)
        sizes = [self.rng.choice((0, 1, 1, 2)), self.rng.randrange(4), self.rng.randrange(3)]
        return {
            "compare": [self.compare() for _ in range(sizes[0])],
            "success": [self.operation(depth, hazard) for _ in range(sizes[1])],
            "failure": [self.operation(depth, hazard) for _ in range(sizes[2])],
        }

    def operation(self, depth: int, hazard: bool) -> dict[str, Any]:
        draw = self.rng.randrange(10)
        if draw < 4:
            return {"request_put": self.put(ignore=not hazard)}
        if draw < 6:
            return {"request_delete_range": self.delete(open_ended=hazard)}
        if draw < 8 or not depth:
            return {"request_range": self.range()}
        return {"request_txn": self.txn(depth - 1, hazard)}

    def reading(self) -> Ask:
        """A request that never changes anything."""
        if self.chance(30):
            return self.wrong(harmless=True)
        if self.chance(70):
            return Ask(RANGE, {**self.range(), "serializable": self.chance(30)})
        branch = [{"request_range": self.range()} for _ in range(self.rng.randrange(3))]
        return Ask(TXN, {"compare": [self.compare()], "success": branch, "failure": branch[:1]})

    def any(self) -> Ask:
        draw = self.rng.randrange(100)
        if draw < 30:
            return self.wrong(harmless=False)
        if draw < 40:
            return self.about_lease()
        if draw < 60:
            return Ask(PUT, self.put())
        if draw < 68:
            return Ask(DELETE, self.delete())
        if draw < 78:
            return Ask(RANGE, self.range())
        return Ask(TXN, self.txn())

    def about_lease(self) -> Ask:
        """A lease request. Each lease lives longer than any test, unless it is revoked."""
        lease = self.rng.choice(self.leases)
        draw = self.rng.randrange(10)
        if draw < 4:
            return Ask(GRANT, {"ID": lease, "TTL": self.rng.choice((20_000, 9_000_000_000, 9_000_000_001))})
        if draw < 7 and self.alone:
            return Ask(REVOKE, {"ID": lease})
        return Ask(LIFE, {"ID": lease, "keys": self.chance(70)})

    # Invalid requests.

    def wrong(self, harmless: bool) -> Ask:
        """A request that is probably refused. `harmless`: it changes nothing if it is not refused."""
        if self.rng.randrange(250) == 0:
            size = MAX_REQUEST_BYTES + 1000 if self.chance(65) else MAX_REQUEST_BYTES + (1 << 20)
            return Ask(PUT, {"key": self.key(), "value": bytes(size)})
        draw = self.rng.randrange(18 if harmless else 21)
        key, other = self.key(), self.prefix + b"never"
        put = {"request_put": {"key": key}}
        match draw:
            case 0:
                return Ask(self.rng.choice((PUT, RANGE, DELETE)), {"key": b""})
            case 1:
                return Ask(PUT, {"key": key, "value": b"v", "ignore_value": True})
            case 2:
                return Ask(PUT, {"key": key, "lease": 7, "ignore_lease": True})
            case 3:
                return Ask(PUT, {"key": key, "lease": self.rng.choice((7, -1))})
            case 4:
                return Ask(PUT, {"key": other, "ignore_value": True, "lease": 7 * self.chance(30)})
            case 5:
                return Ask(PUT, {"key": other, "value": b"v", "ignore_lease": True})
            case 6:
                return Ask(RANGE, {"key": key, "revision": FUTURE_REVISIONS, "range_end": self.range_end()})
            case 7:
                return Ask(RANGE, {"key": key, "revision": max(1, self.compacted - self.rng.randrange(1, 3))})
            case 8:
                return Ask(TXN, {"success": [put, put]})
            case 9:
                delete = {"key": self.prefix, "range_end": self.end}
                both = [put, {"request_txn": {"failure": [{"request_delete_range": delete}]}}]
                return Ask(TXN, {"failure": both})
            case 10:
                return Ask(TXN, {"success": [put, {}] if self.chance(50) else [{}]})
            case 11:
                return Ask(TXN, {"compare": [{"key": b""}], "failure": [put, put]})
            case 12:
                return self.too_many()
            case 13:
                return Ask(COMPACT, {"revision": FUTURE_REVISIONS, "physical": self.chance(50)})
            case 14:
                return Ask(COMPACT, {"revision": self.rng.choice((-1, self.compacted, self.compacted - 1))})
            case 15:
                return Ask(self.rng.choice([*KINDS]), None)
            case 16:
                bad = {"request_put": {"key": other, "lease": 7, "ignore_value": self.chance(50)}}
                far = {"request_range": {"key": key, "revision": FUTURE_REVISIONS}}
                return Ask(TXN, {"success": self.shuffled([put, bad, far])})
            case 17:
                bad = {"request_range": {"key": key, "revision": self.rng.choice((FUTURE_REVISIONS, -3))}}
                return Ask(TXN, {"success": [put, {"request_txn": {"success": [bad]}}]})
            case 18:
                spec = self.put()
                return Ask(PUT, {**spec, "ignore_lease": True, "ignore_value": True, "value": b""})
            case 19:
                return Ask(TXN, {"success": [put, {"request_range": self.range()}, {"request_put": self.put()}]})
            case _:
                mixed = [self.operation(1, False), put, self.operation(0, False)]
                return Ask(TXN, {"success": self.shuffled(mixed), "failure": self.shuffled(mixed[:2])})

    def too_many(self) -> Ask:
        """A transaction with too many operations, in one list or together with those of the outer one."""
        operation = {"request_range": {"key": self.key()}}
        if self.chance(30):
            return Ask(TXN, {"success": [operation] * (MAX_TXN_OPERATIONS + 1)})
        if self.chance(30):
            return Ask(TXN, {"compare": [{"key": self.key()}] * (MAX_TXN_OPERATIONS + 1)})
        outside = self.rng.randrange(100, MAX_TXN_OPERATIONS)
        inner = {"request_txn": {"success": [operation] * (MAX_TXN_OPERATIONS - outside + self.rng.randrange(2))}}
        return Ask(TXN, {"success": [operation] * (outside - 1) + [inner]})

    def shuffled(self, items: list[Any]) -> list[Any]:
        self.rng.shuffle(items)
        return items
