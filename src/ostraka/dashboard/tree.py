"""The tree of keys: the keys and folders directly below a prefix that the user may read.

Each folder costs one read of the KV service, however many keys it has. The service gets the user's token, and is asked
only for ranges that the user may read. So the tree shows nothing of other keys.
"""

from __future__ import annotations

import asyncio
from itertools import islice
from typing import Annotated, Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.client.operations import LAST_KEY, prefix_end
from ostraka.database.lease import attachments
from ostraka.server.basics.loop_clock import now
from ostraka.server.connections.gateway import InMemoryConnection
from ostraka.server.rpc.member import Member
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.server import Router

MAX_ENTRIES: Final = 100  # Entries of a level that are listed at once.
MAX_LEASED: Final = 10_000  # Leased keys after which a reply ends.
LEASED_SLICE: Final = 500  # Leased keys that are read before other clients get their turn.

HexLease = Annotated[str, msgspec.Meta(pattern="^(-?[0-7]?[0-9a-f]{1,15}|-80{15})$")]  # A signed number of 64 bits.


class LevelRequest(msgspec.Struct):
    """The request for the entries below a prefix. `start`: the first one; empty: all."""

    prefix: bytes = b""
    start: bytes = b""


class Level(msgspec.Struct):
    """The entries below a prefix, in order. The names of folders end with a slash."""

    entries: list[bytes]
    next: bytes  # The start of the next request; empty: there are no more entries.
    ranges: list[tuple[bytes, bytes]]  # All keys below the prefix that the user may read, given as in `RangeRequest`.


class LeasedRequest(msgspec.Struct):
    """The request for the keys that have a lease. `after`: the last one of the previous reply."""

    after: tuple[HexLease, bytes] | None = None


class Leased(msgspec.Struct):
    """Keys that have a lease, in the order of the leases."""

    keys: list[tuple[str, bytes]]  # The lease comes first. It is hexadecimal, as at the end of a lock's key.
    more: bool
    ranges: list[tuple[bytes, bytes]]  # All keys that the user may read.


class Refused(Exception):
    """The KV service has refused to read the keys."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome.message)
        self.outcome: Final = outcome


class Tree:
    """The tree of keys, which one user reads through the services of this member."""

    def __init__(self, member: Member, router: Router, token: str, keyspace: str = "", address: str = "") -> None:
        """`token`: as in the header `authorization`; "": none. `keyspace`: "" is the default one.

        `address`: that of the browser.
        """
        self._member: Final = member
        self._token: Final = token
        self._keyspace: Final = keyspace
        self._connection: Final = InMemoryConnection(router, now, member.max_message_bytes)
        self._connection.server.client_address = address
        self._is_current = False  # True after the first read. Later reads need not ask the leader.

    def close(self) -> None:
        self._connection.close("the tree is no longer needed")

    async def level(self, request: LevelRequest) -> Level:
        """List the entries below a prefix. Raises Refused."""
        level = Level([], b"", self.readable(request.prefix))
        entries, position = level.entries, request.start
        for start, end in level.ranges:
            position, limit = max(position, start), 1
            while limit and (position < end or end == LAST_KEY):
                keys = [pair.key for pair in await self.read(position, end, limit)]
                is_folder = False
                for key in keys:
                    slash = key.find(b"/", len(request.prefix) + 1)
                    is_folder = slash >= 0
                    entries.append(key[: slash + 1] if is_folder else key)
                    position = prefix_end(entries[-1]) if is_folder else key + b"\0"
                    if is_folder:
                        break  # The next keys are probably in the same folder.
                if len(keys) < limit and not is_folder:
                    break
                limit = min(1 if is_folder else 2 * limit, MAX_ENTRIES - len(entries))
            if len(entries) == MAX_ENTRIES:
                level.next = position
                break
        return level

    async def leased(self, request: LeasedRequest) -> Leased:
        """List the keys of the default keyspace that have a lease. Raises Refused.

        The Lease service would need a call for each lease, and the permission to read all keys of all leases.
        """
        reply = Leased([], False, self.readable(b""))
        if not reply.ranges or self._keyspace:
            return reply
        await self.read(*reply.ranges[0], 1)  # The service checks the login, and waits until this member is current.
        after = (int(request.after[0], 16), request.after[1]) if request.after else None
        while pairs := list(islice(attachments(self._member.group.table, after), LEASED_SLICE)):
            for lease, key in pairs:
                if any(start <= key and (key < end or end == LAST_KEY) for start, end in reply.ranges):
                    reply.keys.append((f"{lease:x}", key))
            if len(reply.keys) >= MAX_LEASED:
                reply.more = True
                break
            after = pairs[-1]
            await asyncio.sleep(0)
        if self.readable(b"") != reply.ranges:  # This member has lagged, or the permissions have changed meanwhile.
            return await self.leased(request)
        return reply

    def readable(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        """The ranges with a prefix that the user may read. The service refuses to read for an unknown user."""
        key, range_end = prefix or b"\0", prefix_end(prefix)
        access = self._member.access
        caller = access.tokens.caller(self._token, access.state) if access.enabled else None
        if caller is None:
            return [(key, range_end)]
        return access.state.readable_parts(caller, key, range_end, self._keyspace)

    async def read(self, key: bytes, range_end: bytes, limit: int, keys_only: bool = True) -> list[Any]:
        """The first pairs of a range. Without a leader, this member answers with its own keys. Raises Refused."""
        answered: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        may_be_old = self._is_current or not self._member.group.leader
        request = etcd.RangeRequest(
            key=key, range_end=range_end, limit=limit, keys_only=keys_only, serializable=may_be_old
        )
        metadata = {"ostraka-uncounted": "1", "token": self._token, KEYSPACE: self._keyspace}
        self._connection.client.unary(
            "/etcdserverpb.KV/Range",
            request.SerializeToString(),
            lambda outcome: None if answered.done() else answered.set_result(outcome),
            now(),
            metadata=[(name, value) for name, value in metadata.items() if value],
        )
        outcome = await answered
        if outcome.status:
            raise Refused(outcome)
        self._is_current = True
        return list(etcd.RangeResponse.FromString(outcome.body).kvs)
