"""A release's removed member stays removed, and its sagas that wait for events continue, on both stores.

`stored/make_removal.py` has made the files.
"""

import shutil
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.errors import Undone
from ostraka.recipes import Saga
from tests.process.conftest import STEADY
from tests.process.stored import stored_by
from tests.process.stored.make import ask
from tests.process.stored.make_cluster import KEYSPACES, MovableCluster
from tests.process.stored.waiting_program import DEPOSIT, PAYMENT, booking_saga
from tests.releases import since
from tests.stores import needs_rocksdb, store_of
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


def finish_runs(client: Client, saga: Saga) -> None:
    saga.resume(client)
    assert {run.id: (run.state, run.waits_for) for run in saga.runs(client)} == {
        "waiting": ("sleeping", "payment"),
        "in time": ("sleeping", "payment"),
        "signalled": ("done", ""),
        "early": ("done", ""),
        "timed out": ("undone", ""),
        "cancelled": ("undone", ""),
    }
    for name in ("waiting", "in time"):
        saga.signal(client, name, "payment", PAYMENT)
    for name in ("waiting", "in time", "signalled", "early"):
        assert saga.run(client, name)["confirm"] == {"deposit": DEPOSIT, "payment": PAYMENT}
        assert client.get(f"reserved/{name}").value == b"1"
    for name, reason in (("timed out", "payment did not arrive"), ("cancelled", "cancelled")):
        with pytest.raises(Undone, match=reason):
            saga.run(client, name)
        assert client.get(f"reserved/{name}").value == b"0"


@pytest.mark.parametrize("store", [pytest.param("RocksDB", marks=needs_rocksdb), "SQLite"])
@pytest.mark.parametrize("release", since("9e8d3bc9"))
def test_a_removed_member_stays_removed_and_waiting_sagas_continue(release, store, tmp_path, monkeypatch):
    stored = stored_by(release) / "removal" / store
    assert {store_of(directory) for directory in stored.iterdir()} == {store}
    monkeypatch.chdir(tmp_path)
    with MovableCluster(Path("cluster"), 2, flags=STEADY) as cluster:
        remaining, removed = cluster.nodes
        shutil.copytree(stored / "remaining", remaining.data)
        cluster.launch(remaining)
        cluster.await_ready(nodes=[remaining])
        for keyspace in KEYSPACES:
            with Client([remaining.endpoint], keyspace=keyspace, timeout=WHILE_STARTING) as client:
                finish_runs(client, booking_saga())

        for directory in ("before-removal", "after-removal"):
            shutil.copytree(stored / directory, removed.data)
            cluster.launch(removed)
            removed.process.wait(WHILE_STARTING)
            assert "was removed" in removed.output() and "Traceback" not in removed.output(), removed.output()
            shutil.rmtree(removed.data)
            removed.log.unlink()
        assert [member["name"] for member in ask(remaining, "cluster/member/list")["members"]] == ["n1"]
