"""The losses of a switch: data that stays in the source, requests that only the source accepts, and leaks.

Evidence: tests/mirror/test_losses.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from ostraka.api import etcd
from ostraka.errors import Refused
from ostraka.mirror.copier import EXPOSED_USERS, Copier

MAX_SHOWN_KEY_BYTES: Final = 100
MAX_PROBED_OPERATIONS: Final = 100_000  # A higher limit of the mirror is not compared with the source's.
MAX_PROBED_BYTES: Final = 32 << 20  # The same for the size of requests.


class Losses:
    """Collects the losses during one attempt to switch. All coroutines raise OstrakaError."""

    def __init__(self, copier: Copier, force: bool) -> None:
        """`force`: losses are warnings, and don't prevent the switch."""
        self._copier: Final = copier
        self._force: Final = force
        self._max_request_bytes = 0  # The mirror's limit, after `begin`.
        self._too_large: Final[dict[bytes, int]] = {}  # The size of the put of each key that the mirror would refuse.
        self._found_at_start: Final[list[str]] = []
        self._reported: Final[set[str]] = set()

    async def begin(self) -> None:
        """Make the checks that are too slow for the pause."""
        source = self._copier.source
        nodes = [node.health for node in await self._copier.target.nodes() if node.health]
        self._max_request_bytes = min(node.max_request_bytes for node in nodes)
        operations = min(node.max_txn_ops for node in nodes)
        if operations < MAX_PROBED_OPERATIONS and await source.accepts_operations(operations + 1):
            self._found_at_start.append(
                f"only the source accepts transactions with over {operations} operations: raise the mirror's "
                "--max-txn-ops"
            )
        if self._max_request_bytes < MAX_PROBED_BYTES and await source.has_request_limit_above(self._max_request_bytes):
            self._copier.report(
                f"warning: only the source accepts requests of over {self._max_request_bytes} bytes: if clients send "
                "any, raise the mirror's --max-request-bytes"
            )
        if await self._copier.exposes_users():
            self._found_at_start.append(f"{EXPOSED_USERS}: upgrade it, or let only trusted clients reach it")
        mirrors, _ = await self._copier.target.standby_keyspaces()
        if deleted := sorted({mirror.keyspace for mirror in mirrors}.difference(await source.keyspaces())):
            self._found_at_start.append(
                f"the source has deleted {', '.join(deleted)}: in the mirror, too, run `ostraka keyspace delete`"
            )

    def measure(self, pairs: Iterable[Any], changed: Iterable[bytes] = ()) -> None:
        """Note the pairs that could not be put again. `changed`: the keys whose earlier pairs no longer count."""
        for key in changed:
            self._too_large.pop(key, None)
        for pair in pairs:
            size = etcd.PutRequest(key=pair.key, value=pair.value, lease=pair.lease).ByteSize()
            if size > self._max_request_bytes:
                self._too_large[pair.key] = size

    async def check(self) -> None:
        """Raise Refused with all losses so far, unless the switch is forced."""
        losses = [*self._found_at_start]
        if parts := await self._copier.not_copied():
            losses.append(
                f"the mirror lacks {', '.join(parts)}: after a switch, save this data before you shut the source down"
            )
        if self._too_large:
            key, size = max(self._too_large.items(), key=lambda item: item[1])
            losses.append(
                f"the mirror would refuse to put {len(self._too_large):,} of its keys again, such as "
                f"{key[:MAX_SHOWN_KEY_BYTES]!r}: raise its --max-request-bytes from {self._max_request_bytes} to over "
                f"{size}"
            )
        if losses and not self._force:
            raise Refused(f"{'; '.join(losses)}. To switch in spite of this, add --force")
        for loss in losses:
            if loss not in self._reported:
                self._reported.add(loss)
                self._copier.report(f"warning: {loss}")
