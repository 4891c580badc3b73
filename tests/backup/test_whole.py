"""The backup of a whole cluster. Members run in this process. The tests of S3 need the program `minio`."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import tracemalloc
from contextlib import ExitStack, contextmanager

import pytest

from ostraka import blocking
from ostraka.admin.backup import restoring, saving
from ostraka.admin.backup.keyspaces import ClosedKeyspace
from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.complete.locations import location_of
from ostraka.backup.complete.manifest import MANIFEST, Part
from ostraka.backup.etcd_file.bbolt import with_digest
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup
from ostraka.backup.etcd_file.history import change_row
from ostraka.cli.__main__ import main
from ostraka.cli.backup import progress
from ostraka.cli.serve.command import configure
from ostraka.client import Client
from ostraka.database.commands import KeyValue
from ostraka.database.mirror.actions import Claim, ReportLag
from ostraka.database.mvcc import encode_change_id
from ostraka.errors import Compacted, ConfigurationError, PermissionDenied, Refused
from ostraka.harness.cluster import Cluster, choose_addresses
from ostraka.mirror.clusters import Target
from ostraka.server.process.server import Server
from tests.backup.etcd_tools import TOOLS
from tests.backup.minio import running_minio
from tests.process.security.secured import without_backups
from tests.server import machines
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's tools, MinIO and a cluster that the tests share")]
ROOT = "--user root:secret"


class Notes:
    def __init__(self) -> None:
        self.texts: list[str] = []

    def add(self, text: str) -> None:
        self.texts.append(text)

    def initials(self) -> str:
        return "".join(each[0] for each in self.texts)


class Embedded:
    """A cluster whose members have one replicated object."""

    def __init__(self, directory, size=1):
        self.directory, self.addresses = directory, choose_addresses(size)
        self.endpoints = [f"{at.host}:{at.client}" for at in self.addresses]

    @contextmanager
    def running(self):
        peers = [f"n{number}={at.host}:{at.peer}" for number, at in enumerate(self.addresses)]
        with ExitStack() as stack:
            for number, endpoint in enumerate(self.endpoints):
                self.notes = blocking.replicate(Notes)
                options = {"name": f"n{number}", "data_dir": self.directory / f"n{number}", "client_address": endpoint}
                stack.enter_context(blocking.Node(self.notes, peers=peers, timeout=60, bcrypt_cost=4, **options))
            yield self

    def run(self, line):
        return main([*line.split(), "--endpoints", ",".join(self.endpoints), f"--timeout={WHILE_STARTING}"])

    def client(self, user="root", keyspace=""):
        return Client(self.endpoints, timeout=WHILE_STARTING, user=user, password="secret", keyspace=keyspace)

    def content(self):
        with self.client() as root, self.client("ada", "orders") as ada:
            with pytest.raises(PermissionDenied):
                ada.put("a", "")
            orders = root.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name="orders"))
            lease = root.call("/etcdserverpb.Lease/LeaseTimeToLive", etcd.LeaseTimeToLiveRequest(ID=7, keys=True))
            return {
                "default": list(root.scan(prefix="")),
                "lease": (lease.grantedTTL, list(lease.keys)),
                "orders": list(ada.scan("a", "zz")),
                "leader": ada.get("lock/2").create_revision < ada.get("lock/1").create_revision,
                "settings": (
                    orders.keyspace.data_groups,
                    orders.keyspace.replicas,
                    [each.key for each in orders.ranges],
                ),
                "hits": [root.bucket("hits").counter(key).value() for key in "ab"],
                "notes": self.notes.initials(),
            }


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """A cluster of two members with each kind of data, and its backup."""
    directory = tmp_path_factory.mktemp("old")
    with Embedded(directory, 2).running() as cluster:
        for text in ("a" * 300_000, "b", "c"):  # A checkpoint, and a journal.
            cluster.notes.add(text)
        for line in (
            "lease grant 9999 --id 7",
            "put owner me --lease 7",
            f"put key {'1' * 300_000}",
            "put key 2",
            "keyspace create orders --sharded --groups 3 --replicas 2 --split g p",
            "put --keyspace orders a 1",
            "put --keyspace orders z 2",
            "bucket create hits --type counter",
            "bucket add hits a 5",
            "bucket add hits b 7",
            "user add root:secret",
            "user add ada:secret",
            "role add reader",
            "role grant-permission reader read a zz --keyspace orders",
            "user grant-role ada reader",
            "auth enable",
        ):
            assert cluster.run(line) == 0, line
        with cluster.client(keyspace="orders") as client:
            client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=8, TTL=9999))
            for key in ("lock/2", "lock/1", "lock/2"):
                client.put(key, "", lease=8)
        assert cluster.run(f"backup save {directory}/backup {ROOT}") == 0
        cluster.backup, cluster.saved = directory / "backup", cluster.content()
        assert (cluster.saved["hits"], cluster.saved["notes"]) == ([5, 7], "abc")
        yield cluster


@pytest.fixture
def new(tmp_path, monkeypatch):
    monkeypatch.setattr(restoring, "TAKEOVER_PAUSE", 0)
    with Embedded(tmp_path).running() as cluster:
        yield cluster


@pytest.mark.parametrize("size", [1, 3])
def test_everything_is_restored_into_a_cluster_of_another_size(old, size, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(progress, "LOG_INTERVAL", 0)
    with Embedded(tmp_path, size).running() as new:
        assert new.run(f"backup restore {old.backup}") == 2
        assert new.run(f"backup restore {old.backup} {ROOT}") == 0
        shown = capsys.readouterr().err
        assert "wrote 2 keys of 2 keys, 100 %" in shown and ("hits had 2 replicas" in shown) == (size == 1)
        assert new.content() == old.saved
        for keyspace in ("", "orders"):
            with new.client(keyspace=keyspace) as client, pytest.raises(Compacted):
                client.range("a", revision=10**9)
        new.notes.add("d")
        assert new.run(f"backup restore {old.backup} {ROOT}") == 1
    if size == 1:
        with new.running():
            assert new.content() == old.saved | {"notes": "abcd"}


@pytest.mark.slow
def test_a_restore_that_is_interrupted_at_each_step_stays_closed_and_is_repeated(old, new, monkeypatch, capsys):
    send, seen = Target.send, []

    async def interrupted(self, action):
        kind = self.keyspace, type(action), getattr(action, "pairs", None), getattr(action, "roles", None)
        if kind not in seen and type(action) not in (Claim, ReportLag):
            seen.append(kind)
            raise OSError("interrupted")
        await send(self, action)

    monkeypatch.setattr(Target, "send", interrupted)
    for _ in range(20):
        if (code := new.run(f"backup restore {old.backup} {ROOT}")) != 3:
            break
        for line in (
            "put key 3",
            "get key",
            "watch key --rev 1 --count 1",
            "lease list",
            "bucket get hits a",
            "bucket add hits a 1",
            "get a --keyspace orders",
            "put a 3 --keyspace orders",
            "mirror failover --source-is-down",
            f"backup save {new.directory}/partial",
        ):
            assert new.run(f"{line} {ROOT}") == 1
        with pytest.raises(Refused, match="backup restore"):
            new.notes.add("x")
        new.run(f"status {ROOT}")
        assert "restore is incomplete" in capsys.readouterr().out
    assert code == 0 and len(seen) >= 12 and new.content() == old.saved


def test_a_restore_stops_when_another_one_has_taken_over(old, new, monkeypatch):
    def overtaken(*arguments, **named):
        monkeypatch.setattr(restoring, "put_values", put_values)
        assert new.run(f"backup restore {old.backup} {ROOT}") == 0
        return put_values(*arguments, **named)

    put_values = restoring.put_values
    monkeypatch.setattr(restoring, "put_values", overtaken)
    monkeypatch.setattr(restoring, "CONFIRM_INTERVAL", 0)
    assert new.run(f"backup restore {old.backup} {ROOT}") == 3
    assert new.content() == old.saved


def test_an_existing_keyspace_gets_the_values_and_locks(old, new):
    [file] = old.backup.glob("*-orders.db")
    assert new.run("keyspace create copy --sharded") == new.run(f"keyspace restore copy {file}") == 0
    with Client(new.endpoints, timeout=WHILE_STARTING, keyspace="copy") as client:
        found, saved = [
            [(pair.key, pair.value, pair.lease) for pair in pairs]
            for pairs in (client.scan(prefix=""), old.saved["orders"])
        ]
        assert found == saved and client.get("lock/2").create_revision < client.get("lock/1").create_revision


def test_the_restore_of_one_keyspace_stays_closed_until_it_is_repeated(old, new, monkeypatch):
    def interrupt(keyspace):
        raise OSError("interrupted")

    [file], [other] = old.backup.glob("*-orders.db"), old.backup.glob("*-default.db")
    with monkeypatch.context() as patch:
        patch.setattr(ClosedKeyspace, "open", interrupt)
        assert new.run(f"keyspace restore copy {file}") == 3
    assert new.run("put a 3 --keyspace copy") == new.run(f"keyspace restore copy {other}") == 1
    assert new.run(f"keyspace restore copy {file}") == 0
    with Client(new.endpoints, timeout=WHILE_STARTING, keyspace="copy") as client:
        assert list(client.scan(prefix="")) == old.saved["orders"]


@pytest.mark.slow
def test_a_restore_needs_no_room_for_the_history(new, tmp_path):
    with Client(new.endpoints, timeout=WHILE_STARTING) as client:
        for key in ["kept", "deleted"] * 20:
            client.put(key, os.urandom(200_000))
        client.delete("deleted")
        wanted = list(client.scan(prefix=""))
    assert new.run(f"backup save {tmp_path}/backup") == 0
    with Cluster(tmp_path / "small", 1, flags=["--quota-backend-bytes=2000000"]) as small:
        small.start()
        assert main(["backup", "restore", f"{tmp_path}/backup", "--endpoints", small.endpoints[0], "--timeout=60"]) == 0
        with Client(small.endpoints, timeout=WHILE_STARTING) as client:
            assert list(client.scan(prefix="")) == wanted


async def test_a_new_cluster_of_init_takes_the_users_of_the_backup(old, tmp_path):
    [at] = choose_addresses(1)
    assert main(["init", f"{at.host}:{at.client}", f"--dir={tmp_path}/new"]) == 0
    config = tmp_path / "new/admin/client.yaml"
    # The process of a scheduled backup could end after the loop, which must reap it.
    flags = [without_backups(tmp_path / "new/n1"), f"--listen-peer-urls=https://{at.host}:{at.peer}"]
    server = Server(asyncio.get_running_loop(), configure(flags, {})[0])
    running = asyncio.create_task(server.run())
    try:
        await machines.until(lambda: server.member.access.enabled)
        options = f"--config={config}", f"--timeout={WHILE_STARTING}"
        await machines.ostraka("backup", "restore", old.backup, *options)
        assert await machines.ostraka("get", "z", "--keyspace=orders", "--user=ada:secret", *options) == "z\n2\n"
    finally:
        server.stop()
        await running
        server.close()


def test_a_cluster_with_data_is_not_overwritten(old, new, capsys):
    new.notes.add("x")
    for cluster in (old, new):
        assert cluster.run(f"backup restore {old.backup} {ROOT}") == 1
        assert "new cluster" in capsys.readouterr().err
    assert new.notes.initials() == "x"


def test_the_file_of_the_default_keyspace_is_an_ordinary_snapshot_with_the_objects(old, tmp_path):
    [file] = old.backup.glob("*-default.db")
    subprocess.run([TOOLS / "etcdutl", "snapshot", "restore", file, "--data-dir", tmp_path / "etcd"], check=True)
    assert main(["snapshot", "restore", str(file), "--data-dir", str(tmp_path / "data")]) == 0
    with blocking.Node(notes := blocking.replicate(Notes), data_dir=tmp_path / "data", timeout=60):
        assert notes.initials() == "abc"


def test_each_missing_or_changed_file_is_found(old, tmp_path, capsys):
    copy = shutil.copytree(old.backup, tmp_path / "copy")
    for file in list(copy.iterdir()):
        data = file.read_bytes()
        for wrong in (None, data[: len(data) // 2], data.replace(b"2", b"3", 1)):
            file.unlink() if wrong is None else file.write_bytes(wrong)
            assert main(["backup", "verify", str(copy)]) == 1 and file.name in capsys.readouterr().err
        file.write_bytes(data)
    manifest = (copy / MANIFEST).read_text()
    (copy / MANIFEST).write_text(manifest, "utf-16")
    assert main(["backup", "verify", str(copy)]) == 1 and "save it as UTF-8" in capsys.readouterr().err
    (copy / MANIFEST).write_text(manifest, "utf-8-sig", newline="\r\n")
    assert main(["backup", "verify", str(copy)]) == 0
    (copy / MANIFEST).write_text('{"ostraka_backup": 4}')
    assert main(["backup", "verify", str(copy)]) == 1 and "newer version" in capsys.readouterr().err


@pytest.fixture
def s3(tmp_path, monkeypatch):
    """The URL of a prefix in a MinIO on loopback."""
    if not shutil.which("minio"):
        pytest.skip("minio is not installed")
    pytest.importorskip("boto3")
    with running_minio(tmp_path, monkeypatch):
        yield "s3://backups/grün+1/monday"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tmp_path", "s3"])
def test_an_interrupted_save_is_no_backup_and_is_repeated(old, new, kind, request, monkeypatch):
    def interrupt(*arguments, **named):
        raise KeyboardInterrupt

    place = f"{request.getfixturevalue(kind)}/a/b"
    location = location_of(place)
    with monkeypatch.context() as killed:
        killed.setattr(saving, "save_bucket", interrupt)
        killed.setattr(saving, "_delete_parts", interrupt)
        assert old.run(f"backup save {place} {ROOT}") == 130
    assert len(location.names()) == 2 and new.run(f"backup restore {place} {ROOT}") == 1
    location.create("other.db", b"")
    assert [old.run(f"backup save {place}/ {ROOT}") for _ in range(2)] == [0, 1]
    assert len(location.names()) == 5 and "other.db" in location.names()
    with pytest.raises(FileExistsError):
        location.create(MANIFEST, b"of a concurrent save")
    assert new.run(f"backup restore {place} {ROOT}") == 0 and new.content() == old.saved


def test_an_archived_manifest_hides_no_other_backup(s3, saver, monkeypatch, capsys):
    from botocore.client import BaseClient, ClientError

    def call(client, operation, arguments, original=BaseClient._make_api_call):  # MinIO has no archive.
        if operation == "GetObject" and "T01" in arguments["Key"]:
            raise ClientError({"Error": {"Code": "InvalidObjectState"}}, operation)
        return original(client, operation, arguments)

    saver.save(1, 2)
    for path in saver.place.glob("*.json"):
        location_of(s3).create(path.name, path.read_bytes())
    monkeypatch.setattr(BaseClient, "_make_api_call", call)
    assert main(["backup", "list", s3, "-o", "json"]) == 0
    shown = capsys.readouterr()
    assert "T020000Z" in shown.out and "T010000Z" in shown.err and "retrieve" in shown.err


def test_errors_of_s3_name_their_cause(s3, monkeypatch, capsys):
    assert main(["backup", "verify", "s3://missing"]) == 1 and "create the bucket" in capsys.readouterr().err
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    for name, value, advice in (
        ("AWS_SECRET_ACCESS_KEY", "wrong", "correct $AWS_SECRET_ACCESS_KEY"),
        ("AWS_ACCESS_KEY_ID", "wrong", "correct $AWS_ACCESS_KEY_ID"),
        ("AWS_ENDPOINT_URL", os.environ["AWS_ENDPOINT_URL"].replace("http", "https"), "the scheme"),
        ("AWS_SECRET_ACCESS_KEY", "", "give this machine a role"),
    ):
        monkeypatch.setenv(name, value)
        assert main(["backup", "verify", s3]) == 1 and advice in capsys.readouterr().err


@pytest.mark.parametrize("setting", ["", "when_required"])
def test_uploads_have_the_checksums_that_object_lock_needs_unless_the_user_objects(s3, setting, tmp_path, monkeypatch):
    if setting:
        monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", setting)
    location, headers = location_of("s3://locked/p"), []
    location._store.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for call in ("PutObject", "UploadPart"):
        location._store.meta.events.register(
            f"before-send.s3.{call}", lambda request, **_: headers.append(request.headers)
        )
    (tmp_path / "file").write_bytes(bytes(9 << 20))
    location.store(tmp_path / "file", "large", lambda size: None)
    location.create("small", b"x")
    assert ["checksum" in str(list(each)) for each in headers] == [not setting] * 3


@pytest.mark.parametrize(("ranges", "expected"), [(0, 0), (1000, 1000), (1001, 501), (5000, 1000)])
def test_the_split_keys_fit_a_new_keyspace(ranges, expected):
    assert len(saving._splits([etcd.KeyspaceRange(key=b"%d" % number) for number in range(ranges)])) == expected


@pytest.mark.parametrize(("nodes", "expected"), [(1, [1, 11, 50]), (3, [1, 11, 50]), (30, [1, 100, 300])])
def test_a_smaller_cluster_gets_fewer_groups(nodes, expected):
    parts = [Part("keyspace", "", "", groups=groups, replicas=3) for groups in (1, 100, 450)]
    assert [min(restoring.group_capacity(part, parts, nodes), part.groups) for part in parts] == expected


@pytest.mark.slow
def test_files_are_read_without_keeping_their_keys(tmp_path):
    keys = [b"%010000d" % number for number in range(1000)]
    rows = [change_row(encode_change_id(2, sub), KeyValue(key, 2, 2, 1, b"")) for sub, key in enumerate(keys)]
    (tmp_path / "db").write_bytes(b"".join(with_digest(lambda: [(b"key", rows)])))
    (tmp_path / "jsonl").write_bytes(b"".join(bucket_file.lines(etcd.Bucket(), [etcd.BucketPair(key=k) for k in keys])))
    tracemalloc.start()
    try:
        counts = sum(1 for _ in newest_pairs(open_backup(tmp_path / "db"))), bucket_file.check(tmp_path / "jsonl")[1]
        assert counts == (1000, 1000) and tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "url", ["s3://b/p?AWS_SECRET_ACCESS_KEY=hush", "s3://id:hush@b/p", "s3://id:hush/x@b", "s3:/b/p"]
)
def test_a_url_with_settings_or_a_lost_slash_is_refused_and_not_shown(url, monkeypatch):
    monkeypatch.setattr("ostraka.backup.complete.locations.S3Prefix", lambda *place: place)
    with pytest.raises(ConfigurationError, match="s3://BUCKET/PREFIX") as refused:
        location_of(url)
    assert "hush" not in str(refused.value)
    assert location_of("S3://b//a b/12:00+é@/") == ("b", "a b/12:00+é@")
