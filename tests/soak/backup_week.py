"""A week of scheduled backups in MinIO: the requests of a save and of a restore, and a mistake from three days ago."""

import time
from collections import Counter
from contextlib import contextmanager
from datetime import timedelta
from random import Random

import pytest
from botocore.client import BaseClient

from ostraka.admin import Catalog, restore_backup
from ostraka.backup.chains import writer
from ostraka.backup.complete.locations import location_of
from ostraka.backup.complete.series_time import DAY
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.client import Client
from ostraka.database.commands import DeleteRange, Put
from ostraka.harness.cluster import Cluster
from tests.backup.chain_saver import ChainSaver, file_of
from tests.backup.minio import running_minio

URL = "s3://backups/week"


@contextmanager
def counting(title):
    def call(client, operation, arguments, ordinary=BaseClient._make_api_call):
        calls.append(operation)
        return ordinary(client, operation, arguments)

    calls, began = [], time.process_time()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseClient, "_make_api_call", call)
        yield calls
    print(f"{title}: {dict(Counter(calls))}, {time.process_time() - began:.2f} CPU seconds")


def test_a_week_in_s3(tmp_path, monkeypatch):
    def run(count, minutes):
        saver.interval = 60 * minutes
        for _ in range(count):
            saver.database.do(Put(b"counter", b"%d" % saver.series.number))
            saver.save(minutes=minutes)

    saver = ChainSaver(tmp_path, monkeypatch)
    saver.period = 7 * DAY
    monkeypatch.setattr(writer, "SCRUB_BYTES", 0)
    saver.database.do(Put(b"ballast", Random(0).randbytes(200_000)))
    saver.database.do(Put(b"precious"))
    run(6, 24 * 60)
    friday = saver.time + timedelta(hours=15)
    saver.database.do(DeleteRange(b"precious"))
    run(2, 24 * 60)
    run(36, 60)
    run(115, 1)
    with running_minio(tmp_path, monkeypatch):
        store, saver.location = location_of(URL), URL
        for path in saver.place.iterdir():
            store.create(path.name, path.read_bytes())
        run(3, 1)
        with counting(f"a save beside {len(store.names())} files") as calls:
            run(1, 1)
        assert len(calls) < 20
        with Cluster(tmp_path / "new", 1) as cluster:
            cluster.start()
            with Client(cluster.endpoints) as client, counting("a restore at the end of an hour") as calls:
                restore_backup(client, Catalog(URL).choose())
                assert int(client.get("counter").value) == saver.series.number - 1
        assert len(calls) < 170
        run(2, 1)
        assert not Catalog(URL).broken and not saver.record.shortfall
        # The rules keep about 7 days, 38 hours and 60 minutes of this run, each with a manifest and a link.
        assert len(store.names()) < 220
        assert b"precious" in {each.key for each in newest_pairs(file_of(Catalog(URL).choose(before=friday)))}
