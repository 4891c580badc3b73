"""`ostraka bucket save`, without a cluster. `tests/process/test_bucket_backups.py` has one."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.cli import bucket_backup


def test_all_owners_answer_if_the_member_has_an_earlier_version(tmp_path, monkeypatch):
    """An older server does not know the field `complete`. Only one of the three owners has this write."""
    hits = etcd.Bucket(name="hits", type="counter", replicas=3, read=2, write=2, durable_write=2)
    pair = etcd.BucketPair(key=b"k", value=etcd.BucketValue(type="counter", counter=1))

    def call(path, request):
        if path == bucket_backup.LIST:
            return etcd.BucketListResponse(buckets=[hits])
        return etcd.BucketScanResponse(pairs=[pair] if request.read == 3 and request.part == 0 else [])

    monkeypatch.setattr(bucket_backup, "open_client", lambda options: nullcontext(SimpleNamespace(call=call)))
    assert bucket_backup.save(["hits", str(tmp_path / "file")]) == 0
    assert bucket_file.read(tmp_path / "file")[1] == [pair]
