"""Periodic jobs: their due times, and one run for each across replicas, deploys and crashes."""

import asyncio
import contextlib
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

from ostraka.client import AsyncClient, Client
from ostraka.errors import ConfigurationError
from ostraka.recipes import AsyncPeriodicJob, AsyncQueue, periodic
from ostraka.recipes.schedules import DueTimes, Schedule
from tests.client.workers import clock as clock
from tests.client.workers import member as member

START = datetime.fromtimestamp(1_800_000_000, UTC)  # The time of the fixture `clock`: a full hour.
MINUTE, HOUR = timedelta(minutes=1), timedelta(hours=1)


def listed(times, count):
    found = []
    for _ in range(count):
        found.append(times.first)
        times = times.after(times.first)
    return found


@pytest.mark.parametrize(
    ("cron", "start", "expected"),
    [
        ("30 2 * * *", "03-28T00:00", ["03-28T01:30", "03-29T01:00", "03-30T00:30"]),
        ("30 2 * * *", "10-25T00:00", ["10-25T00:30", "10-26T01:30"]),
        ("30 2 * * *", "10-25T01:10", ["10-26T01:30"]),
        ("0 30 2 * * *", "03-28T00:00", ["03-28T01:30", "03-29T01:00", "03-30T00:30"]),
        ("10,40 30 2 * * *", "10-25T00:00", ["10-25T00:30", "10-25T00:30", "10-26T01:30"]),
        ("*/30 * * * * *", "10-25T00:59", ["10-25T00:59", "10-25T01:00", "10-25T01:00", "10-25T01:01"]),
        ("@daily", "10-24T00:00", ["10-24T22:00", "10-25T23:00"]),
        ("30 * * * *", "10-25T00:00", ["10-25T00:30", "10-25T01:30", "10-25T02:30"]),
    ],
)
def test_summer_time_neither_drops_nor_doubles_a_run(cron, start, expected):
    times = DueTimes().with_schedule(
        Schedule(cron=cron, zone="Europe/Berlin"), datetime.fromisoformat(f"2026-{start}Z")
    )
    assert [f"{each:%m-%dT%H:%M}" for each in listed(times, len(expected))] == expected


def test_a_new_schedule_applies_from_its_deploy_and_keeps_the_missed_times():
    times = DueTimes().with_schedule(Schedule(HOUR), START).with_schedule(Schedule(MINUTE), START + 150 * MINUTE)
    assert [(each - START) // MINUTE for each in listed(times, 4)] == [60, 120, 151, 152]
    assert times.last_until(START + 150 * MINUTE) == START + 2 * HOUR
    assert len(times.after(START + 2 * HOUR).periods) == 1
    with_slow_clock = times.after(START + 3 * HOUR).with_schedule(Schedule(HOUR), START)
    assert with_slow_clock.first == START + 4 * HOUR


@pytest.mark.parametrize("schedule", [Schedule(MINUTE), Schedule(cron="* * * * *")])
@pytest.mark.parametrize("minutes", [1, 1.5, 2, 5_000_000.9])
def test_the_last_missed_time(schedule, minutes):
    assert (
        DueTimes().with_schedule(schedule, START).last_until(START + minutes * MINUTE) == START + int(minutes) * MINUTE
    )


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, "one schedule"),
        ({"every": 1, "cron": "* * * * *"}, "one schedule"),
        ({"every": 0}, "an interval is from"),
        ({"every": float("nan")}, "an interval is from"),
        ({"every": 1, "zone": "Europe/Berlin"}, "no time zone"),
        ({"every": 1, "missed": "none"}, "missed is"),
        ({"cron": "61 * * * *"}, "no cron expression"),
        ({"cron": "0 0 */20 * 1L"}, "never due"),
        ({"cron": "* * * * *", "zone": "Europe"}, "no time zone"),
    ],
)
def test_odd_options_are_refused(options, text):
    with pytest.raises(ValueError, match=text):
        AsyncPeriodicJob(AsyncClient("127.0.0.1:1"), "job", **options)


@pytest.fixture(autouse=True)
def frequent_looks(monkeypatch):
    monkeypatch.setattr(periodic, "MAX_PAUSE", 0.05)


@contextlib.asynccontextmanager
async def replica(endpoint, function, **options):
    """A running replica. The result waits until this time is the next one, and all runs are done."""

    async def reach(due):
        while await job.next_due() != due or await AsyncQueue(client, "job").length():
            await asyncio.sleep(0.02)

    async with AsyncClient(endpoint) as client, AsyncPeriodicJob(client, "job", **options) as job:
        working = asyncio.create_task(job.work(function))
        yield reach
    await working


@pytest.mark.slow
@pytest.mark.parametrize(("missed", "hours"), [("all", [1, 2, 3, 4, 5]), ("last", [1, 5])])
async def test_each_time_runs_once_between_deploys_and_after_an_outage(endpoint, clock, missed, hours):
    def note(run):
        runs.append((run.due - START) / HOUR)

    runs = []
    for minutes in (0, 25, 50, 75, 100, 310):
        clock.seconds = int((START + minutes * MINUTE).timestamp())
        async with (
            replica(endpoint, note, every=HOUR, missed=missed),
            replica(endpoint, note, every=HOUR, missed=missed) as reach,
        ):
            await reach(START + (minutes // 60 + 1) * HOUR)
    assert runs == hours


async def test_an_old_replica_follows_the_new_schedule_and_a_failed_run_stops_no_later_one(member, clock):
    def fail_first(run):
        attempts.append(((run.due - START) / MINUTE, run.attempt))
        assert run.due > START + MINUTE

    attempts = []
    async with replica(member, fail_first, every=HOUR, attempts=2, retry_delay=0) as reach:
        await reach(START + HOUR)
        async with replica(member, print, cron="* * * * *"):
            await reach(START + MINUTE)
        clock.seconds += 120
        await reach(START + 3 * MINUTE)
    assert attempts == [(1, 1), (1, 2), (2, 1)]


async def test_a_damaged_schedule_is_named_and_can_be_deleted(member, clock):
    async with AsyncClient(member) as client, AsyncPeriodicJob(client, "job", every=1) as job:
        await client.put("__job/schedule", "hourly")
        with pytest.raises(ConfigurationError, match="__job/schedule"):
            await job.work(print)
        await client.delete("__job/schedule")
    async with replica(member, print, every=HOUR) as reach:
        await reach(START + HOUR)


CRASHING = """
import os, sys
from ostraka.client import Client, Put
from ostraka.recipes import PeriodicJob

def report(run):
    if len(client.get_prefix("ran/").kvs) >= int(sys.argv[2]):
        os.kill(os.getpid(), 9)
    run.done(Put(f"ran/{round(run.due.timestamp() * 10)}"))

client = Client(sys.argv[1])
PeriodicJob(client, "job", every=0.1, ttl=2).work(report)
"""


@pytest.mark.medium
@pytest.mark.real("a process that is killed")
def test_a_run_whose_process_is_killed_is_repeated_and_its_write_happens_once(member):
    for count in ("2", "5"):
        assert subprocess.run([sys.executable, "-c", CRASHING, member, count], check=False).returncode == -9
    with Client(member) as client:
        ran = {int(pair.key[4:]): pair.version for pair in client.get_prefix("ran/").kvs}
    assert ran == dict.fromkeys(range(min(ran), min(ran) + 5), 1)
