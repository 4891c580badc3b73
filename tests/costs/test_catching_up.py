"""A returning member costs what it has missed, and not what is stored."""

import pytest

from tests.node.absent_member import MISSED, VALUE, Absence, each_engine

pytestmark = pytest.mark.slow


def bytes_of_catching_up(engine, stored):
    """The bytes that the member receives, and those that the others read from their logs."""
    world = Absence(engine, stored)
    world.miss()
    world.narrow(100_000_000)  # Only links with a bandwidth count their bytes.
    before = world.sent_to_absent()
    world.come_back()
    return world.sent_to_absent() - before, sum(each.host.metrics.retained_bytes_read for each in world.others)


@each_engine
def test_ten_times_the_data_costs_a_returning_member_no_more(engine):
    sent, read = bytes_of_catching_up(engine, 400_000)
    more_sent, more_read = bytes_of_catching_up(engine, 4_000_000)
    assert more_sent < 1.2 * sent and more_read < 1.2 * read
    assert MISSED * VALUE < more_sent < 2 * MISSED * VALUE
