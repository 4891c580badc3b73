"""Format of the write-ahead log: segments of batches of records.

    segment  = header batch batch ... unused      the first batch carries the groups' hard states, with sequence 0
    header   = magic version crc | cluster member disk number first previous_end previous_chain | crc
    batch    = magic count length first durable chain | crc | record ...
    record   = crc | group length mark sequence | payload
    unused   = zeros, or remains of a deleted segment whose file is overwritten

Every CRC32C continues an earlier one. The checksum of a batch header continues that of the segment header; the checksum
of a record continues that of the bytes before it in its batch. `chain` in a batch header is the checksum of the
previous record. So bytes are valid only in their position: not in another segment, disk or cluster, not after another
batch, and not as remains of earlier content. A batch header can be verified alone, which tells a damaged batch from a
torn last one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

import google_crc32c

from ostraka.errors import Corruption, NewerFormat
from ostraka.storage.disk import BLOCK, Files
from ostraka.storage.identity import Identity

FORMAT = 1
_MAGIC: Final = b"OSTRAWAL"
_BATCH_MAGIC: Final = 0x48435442  # "BTCH"
_MAYBE_BATCH: Final = re.compile(rb"BTCH(?=.{8}\0{4})", re.DOTALL)
"""Matches the beginning of each batch header. A batch is smaller than 4 GiB, so the upper half of its length is zero.

A value may contain the bytes BTCH many times. Computing a checksum at each position would delay the start by seconds.
"""
_PRELUDE: Final = Struct("<8sI")  # Magic and version; the same in every version.
_POSITION: Final = Struct("<QQQQQQI")
_BATCH: Final = Struct("<IIQQQI")
_RECORD: Final = Struct("<IIQQ")
_CRC: Final = Struct("<I")
HEADER_SIZE: Final = _PRELUDE.size + 4 + _POSITION.size + 4
BATCH_SIZE: Final = _BATCH.size + 4
RECORD_SIZE: Final = 4 + _RECORD.size
PART_BYTES = 256 << 10  # Bytes that `read_parts` reads at once, unless a batch is larger.

_extend: Final = google_crc32c.extend

Record = tuple[int, bytes, int]
"""A record: (group, payload, mark)."""


class Header(NamedTuple):
    """The position of a segment in its log."""

    identity: Identity
    number: int
    first: int  # Sequence number of the segment's first record after the carried ones.
    previous_end: int  # End offset of the previous segment's last batch.
    previous_chain: int  # Checksum of the previous segment's last record.


class BatchPosition(NamedTuple):
    """The position of a batch, and the checksums that are needed to read it."""

    segment: int
    offset: int
    seed: int  # Checksum of the segment's header.
    chain: int  # The last checksum before the batch.
    first: int  # Sequence number of the first record in the batch.


class Contents(NamedTuple):
    """The content of a segment, or of a part of it."""

    header: Header
    seed: int  # Checksum of the header.
    records: list[Record]
    end: int  # Offset behind the last batch.
    chain: int  # The last checksum.
    next: int  # The next sequence number.
    torn: int  # Full size of the torn batch after the end; 0 if there is none, or if its header is torn, too.
    # (position, end offset, records) of each batch after the carried one.
    batches: list[tuple[BatchPosition, int, list[Record]]]
    data: bytes  # The bytes that were read.


class Readable(NamedTuple):
    """The undamaged records of a segment, and the position after them."""

    header: Header
    runs: list[list[Record]]  # Between two runs, records are damaged.
    damage: list[str]  # Each damaged location.
    end: int
    chain: int
    next: int


def encode_header(header: Header) -> tuple[bytes, int]:
    """The header's bytes, and its checksum."""
    prelude = _PRELUDE.pack(_MAGIC, FORMAT)
    data = prelude + _CRC.pack(google_crc32c.value(prelude)) + _POSITION.pack(*header.identity, *header[1:])
    seed = google_crc32c.value(data)
    return data + _CRC.pack(seed), seed


def encode_batch(
    seed: int, chain: int, first: int, durable: int, records: Sequence[Record], carried: bool = False
) -> tuple[bytes, int]:
    """The bytes of a batch that follows the checksum `chain`, and its last checksum."""
    length = sum([len(payload) for _, payload, _ in records]) + RECORD_SIZE * len(records)
    fields = _BATCH.pack(_BATCH_MAGIC, len(records), length, first, durable, chain)
    chain = _extend(seed, fields)
    parts = [fields, _CRC.pack(chain)]
    add, pack, pack_crc, extend = parts.append, _RECORD.pack, _CRC.pack, _extend
    sequence, step = (0, 0) if carried else (first, 1)
    for group, payload, mark in records:
        head = pack(group, len(payload), mark, sequence)
        chain = extend(extend(chain, head), payload)
        add(pack_crc(chain))
        add(head)
        add(payload)
        sequence += step
    return b"".join(parts), chain


