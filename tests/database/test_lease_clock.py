"""The clock of leases counts downtime once, and never for longer than a lease has existed."""

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database import layout
from ostraka.database.lease import MAX_TTL
from ostraka.database.machine import Database
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request

from .dict_table import DictTable
from .local_database import entry

YEAR = 365 * 86_400
NOW = 57 * YEAR


class Runs:
    """A database that each run loads again. Times are in seconds."""

    def __init__(self):
        self.table = DictTable()
        self.index = self.epoch = self.stamp = self.boots = 0
        self.restart()
        self.database._context.state.cluster_version = c.COMMAND_VERSION
        self.table.put(b"z", c.encode(self.database._context.state))
        self.restart()

    def restart(self):
        self.database = Database(self.table)
        self.epoch += 1

    def do(self, command):
        self.index += 1
        given = replace(entry(self.index, (Request(c.encode(command)),), stamp=self.stamp * SECOND), epoch=self.epoch)
        reply = c.decode_reply(self.database.apply(given, self.table).replies[0][0])
        assert not isinstance(reply, c.Failure), reply
        return reply

    def open(self, time, counts=True, delay=0, uptime=None):
        """`delay`: from the reading to its entry. `uptime`: since the last boot; None: the machine has just booted."""
        self.restart()
        self.boots += uptime is None
        clocks = self.stamp * SECOND, time * SECOND, counts
        mark = c.MarkBootClock(*clocks, b"%d" % self.boots, (uptime or 0) * SECOND)
        self.stamp += delay
        self.do(mark)

    def left(self, lease=1):
        return self.do(c.LeaseTimeToLive(lease)).remaining


@pytest.fixture
def runs():
    runs = Runs()
    runs.open(NOW)
    runs.do(c.LeaseGrant(1, 100))
    return runs


def test_the_time_of_a_run_and_the_downtime_each_count_once(runs):
    runs.stamp += 20
    assert runs.left() == 80
    for _ in range(2):
        runs.open(NOW + 50)
        assert runs.left() == 50
    assert not runs.do(c.LeaseExpire((1,))).expired
    runs.open(NOW + 100)
    assert runs.do(c.LeaseExpire((1,))).expired == (1,)


def test_a_grant_and_a_renewal_get_their_whole_ttl_after_downtime(runs):
    runs.open(NOW + 50)
    runs.do(c.LeaseGrant(2, 10))
    runs.do(c.LeaseRenew((1,)))
    assert (runs.left(1), runs.left(2)) == (100, 10)


def test_a_delayed_reading_ends_no_lease_early(runs):
    runs.open(NOW + 10, delay=5)
    runs.do(c.LeaseGrant(2, 10))
    runs.open(NOW + 16)
    assert runs.left(2) == 9


def test_a_run_that_dies_before_its_reading_loses_no_downtime(runs):
    runs.restart()
    runs.do(c.LeaseExpire())
    runs.open(NOW + 50)
    assert runs.left() == 50


@pytest.mark.parametrize("command", [c.LeaseRenew((1,)), c.LeaseGrant(2, 100)])
def test_a_leader_without_a_reading_discards_the_earlier_one(runs, command):
    runs.restart()
    runs.do(command)
    runs.open(NOW + 1000)
    assert runs.left() == 100


def test_a_reading_of_a_server_counts_nothing(runs):
    runs.open(NOW + 1000, counts=False)
    runs.open(NOW + 1010)
    assert runs.left() == 90


BEHIND = {
    "a day": [NOW - 86_400, NOW + 20],
    "1970": [0, NOW + 20],
    "two runs": [0, 0, NOW + 20],
    "twice": [0, NOW + 10, 0, NOW + 20],
    "two steps": [NOW - 3600, NOW - 7200, NOW + 20],
    "corrected to less": [NOW - 86_400, NOW - 5, NOW + 20],
    "seconds": [NOW - 5, NOW + 20],
}


@pytest.mark.parametrize("times", BEHIND.values(), ids=BEHIND)
def test_the_correction_of_a_clock_that_was_behind_is_no_downtime(runs, times):
    for time in times:
        runs.open(time)
    assert runs.left() == 100
    runs.open(NOW + 50)
    assert runs.left() == 70


@pytest.mark.parametrize("times", BEHIND.values(), ids=BEHIND)
def test_a_stored_log_of_version_17_counts_a_correction_beyond_the_setback(times):
    runs = Runs()
    runs.do(c.LeaseGrant(1, 100))
    for time in [NOW, *times]:
        runs.restart()
        runs.do(c.MarkClock(0, time * SECOND, True))
    assert runs.left() == 80
    assert runs.table.get(layout.LEASE_CLOCK) == c.encode((20 * SECOND, (runs.epoch, 0, (NOW + 20) * SECOND, 0)))


def test_the_reading_of_version_17_counts_as_that_of_another_boot(runs):
    runs.do(c.MarkClock(0, NOW * SECOND))
    runs.open(NOW + 30, uptime=1000)
    assert runs.left() == 70


@pytest.mark.parametrize("step", [-YEAR, -5, 0, 5, YEAR])
def test_within_a_boot_only_the_uptime_counts(runs, step):
    runs.stamp += 10
    runs.open(NOW + 30 + step, uptime=30)
    assert runs.left() == 70


@pytest.mark.parametrize("step", [-YEAR, -5])
def test_a_step_back_that_a_reboot_corrects_is_no_downtime(runs, step):
    runs.open(NOW + 10 + step, uptime=10)
    runs.open(NOW + 30)
    assert runs.left() == 70


def test_a_lower_uptime_shows_a_reboot_on_a_system_without_ids_of_boots(runs):
    runs.open(NOW + 10, uptime=10)
    runs.open(NOW + 50, uptime=5)
    assert runs.left() == 50


def test_a_correction_within_a_boot_leaves_later_downtime_whole(runs):
    runs.open(0)
    runs.open(NOW + 1000, uptime=10)
    runs.open(NOW + 1060)
    assert runs.left() == 30


def test_downtime_counts_again_after_a_clock_was_far_ahead(runs):
    runs.open(NOW + YEAR)
    runs.open(NOW + 1)
    runs.do(c.LeaseGrant(2, 100))
    runs.open(NOW + 31)
    assert runs.left(2) == 70


def test_a_clock_that_often_jumps_by_decades_overflows_no_deadline(runs):
    runs.do(c.LeaseGrant(2, 60 * YEAR))
    for number in range(20):
        runs.restart()
        runs.do(c.LeaseGrant(100 + number, 1))  # This discards the reading, so the next one is no step back.
        runs.open(0)
        runs.open(NOW)
        assert runs.left(2) == (0 if number else 3 * YEAR)
        runs.do(c.LeaseGrant(3 + number, MAX_TTL))
        assert runs.left(3 + number) == MAX_TTL
    assert runs.do(c.LeaseExpire((1, 2, 22))).expired == (1, 2)
