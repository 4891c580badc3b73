"""A user's own engine runs in real members, in the simulator's sharded keyspaces, and under the contract tests."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from ostraka.cli.serve.command import configure
from ostraka.client import Client
from ostraka.errors import ConfigurationError
from ostraka.harness.cluster import Cluster
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


ENGINE = "sequencer:ENGINE"


@pytest.fixture(autouse=True)
def examples(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3] / "examples"))


def run(*arguments, **options):
    return subprocess.run([sys.executable, "-m", *arguments], capture_output=True, text=True, check=False, **options)


def test_members_serve_both_kinds_of_keyspace_and_survive_a_crash(tmp_path):
    with Cluster(tmp_path, 2, consensus=ENGINE) as cluster:
        cluster.start()
        created = run("ostraka", "keyspace", "create", "k", "--sharded", "--endpoints", cluster.endpoints[0])
        assert created.returncode == 0, created.stderr
        for keyspace in ("", "k"):
            with Client(cluster.endpoints[:1], keyspace=keyspace, timeout=DURING_FAULTS) as client:
                client.put("key", f"in {keyspace}")
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        for keyspace in ("", "k"):
            with Client(cluster.endpoints[1:], keyspace=keyspace, timeout=DURING_FAULTS) as client:
                assert client.get("key").value == f"in {keyspace}".encode()
    dumps = [run("ostraka", "wal", "dump", str(node.data)) for node in cluster.nodes]
    assert [each.stderr for each in dumps] == ["", ""]
    assert any("group 1" in each.stdout for each in dumps)


def test_the_sharded_workload_runs():
    done = run("ostraka", "simulate", "--engine", ENGINE, "--workload", "sharded", "--faults", "crashes", "--seed", "1")
    assert done.returncode == 0, done.stdout


def test_the_contract_names_the_features_that_the_example_lacks(tmp_path):
    contract = ("--pyargs", "ostraka.testing.engine_contract", "--ostraka-engine", ENGINE, "--ostraka-seeds", "2")
    done = run("pytest", *contract, "--tb=no", "-p", "no:cacheprovider", cwd=tmp_path)
    assert set(re.findall(r"^FAILED \S*::test_(\w+)", done.stdout, re.MULTILINE)) == {
        "each_member_soon_executes_the_decided_entries",
        "a_minority_can_neither_decide_nor_read",
        "a_request_that_was_given_up_is_not_repeated",
        "a_member_that_missed_much_catches_up_by_a_snapshot",
        "a_quorum_that_is_back_after_a_power_cut_goes_on",
    }


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("missing_module:ENGINE", "No module named"),
        ("sequencer:MISSING", "has no attribute"),
        ("sequencer:Replica", "is not an engine"),
        (":ENGINE", "can't load"),
    ],
)
def test_a_wrong_name_is_refused_with_its_cause(name, cause):
    with pytest.raises(ConfigurationError, match=f"--consensus: .*{cause}"):
        configure(["--consensus", name], {})