def read_segment(name: str, data: bytes, unreadable: Sequence[int] = ()) -> Contents:
    """Read all batches, up to the end or a torn batch. Raises Corruption, NewerFormat.

    `unreadable`: the offsets of blocks that can't be read.
    """
    contents = _decode_batches(_without_batches(name, data), data, 0)
    seed, offset, chain, following = contents.seed, contents.end, contents.chain, contents.next
    if offset == HEADER_SIZE:
        raise Corruption(
            f"{name}, offset {offset}, sequence {following}: the first batch, which has the hard states, is damaged"
        )
    later = _batch_header_after(data, offset, seed, following)
    if later is not None:
        at, durable = later
        raise Corruption(
            f"{name}, offset {offset}, sequence {following}: damaged, though a whole batch follows at offset {at}, "
            f"written when all up to sequence {durable} was durable"
        )
    if lost := _unreadable_records(name, data, unreadable, offset, chain, following):
        raise Corruption(lost)
    return contents._replace(torn=_batch_size(data, offset, seed))


def read_parts(files: Files, name: str) -> Iterator[Contents]:
    """Read a segment's batches with little memory. Raises Corruption, NewerFormat, OSError.

    It does not examine the bytes after the last batch, so the caller must know where the segment ends.
    """
    before = _without_batches(name, files.read(name, HEADER_SIZE))
    size = PART_BYTES
    while True:
        data = files.read(name, size, before.end)
        part = _decode_batches(before, data, before.end)
        needed = _batch_size(data, 0, before.seed)
        if part.end > before.end:
            yield part
            before = part
            size = PART_BYTES
        elif needed > size:
            size = needed
        elif needed or before.end == HEADER_SIZE:
            raise Corruption(f"{name}, offset {before.end}, sequence {before.next}: damaged or torn")
        else:
            return


def read_undamaged(name: str, data: bytes, unreadable: Sequence[int] = ()) -> Readable:
    """Read all undamaged batches of a segment that may be damaged. Raises Corruption for its header, NewerFormat.

    `unreadable`: the offsets of blocks that can't be read.
    """
    header, seed = _decode_header(name, data)
    runs: list[list[Record]] = [[]]
    damage: list[str] = []
    offset, chain, following, carried = HEADER_SIZE, seed, header.first, True
    while True:
        if (batch := _decode_batch(data, offset, seed, chain, following, carried)) is not None:
            batch_records, offset, chain = batch
            runs[-1] += batch_records
            following += 0 if carried else len(batch_records)
            carried = False
            continue
        later = _batch_header_after(data, offset, seed, following)
        if later is None:
            if lost := _unreadable_records(name, data, unreadable, offset, chain, following):
                damage.append(lost)
            return Readable(header, runs, damage, offset, chain, following)
        first, chain = _BATCH.unpack_from(data, later[0])[3::2]
        damage.append(f"{name}, offset {offset}: damaged records: {first - following}")
        runs.append([])
        offset, following, carried = later[0], first, False


def read_batches(name: str, data: bytes, position: BatchPosition) -> list[Record]:
    """Read the records of complete batches, which begin at `position`. Raises Corruption."""
    records: list[Record] = []
    offset, chain, following = 0, position.chain, position.first
    while offset < len(data):
        batch = _decode_batch(data, offset, position.seed, chain, following, False)
        if batch is None:
            raise Corruption(
                f"{name}, offset {position.offset + offset}, sequence {following}: damaged since it was written"
            )
        batch_records, offset, chain = batch
        records += batch_records
        following += len(batch_records)
    return records


def _without_batches(name: str, data: bytes) -> Contents:
    header, seed = _decode_header(name, data)
    return Contents(header, seed, [], HEADER_SIZE, seed, header.first, 0, [], b"")


def _decode_batches(before: Contents, data: bytes, start: int) -> Contents:
    """The whole batches that follow `before`. `data`: the segment's bytes from the offset `start` on."""
    header, seed, offset, chain, following = before.header, before.seed, before.end, before.chain, before.next
    records: list[Record] = []
    batches: list[tuple[BatchPosition, int, list[Record]]] = []
    carried = offset == HEADER_SIZE
    while (batch := _decode_batch(data, offset - start, seed, chain, following, carried)) is not None:
        position = BatchPosition(header.number, offset, seed, chain, following)
        batch_records, end, chain = batch
        offset = start + end
        records += batch_records
        if not carried:
            following += len(batch_records)
            batches.append((position, offset, batch_records))
        carried = False
    return Contents(header, seed, records, offset, chain, following, 0, batches, data)


