"""Buckets on real processes: the command line, both clients, JSON, and a partition in which both sides write."""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from random import randbytes
from urllib.request import Request, urlopen

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, BucketSession, Client
from ostraka.errors import NoSpace, Refused
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.harness.proxies import Proxied
from ostraka.model.buckets import ValueType
from tests.conftest import CONSENSUS
from tests.process.conftest import STEADY
from tests.process.recorder import until

pytestmark = [pytest.mark.medium, pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no buckets")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("three"), 3, consensus=CONSENSUS, command=SERVE, flags=STEADY) as cluster:
        cluster.start()
        yield cluster


def run(cluster: Cluster, words: str) -> int:
    return main(["bucket", *words.split(), "--endpoints", ",".join(cluster.endpoints)])


def test_the_command_line_reads_and_changes_all_types(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    kinds = [str(each) for each in ValueType]
    for kind in kinds:
        assert run(cluster, f"create {kind}s --type {kind} --replicas 3 --read 2 --write 2 --durable-write 1") == 0
    capsys.readouterr()
    for words, output in (
        *[(f"add {kind}s alice apple pear", "apple\npear\n") for kind in kinds if kind.endswith("set")],
        *[(f"remove {kind}s alice pear", "apple\n") for kind in kinds if kind.endswith("set")],
        *[(f"add {kind}s home 3 -1", "2\n") for kind in kinds if kind.endswith("counter")],
        ("add bounded-counters home -2", "0\n"),
        *[(f"{verb} {kind}s beta", "") for kind in kinds if kind.endswith("flag") for verb in ("disable", "enable")],
        *[(f"get {kind}s beta", "enabled\n") for kind in kinds if kind.endswith("flag")],
        *[(f"assign {kind}s title Ostraka", "Ostraka\n") for kind in kinds if kind.endswith("register")],
        ("get registers title --read 3", "Ostraka\n"),
        ("scan sets", "alice apple\n"),
        ("del sets alice", ""),
        ("get sets alice", ""),
        ("get counters home -o json", "2\n"),
        ("add maps ann 2 --field visits:counter", "2\n"),
        ("add maps ann 1 --field visits", "3\n"),
        ("add maps ann new --field tags:remove-wins-set", "new\n"),
        ("remove maps ann old --field tags", "new\n"),
        ("assign maps ann Athens --field address --field city", "Athens\n"),
        ("enable maps ann --field a:b", ""),
        ("get maps ann --field address --field city", "Athens\n"),
        ("get maps ann", "a:b: enabled\naddress: city: Athens\ntags: new\nvisits: 3\n"),
        ("del maps ann --field address", ""),
        ("get maps ann -o json", '{"a:b": true, "tags": ["new"], "visits": 3}\n'),
    ):
        assert run(cluster, words) == 0, words
        assert capsys.readouterr().out == output, words
    assert run(cluster, "delete flags --yes") == 0
    capsys.readouterr()
    assert run(cluster, "list") == 0
    listed = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["counters", "counter", "3", "2", "2", "1"] in listed and "flags" not in [line[0] for line in listed]


def test_bad_input_is_refused_with_the_cause_and_the_next_step(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(cluster, "create hits --type counter") == run(cluster, "create people --type map") == 0
    for words, reason in (
        ("get none key", "there is no bucket 'none': create it with `ostraka bucket create`"),
        ("create wide --replicas 3 --read 4", "the read quorum is 4, and the bucket has 3 replicas: give 1 to 3"),
        ("create many --replicas 4", "4 replicas, and its ring has 3 members: use at most 3 replicas"),
        ("create hits", "the bucket 'hits' exists already: choose another name"),
        ("get hits home --read 4", "the read quorum is 4, and the bucket 'hits' has 3 replicas"),
        ("add hits home 1 --write 1 --durable-write 2", "the durable write quorum is 2, and the write quorum is 1"),
        ("assign hits home x", "The bucket has the type counter"),
        ("add hits home one", "this value is a counter, so give an integer"),
        ("add hits home 1 --field visits", "a value of the type counter has no fields: omit --field visits"),
        ("add people ann 1 --field visits", "to create it, give its type, as in visits:set"),
        ("remove people ann 1 --field visits:counter", "The field b'visits' has the type counter"),
        ("ring --leave nobody", "there is no node 'nobody'; the nodes are "),
        ("ring --join nobody", "there is no node 'nobody'; the nodes are "),
        ("ring --drop 1", "1 is no member of the ring: see `ostraka bucket ring`"),
    ):
        assert run(cluster, words) == 1, words
        assert reason in capsys.readouterr().err, words


def test_the_typed_client_shows_siblings_and_merges_maps(cluster: Cluster) -> None:
    assert run(cluster, "create titles --type register") == run(cluster, "create users --type map") == 0
    with Client(cluster.endpoints) as client:
        titles = client.bucket("titles")
        ours, theirs = titles.register("book"), titles.register("book")
        assert ours.value() == theirs.value() is None
        ours.assign("Iliad")
        theirs.assign("Odyssey")  # It has not seen the other value.
        assert ours.siblings() == (b"Iliad", b"Odyssey")
        with pytest.raises(Refused, match="has 2 siblings, since it was written concurrently"):
            ours.value()
        assert ours.assign("Iliad, Odyssey") == (b"Iliad, Odyssey",) == titles.register("book").siblings()
        with pytest.raises(Refused, match="has the type register, and this object is for counter"):
            titles.counter("book").value()

        alice = client.bucket("users").map("alice")
        alice.counter("visits").add(2)
        alice.set("tags").add("new")
        alice.map("address").register("city").assign("Athens")
        alice.set("tags").delete()
        assert alice.value() == {b"address": {b"city": b"Athens"}, b"visits": 2}
        assert dict(client.bucket("users").scan()) == {b"alice": alice.value()}


def test_a_saved_bucket_is_restored(cluster: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(cluster, "create staff --type map --read 1") == 0
    with Client(cluster.endpoints) as client:
        for number in range(5):
            person = client.bucket("staff").map(f"p{number}")
            person.counter("visits").add(number - 2)
            person.flag("active").enable()
            person.set("tags").add("a", b"\xff")
            person.map("address").register("city").assign("Athens")
        field = etcd.BucketFieldName(name=b"name", type="register")
        for name in (b"Ann", b"Anna"):  # Without a context, they become siblings.
            update = etcd.BucketFieldChange(field=field, operation=etcd.BucketOperation(assign=name))
            change = etcd.BucketMapChange(update=[update])
            client.bucket("staff").change(b"p0", etcd.BucketOperation(change_map=change), b"")
        file = tmp_path / "staff.jsonl"
        assert run(cluster, f"save staff {file}") == run(cluster, f"restore copies {file}") == 0
        # A write has reached two of three replicas. With the buckets' own read quorum, a scan may ask only the third.
        saved = dict(client.bucket("staff", read=2).scan())
        assert dict(client.bucket("copies", read=2).scan()) == saved
        assert isinstance(saved[b"p0"], dict) and saved[b"p0"][b"name"] == (b"Ann", b"Anna")
        client.bucket("copies").change(b"later", etcd.BucketOperation(change_map=change), b"")
    assert run(cluster, f"restore copies {file}") == 1
    assert "the bucket copies has keys already: create a new one" in capsys.readouterr().err
    file.write_text("".join(file.read_text().splitlines(keepends=True)[:-1]))
    assert run(cluster, f"restore copies {file}") == 1
    assert "is no complete backup of a bucket" in capsys.readouterr().err


def test_a_session_reads_its_own_writes_on_every_member(cluster: Cluster) -> None:
    assert run(cluster, "create counts --type counter --read 1 --write 1 --durable-write 1") == 0

    async def count() -> list[int]:
        session, seen = BucketSession(), []
        for number in range(12):
            if number % 4 == 0:
                session = BucketSession(session.token)  # As in another process.
            async with AsyncClient([cluster.endpoints[number % 3]]) as client:
                counter = client.bucket("counts", session=session).counter("home")
                seen.append(await (counter.add() if number % 2 else counter.value()))
        return seen

    assert asyncio.run(count()) == [0, 1, 1, 2, 2, 3, 3, 4, 4, 5, 5, 6]


def test_buckets_have_metrics(cluster: Cluster) -> None:
    assert run(cluster, "create notes --type register") == 0
    with Client([cluster.endpoints[0]]) as client:
        for number in range(3):  # Each object has read nothing, so it adds a sibling.
            client.bucket("notes").change(b"key", etcd.BucketOperation(assign=b"%d" % number), b"")
        client.bucket("notes").register("key").siblings()
    page = "".join(node.fetch("/metrics")[1] for node in cluster.nodes)
    assert "\nostraka_bucket_tombstones " in page and "\nostraka_bucket_siblings 3" in page


def test_json_and_a_token_of_another_cluster(cluster: Cluster) -> None:
    assert run(cluster, "create carts --type set") == 0

    def post(method: str, **document: object) -> dict[str, object]:
        url = f"http://{cluster.endpoints[0]}/v3/buckets/{method}?utf8=1"
        with urlopen(Request(url, json.dumps(document).encode())) as reply:
            found: dict[str, object] = json.loads(reply.read())
            return found

    changed = post("change", bucket="carts", key="bob", operation={"change_set": {"add": ["fig"]}})
    assert changed["value"] == {"type": "set", "elements": ["fig"]}
    assert post("get", bucket="carts", key="bob")["value"] == changed["value"]
    found = post("get", bucket="carts", key="bob", min_owners=3, begin_session=True)
    tokens = {name: str(found[name]) for name in ("context", "session")}
    assert found["owners"] == 3 and all(map(str.isascii, tokens.values())), "jq destroys lone surrogates"
    post("change", bucket="carts", key="bob", operation={"delete": True}, request="0123456789abcdef", **tokens)
    assert "value" not in post("get", bucket="carts", key="bob")
    with Client(cluster.endpoints) as client, pytest.raises(Refused, match="belongs to cluster 1, and this is cluster"):
        client.bucket("carts", session=BucketSession(b"\x94\x01\x01\x00\x91\x90")).set("bob").value()


def test_an_update_makes_the_copies_whose_lack_a_drop_warns_of(cluster: Cluster, capsys) -> None:
    assert run(cluster, "create single --type counter --replicas 1") == 0
    with Client(cluster.endpoints) as client:

        def listed():
            return client.call("/ostraka.v1.Buckets/List", etcd.BucketListRequest())

        client.bucket("single").counter("key").add(1)
        assert run(cluster, f"ring --drop {listed().members[0].id:x}") == 1
        assert "add --yes" in capsys.readouterr().err and not listed().handing_over
        named = client.members()[1]
        assert run(cluster, f"ring --drop {named.name}") == 1
        assert f"member {named.id:x} has the last copy" in capsys.readouterr().err
        assert run(cluster, f"ring --drop {listed().members[0].id:x}") == 1
        assert "has the last copy of keys in these buckets: single" in capsys.readouterr().err
        assert run(cluster, "update single --ttl 5s") == 1 and "will expire in 5 seconds" in capsys.readouterr().err
        assert run(cluster, "update single --ttl 99999999999999d --yes") == 1 and "73 years" in capsys.readouterr().err
        assert run(cluster, "update single --replicas 3 --available --ttl 1d --yes") == 0
        assert run(cluster, "update single --ttl 1d1h") == 0
        assert run(cluster, "update single --ttl 5s") == 1 and "will expire at once" in capsys.readouterr().err
        until(lambda: not any(each.last_copies for each in listed().members), "the copies are made", cluster)
        assert run(cluster, f"ring --drop {listed().members[0].id:x}") == 1
        assert "may have the last copy of recent writes" in capsys.readouterr().err
        [bucket] = [each for each in listed().buckets if each.name == "single"]
        assert (bucket.replicas, bucket.write, bucket.available, bucket.ttl_ms) == (3, 2, True, 25 * 3_600_000)
        assert run(cluster, "delete single") == 1 and "add --yes" in capsys.readouterr().err
        assert client.bucket("single").counter("key").value() == 1
    assert run(cluster, "delete single --yes") == 0


@pytest.mark.slow
def test_both_sides_of_a_partition_write_and_converge(tmp_path: Path) -> None:
    """R = W = durable W = 1, and all five members own all keys. So each side serves all keys.

    Then the members that have answered the writes are killed with `kill -9`, and restart.
    """
    with Proxied(tmp_path, 5, CONSENSUS, STEADY) as cluster:
        cluster.start()
        assert run(cluster, "create cart --type set --replicas 5 --read 1 --write 1 --durable-write 1") == 0
        assert run(cluster, "create hits --type counter --replicas 5 --read 1 --write 1 --durable-write 1") == 0
        keys = [f"user-{number}" for number in range(6)]
        with Client(cluster.endpoints) as client:
            for key in keys:
                client.bucket("cart").set(key).add("before")
        few, many = cluster.nodes[:2], cluster.nodes[2:]
        with Client([few[0].endpoint]) as left, Client([many[0].endpoint]) as right:
            for client in (left, right):  # After the cut, a member may have no leader to ask for the new bucket.
                assert client.bucket("hits").counter(keys[0]).value() == 0
            cluster.cut([*product(few, many), *product(many, few)])
            until(lambda: not few[0].healthy(), "the smaller side has no leader", cluster)
            for client, name in ((left, "left"), (right, "right")):
                for key in keys:
                    client.bucket("cart").set(key).add(name)
                    client.bucket("hits").counter(key).add(1)
                client.bucket("cart").set(keys[0]).remove("before")
            assert left.bucket("hits").counter(keys[0]).value() == 1
            for node in (few[0], many[0]):
                node.kill()
                cluster.launch(node)
            cluster.mend()
            cluster.await_ready()
            expected = {key.encode(): {b"before", b"left", b"right"} for key in keys}
            expected[keys[0].encode()].discard(b"before")
            deadline = time.monotonic() + 30
            for node in cluster.nodes:
                with Client([node.endpoint]) as client:
                    while dict(client.bucket("cart").scan()) != expected:
                        assert time.monotonic() < deadline, f"{node.name} has not converged"
                        time.sleep(0.1)
                    while {client.bucket("hits").counter(key).value() for key in keys} != {2}:
                        assert time.monotonic() < deadline, f"{node.name} has not converged"
                        time.sleep(0.1)


@pytest.mark.slow
def test_the_examples_of_the_manual_run(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    page = (Path(__file__).parents[3] / "docs/use/buckets.md").read_text()
    for name, kind in (("hits2", "counter"), ("titles2", "register"), ("users2", "map")):
        assert run(cluster, f"create {name} --type {kind}") == 0
    [creation, example, session] = re.findall(r"```python\n(.+?)```", page, re.DOTALL)
    for name in ("hits", "titles", "users"):
        example = example.replace(f'"{name}"', f'"{name}2"')
    capsys.readouterr()
    with Client(cluster.endpoints) as client:
        names = {"client": client, "BucketSession": BucketSession}
        exec(creation, names)
        exec(example.replace("127.0.0.1:2379", cluster.endpoints[0]), names)
        assert capsys.readouterr().out == "{b'tags': frozenset({b'new'}), b'visits': 1}\n"
        exec(session, {**names, "client": client})
    commands = re.findall(r"^    ostraka bucket (\w+ (?:cart|users) .*)$", page, re.MULTILINE)
    assert len(commands) >= 5
    assert run(cluster, "delete cart --yes") == 0
    for words in sorted(commands, key=lambda words: not words.startswith("create")):
        if not words.startswith("create cart --type set --replicas 5"):
            answer = " --yes" if words.startswith("update") else ""
            assert run(cluster, words.replace(" users ", " users2 ") + answer) == 0, words


@pytest.mark.slow
def test_a_full_quota_refuses_writes_until_values_are_deleted(tmp_path: Path) -> None:
    flags = (*STEADY, "--quota-backend-bytes", "3000000")
    with Cluster(tmp_path, 1, consensus=CONSENSUS, command=SERVE, flags=flags) as cluster:
        cluster.start()
        assert run(cluster, "create files --type register") == 0
        with Client(cluster.endpoints) as client:
            files, number = client.bucket("files"), 0

            def is_refused() -> bool:
                nonlocal number
                number += 1
                try:
                    files.register(f"{number}").assign(randbytes(400_000))
                except NoSpace as error:
                    assert "delete values or buckets" in str(error)
                    return True
                return False

            until(is_refused, "the quota is full", cluster)
            for each in range(1, number):
                files.register(f"{each}").delete()

            def is_accepted() -> bool:
                client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest(), timeout=30)
                return not is_refused()

            until(is_accepted, "there is space again", cluster)
