"""Tests of delayed acknowledgements of pings."""

from __future__ import annotations

from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.server import BANDWIDTH_PING, LARGE_OUTPUT_BYTES

from .wire import RawClient, request


def test_the_acknowledgement_of_a_ping_waits_while_replies_are_small() -> None:
    """Otherwise grpc-go would send a new ping after each reply, and could wake the server for it."""
    client = RawClient()
    client.server.delays_ping_acks = True
    ack = (f.PING, f.ACK, 0, b"12345678")
    woken = client.woken
    client.server.feed(f.ping(b"12345678", ack=False), 0)
    assert client.woken == woken and client.hear() == []
    client.server.send_ping_acks()
    assert client.woken > woken and client.hear() == [ack]

    for stream, size in ((5, 2), (7, LARGE_OUTPUT_BYTES)):
        client.server.feed(f.ping(b"12345678", ack=False), 0)
        client.server.feed(f.frame(f.HEADERS, f.END_HEADERS, stream, request()), 0)
        client.server.feed(f.frame(f.DATA, f.END_STREAM, stream, f.PREFIX.pack(0, size) + bytes(size)), 0)
        heard = client.hear()
        assert len(heard) > 1 and heard.count(ack) == (2 if size == LARGE_OUTPUT_BYTES else 0)
    client.server.send_ping_acks()
    assert client.hear() == []


def test_a_bandwidth_ping_waits_for_a_large_reply_or_another_ping() -> None:
    client = RawClient()
    client.server.delays_ping_acks = True
    ack = (f.PING, f.ACK, 0, BANDWIDTH_PING)
    for payload, expected in (
        (BANDWIDTH_PING, []),
        (bytes(8), [ack, (f.PING, f.ACK, 0, bytes(8))]),
        (BANDWIDTH_PING, []),
    ):
        client.server.feed(f.ping(payload, ack=False), 0)
        client.server.send_ping_acks()
        assert client.hear() == expected
    message = f.PREFIX.pack(0, LARGE_OUTPUT_BYTES) + bytes(LARGE_OUTPUT_BYTES)
    client.server.feed(f.frame(f.HEADERS, f.END_HEADERS, 5, request()) + f.frame(f.DATA, f.END_STREAM, 5, message), 0)
    assert ack in client.hear()
