"""Tests of the limits on reset and invalid calls. They close the connections of attackers, and never those of users."""

from __future__ import annotations

import pytest

from ostraka.transport.http2 import PREFACE
from ostraka.transport.http2 import ErrorCode as E
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.connection import MAX_OVERHEAD_FRAMES, MAX_RESETS
from ostraka.transport.http2.header_cache import MAX_BLOCKS_BEFORE_ACK
from ostraka.transport.http2.headers import indexed_literal
from ostraka.transport.http2.server import MAX_EARLY_RESETS, MAX_STREAMS

from .wire import GREETING, RawClient, call, data, headers, message, request


def test_opening_streams_to_reset_them_is_a_flood() -> None:
    client = RawClient()
    block = request("/test.Service/Wait")
    for n in range(2 * MAX_RESETS):
        client.say(call(3 + 2 * n, block=block), f.rst_stream(3 + 2 * n, E.CANCEL))
    assert client.server.closed and "ENHANCE_YOUR_CALM" in client.server.reason
    assert len(client.service.cancelled) <= MAX_RESETS


def test_resetting_calls_right_after_their_start_has_a_lower_limit() -> None:
    client = RawClient()
    block = request("/test.Service/Wait")
    for n in range(2 * MAX_EARLY_RESETS):
        client.say(call(3 + 2 * n, block=block), f.rst_stream(3 + 2 * n, 8))
    assert "as soon as they are open" in client.server.reason and client.server.at_fault
    assert len(client.service.cancelled) <= MAX_EARLY_RESETS + 2


def test_many_resets_at_the_same_deadline_are_allowed() -> None:
    client = RawClient()
    block = request("/test.Service/Wait")
    client.say(*(call(3 + 2 * n, block=block) for n in range(3 * MAX_EARLY_RESETS)))
    client.say(*(f.rst_stream(3 + 2 * n, 8) for n in range(3 * MAX_EARLY_RESETS)))
    assert not client.server.closed, client.server.reason


@pytest.mark.medium
def test_resetting_answered_calls_is_allowed() -> None:
    """Go's client resets the stream of each `KeepAliveOnce`. Others may send a reset before an answer arrives."""
    client = RawClient()
    client.say(headers(3, request("/test.Service/Stream")))
    for n in range(2 * MAX_RESETS):
        first, second = 5 + 4 * n, 7 + 4 * n
        client.say(headers(first, request("/test.Service/Stream")), data(first, message(b"renew")))
        client.service.logs[-1].call.send(b"renewed")
        client.say(f.rst_stream(first, E.CANCEL), call(second), f.rst_stream(second, E.CANCEL))
    assert not client.server.closed, client.server.reason
    assert client.service.logs[0].events == [], "the watch goes on"


def test_resetting_calls_at_their_deadline_is_allowed() -> None:
    """The client's timer starts before ours, so its reset arrives a little before our deadline."""
    client = RawClient()
    block = request("/test.Service/Wait", ("grpc-timeout", "50m"))
    for n in range(3, 3 + 2 * 2 * MAX_RESETS, 2 * 16):
        client.say(*(call(n + 2 * each, block=block) for each in range(16)))
        client.now += 48_000_000
        client.say(*(f.rst_stream(n + 2 * each, E.CANCEL) for each in range(16)))
    assert not client.server.closed, client.server.reason
    assert len(client.service.cancelled) >= 2 * MAX_RESETS


def test_resetting_calls_with_tiny_timeouts_is_limited() -> None:
    client = RawClient()
    block = request("/test.Service/Wait", ("grpc-timeout", "1n"))
    for n in range(2 * MAX_STREAMS):
        client.say(call(3 + 2 * n, block=block), f.rst_stream(3 + 2 * n, E.CANCEL))
    assert "as soon as they are open" in client.server.reason and client.server.at_fault
    assert len(client.service.cancelled) <= MAX_STREAMS + 2


def test_repeated_resets_of_one_stream_are_a_flood() -> None:
    client = RawClient()
    client.say(call(3), f.rst_stream(3, E.CANCEL) * 2 * MAX_OVERHEAD_FRAMES)
    assert client.server.reason.startswith("ENHANCE_YOUR_CALM")


def test_a_client_that_never_acknowledges_our_settings_is_disconnected() -> None:
    """Until then, the cache of header blocks can't be used, and each block is decoded in full."""
    client = RawClient(greeted=False)
    client.say(PREFACE, GREETING)
    block = request() + indexed_literal(b"x", b"y")
    for n in range(MAX_BLOCKS_BEFORE_ACK):
        client.say(call(1 + 2 * n, block=block))
    assert not client.server.closed
    client.say(call(1 + 2 * MAX_BLOCKS_BEFORE_ACK, block=block))
    assert client.server.reason.startswith("SETTINGS_TIMEOUT")


def test_who_opens_too_many_streams_again_and_again_has_to_go() -> None:
    client = RawClient()
    block = request("/test.Service/Wait")
    for n in range(MAX_STREAMS + 2 * MAX_RESETS):
        client.say(call(3 + 2 * n, block=block))
    assert client.server.reason.startswith("ENHANCE_YOUR_CALM")


def test_stream_errors_count_as_resets() -> None:
    client = RawClient()
    block = request("/test.Service/Wait")
    for n in range(2 * MAX_RESETS):
        client.say(headers(3 + 2 * n, block), f.window_update(3 + 2 * n, 0))
    assert client.server.closed and "ENHANCE_YOUR_CALM" in client.server.reason


@pytest.mark.medium
@pytest.mark.parametrize("path", ["/test.Service/Nothing", "/test.Service/Echo"])
def test_asking_only_for_what_nobody_can_serve_is_a_flood_too(path: str) -> None:
    """The method is unknown, or the call has no message. A client with enough valid calls may continue."""
    client, other = RawClient(), RawClient()
    for n in range(2 * MAX_RESETS):
        client.say(headers(3 + 2 * n, request(path), ends=True))
        other.say(headers(3 + 6 * n, request(path), ends=True))
        other.say(call(5 + 6 * n), call(7 + 6 * n))
    assert client.server.reason.startswith("ENHANCE_YOUR_CALM")
    assert not other.server.closed, other.server.reason


@pytest.mark.medium
def test_cancelling_every_third_call_is_allowed() -> None:
    client = RawClient()
    for n in range(3 * MAX_RESETS):
        stream_id = 3 + 6 * n
        block = request("/test.Service/Wait")
        client.say(
            call(stream_id), call(stream_id + 2), call(stream_id + 4, block=block), f.rst_stream(stream_id + 4, 8)
        )
    assert not client.server.closed, client.server.reason
    assert len(client.service.cancelled) == 3 * MAX_RESETS