def _decode_header(name: str, data: bytes) -> tuple[Header, int]:
    if len(data) < HEADER_SIZE or _crc_at(data, _PRELUDE.size) != google_crc32c.value(data[: _PRELUDE.size]):
        raise Corruption(f"{name}, offset 0: the header is damaged")
    magic, _ = _PRELUDE.unpack_from(data)
    if magic != _MAGIC:
        raise Corruption(f"{name}, offset 0: not a segment of a write-ahead log")
    require_known(name, data)
    seed = google_crc32c.value(data[: HEADER_SIZE - 4])
    if _crc_at(data, HEADER_SIZE - 4) != seed:
        raise Corruption(f"{name}, offset {_PRELUDE.size + 4}: the header is damaged")
    cluster, member, disk, *fields = _POSITION.unpack_from(data, _PRELUDE.size + 4)
    return Header(Identity(cluster, member, disk), *fields), seed


def require_known(name: str, head: bytes) -> None:
    """Raise NewerFormat if this is the undamaged header of a newer format."""
    if len(head) < _PRELUDE.size + 4 or _crc_at(head, _PRELUDE.size) != google_crc32c.value(head[: _PRELUDE.size]):
        return
    magic, version = _PRELUDE.unpack_from(head)
    if magic == _MAGIC and version > FORMAT:
        raise NewerFormat(
            f"{name} has format {version}, and this version of Ostraka knows {FORMAT}: start the newer version that "
            "wrote it; nothing was changed"
        )


def _decode_batch(
    data: bytes, start: int, seed: int, chain: int, first: int, carried: bool
) -> tuple[list[Record], int, int] | None:
    """The records of a batch, its end offset and its last checksum; None if it is incomplete or damaged."""
    offset = start + BATCH_SIZE
    if offset > len(data):
        return None
    magic, count, length, its_first, _, before = _BATCH.unpack_from(data, start)
    current = _extend(seed, data[start : offset - 4])
    if (magic, its_first, before, _crc_at(data, offset - 4)) != (_BATCH_MAGIC, first, chain, current):
        return None
    end = offset + length
    if end > len(data):
        return None
    records = []
    sequence, step = (0, 0) if carried else (first, 1)
    for _ in range(count):
        body = offset + 4
        if body + _RECORD.size > end:
            return None
        group, size, mark, its_sequence = _RECORD.unpack_from(data, body)
        behind = body + _RECORD.size + size
        if behind > end or its_sequence != sequence:
            return None
        current = _extend(current, data[body:behind])
        if _crc_at(data, offset) != current:
            return None
        records.append((group, data[body + _RECORD.size : behind], mark))
        offset = behind
        sequence += step
    return (records, end, current) if offset == end else None


def _batch_header_after(data: bytes, offset: int, seed: int, following: int) -> tuple[int, int] | None:
    """Offset and durable mark of the next valid batch header after an unreadable position."""
    for match in _MAYBE_BATCH.finditer(data, offset + 1):
        at = match.start()
        if _has_batch_header(data, at, seed):
            _, _, _, first, durable, _ = _BATCH.unpack_from(data, at)
            if first >= following:
                return at, durable
    return None


def _unreadable_records(name: str, data: bytes, unreadable: Sequence[int], end: int, chain: int, following: int) -> str:
    """Describe the damage if unreadable blocks may have records after the last readable batch; "" if not.

    `end`: the offset after this batch. If no batch begins there, none follows, because there are no gaps between
    batches. A damaged batch header there would still have the next sequence number, or the last checksum.
    """
    behind = [offset for offset in unreadable if offset + BLOCK > end]
    if not behind:
        return ""
    if end + BATCH_SIZE <= behind[0]:
        first, _, before = _BATCH.unpack_from(data, end)[3:]
        if first != following and before != chain:
            return ""
    return f"{name}, offset {behind[0]}: can't be read, so records from sequence {following} on may be lost"


def _has_batch_header(data: bytes, at: int, seed: int) -> bool:
    """True if a batch of this segment begins here, though it may be incomplete."""
    end = at + _BATCH.size
    return end + 4 <= len(data) and _crc_at(data, end) == _extend(seed, data[at:end])


def _batch_size(data: bytes, at: int, seed: int) -> int:
    """The full size of the batch that begins here, though it may be incomplete. 0: none begins here."""
    return BATCH_SIZE + int(_BATCH.unpack_from(data, at)[2]) if _has_batch_header(data, at, seed) else 0


def _crc_at(data: bytes, offset: int) -> int:
    return int(_CRC.unpack_from(data, offset)[0])
