"""A program whose tests use freezegun. It has its own process, since freezegun changes all modules."""

import subprocess
import sys

import pytest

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
