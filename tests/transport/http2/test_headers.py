"""Tests of the encoding and decoding of header fields."""

from __future__ import annotations

import pytest
from hpack import Decoder
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.seeds import share

from ostraka.transport.http2 import Status, decode_binary, encode_binary
from ostraka.transport.http2.errors import error_name, status_of_http, status_of_reset
from ostraka.transport.http2.headers import (
    EMPTY_RESPONSE,
    EMPTY_TRAILERS,
    literal,
    read_response,
    read_timeout,
    write_message,
    write_timeout,
)

FAST = settings(max_examples=share(200), derandomize=True, database=None)


@FAST
@given(st.integers(0, 10**21))
def test_an_encoded_timeout_is_at_most_a_hundred_thousandth_too_long(ns: int) -> None:
    written = write_timeout(ns)
    assert len(written) <= 9
    read = read_timeout(written)
    longest = 99_999_999 * 3_600_000_000_000
    assert read is not None
    if ns > longest:
        assert read == longest
    else:
        assert 0 <= read - ns <= ns // 99_999


@pytest.mark.parametrize(
    ("text", "ns"),
    [(b"1H", 3600 * 10**9), (b"2M", 120 * 10**9), (b"3S", 3 * 10**9), (b"4m", 4 * 10**6), (b"5u", 5000), (b"6n", 6)],
)
def test_the_units_of_a_timeout(text: bytes, ns: int) -> None:
    assert read_timeout(text) == ns


def test_a_timeout_that_has_passed_is_encoded_as_zero() -> None:
    assert write_timeout(-5) == b"0n"


def trailers(fields):
    return read_response(EMPTY_TRAILERS.followed_by(fields))[0]


@FAST
@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=100))
def test_a_message_is_decoded_to_the_same_text(text: str) -> None:
    written = write_message(text)
    assert all(0x20 <= byte <= 0x7E for byte in written)
    if written == written.strip():
        assert trailers([(b"grpc-status", b"5"), (b"grpc-message", written)]).message == text


def test_invalid_percent_encoding_is_kept() -> None:
    """ "gRPC over HTTP2": a decoder must not fail on invalid values."""
    head = trailers([(b"grpc-status", b"5"), (b"grpc-message", b"100% %zz %C3")])
    assert head.message.startswith("100% %zz ")


@FAST
@given(st.binary(max_size=300), st.binary(max_size=300))
def test_the_library_decodes_our_literals(name: bytes, value: bytes) -> None:
    assert [tuple(field) for field in Decoder().decode(literal(name, value), raw=True)] == [(name, value)]


@FAST
@given(st.binary(max_size=50))
def test_binary_metadata_is_decoded_to_the_same_bytes(value: bytes) -> None:
    assert decode_binary(encode_binary(value)) == value


def test_invalid_base64_in_binary_metadata_is_an_error() -> None:
    with pytest.raises(ValueError, match="not base64"):
        decode_binary("a*b")


@pytest.mark.parametrize("value", [b"", b"20", b"2000", b"abc"])
def test_a_response_needs_a_status(value: bytes) -> None:
    assert "status" in read_response(EMPTY_RESPONSE.followed_by([(b":status", value)]))[0].malformed


@pytest.mark.parametrize("value", [b"x", b"-1", b"12345"])
def test_an_invalid_grpc_status_counts_as_unknown(value: bytes) -> None:
    assert trailers([(b"grpc-status", value)]).status == Status.UNKNOWN


def test_error_codes_are_converted_to_statuses() -> None:
    assert status_of_reset(8) == Status.CANCELLED and status_of_reset(7) == Status.UNAVAILABLE
    assert status_of_reset(999) == Status.INTERNAL and error_name(999) == "error code 0x3e7"
    assert status_of_http(503) == Status.UNAVAILABLE and status_of_http(418) == Status.UNKNOWN
