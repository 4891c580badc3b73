"""Backups of buckets: scheduled ones, during a partition, after the loss of a disk, and by recovery."""

from __future__ import annotations

import shutil
from itertools import product
from pathlib import Path
from types import SimpleNamespace

import pytest

from ostraka.admin.backup.buckets import hint_warning
from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.buckets import plain
from ostraka.harness.cluster import MemberProcess
from ostraka.harness.proxies import Proxied
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from tests.conftest import CONSENSUS
from tests.process.conftest import FAST
from tests.process.recorder import until
from tests.timeouts import FOR_BULK_WORK

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no buckets")]


class Saving(Proxied):
    """A cluster whose first member saves scheduled backups to the directory `saved`."""

    def node_flags(self, node: MemberProcess) -> list[str]:
        saves = ["--backup-dir", str(self.directory / "saved"), "--backup-interval", "2s", "--backup-keep", "2"]
        return super().node_flags(node) + saves * (node is self.nodes[0])


def id_of(node: MemberProcess) -> str:
    identity = read_identity(DirectoryFiles(node.data))
    assert identity is not None
    return f"{identity.member:x}"


def values_in(path: Path) -> dict[bytes, object]:
    return {pair.key: plain(pair.value) for pair in bucket_file.read(path)[1]}


def test_backups_have_every_acknowledged_write(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """R = W = durable W = 1, so a single owner may be the only one that has a write."""
    saved, recovered = tmp_path / "saved", tmp_path / "recovered"
    with Saving(tmp_path, 3, CONSENSUS, FAST) as cluster:
        cluster.start()
        first, second, third = cluster.nodes

        def run(words: str) -> int:
            return main(["bucket", *words.split(), "--endpoints", first.endpoint])

        def backups() -> list[Path]:
            return sorted(saved.glob("n1@hits-*.jsonl"))

        assert run("create safe --type counter") == run("add safe key 5") == 0
        assert run("create hits --type counter --replicas 3 --read 1 --write 1 --durable-write 1") == 0
        expected: dict[bytes, object] = {b"key%d" % number: 2 for number in range(8)}
        cluster.cut([*product([first], [second, third]), *product([second, third], [first])])
        for node in (first, second):
            with Client([node.endpoint]) as client:
                for key in expected:
                    client.bucket("hits").counter(key).add()
        until(lambda: "can't reach a majority" in first.output(), "the backup is refused", cluster)

        def names_the_others() -> bool:
            """False if the first member has stalled, and does not know yet which others it can't reach."""
            assert run(f"save hits {tmp_path}/none") == 1 and not (tmp_path / "none").exists()
            refusal = capsys.readouterr().err
            assert "acknowledged writes could be missing" in refusal and "ring --drop" in refusal
            return [node.name for node in cluster.nodes if id_of(node) in refusal] == ["n2", "n3"]

        until(names_the_others, "the refusal names the members that can't be reached", cluster)
        before = backups()
        cluster.mend()
        until(lambda: backups()[-1:] != before[-1:], "the backup is saved", cluster)
        assert values_in(backups()[-1]) == expected

        def converged() -> bool:
            with Client([second.endpoint]) as client:
                return dict(client.bucket("hits").scan()) == expected

        until(converged, "the second member has all writes", cluster)
        lost_id, seen = id_of(third), len(first.output())
        third.kill()
        shutil.rmtree(third.data)
        until(lambda: "bucket hits failed" in first.output()[seen:], "the bucket's backup is refused", cluster)
        assert run(f"save safe {tmp_path}/safe") == 0, "durable W is 2, so two of the three owners are enough"
        assert values_in(tmp_path / "safe") == {b"key": 5}
        assert run(f"ring --drop {lost_id} --yes") == 0
        until(lambda: run(f"save hits {tmp_path}/file") == 0, "two members are enough after the loss", cluster)
        assert values_in(tmp_path / "file") == expected
        assert run(f"restore copy {tmp_path}/file") == 1
        assert "its ring has 2 members: use at most 2 replicas" in capsys.readouterr().err
        assert run("create copy --type counter --replicas 2") == run(f"restore copy {tmp_path}/file") == 0
        for node in (first, second):
            node.kill()
        assert main(["recover", str(first.data), str(second.data), "--save-keyspaces", str(recovered)]) == 0
        assert "MISSING" not in capsys.readouterr().out.partition("hits.jsonl")[2]
        assert values_in(recovered / "hits.jsonl") == values_in(recovered / "copy.jsonl") == expected
        assert main(["recover", str(first.data), "--save-keyspaces", str(recovered / "one")]) == 0
        assert "the data of 1 members is missing" in capsys.readouterr().out


def test_values_that_no_request_can_hold_are_restored(tmp_path: Path) -> None:
    """The second backup has values that only merges of concurrent changes can make."""
    with Proxied(tmp_path, 1, CONSENSUS, FAST) as cluster:
        cluster.start()
        endpoint = cluster.nodes[0].endpoint

        def run(words: str) -> int:
            return main(["bucket", *words.split(), "--endpoints", endpoint])

        assert run("create large --type map") == 0
        with Client([endpoint], timeout=FOR_BULK_WORK) as client:
            large = client.bucket("large").map("key")
            for number in range(5):
                large.map("inner").set("set").insert(*(b"%d" % number + bytes([each]) * 10_000 for each in range(100)))
            large.map("inner").set("set").discard(b"0" + bytes(10_000))
            large.register("register").assign(bytes(1_500_000))
            assert len(large.map("inner").set("set").value()) == 499
        assert run(f"save large {tmp_path}/large") == 0

        fields = {
            "set": {"elements": [b"%d" % each for each in range(15_000)]},
            "register": {"siblings": [b"%03d" % each for each in range(110)]},
            "counter": {"counter": 3 << 53},
        }
        parts = [{"name": b"field", "value": {"type": kind, **value}} for kind, value in fields.items()]
        pair = etcd.BucketPair(key=b"key", value={"type": "map", "fields": parts})
        (tmp_path / "merged").write_bytes(b"".join(bucket_file.lines(etcd.Bucket(type="map"), [pair])))
        for name in ("large", "merged"):
            assert run(f"restore {name}2 {tmp_path}/{name}") == run(f"save {name}2 {tmp_path}/again") == 0
            is_equal = values_in(tmp_path / "again") == values_in(tmp_path / name)
            assert is_equal, f"{name} has changed"


@pytest.mark.parametrize(("state", "warns"), [({}, False), ({"hints": 1}, True), ({"unreachable": [2]}, True)])
def test_a_backup_warns_of_writes_that_may_be_only_in_hints(state, warns):
    client = SimpleNamespace(call=lambda *_: etcd.BucketListResponse(replica=state))
    assert bool(hint_warning(client, etcd.Bucket(available=True))) == warns
    assert not hint_warning(client, etcd.Bucket())
