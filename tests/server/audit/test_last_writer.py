"""The manual's search names the last writer of each key."""

import gzip
import json
import shutil
import time
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from random import Random

import pytest

from ostraka.client import Put
from tests.seeds import with_long_searches
from tests.server.audit.recipes import by_key, by_revision, needs_jq
from tests.virtual.cluster import virtual_cluster

pytestmark = [needs_jq, pytest.mark.medium]

USERS = ("ann", "bob", "eve")
FOLDERS = ("/app/", "/шоп")  # The end of the second prefix is not UTF-8.
KEYS = [f"{folder}{number:02}{'-' * 300}" for folder in FOLDERS for number in range(12)]  # Half of them fill a line.
ROWS = 16


@dataclass
class Row:
    id: str
    city: str
    size: int


def rows_of(client):
    return client.collection("rows", Row, key="id", indexes=["city", "size"], values="exact")


def change_something(client, rng):
    keys = rng.sample(KEYS, rng.choice((2, 14)))
    match rng.randrange(8):
        case 0:
            client.put(keys[0], "")
        case 1:
            client.delete(keys[0])
        case 2:
            client.delete(prefix=rng.choice(FOLDERS))
        case 3:
            client.txn().then(*[Put(key, "") for key in keys]).commit()
        case 4 | 5:
            with client.transaction() as transaction:
                if rng.random() < 0.3:
                    transaction.delete(prefix=rng.choice(FOLDERS))
                for key in keys:
                    if rng.random() < 0.3:
                        transaction.delete(key)
                    else:
                        transaction.put(key, "")
        case 6:
            numbers = rng.sample(range(ROWS), ROWS // 2)
            rows_of(client).put_many([Row(f"{each:0200}", rng.choice("ab"), rng.randrange(3)) for each in numbers])
        case 7:
            rows_of(client).delete_many(index="city", prefix=rng.choice("ab"))


def rotate(path):
    """As logrotate does. The node must be idle."""
    path.with_suffix(".log.2.gz").write_bytes(gzip.compress(path.read_bytes()))
    path.unlink()


@pytest.mark.slow
@pytest.mark.parametrize("seed", with_long_searches(range(10), *range(2, 10)))
def test_after_random_changes_the_search_names_the_last_writer_of_every_key(tmp_path, seed):
    """A watch tells the truth. Each user calls another node, and the nodes' clocks differ."""
    rng, keyspace, logs = Random(seed), ("default", "orders")[seed % 2], tmp_path / "logs"
    with virtual_cluster(tmp_path / "cluster", seed) as cluster:
        nodes = [cluster.add("--bcrypt-cost=4") for _ in USERS]
        for node in nodes:
            (logs / node.name).mkdir(parents=True)
            node.flags.append(f"--audit-log={logs / node.name}/audit.log")
            node.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in nodes))
        cluster.start()
        for node, clock_error in zip(nodes, (0, 600, -600), strict=True):
            node.machine.clock_error = clock_error
        cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split=/app/06")
        for user in ("root", *USERS):
            cluster.run("user", "add", f"{user}:p")
            cluster.run("user", "grant-role", user, "root")
        cluster.run("auth", "enable")
        clients = {
            user: cluster.client(node, user=user, password="p", keyspace=keyspace)
            for user, node in zip(USERS, nodes, strict=True)
        }

        writers = {}  # By revision.
        first = last = clients["ann"].get_prefix("none").revision
        for step in range(60):
            user = rng.choice(USERS)
            change_something(clients[user], rng)
            before, last = last, clients[user].get_prefix("none").revision
            writers |= dict.fromkeys(range(before + 1, last + 1), user)
            if step == 45:
                time.sleep(1)
                for path in logs.glob("*/audit.log"):
                    rotate(path)

        clients["ann"].put("~end", "")
        last_changes = {}
        with clients["ann"].watch(prefix="", start_revision=first + 1) as events:
            for event in takewhile(lambda each: each.key != b"~end", events):
                last_changes[event.key.decode()] = event.revision
        for node in nodes:
            assert node.stop() == 0

    entries = {key for key in last_changes if "/@index/" in key}
    assert entries and last_changes.keys() >= set(KEYS)
    for key in sorted(last_changes.keys() - entries):
        line = by_key(logs, key, keyspace)[-1]
        assert (line["user"], line["revision"]) == (writers[last_changes[key]], last_changes[key]), key
    assert by_key(logs, min(entries), keyspace)[-1]["cut"]  # So the manual asks for the search by revision.
    for revision in sorted({last_changes[key] for key in entries}):
        assert by_revision(logs, revision, keyspace)[0]["user"] == writers[revision]


def test_the_search_reads_the_files_of_an_older_release(tmp_path):
    """Ann has put three keys. Then Bob has deleted many rows and a prefix, and has put one key."""
    shutil.copy(Path(__file__).with_name("lines_of_0.9.0.jsonl"), tmp_path / "audit-n1.log")

    def found(key):
        return [(each["user"], each.get("op"), "omitted_keys" in each) for each in by_key(tmp_path, key)]

    put, doubt = ("ann", "put", False), ("bob", None, True)
    assert found("row/99") == [put, doubt]
    assert found("/шоп/1") == [put, doubt, ("bob", "delete", False)]
    assert found("/config/mode") == [put, doubt, ("bob", "put", False)]
    assert [each["user"] for each in by_revision(tmp_path, by_key(tmp_path, "row/99")[-1]["revision"])] == ["bob"]


PUT = {"op": "put", "key": "b"}
DELETE = {"op": "delete", "key": "a", "end": "c"}


@pytest.mark.parametrize(
    ("calls", "listed"),
    [
        ([(2, {"op": "delete", "key_hex": "61ff", "end": "c"})], [0]),
        ([(2, {"op": "delete", "key_hex": "62ff", "end": "\0"})], []),
        ([(2, {"op": "delete", "key": "a", "end": "\0"})], [0]),
        ([(2, {"op": "delete", "key": "a", "end_hex": "61ff"}), (3, {"op": "put", "key_hex": "61ff"})], []),
        ([(2, PUT), (3, PUT), (2, PUT)], [0, 2, 1]),  # A request was repeated.
        ([(2, PUT), (None, PUT), (3, PUT), (None, DELETE)], [0, 1, 2, 3]),
        ([(2, PUT), (3, DELETE), (None, DELETE), (4, DELETE)], [0, 1]),
        ([(2, PUT), (None, DELETE), (4, DELETE)], [0, 1, 2]),
    ],
)
def test_the_search_selects_and_orders_the_calls(tmp_path, calls, listed):
    """A call has its revision, or None if its outcome is unknown, and its write."""
    lines = [{"time": "0", "dropped": 1}, {"time": "9", "outcome": "executed", "keyspace": "other", "keys": [PUT]}]
    for number, (revision, write) in enumerate(calls):
        outcome = {"outcome": "executed", "revision": revision} if revision else {"outcome": "unknown"}
        lines.append({"time": str(number), "keyspace": "default", "keys": [write], **outcome})
    (tmp_path / "audit.log").write_text("".join(f"{json.dumps(each)}\n" for each in lines))
    assert [int(each["time"]) for each in by_key(tmp_path, "b")] == listed
