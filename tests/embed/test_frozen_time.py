"""Programs whose tests use freezegun, or mock `asyncio.sleep`. Each has its own process, since imports matter."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.real("programs that replace the clock")]


PROGRAM = """
import sys, time
from dataclasses import dataclass
from datetime import UTC, date, datetime
from freezegun import freeze_time

@dataclass
class Visit:
    at: datetime
    day: date

@dataclass
class LateVisit:
    at: "datetime"
    day: "date"

def visits(kind):
    return client.collection(kind.__name__, kind, key="at", indexes=["day"], values="exact")

import ostraka.blocking
with freeze_time("2020-01-01 12:00") as frozen:
    client = ostraka.connect(sys.argv[1])
    client.put("ttl/during", "1", ttl=1)
    for kind in (Visit, LateVisit):
        visits(kind).put(row := kind(datetime.now(UTC), date.today()))
        assert visits(kind).find(day=date.today()) == [visits(kind).get(datetime.now(UTC))] == [row]
    frozen.move_to("2050-01-01")
    client.put("ttl/later", "1", ttl=1)
client.put("ttl/afterwards", "1", ttl=1)
for kind in (Visit, LateVisit):
    visits(kind).put(kind(datetime.now(UTC), date.today()))
    assert visits(kind).get(datetime(2020, 1, 1, 12, tzinfo=UTC)).day == date(2020, 1, 1)
while client.get_prefix("ttl/").kvs:
    time.sleep(0.1)
"""


def test_ttls_end_and_rows_keep_their_dates(tmp_path):
    pytest.importorskip("freezegun")
    subprocess.run([sys.executable, "-c", PROGRAM, tmp_path / "data"], check=True, timeout=120)


WITHOUT_LINUX = """
import sys, time
from unittest import mock
from freezegun import freeze_time
import asyncio  # Not ostraka: freezegun would load all its names, and with them the clocks of Linux.

del time.CLOCK_BOOTTIME
with freeze_time("2020-01-01"):
    with mock.patch("sys.platform", "darwin"):
        import ostraka.transport.clocks
    assert "clock_gettime" not in repr(ostraka.transport.clocks.monotonic)
    client = ostraka.connect(sys.argv[1])
    client.put("key", "1", ttl=1)
    while client.get("key"):
        time.sleep(0.1)
"""

WITHOUT_SLEEP = """
import asyncio, sys
from unittest import mock
import ostraka

async def main():
    async with ostraka.connect_async(sys.argv[1]) as client, client.lock("lock"):
        await client.put("key", "2")

with mock.patch("asyncio.sleep") as sleep, ostraka.connect(sys.argv[1]) as client:
    with client.lock("lock"), client.watch("key") as watch:
        client.put("key", "1")
        assert next(watch).kv.value == b"1"
    asyncio.run(main())
    assert client.get("key").value == b"2"
sleep.assert_not_called()
"""


@pytest.mark.parametrize("program", [WITHOUT_LINUX, WITHOUT_SLEEP], ids=["frozen on macOS", "mocked sleep"])
def test_calls_end_if_the_first_connection_is_made_under_a_mock(program, tmp_path):
    pytest.importorskip("freezegun")
    subprocess.run([sys.executable, "-c", program, tmp_path / "data"], check=True, timeout=120)
