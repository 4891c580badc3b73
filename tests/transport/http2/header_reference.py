"""Compares our decoding of header blocks with that of the `hpack` library. The tests and the fuzzer share this."""

from __future__ import annotations

from hpack import Decoder, Encoder, HPACKError

from ostraka.transport.http2.errors import ConnectionFault, ErrorCode
from ostraka.transport.http2.header_cache import BlockReader
from ostraka.transport.http2.header_decoder import MAX_HEADER_LIST_BYTES, HeaderDecoder


def without_table(fields, *, huffman=True):
    """Encode fields as grpc-go does when its dynamic table has the size 0."""
    encoder = Encoder()
    encoder.header_table_size = 0
    encoder.table_size_changes = []
    return encoder.encode(fields, huffman=huffman)


def contents(entry):
    """All that a caller can see of a head and its timeout."""
    head, timeout = entry
    names = ("path", "has_options", "content_length", "error", "http", "status", "message", "is_grpc", "malformed")
    plain_fields = list(getattr(head, "plain_fields", ()))
    return [getattr(head, name, None) for name in names], head.encoding, [*head.metadata.items()], plain_fields, timeout


class ComparedConnection:
    """Gives the blocks of one connection to the library, to our decoder, and to our reader with a cache."""

    def __init__(self, cache):
        self._cache = cache
        self._library = Decoder(max_header_list_size=MAX_HEADER_LIST_BYTES)
        self._decoder = HeaderDecoder()
        self._reader = BlockReader()

    def confirm(self):
        """The peer acknowledges our table size of 0."""
        self._library.max_allowed_table_size = 0
        self._library.header_table_size = 0
        self._decoder.forbid_table()
        self._reader.confirm()

    def read(self, block):
        """Assert that all three agree. Returns the head and the timeout, or None if they refuse the block."""
        try:
            expected = [(bytes(name), bytes(value)) for name, value in self._library.decode(block, raw=True)]
        except HPACKError:
            expected = None
        fields = _unless_refused(self._decoder.decode, block)
        entry = _unless_refused(self._reader.read, block, self._cache)
        assert fields == expected
        if expected is None:
            assert entry is None
        else:
            assert self._decoder.table == list(self._library.header_table.dynamic_entries)
            assert contents(entry) == contents(self._cache.read_fields(expected))
        return entry


def _unless_refused(read, *arguments):
    try:
        return read(*arguments)
    except ConnectionFault as fault:
        assert fault.code is ErrorCode.COMPRESSION_ERROR
        return None
