"""Each duration of the client and the recipes may be a `timedelta`."""

import inspect
from datetime import timedelta

import pytest

import ostraka.client
import ostraka.embed
import ostraka.recipes
from ostraka.client import Client
from ostraka.recipes import Lock, Queue, Saga

from .workers import clock as clock
from .workers import member as member

MINUTE = timedelta(minutes=1)
ENDINGS = ("timeout", "ttl", "delay", "staleness", "every", "retry_for", "keep_finished", "seconds")


@pytest.mark.parametrize("package", [ostraka.client, ostraka.embed, ostraka.recipes])
def test_each_duration_is_declared_so_that_the_type_checker_finds_a_missing_conversion(package):
    classes = filter(inspect.isclass, (getattr(package, name) for name in package.__all__))
    durations = [
        f"{method.__qualname__}({parameter})"
        for each in classes
        for name, method in inspect.getmembers(each, inspect.isfunction)
        for parameter in inspect.signature(method).parameters.values()
        if (name == "__init__" or name[0] != "_") and parameter.name.endswith(ENDINGS)
    ]
    assert durations and [each for each in durations if "Seconds" not in each] == []


def test_calls_and_leases(member):
    with Client(member, timeout=MINUTE) as client, client.lease(MINUTE) as lease, Lock(client, "lock", ttl=MINUTE):
        client.put("a", ttl=MINUTE, timeout=MINUTE)
        assert client.get("a", max_staleness=MINUTE).lease and lease.ttl == 60
        assert not lease.lost.wait(timedelta(milliseconds=1))
        with pytest.raises(TimeoutError):
            Lock(client, "lock").acquire(timedelta(0))
        assert client.lease(timedelta(seconds=1.5)).ttl == 2


def test_queues_and_sagas(member, clock):
    saga = Saga("trial", keep_finished=MINUTE)

    @saga.step(timeout=MINUTE, retry_for=MINUTE, retry_delay=MINUTE, max_retry_delay=MINUTE)
    def begin(step):
        step.sleep_after(MINUTE)

    @saga.step
    def end(step):
        pass

    with Client(member) as client, Queue(client, "q", retry_delay=MINUTE) as queue:
        queue.put("later", delay=MINUTE)
        saga.start(client, "1")
        saga.resume(client)
        clock.seconds += 59
        assert saga.resume(client) == []
        clock.seconds += 1
        assert saga.resume(client) == ["1"]
        with queue.take() as item:
            assert item.value == b"later"
