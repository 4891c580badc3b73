"""Clients enable features by the version that a server reports."""

from __future__ import annotations

import pytest

from ostraka.server.basics.version import CLUSTER_VERSION, SERVER_VERSION

OURS = tuple(map(int, SERVER_VERSION.split(".")))


@pytest.mark.parametrize(
    ("least", "who"),
    [
        ((3, 5, 13), "Kubernetes' API server, for lists from its cache"),
        ((3, 5, 24), "kubeadm, for an external etcd"),
        ((3, 6, 0), "etcd's Go client 3.7 with `RejectOldCluster`"),
        ((3, 6, 11), "etcd's instructions for an upgrade to 3.7"),
    ],
)
def test_clients_find_the_version_recent_enough(least, who):
    assert least <= OURS < (3, 7), who


def test_the_cluster_has_the_same_minor_version():
    assert f"3.{OURS[1]}.0" == CLUSTER_VERSION
