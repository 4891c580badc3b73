"""With users, the token alone lets no node join: it needs a peer certificate, or root's command."""

import time

import pytest

from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.slow

ROOT = "--user=root:secret"


@pytest.mark.parametrize("is_replacement", [False, True], ids=["a new member", "a lost disk"])
def test_a_node_without_a_certificate_waits_for_root(tmp_path, is_replacement):
    with virtual_cluster(tmp_path) as cluster:
        *others, node = members = cluster.found(3, "--auto-join")
        cluster.client().put("secret", "kept")
        cluster.run("user", "add", "root:secret")
        cluster.run("user", "grant-role", "root", "root")
        cluster.run("auth", "enable")
        root = cluster.client(*others, user="root", password="secret")
        before = root.members()
        if is_replacement:
            node.lose_disk()
        else:
            node = cluster.add("--auto-join", "--initial-cluster-state=existing")
            node.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in (*members, node)))
        node.start()
        until(lambda: any("has shown no certificate" in each.output() for each in members))
        time.sleep(10)
        assert root.members() == before and not node.is_ready()
        until(lambda: "need peer certificates" in node.output())

        if is_replacement:
            [old] = [each.id for each in before if each.name == node.name]
            cluster.run("member", "remove", f"{old:x}", ROOT)
        cluster.run("member", "add", node.name, f"--peer-urls={node.peer_url}", ROOT)
        until(node.is_ready)
        assert cluster.client(node, user="root", password="secret").get("secret").value == b"kept"
