"""A loaded cluster with the defaults of `ostraka init` loses all disks, while it saves its next backup to S3."""

import os
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from ostraka.admin import Catalog
from ostraka.backup.complete.links import position_of
from ostraka.backup.complete.locations import location_of
from ostraka.backup.complete.names import COMPLETE, UNFINISHED
from ostraka.client import Client, Put
from ostraka.errors import OstrakaError
from tests.backup.minio import running_minio
from tests.process.security.secured import run
from tests.soak.repairs.kit import DEFAULT, SHARDED, await_ready, found, lose
from tests.timeouts import DURING_FAULTS

LOCATION = "s3://backups/production"
MAX_LOSS = 90  # Seconds.
BATCH = 50  # Keys in a transaction, five times a second in each keyspace.


def client_of(keyspace):
    return Client(config="cluster/admin/client.yaml", keyspace=keyspace, timeout=DURING_FAULTS)


def overwrite(stopped):
    """Write the same rising number to many keys: first in the default keyspace, then in both groups of the other."""
    with client_of(DEFAULT) as first, client_of(SHARDED) as second:
        for client in (first, second):
            for number in range(10):  # Enough for an upload in parts.
                client.put(f"large/{number}", os.urandom(1 << 20))
        while not stopped.wait(0.2):
            number += 1
            puts = [Put(f"{'az'[each % 2]}/{each}", str(number)) for each in range(BATCH)]
            with suppress(OstrakaError):
                for client in (first, second):
                    client.txn().then(*puts).commit()


def number_in(keyspace):
    with client_of(keyspace) as client:
        [number] = {int(each.value) for prefix in "az" for each in client.range(prefix=prefix).kvs}
    return number


def is_saving_after_an_increment(location):
    names = location.names()
    begun = [name.removesuffix(UNFINISHED) for name in names if name.endswith(UNFINISHED)]
    if all(each + COMPLETE in names for each in begun):
        return False
    return any(
        all(position_of(part.file) for part in each._manifest.parts[:2]) for each in Catalog(LOCATION).backups[-1:]
    )


@pytest.mark.skipif(not shutil.which("minio"), reason="needs minio: run `make test-programs`")
def test_the_loss_of_all_disks_costs_at_most_90_seconds(nodes, application, tmp_path, monkeypatch):
    acknowledged_at, stopped = {}, threading.Event()
    with running_minio(tmp_path, monkeypatch), ThreadPoolExecutor() as threads:
        folders = found(nodes, options=f"--backup-dir {LOCATION}")
        location = location_of(LOCATION)
        application.start()
        load = threads.submit(overwrite, stopped)
        try:
            while not is_saving_after_an_increment(location):
                now = time.monotonic()  # No new write is older.
                time.sleep(0.5)
                acknowledged_at = dict.fromkeys(application.acknowledged(), now) | acknowledged_at
            lose(nodes, *folders)
            lost_at = time.monotonic()
        finally:
            stopped.set()
        application.stop()
        load.result()
        for each in folders:
            nodes.launch(each)
        assert run(f"backup restore --newest --yes --timeout {DURING_FAULTS}") == 0
        await_ready(*folders)
        lost = acknowledged_at.keys() - application.stored()
        loss = lost_at - min(map(acknowledged_at.get, lost), default=lost_at)
        print(f"{len(lost)} of {len(acknowledged_at)} writes are lost, those of the last {loss:.0f} s")
        assert loss <= MAX_LOSS < lost_at - min(acknowledged_at.values())
        assert number_in(DEFAULT) >= number_in(SHARDED)
