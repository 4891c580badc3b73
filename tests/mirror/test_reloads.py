"""No read of a sharded mirror shows the states that it passes while it loads a snapshot."""

from itertools import count

import pytest

from ostraka.api.services import AT_REVISION, METHODS, MIRROR_STEP
from ostraka.database import commands as c
from ostraka.database.error_messages import COMPACTED
from ostraka.database.mirror import actions as a
from ostraka.database.mirror.steps import STILL_LOADING
from ostraka.server.rpc.router import Pipeline
from tests.mirror.local_mirror import created
from tests.node.small_cluster import Cluster
from tests.server.placed import RANGE, Port

RELOAD = a.Load([created(b"x", 5)], 9), a.Loaded(9, 9)
ALL = {"key": b"a", "range_end": b"z"}
READS = [
    (RANGE, {"key": b"x"}),
    (RANGE, {"key": b"x", "serializable": True}),
    (RANGE, ALL),
    (f"{RANGE}Stream", ALL),
    ("/etcdserverpb.KV/Txn", {"success": [{"request_range": ALL}]}),
    ("/etcdserverpb.Maintenance/HashKV", {}),
    ("/etcdserverpb.Maintenance/Snapshot", {}),
]


class Mirror(Cluster):
    def __init__(self):
        super().__init__()
        self.join(4)
        self.do(c.CreateMirrorKeyspace("orders", (b"m",), 3, ((1, 2, 3),) * 2))
        self.wait(4)
        for node in self.nodes.values():
            node.server.member.start_backup = lambda *_, **__: pytest.fail("a backup has begun")
        self.numbers = count()
        self.copy(a.ClaimSharded(99, 1), a.Load([created(b"a", 2)], 0), a.Loaded(2, 0))

    def copy(self, *actions):
        for action in actions:
            assert Port(self, 1).ask(MIRROR_STEP, copier=1, number=next(self.numbers), action=c.encode(action)).phase


@pytest.mark.parametrize("node", [3, 4])
@pytest.mark.parametrize("steps", [1, 2])
def test_a_load_begins_between_the_check_of_the_phase_and_the_read(node, steps, monkeypatch):
    mirror, held = Mirror(), []
    port = Port(mirror, node)
    with monkeypatch.context() as patch:
        patch.setattr(Pipeline, "_handle", lambda *arguments: held.append(arguments))
        calls = [port.call(path, METHODS[path].request(**fields)) for path, fields in READS]
        port.until(lambda: len(held) == len(READS))
    mirror.copy(*RELOAD[:steps])
    for arguments in held:
        Pipeline._handle(*arguments)
    port.until(lambda: all(calls))
    assert [outcome.message for [outcome] in calls] == [STILL_LOADING.message] * len(READS)
    mirror.copy(*RELOAD[steps:])
    assert port.ask(RANGE, **ALL).count == 2


def test_revisions_within_a_load_are_refused_by_a_lagging_replica_and_by_backups():
    mirror = Mirror()
    mirror.copy(RELOAD[0])
    mirror.wait(1)
    node = next(each for each in (2, 3) if each != mirror.leader(3).number)
    mirror.networks[node].deaf_groups.add(3)
    mirror.copy(RELOAD[1])
    port = Port(mirror, node)
    outcomes = port.call(RANGE, METHODS[RANGE].request(key=b"x", revision=5))
    mirror.wait(0.1)
    mirror.networks[node].deaf_groups.clear()
    assert port.until(lambda: outcomes)[0].message == COMPACTED.message
    assert port.ask(READS[-1][0], {AT_REVISION: "5"}) == COMPACTED.message
