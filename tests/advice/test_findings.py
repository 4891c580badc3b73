"""A finding appears, its commands run as it prints them, it ends, and the data is still there."""

import os
import threading
import time
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import OstrakaError
from tests.advice.data import check_data
from tests.seeds import long_search
from tests.stores import files_with_rows
from tests.virtual.cluster import until

pytestmark = pytest.mark.slow


def test_a_full_quota_is_freed(operator):
    operator.found(1, f"--quota-backend-bytes={2 << 20}")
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
    with operator.client() as client:
        for _ in range(10):
            client.put("logs/last", os.urandom(200_000))
    operator.do("defrag")
    node.machine.free_bytes = 1 << 30
    commands = operator.advice("space", "disk is nearly full")
    assert table_bytes(node) > 2_000_000
    operator.do("del logs/ --prefix")
    for command in commands:
        operator.do(command)
    assert table_bytes(node) < 500_000
    check_data(operator.do)


def table_bytes(node):
    return sum(path.stat().st_size for path in files_with_rows(node.data / "table"))


@long_search
def test_a_corrupt_member_is_removed_and_added_again(operator):
    *_, wrong = operator.found()
    with operator.client() as client:
        [member] = [each.id for each in client.members() if each.name == "n3"]
        alarm = etcd.AlarmRequest(action="ACTIVATE", memberID=member, alarm="CORRUPT")
        client.call("/etcdserverpb.Maintenance/Alarm", alarm)
    status, disarm = operator.advice("alarm")
    assert "is no mirror" in operator.do(status, code=None)
    operator.do("member remove n3")
    operator.do(disarm)
    wrong.lose_disk()
    operator.add_member("db3.example.com")
    operator.check()


@long_search
def test_backups_are_saved_by_hand_while_the_scheduled_ones_fail(operator):
    [node] = operator.found(1, "--backup-interval=5s")
    Path("backups").rename("unmounted")
    Path("backups").touch()
    save, snapshot = operator.advice("backup_failed")
    events, same = operator.advice("backup_overdue")
    assert "backup" in operator.do(events) and same == save
    operator.do(f"{save} by-hand")
    operator.do(f"{snapshot} by-hand.db")
    node.lose_disk()
    node.start()
    operator.do("backup restore by-hand")
    check_data(operator.do)
    node.lose_disk()
    operator.do("snapshot restore by-hand.db --config-file cluster/n1/ostraka.yaml")
    operator.start("n1")
    assert operator.do("get apple") == "apple\ndefault\n"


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
    node.stop()
    operator.start("n3", "--listen-peer-urls=https://0.0.0.0:2390")
    [update] = operator.advice("endpoint", "nothing listens at its peer URL")
    operator.do(f"{update} n3 --peer-urls https://db3.example.com:2390")
    operator.check()


@long_search
def test_an_application_gets_a_renewed_certificate_and_a_new_key(operator):
    operator.found(1)
    with operator.days_ago(80):
        operator.do("init --add-user shop --prefix apple --days 90")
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
        assert shop.get("apple").value == b"default"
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
    with Client(config="cluster/batch/client.yaml") as batch:
        with patch.object(node.machine, "sync_time", 1):
            batch.put("apples", "slow")
        until(lambda: "batch" in operator.follow("top --slow", "troubleshooting"))
        operator.follow("cap user batch 10", "troubleshooting")
        assert "batch" in operator.do("cap")
        assert batch.get("apple").value == b"default"
    check_data(operator.do)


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
