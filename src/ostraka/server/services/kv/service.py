"""etcd's KV service. It checks each request, and passes it to the call's keyspace: `default` or `sharding.kv`."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.database.commands import (
    DeleteRange,
    Put,
    Txn,
)
from ostraka.database.error_messages import EMPTY_KEY, TOO_MANY_OPERATIONS
from ostraka.database.etcd_enums import SortOrder
from ostraka.database.mvcc import is_filtered, range_error
from ostraka.database.txn import has_puts, is_read_only, txn_error
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.keyspaces.kv import Read, parse_read
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Result, Steps
from ostraka.server.services.kv.cold_reads import after_loading
from ostraka.server.services.kv.levels import read_served_by
from ostraka.server.services.sharding.kv import find_earlier_write
from ostraka.translation.operations import (
    count_operations,
    delete_of,
    is_serializable,
    put_of,
    txn_of,
)
from ostraka.translation.parsing import parse_put, parse_txn
from ostraka.translation.refusals import NO_SPACE, Refusal
from ostraka.transport.http2.errors import Status

COUNTED_TXN_BYTES: Final = 64 << 10
"""Size in bytes above which the operations of a transaction are counted before they are translated."""
MAX_TXN_OPERATIONS: Final = 20_000
"""Maximum number of operations in a transaction and its nested ones; higher if `--max-txn-ops` is high.

Each operation takes a microsecond."""

MAX_CHEAP_OPERATIONS: Final = 16  # A transaction with more may be costly, even if each has only one key.

_SERVICE: Final = "/etcdserverpb.KV"
_NO_ORDERS: Final[Refusal] = (Status.UNIMPLEMENTED, "RangeStream does not support custom sort orders")
_NO_FILTERS: Final[Refusal] = (Status.UNIMPLEMENTED, "RangeStream does not support revision filters")


class KV:
    """The KV service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._prefetcher: Final = member.host.store.prefetcher

    def register(self, methods: Methods) -> None:
        methods.unary(
            f"{_SERVICE}/Put",
            self.put,
            parse=_parse_put,
            find_earlier_result=partial(find_earlier_write, Put),
            may_be_costly=lambda _: False,
        )
        methods.unary(f"{_SERVICE}/Range", self.range, _range_served_by, parse_read)
        methods.unary(f"{_SERVICE}/RangeStream", self.range_stream, lambda rpc, _: read_served_by(rpc), parse_read)
        methods.unary(
            f"{_SERVICE}/DeleteRange",
            self.delete_range,
            find_earlier_result=partial(find_earlier_write, DeleteRange),
            may_be_costly=lambda request: bool(request.range_end),
        )
        methods.unary(
            f"{_SERVICE}/Txn",
            self.txn,
            _txn_served_by,
            self._parse_txn,
            partial(find_earlier_write, Txn),
            _may_be_costly,
        )
        methods.unary(f"{_SERVICE}/Compact", self.compact)

    def put(self, rpc: Rpc, command: Put) -> Result | Steps[Result]:
        """Set a key."""
        if not command.key:
            return EMPTY_KEY
        rpc.check_size()
        if rpc.keyspace.lacks_space(rpc, rpc.size):
            return NO_SPACE
        return rpc.keyspace.kv.write(rpc, command)

    def range(self, rpc: Rpc, read: Read) -> Result | Steps[Result]:
        """Read one key or many."""
        if read.query is not None and (failure := range_error(read.query)) is not None:
            return failure
        keyspace, prefetcher = rpc.keyspace.kv, self._prefetcher
        if prefetcher is not None and prefetcher.is_cold(rpc.call.connection.now):
            return after_loading(prefetcher, rpc, read.as_range(), partial(keyspace.read, rpc, read))
        return keyspace.read(rpc, read)

    def range_stream(self, rpc: Rpc, read: Read) -> Result | Steps[Result]:
        """Read a range, and answer with a stream of its parts."""
        query = read.as_range()
        if (failure := range_error(query)) is not None:
            return failure
        if query.sort_order and (query.sort_target or query.sort_order != SortOrder.ASCEND):
            return _NO_ORDERS
        return _NO_FILTERS if is_filtered(query) else rpc.keyspace.kv.stream(rpc, read)

    def delete_range(self, rpc: Rpc, request: etcd.DeleteRangeRequest) -> Result | Steps[Result]:
        """Delete one key or many."""
        if not request.key:
            return EMPTY_KEY
        rpc.check_size()
        return rpc.keyspace.kv.write(rpc, delete_of(request))

    def txn(self, rpc: Rpc, parsed: tuple[Txn, bool, bool]) -> Result | Steps[Result]:
        """Execute a transaction: comparisons, then one of two lists of operations."""
        member = self.member
        command, only_reads, serializable = parsed
        if (refused := txn_error(command, member.max_txn_ops)) is not None:
            raise CallRefused(refused.failure, refused.detail)
        if only_reads:
            keyspace, prefetcher = rpc.keyspace.kv, self._prefetcher
            if prefetcher is not None and prefetcher.is_cold(rpc.call.connection.now):
                return after_loading(prefetcher, rpc, command, partial(keyspace.query, rpc, command, serializable))
            return keyspace.query(rpc, command, serializable)
        if member.space.may_lack_space() and has_puts(command) and rpc.keyspace.lacks_space(rpc, rpc.size):
            return NO_SPACE
        rpc.check_size()
        return rpc.keyspace.kv.write(rpc, command)

    def compact(self, rpc: Rpc, request: etcd.CompactionRequest) -> Steps[Result]:
        """Remove the history before a revision."""
        return rpc.keyspace.kv.compact(rpc, request.revision, request.physical)

    def _parse_txn(self, message: bytes) -> tuple[Txn, bool, bool]:
        """The command of a `TxnRequest`; whether it only reads; and whether all its reads are serializable."""
        is_small = len(message) <= COUNTED_TXN_BYTES
        if is_small and (writing := parse_txn(message)) is not None:
            return writing, False, False
        request, most = etcd.TxnRequest.FromString(message), max(MAX_TXN_OPERATIONS, 3 * self.member.max_txn_ops)
        if not is_small and count_operations(request, most) > most:
            raise CallRefused(TOO_MANY_OPERATIONS, f"more than {most} in all, with those of transactions within it")
        command = txn_of(request)
        only_reads = is_read_only(command)
        return command, only_reads, only_reads and is_serializable(request)


def _parse_put(message: bytes) -> Put:
    return parse_put(message) or put_of(etcd.PutRequest.FromString(message))


def _may_be_costly(parsed: tuple[Txn, bool, bool]) -> bool | None:
    txn, only_reads, _ = parsed
    if only_reads:
        return None
    operations = txn.success + txn.failure
    for operation in operations:
        if not (operation is None or isinstance(operation, Put)) and (
            isinstance(operation, Txn) or operation.range_end
        ):
            return True
    return len(txn.compares) + len(operations) > MAX_CHEAP_OPERATIONS or any(
        compare.range_end for compare in txn.compares
    )


def _range_served_by(rpc: Rpc, read: Read) -> ServedBy:
    is_local = read.serializable and rpc.level is None
    return ServedBy.LEARNERS if is_local else read_served_by(rpc)


def _txn_served_by(rpc: Rpc, parsed: tuple[Txn, bool, bool]) -> ServedBy:
    return read_served_by(rpc) if parsed[1] else ServedBy.VOTERS
