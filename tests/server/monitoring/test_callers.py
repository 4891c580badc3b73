"""The operator's view of callers: their use, slow requests, findings and caps."""

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.api.monitoring import CALLERS, CAP, Callers, Usage
from ostraka.cli.serve.command import configure
from ostraka.database.cluster import catalog
from ostraka.database.commands import ClusterVersion, InitialMembers, ReadStatus
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.server.basics.records import MAX_CALLERS, SAMPLE_SECONDS, Records, Report
from ostraka.server.monitoring.callers import FINDING_TIME
from ostraka.server.monitoring.changes import Changes
from ostraka.server.monitoring.status import node_statuses
from tests.server.ports import PUT, RANGE
from tests.server.scripted import World
from tests.server.users import enable, log_in


@pytest.fixture
def world():
    world = World()
    world.root = enable(world)
    world.execute(ClusterVersion(15), InitialMembers(((world.member.id, ("http://n1:1",)),)))
    world.ann = log_in(world, "ann")
    return world


def view(world):
    """The view after the next sample."""
    for _ in range(SAMPLE_SECONDS):
        world.clock.time += SECOND
        world.node.monitor._tick()
    return msgspec.json.decode(world.decided(CALLERS, etcd.MonitoringRequest(), token=world.root).json, type=Callers)


def findings(world, for_root=True):
    return [it.what for node in node_statuses(world.member, for_root) for it in node.findings if it.kind == "caller"]


def call_slowly(world, path, request, took=SECOND):
    world.now = world.clock.time
    world.call(path, request, token=world.ann)
    world.clock.time += took
    world.settle()


@pytest.mark.medium
def test_over_a_thousand_programs_log_in_as_one_user(world):
    for _ in range(1200):
        log_in(world, "ann")
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=world.ann)


def test_only_root_sees_callers_and_sets_caps(world):
    for path, ask in ((CALLERS, etcd.MonitoringRequest()), (CAP, etcd.CapRequest(kind="user", name="ann"))):
        assert "permission denied" in world.refused(path, ask, token=world.ann)[1]


def test_calls_count_for_their_user(world):
    view(world)
    for _ in range(10):
        world.decided(PUT, etcd.PutRequest(key=b"a", value=bytes(1000)), token=world.ann)
    [ann] = [each for each in view(world).callers if each.name == "ann"]
    assert ann.calls == 2 and 2000 < ann.received < 2100
    assert "ann" not in [each.name for each in view(world).callers]


def test_the_list_is_bounded_and_keeps_an_address_that_only_leaks(world):
    for number in range(500):
        world.host.accounts.of("user", f"{number}\n" + "x" * 30_000).time += SECOND + number
    world.platform.process_stats.connections = lambda: {("address", "10.0.0.9"): 90}
    world.platform.process_stats.max_connections = 100
    names = [each.name for each in view(world).callers]
    assert len(names) == MAX_CALLERS and names[0].startswith("499\\nx") and "10.0.0.9" in names
    assert findings(world) == ["its 100 connections are nearly used up, and the address 10.0.0.9 has the most"]


def test_a_caller_on_several_nodes_is_one():
    known = Records(str)
    for node in (1, 2):
        known.of[node].add(Report(callers=[Usage("user", "ann", "", node / 10, *[node] * 7)]))
    assert known.callers() == [Usage("user", "ann", "", 0.2, *[3] * 7, "2")]


def test_a_heavy_caller_is_named_to_root_while_its_calls_fail(world):
    account = world.host.accounts.of("user", "ann")
    for failed in (0, 96):
        account.time += 4 * SECOND
        account.calls += 100
        account.abandoned += failed
        view(world)
        assert ("the user ann" in str(findings(world))) == bool(failed)
    assert findings(world, for_root=False) == ["one caller takes too much of a node"]
    world.clock.time += FINDING_TIME
    view(world)
    assert not findings(world)


SECRET = {"key": b"a", "value": b"secret"}
LIST = {"key": b"a", "range_end": b"b"}


