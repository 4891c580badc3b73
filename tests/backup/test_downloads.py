"""Downloads from a real S3 server over connections that break."""

import os
import shutil
from random import Random
from urllib.parse import urlsplit

import pytest

from ostraka.admin import Catalog
from ostraka.backup.complete import locations
from ostraka.backup.complete.locations import location_of
from ostraka.database.commands import Put
from ostraka.errors import Corruption
from tests.backup.chain_saver import ChainSaver
from tests.backup.dropping_proxy import dropping_proxy
from tests.backup.minio import running_minio


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    pytest.importorskip("boto3")
    if not shutil.which("minio"):
        pytest.skip("MinIO is not installed")
    with pytest.MonkeyPatch.context() as patch, running_minio(tmp_path_factory.mktemp("minio"), patch):
        yield


@pytest.fixture
def proxy(minio, tmp_path, monkeypatch):
    """Its `url` has a chain of two large links, of which `link` is the last. `store` is the same without the proxy."""
    saver = ChainSaver(tmp_path, monkeypatch)
    for key in (b"a", b"b"):
        saver.database.do(Put(key, Random(key).randbytes(900_000)))
        last = saver.save()
    with dropping_proxy(urlsplit(os.environ["AWS_ENDPOINT_URL"]).port) as proxy:
        proxy.url = f"s3://backups/{tmp_path.name}"
        proxy.link = last._manifest.parts[0].file
        proxy.store = location_of(proxy.url)
        for path in saver.place.iterdir():
            proxy.store.create(path.name, path.read_bytes())
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.server_port}")
        monkeypatch.setattr(locations, "RESUME_PAUSE", 0)
        yield proxy


@pytest.mark.parametrize("end", [0, 1, -1])
def test_the_first_three_downloads_of_each_file_may_break(proxy, end):
    proxy.cut = lambda path, body: body[:end] if sum(each == path for each, _ in proxy.sent) < 3 else body
    backup = Catalog(proxy.url).choose()
    backup.verify()
    assert backup._manifest.parts[0].file == proxy.link


def test_a_file_arrives_although_no_connection_lasts_for_it(proxy):
    proxy.cut = lambda path, body: body[:140_000]
    Catalog(proxy.url).choose().verify()
    assert 1_800_000 < sum(size for _, size in proxy.sent) < 2_000_000


def test_the_file_of_a_full_backup_arrives_over_such_connections_too(proxy):
    proxy.cut = lambda path, body: body[:140_000]
    with location_of(proxy.url).reading(proxy.link, lambda size: None) as path:
        assert path.read_bytes() == proxy.store.read(proxy.link)


def test_a_store_may_ignore_ranges(proxy):
    location = location_of(proxy.url)
    location._store.meta.events.register("before-parameter-build", lambda params, **_: params.pop("Range", None))
    ends = iter([500_000, 100_000, None])
    proxy.cut = lambda path, body: body[: next(ends)]
    assert location.read(proxy.link) == proxy.store.read(proxy.link)


def test_a_download_without_progress_ends_and_advises_no_older_backup(proxy):
    proxy.cut = lambda path, body: b"" if path.endswith(proxy.link) else body
    with pytest.raises(OSError, match=f"{proxy.link} can't be read.*try again") as failed:
        Catalog(proxy.url).choose().verify()
    assert ".manifest.json" not in str(failed.value)


def test_two_versions_of_a_file_are_never_joined(proxy):
    proxy.cut = lambda path, body: proxy.store.upload(proxy.link, iter([bytes(900_000)])) or body[:500_000]
    with pytest.raises(OSError, match="PreconditionFailed"):
        location_of(proxy.url).read(proxy.link)


def test_wrong_bytes_and_a_deleted_file_are_damage(proxy):
    proxy.store.upload(proxy.link, iter([proxy.store.read(proxy.link)[:-1]]))
    with pytest.raises(Corruption, match=r"is damaged.*T000100Z"):
        Catalog(proxy.url).choose().verify()
    backup = Catalog(proxy.url).choose()
    proxy.cut = lambda path, body: proxy.store.delete(proxy.link) or body
    with pytest.raises(Corruption, match=r"is missing.*T000100Z"):
        backup.verify()
