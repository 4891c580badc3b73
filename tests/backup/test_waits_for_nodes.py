"""A restore waits for data nodes and for room as long as they make progress, and no longer. In virtual time."""

import time
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from ostraka.admin.backup.data_nodes import await_data_nodes, load_with_moves
from ostraka.api import etcd
from ostraka.errors import NoSpace
from tests.virtual.system.world import World

pytestmark = pytest.mark.medium


class SlowCluster:
    """A data node joins every 50 s, until there are three. Replicas move during the first 100 s."""

    def __init__(self):
        self._began = time.monotonic()

    @property
    def age(self):
        return time.monotonic() - self._began

    def call(self, path, request):
        assert request == etcd.NodeListRequest()
        assert self.age < 300, "the restore waits without end"
        data_nodes = [SimpleNamespace(member=False, state="active")] * min(int(self.age // 50), 3)
        group = SimpleNamespace(wanted=1, joining=self.age < 100, leaving=False)
        return SimpleNamespace(nodes=[SimpleNamespace(member=True)] * 3 + data_nodes, groups=[group])


def test_a_restore_awaits_slow_data_nodes_and_does_without_one_that_never_comes():
    reporter = Mock()
    with World():
        await_data_nodes(SlowCluster(), 4, reporter)
    reporter.warn.assert_called_once_with("only 3 of 4 data nodes have joined, so the present nodes get all data")


def test_a_restore_awaits_slow_moves_and_fails_if_they_have_made_no_room():
    with World():
        cluster = SlowCluster()
        with pytest.raises(NoSpace):
            list(load_with_moves(cluster, Mock(side_effect=NoSpace("the disk is full"))))
        assert cluster.age > 120
