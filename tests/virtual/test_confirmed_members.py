"""`ostraka members --cluster-keys` succeeds only if f + 1 members confirm the list."""

import pytest

from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


def test_an_unconfirmed_list_ends_with_exit_code_1_and_the_reason(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        keys = f"--cluster-keys={tmp_path}/keys/cluster.pub"
        members = [cluster.add("--consensus=pbft", keys) for _ in range(4)]
        for folder in ("keys", "foreign"):
            cluster.run("keys", "init", tmp_path / folder, *members)
        for member in members:
            member.flags.append(f"--node-key={tmp_path}/keys/{member}.key")
            member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
        cluster.start()
        assert "f + 1 members confirm" in cluster.run("members", keys)
        shown = cluster.run("members", f"--cluster-keys={tmp_path}/foreign/cluster.pub", code=1)
        assert (
            "the claim of one member" in shown
            and "no valid signature" in shown
            and "f + 1 members confirm" not in shown
        )
