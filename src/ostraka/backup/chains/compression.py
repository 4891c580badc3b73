"""The compression of links, with Zstandard. Its checksum shows which file of a chain is damaged."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO, Final, cast

from ostraka.errors import Corruption

LEVEL: Final = 1  # The fastest ordinary level, since a backup shares the CPU with its member.
CHUNK_BYTES: Final = 1 << 20


def _zstd() -> Any:
    return import_module("compression.zstd" if sys.version_info >= (3, 14) else "backports.zstd")


def compressed(chunks: Iterable[bytes]) -> Iterator[bytes]:
    names = _zstd().CompressionParameter
    compressor = _zstd().ZstdCompressor(options={names.compression_level: LEVEL, names.checksum_flag: 1})
    yield from filter(None, map(compressor.compress, chunks))
    yield compressor.flush()


def checked_digest(name: str, chunks: Iterable[bytes], on_chunk: Callable[[bytes], object]) -> str:
    """The SHA-256 of a compressed file. Raises Corruption unless it can be decompressed."""
    digest = sha256()
    decompressor = _zstd().ZstdDecompressor()
    try:
        for chunk in chunks:
            on_chunk(chunk)
            digest.update(chunk)
            decompressor.decompress(chunk, CHUNK_BYTES)
            while not (decompressor.needs_input or decompressor.eof):
                decompressor.decompress(b"", CHUNK_BYTES)
    except (_zstd().ZstdError, EOFError):
        raise Corruption(f"{name} is damaged") from None
    if not decompressor.eof or decompressor.unused_data:
        raise Corruption(f"{name} is damaged")
    return digest.hexdigest()


def open_compressed(path: Path) -> BinaryIO:
    """Open a file that has passed `checked_digest`."""
    return cast(BinaryIO, _zstd().open(path))
