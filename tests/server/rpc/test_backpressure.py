"""Limits on unread replies: clients that read nothing are disconnected, starting with the largest backlog."""

from __future__ import annotations

from types import SimpleNamespace

from ostraka.server.rpc.backpressure import (
    DISCONNECT_THRESHOLD_BYTES,
    MAX_PAUSED_COUNTS,
    MAX_READ_COUNTS,
    MAX_STALLED_COUNTS,
    MAX_UNREAD_PER_CONNECTION,
    MAX_UNREAD_TOTAL,
    UnreadReplies,
)

QUARTER_BYTES = DISCONNECT_THRESHOLD_BYTES // 4


def test_the_largest_of_the_clients_that_read_nothing_is_disconnected() -> None:
    unread: UnreadReplies[str] = UnreadReplies()
    held = {"most": 3 * QUARTER_BYTES, "some": QUARTER_BYTES + 1, "reads": 2 * QUARTER_BYTES}
    for time in range(MAX_PAUSED_COUNTS):
        assert unread.update(held, {"most": 7, "some": 7, "reads": time * QUARTER_BYTES}) == []
    assert unread.update(held, {"most": 7, "some": 7, "reads": MAX_PAUSED_COUNTS * QUARTER_BYTES}) == ["most"]
    assert unread.total == 3 * QUARTER_BYTES + 1
    for _ in range(2 * MAX_PAUSED_COUNTS):
        assert unread.update({"some": QUARTER_BYTES + 1}, {"some": 7}) == [], "the total is below the threshold"


def test_a_client_that_reads_almost_nothing_is_disconnected() -> None:
    """Large reads at long intervals count as reading, because windows and buffers make steady reads look like that."""
    unread: UnreadReplies[str] = UnreadReplies()
    held = {"trickles": 2 * DISCONNECT_THRESHOLD_BYTES, "reads": DISCONNECT_THRESHOLD_BYTES}
    gone = [
        unread.update(
            held,
            {
                "trickles": time * DISCONNECT_THRESHOLD_BYTES // MAX_READ_COUNTS,
                "reads": time // 4 * 4 * (DISCONNECT_THRESHOLD_BYTES // MAX_READ_COUNTS + 1),
            },
        )
        for time in range(2 * MAX_PAUSED_COUNTS)
    ]
    assert gone[:MAX_PAUSED_COUNTS] == [[]] * MAX_PAUSED_COUNTS and gone[MAX_PAUSED_COUNTS] == ["trickles"]
    assert not any("reads" in each for each in gone)


def test_replies_read_since_the_last_measurement_do_not_count() -> None:
    """A fast reader can get many large replies between two measurements."""
    unread: UnreadReplies[int] = UnreadReplies()
    left = {1: QUARTER_BYTES}
    unread.measure = lambda: left
    unread.update(left, {})
    call = SimpleNamespace(connection=SimpleNamespace(out=[], streams={}))
    unread.total += MAX_UNREAD_TOTAL
    assert unread.has_capacity(call, 1 << 20) and unread.total == QUARTER_BYTES  # type: ignore[arg-type]
    left = dict.fromkeys(range(4), MAX_UNREAD_PER_CONNECTION)
    unread.total += MAX_UNREAD_TOTAL
    assert not unread.has_capacity(call, 1 << 20)  # type: ignore[arg-type]


def test_a_slow_reader_of_a_large_reply_is_not_disconnected() -> None:
    """New replies may keep its backlog constant. With HTTP/1.1, only the size of the backlog is known."""
    unread: UnreadReplies[str] = UnreadReplies()
    a_bit = 10 * DISCONNECT_THRESHOLD_BYTES // MAX_READ_COUNTS + 1
    for time in range(MAX_READ_COUNTS - 1):
        assert (
            unread.update(
                {"slow": 10 * DISCONNECT_THRESHOLD_BYTES, "http": 10 * DISCONNECT_THRESHOLD_BYTES - time * a_bit},
                {"slow": time * a_bit},
            )
            == []
        )


def test_a_new_reply_does_not_use_up_the_time_of_a_reader() -> None:
    """A reply that waits in the kernel's buffer lowers the count of read bytes, until the client has read it."""
    unread: UnreadReplies[str] = UnreadReplies()
    held = {"stuck": 2 * DISCONNECT_THRESHOLD_BYTES, "reads": 36}
    assert unread.update(held, {"stuck": 0, "reads": 0}) == []
    assert unread.update(held, {"stuck": 0, "reads": -(1 << 20)}) == []


def test_a_client_may_pause_for_long_unless_memory_is_short() -> None:
    """An API server stands still while it decodes a large list."""
    unread: UnreadReplies[int] = UnreadReplies()
    for _ in range(10 * MAX_STALLED_COUNTS):
        assert unread.update({0: MAX_UNREAD_PER_CONNECTION}, {}) == []
    assert unread.update(dict.fromkeys(range(3), MAX_UNREAD_PER_CONNECTION), {}) == [0]
    assert unread.update({0: MAX_UNREAD_PER_CONNECTION}, {}, reads_wait=True) == [0]


def test_small_replies_on_their_way_are_no_pause() -> None:
    unread: UnreadReplies[int] = UnreadReplies()
    for _ in range(2 * MAX_PAUSED_COUNTS):
        unread.update({0: 100}, {0: 0})
    assert unread.update({0: MAX_UNREAD_PER_CONNECTION}, {0: 0}) == []
