"""The tree of keys: the keys and folders directly below a prefix that the user may read.

Each folder costs one read of the KV service, however many keys it has. The service gets the user's token, and is asked
only for ranges that the user may read. So the tree shows nothing of other keys.
"""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.client.operations import LAST_KEY, prefix_end
from ostraka.server.basics.loop_clock import now
from ostraka.server.connections.gateway import InMemoryConnection
from ostraka.server.rpc.member import Member
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.server import Router

MAX_ENTRIES: Final = 100  # Entries of a level that are listed at once.


class LevelRequest(msgspec.Struct):
    """The request for the entries below a prefix. `start`: the first one; empty: all."""

    prefix: bytes = b""
    start: bytes = b""


class Level(msgspec.Struct):
    """The entries below a prefix, in order. The names of folders end with a slash."""

    entries: list[bytes]
    next: bytes  # The start of the next request; empty: there are no more entries.
    ranges: list[tuple[bytes, bytes]]  # All keys below the prefix that the user may read, given as in `RangeRequest`.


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
        level = Level([], b"", self._readable(request.prefix or b"\0", prefix_end(request.prefix)))
        entries, position = level.entries, request.start
        for start, end in level.ranges:
            position, limit = max(position, start), 1
            while limit and (position < end or end == LAST_KEY):
                keys = await self._read(position, end, limit)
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

    def _readable(self, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """The parts of a range that the user may read. The service refuses to read for an unknown user."""
        access = self._member.access
        caller = access.tokens.caller(self._token, access.state) if access.enabled else None
        if caller is None:
            return [(key, range_end)]
        return access.state.readable_parts(caller, key, range_end, self._keyspace)

    async def _read(self, key: bytes, range_end: bytes, limit: int) -> list[bytes]:
        """The first keys of a range. Without a leader, this member answers with its own keys. Raises Refused."""
        answered: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        may_be_old = self._is_current or not self._member.group.leader
        request = etcd.RangeRequest(key=key, range_end=range_end, limit=limit, keys_only=True, serializable=may_be_old)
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
        return [pair.key for pair in etcd.RangeResponse.FromString(outcome.body).kvs]
