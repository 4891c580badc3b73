"""A finding appears, its commands run as it prints them, it ends, and the data is still there."""

import os
import shutil
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import OstrakaError
from tests.advice.data import create_keyspaces
from tests.seeds import long_search
from tests.stores import files_with_rows
from tests.virtual.cluster import until

pytestmark = pytest.mark.slow


def test_a_full_quota_is_freed(operator):
    operator.found(1, f"--quota-backend-bytes={2 << 20}")
    for _ in operator.rounds():
        with operator.client() as client, pytest.raises(OstrakaError, match="space exceeded"):
            for number in range(100):
                client.put(f"logs/{number}", os.urandom(200_000))
                time.sleep(0.2)
        commands = operator.advice("space", "largest prefixes")
        assert set(operator.advice("alarm")) <= set(commands)
        operator.do("del logs/ --prefix")
        for command in commands:
            operator.do(command)
        operator.check()
        operator.do("put more data")


def test_a_nearly_full_disk_is_freed(operator):
    [node] = operator.found(1)
    plenty = node.machine.free_bytes
    for _ in operator.rounds():
        with operator.client() as client:
            for _ in range(10):
                client.put("logs/last", os.urandom(200_000))
        node.machine.free_bytes = plenty
        operator.do("defrag")
        node.machine.free_bytes = 1 << 30
        commands = operator.advice("space", "disk is nearly full")
        assert table_bytes(node) > 2_000_000
        operator.do("del logs/ --prefix")
        for command in commands:
            operator.do(command)
        assert table_bytes(node) < 500_000
        operator.check_data()


def table_bytes(node):
    return sum(path.stat().st_size for path in files_with_rows(node.data / "table"))


@long_search
def test_a_corrupt_member_is_removed_and_added_again(operator):
    *_, wrong = operator.found()
    for _ in operator.rounds():
        with operator.client() as client:
            [member] = [each.id for each in client.members() if each.name == wrong.name]
            alarm = etcd.AlarmRequest(action="ACTIVATE", memberID=member, alarm="CORRUPT")
            client.call("/etcdserverpb.Maintenance/Alarm", alarm)
        status, disarm = operator.advice("alarm")
        assert "is no mirror" in operator.do(status, code=None)
        operator.do(f"member remove {wrong}")
        operator.do(disarm)
        wrong.lose_disk()
        wrong = operator.add_member("db3.example.com")
        operator.check()


@long_search
def test_backups_are_saved_by_hand_while_the_scheduled_ones_fail(operator):
    [node] = operator.found(1, "--backup-interval=5s")
    for number in operator.rounds():
        Path("backups").rename("unmounted")
        Path("backups").touch()
        by_hand = f"by-hand-{number}"
        save, snapshot = operator.advice("backup_failed")
        events, same = operator.advice("backup_overdue")
        assert "backup" in operator.do(events) and same == save
        operator.do(f"{save} {by_hand}")
        operator.do(f"{snapshot} {by_hand}.db")
        node.lose_disk()
        node.start()
        operator.do(f"backup restore {by_hand}")
        operator.check_data()
        node.lose_disk()
        operator.do(f"snapshot restore {by_hand}.db --config-file cluster/n1/ostraka.yaml")
        operator.cluster.start(node)
        assert operator.do("get apple") == f"apple\ndefault{operator.suffix}\n"
        create_keyspaces(operator.do)  # A snapshot has only the default keyspace.
        Path("backups").unlink()
        Path("unmounted").rename("backups")


@long_search
def test_a_bucket_gets_as_many_replicas_as_there_are_machines(operator):
    operator.found(2)
    [update] = operator.advice("replicas", "the bucket cart")
    operator.do(update)
    operator.advice("replicas", "lower the keyspace's --replicas")
    operator.do("keyspace update orders --replicas 2")
    operator.check()


@long_search
def test_a_wrong_peer_url_is_updated(operator):
    *_, node = operator.found()
    for number in operator.rounds():
        node.stop()
        port = 2389 + number
        node = operator.start("n3", f"--listen-peer-urls=https://0.0.0.0:{port}")
        [update] = operator.advice("endpoint", "nothing listens at its peer URL")
        operator.do(f"{update} n3 --peer-urls https://db3.example.com:{port}")
        operator.check()


@long_search
def test_an_application_gets_a_renewed_certificate_and_a_new_key(operator):
    operator.found(1)
    operator.do("init --add-user shop --prefix apple")
    for _ in operator.rounds():
        with operator.days_ago(80):
            operator.do("init --renew --days 90")
        shutil.copy("cluster/shop/client.crt", "expiring.crt")
        operator.do("init --renew")
        shutil.copy("expiring.crt", "cluster/shop/client.crt")  # All other certificates are new.
        with Client(config="cluster/shop/client.yaml") as shop:
            shop.get("apple")
            [renew] = operator.advice("certificate", "the user shop expires")
            operator.do(renew)
        with Client(config="cluster/shop/client.yaml") as shop:
            shop.get("apple")
            operator.check()
            operator.do("init --rotate-key shop")
            [finish] = operator.advice("certificate", "still uses an old key")
        with Client(config="cluster/shop/client.yaml") as shop:
            operator.do(finish)
            assert shop.get("apple").value == f"default{operator.suffix}".encode()
            operator.check()


@long_search
def test_a_hot_range_is_split_and_moved(operator):
    operator.found(1)
    with operator.client(keyspace="orders") as client, repeating(lambda: (client.get("apple"), client.get("fig"))):
        [keyspace] = operator.advice("hot_range")
        operator.do(f"{keyspace} split orders c")
        operator.do(f"{keyspace} move orders '' 3")
        operator.check()


@long_search
def test_a_caller_is_found_and_gets_a_cap(operator):
    """Virtual time has no CPU time, so the finding itself is left to tests/server/monitoring/test_callers.py."""
    [node] = operator.found(1)
    operator.do("init --add-user batch --prefix apple")
    for _ in operator.rounds():
        with Client(config="cluster/batch/client.yaml") as batch:
            with patch.object(node.machine, "sync_time", 1):
                batch.put("apples", "slow")
            until(lambda: "batch" in operator.follow("top --slow", "troubleshooting"))
            operator.follow("cap user batch 10", "troubleshooting")
            assert "batch" in operator.do("cap")
            assert batch.get("apple").value == f"default{operator.suffix}".encode()
        operator.check_data()


@contextmanager
def repeating(call):
    def repeat():
        while not stopped.wait(0.01):
            call()

    stopped = threading.Event()
    thread = threading.Thread(target=repeat)
    thread.start()
    yield
    stopped.set()
    thread.join()