@pytest.mark.parametrize(
    ("path", "ask", "keys"),
    [
        (PUT, etcd.PutRequest(**SECRET), "'a'"),
        (PUT, etcd.PutRequest(key=b"a\n\x1b\xff"), r"'a\n\x1b\xff'"),
        (PUT, etcd.PutRequest(key=b"a" * 9000), "'" + "a" * 79 + "..."),
        (RANGE, etcd.RangeRequest(key=b"a"), "'a'"),
        (RANGE, etcd.RangeRequest(**LIST), "['a', 'b')"),
        ("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(**LIST), "['a', 'b')"),
        (
            "/etcdserverpb.KV/Txn",
            etcd.TxnRequest(
                compare=[{**SECRET, "target": 3}], success=[{"request_put": SECRET}, {"request_range": LIST}]
            ),
            "['a', 'b') 'a'",
        ),
        ("/ostraka.v1.Transactions/Commit", etcd.CommitRequest(request=bytes(16), writes=[SECRET]), "'a'"),
    ],
)
def test_a_slow_request_is_logged_with_its_keys_and_no_value(world, caplog, path, ask, keys):
    world.member.slow_call_time = 0  # The commit lacks a session, and is refused at once.
    call_slowly(world, path, ask)
    assert [(each.user, each.keys) for each in view(world).slow] == [("ann", keys)]
    assert "the user 'ann'" in caplog.text and keys in caplog.text and "secret" not in caplog.text


def test_a_flood_of_slow_requests_is_counted(world, caplog):
    for took in (SECOND // 4, SECOND // 3) * 10:
        call_slowly(world, PUT, etcd.PutRequest(key=b"a"), took)
    assert len(view(world).slow) == caplog.text.count("slow request:") == 2 and "not logged: 8" in caplog.text


@pytest.mark.parametrize("flag", ["--warning-unary-request-duration", "--experimental-warning-unary-request-duration"])
def test_the_flag_sets_the_threshold(flag):
    config, warnings = configure([flag, "2s"], {})
    assert World(slow_call_time=config.slow_call_time).member.slow_call_time == 2 * SECOND and not warnings
    assert configure([flag, "0"], {})[0].slow_call_time == configure([], {})[0].slow_call_time
    with pytest.raises(ConfigurationError, match=flag):
        configure([flag, "300"], {})


def set_cap(world, kind, name, percent):
    outcomes = world.call(CAP, etcd.CapRequest(kind=kind, name=name, percent=percent), token=world.root)
    world.settle()
    return outcomes[0].message


def test_caps_reach_the_accounts_and_the_data_nodes(world):
    for percent in (10, 0):
        assert not set_cap(world, "user", "ann", percent)
        assert len(view(world).caps) == bool(percent)
        assert world.host.accounts.of("user", "ann").cap == percent / 100
        assert (b"ann" in catalog.rows(world.group.table)[b"uc"]) == bool(percent)


def test_a_capped_caller_is_refused_and_logged_but_can_lift_its_cap(world):
    assert not set_cap(world, "user", "root", 1)
    view(world)
    world.host.accounts.of("user", "root").charge(10 * SECOND, world.clock.time)
    world.now = world.clock.time
    outcomes, ask = [], etcd.RangeRequest(**LIST).SerializeToString()
    world.client.unary(RANGE, ask, outcomes.append, world.now, world.now + SECOND // 2, [("token", world.root)])
    world.deliver()
    for _ in range(100):
        world.clock.pass_time(SECOND // 10)
        world.settle()
    assert outcomes[0].status and [each.keys for each in view(world).slow] == ["['a', 'b')"]
    assert not set_cap(world, "user", "root", 0)
    view(world)
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=world.root)


def test_the_cap_of_an_address_binds_its_users(world):
    assert not set_cap(world, "address", "::FFFF:10.0.0.9", 10)
    view(world)
    world.server.client_address = "::ffff:10.0.0.9"
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=world.ann)
    assert world.host.accounts.of("address", "10.0.0.9").calls == 1


@pytest.mark.parametrize("cap", [("user", "anne", 1), ("user", "ann", 101), ("role", "ab", 1), ("address", "a:80", 1)])
def test_a_cap_that_could_not_work_is_refused(world, cap):
    assert "nothing was done" in set_cap(world, *cap) and not view(world).caps


def test_a_cap_has_events(world):
    changes, events = Changes(world.member), []
    world.host.timeline.observers.append(lambda kind, text, _: events.append((kind, text)))
    for percent in (0, 10, 0):
        assert not set_cap(world, "user", "ann", percent)
        changes.check([], world.member.query(ReadStatus()))
    texts = [text for kind, text in events if kind == "cap"]
    assert texts == [f"the cap of 10 % on the user 'ann' {end}" for end in ("is active", "has ended")]
