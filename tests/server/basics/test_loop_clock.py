import asyncio
import random
import re
from pathlib import Path

import pytest

from ostraka.model.ids import MILLISECOND
from ostraka.server.basics import loop_clock
from ostraka.server.basics.loop_clock import LoopClock
from ostraka.server.connections import listener
from tests.server.ports import TEST_TIMEOUT

pytestmark = pytest.mark.real("the timers of a real event loop")


async def test_a_timer_never_fires_early():
    clock = LoopClock(asyncio.get_running_loop())
    rung = asyncio.get_running_loop().create_future()
    rng = random.Random(7)
    when = max(clock.now() + rng.randrange(3 * MILLISECOND) for _ in range(3))
    clock.call_at(when, lambda: rung.set_result(clock.now()))
    cancelled = clock.call_at(when, lambda: rung.set_exception(AssertionError("it was cancelled")))
    cancelled.cancel()
    async with asyncio.timeout(TEST_TIMEOUT):
        assert await rung >= when


async def test_last_callbacks_run_at_the_end_of_the_same_turn():
    loop = asyncio.get_running_loop()
    clock = LoopClock(loop)
    heard: list[str] = []

    def first() -> None:
        heard.append("first")
        clock.call_soon(lambda: heard.append("next turn"))
        clock.call_last(lambda: heard.append("last of this one"))
        loop.call_soon(heard.append, "the loop's next")

    clock.call_last(lambda: heard.append("last"))
    clock.call_soon(first)
    clock.call_soon(lambda: heard.append("second"))
    async with asyncio.timeout(TEST_TIMEOUT):
        while len(heard) < 6:
            await asyncio.sleep(0)
    assert heard == ["first", "second", "last", "last of this one", "the loop's next", "next turn"]


async def test_a_failing_callback_does_not_stop_the_others():
    loop = asyncio.get_running_loop()
    complaints: list[object] = []
    loop.set_exception_handler(lambda _, context: complaints.append(context["exception"]))
    clock = LoopClock(loop)
    done = loop.create_future()
    error = ValueError("a bug")

    def fail() -> None:
        raise error

    clock.call_soon(fail)
    clock.call_last(fail)
    clock.call_soon(lambda: clock.call_last(lambda: done.set_result(None)))
    async with asyncio.timeout(TEST_TIMEOUT):
        await done
    assert complaints == [error, error]


def test_node_and_client_ports_use_the_same_clock():
    """Clocks that stop while the machine sleeps can't be compared with others, so there must be only one."""
    server = Path(loop_clock.__file__).parent.parent
    others = [
        file.name for file in server.rglob("*.py") if re.search("monotonic|perf_counter|clock_get", file.read_text())
    ]
    assert others == ["loop_clock.py"]
    assert listener.now is loop_clock.now
