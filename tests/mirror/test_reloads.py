"""No read of a sharded mirror shows the states that it passes while it loads a snapshot."""

from itertools import count

import pytest

from ostraka.api.services import AT_REVISION, METHODS, MIRROR_STEP
from ostraka.database import commands as c
from ostraka.database.error_messages import COMPACTED
from ostraka.database.mirror import actions as a
from ostraka.database.mirror.steps import STILL_LOADING
from ostraka.server.rpc.pipeline import Pipeline
from tests.mirror.local_mirror import created
from tests.server.placed_keyspace import RANGE
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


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


def refuse_backup(*_, **__):
    raise AssertionError("a backup has begun")


class Mirror(InspectedCluster):
    has_keyspace_ports = True

    def __init__(self):
        super().__init__()
        self.join(4)
        self.await_keyspace(self.do(c.CreateMirrorKeyspace("orders", (b"m",), 3, ((1, 2, 3),) * 2)).keyspace)
        for node in self.nodes.values():
            node.member.start_backup = refuse_backup
        self.numbers = count()
        self.copy(a.ClaimSharded(99, 1), a.Load([created(b"a", 2)], 0), a.Loaded(2, 0))

    def copy(self, *actions):
        for action in actions:
            assert Port(self, 1).ask(MIRROR_STEP, copier=1, number=next(self.numbers), action=c.encode(action)).phase


@pytest.mark.slow
@pytest.mark.parametrize("node", [3, 4])
@pytest.mark.parametrize(("steps", "may_lag"), [(1, True), (1, False), (2, False)])
def test_a_load_begins_between_the_check_of_the_phase_and_the_read(node, steps, may_lag, monkeypatch):
    mirror, held = Mirror(), []
    port = Port(mirror, node)
    with monkeypatch.context() as patch:
        patch.setattr(Pipeline, "_handle", lambda *arguments: held.append(arguments))
        calls = [port.call(path, METHODS[path].request(**fields)) for path, fields in READS]
        port.until(lambda: len(held) == len(READS))
    mirror.copy(*RELOAD[:steps])
    if not may_lag:
        mirror.wait(0.05)  # The followers apply it.
    for arguments in held:
        Pipeline._handle(*arguments)
    port.until(lambda: all(calls))
    for (path, fields), [outcome] in zip(READS, calls, strict=True):
        if may_lag and fields.get("serializable") and not outcome.message:
            reply = METHODS[path].response.FromString(outcome.body)
            assert reply.header.revision == 2 and not reply.kvs, "a lagging replica has the state before the load"
        else:
            assert outcome.message == STILL_LOADING.message, (path, fields)
    mirror.copy(*RELOAD[steps:])
    assert port.ask(RANGE, **ALL).count == 2


def test_revisions_within_a_load_are_refused_by_a_lagging_replica_and_by_backups():
    mirror = Mirror()
    mirror.copy(RELOAD[0])
    mirror.wait(1)
    node = next(each for each in (2, 3) if each != mirror.leader(3).number)
    mirror.nodes[node].deaf_groups.add(3)
    mirror.copy(RELOAD[1])
    port = Port(mirror, node)
    outcomes = port.call(RANGE, METHODS[RANGE].request(key=b"x", revision=5))
    port.wait(0.1)
    assert not outcomes, "the replica lags"
    mirror.nodes[node].deaf_groups.clear()
    assert port.until(lambda: outcomes)[0].message == COMPACTED.message
    assert port.ask(READS[-1][0], {AT_REVISION: "5"}) == COMPACTED.message
