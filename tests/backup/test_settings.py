"""A restore and a mirror have every setting of a keyspace."""

import asyncio
import json
import shutil
import time
from hashlib import sha256

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.backup.complete.manifest import MANIFEST, Manifest
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.harness.cluster import Cluster
from ostraka.mirror.clusters import Source, Target
from ostraka.mirror.copier import Copier
from ostraka.mirror.switch import Switchover
from ostraka.model.placement import OPTIONAL_SETTINGS
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.medium, pytest.mark.real("a cluster that the tests share")]

EXAMPLES = {"leader_zones": ["east"], "spreads_on_demand": True}
"""For each optional setting, a value that is not its default."""
REPLICAS = 5


class Site(Cluster):
    def __init__(self, directory):
        super().__init__(directory, 1, zones=["east"])

    def client(self):
        return Client(self.endpoints, timeout=WHILE_STARTING)

    def call(self, method, request):
        with self.client() as client:
            return client.call(f"/ostraka.v1.{method}", request)

    def start_with_zone(self):
        self.start()
        while not any(each.zone for each in self.call("Nodes/List", etcd.NodeListRequest()).nodes):
            time.sleep(0.1)

    def ostraka(self, *words):
        assert main([*map(str, words), "--endpoints", self.endpoints[0], f"--timeout={WHILE_STARTING}"]) == 0

    def settings_of(self, name):
        keyspace = self.call("Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=name)).keyspace
        return keyspace.replicas, json.loads(keyspace.settings or "{}")


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("source")) as site:
        site.start_with_zone()
        site.ostraka("keyspace", "create", "orders", "--sharded", "--groups", 1, "--replicas", REPLICAS)
        for setting, value in EXAMPLES.items():
            request = etcd.KeyspaceConfigureRequest(name="orders", setting=setting, value=json.dumps(value))
            site.call("Keyspaces/Configure", request)
        site.backup = tmp_path_factory.mktemp("backup")
        site.ostraka("backup", "save", site.backup)
        yield site


@pytest.fixture
def target(tmp_path):
    with Site(tmp_path / "target") as site:
        site.start_with_zone()
        yield site


def manifest_in(backup):
    return msgspec.json.decode((backup / MANIFEST).read_bytes(), type=Manifest)


def test_each_setting_has_an_example():
    assert EXAMPLES.keys() == OPTIONAL_SETTINGS.keys()


def test_a_restore_and_a_mirror_have_all_settings(source, target):
    target.ostraka("backup", "restore", source.backup)
    assert target.settings_of("orders") == (REPLICAS, EXAMPLES)
    with source.client() as old, target.client() as new:
        mirror = Target(calls_of(new)).in_keyspace("mirrored")
        assert wait_for(new, mirror.create(Source(calls_of(old)).in_keyspace("orders"))) == []
    assert target.settings_of("mirrored") == (REPLICAS, EXAMPLES)


@pytest.mark.slow
def test_a_standby_follows_each_change_and_keeps_its_own_settings(target, tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.mirror.copier.POLL_INTERVAL", 0.2)

    def configure(settings):
        for setting, value in settings.items():
            request = etcd.KeyspaceConfigureRequest(name="orders", setting=setting, value=json.dumps(value))
            source.call("Keyspaces/Configure", request)

    async def follow_changes(copier):
        follower, mirror = asyncio.create_task(copier.follow()), copier.target.in_keyspace("orders")

        async def noted(replicas):
            while not await mirror.exists() or f'"replicas": {replicas}' not in mirror.status.source_settings:
                assert not follower.done(), follower.result()
                await asyncio.sleep(0.1)

        try:
            await noted(1)
            await asyncio.to_thread(configure, EXAMPLES)
            await asyncio.to_thread(source.ostraka, "keyspace", "update", "orders", "--replicas", REPLICAS)
            await noted(REPLICAS)
        finally:
            follower.cancel()
            await asyncio.gather(follower, return_exceptions=True)

    with Site(tmp_path / "source") as source:
        source.start_with_zone()
        source.ostraka("keyspace", "create", "orders", "--sharded", "--groups", 1, "--replicas", 1)
        with source.client() as old, target.client() as new:
            first, second = (Copier(Source(calls_of(old)), Target(calls_of(new)), print) for _ in range(2))
            wait_for(new, follow_changes(first))
            assert target.settings_of("orders") == (REPLICAS, EXAMPLES)
            target.ostraka("keyspace", "update", "orders", "--replicas", 3)
            configure({name: field.default for name, field in OPTIONAL_SETTINGS.items()})  # While no copier runs.
            wait_for(new, Switchover(second, WHILE_STARTING).run())
    assert target.settings_of("orders") == (3, {})


def test_a_restore_names_a_setting_that_its_cluster_does_not_know(source, target, tmp_path, capsys):
    backup = shutil.copytree(source.backup, tmp_path / "backup")
    manifest = manifest_in(backup)
    manifest.settings.keyspaces["orders"] = {"from_the_future": 7, **EXAMPLES}
    (backup / MANIFEST).write_bytes(manifest.encode())
    target.ostraka("backup", "restore", backup)
    assert "the keyspace orders loses its setting from_the_future = 7" in capsys.readouterr().err
    assert target.settings_of("orders") == (REPLICAS, EXAMPLES)


def test_a_changed_setting_in_a_manifest_is_found(source):
    manifest = manifest_in(source.backup)
    assert manifest == manifest.sealed()
    manifest.settings.keyspaces["orders"].popitem()
    assert manifest != manifest.sealed()


def test_a_manifest_without_its_settings_is_one_of_release_0_5_0(source):
    fields = json.loads((source.backup / MANIFEST).read_text())
    del fields["settings"]
    earlier = msgspec.json.decode(json.dumps(fields), type=Manifest)
    assert earlier == earlier.sealed() and earlier.settings_of("orders") == {"leader_zones": ["east"]}
    del fields["origin"]
    assert fields["sha256"] == sha256(msgspec.json.encode(fields | {"sha256": ""})).hexdigest()
