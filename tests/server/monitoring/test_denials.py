"""Lasting denials in the operator's view of callers, and in the log."""

import re
import time
from functools import partial

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.api import etcd
from ostraka.api.monitoring import CALLERS, Callers, Denial
from ostraka.api.policies import POLICIES
from ostraka.api.services import KEYSPACE, METHODS, SIGNED_EXECUTE
from ostraka.cli.__main__ import main
from ostraka.database import commands as c
from ostraka.database.access.signed_commands import CommandBatch, OpenSession
from ostraka.database.access.users import stored_key
from ostraka.database.cluster.members import with_version
from ostraka.errors import PermissionDenied
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Members, Request, to_sign
from ostraka.model.signing import domain
from ostraka.server.basics.records import MAX_DENIALS, SAMPLE_SECONDS
from ostraka.server.monitoring.denials import KEEP_TIME, LOG_INTERVAL, MAX_LOGGED, PERSISTENCE_TIME
from ostraka.transport.keys import NodeKey
from tests.server.scripted import CLUSTER, ME, World
from tests.server.sharded import ShardedWorld
from tests.server.sharded_calls import COMMIT, COMPACT, DELETE, LIST, PUT, RANGE, RESERVE, TXN, WATCH, grant_orders
from tests.server.users import READ, administer, enable, grant, log_in
from tests.virtual.cluster import virtual_cluster

SECRET = {"key": b"x", "value": b"secret"}
PERMITTED = [{"key": b"a%d" % number} for number in range(5)]
LEASE = 7  # It has the key x.
CALLS = [
    (PUT, SECRET, "'x'"),
    (RANGE, {"key": b"x"}, "'x'"),
    (f"{RANGE}Stream", {"key": b"a", "range_end": b"z"}, "['a', 'z')"),
    (DELETE, {"key": b"x\n\x1b\xff"}, r"'x\n\x1b\xff'"),
    (TXN, {"compare": PERMITTED, "failure": [{"request_put": SECRET}]}, "'x'"),
    (RESERVE, {"request": bytes(16), "reads": PERMITTED, "writes": [b"x"]}, "'x'"),
    (COMPACT, {"revision": 1}, ""),
    (WATCH, {"create_request": {"key": b"x" * 9000}}, "'" + "x" * 79 + "..."),
    ("/etcdserverpb.Lease/LeaseKeepAlive", {"ID": LEASE}, ""),
    ("/etcdserverpb.Lease/LeaseRevoke", {"ID": LEASE}, ""),
    ("/v3lockpb.Lock/Lock", {"name": b"x", "lease": LEASE}, "'x'"),
    ("/v3electionpb.Election/Observe", {"name": b"x"}, "'x'"),
    ("/v3electionpb.Election/Proclaim", {"leader": {"name": b"x", "key": b"x/7"}, "value": b"secret"}, "'x/7'"),
]


@pytest.fixture
def world():
    """The user ann may use the keys from `a` to `c` of the default keyspace."""
    world = ShardedWorld()
    world.root = enable(world)
    world.ann = log_in(world, "ann")
    return world


def send(world, path, fields, keyspace="", token=None):
    token = world.ann if token is None else token
    metadata = {name: value for name, value in (("token", token), (KEYSPACE, keyspace)) if value}
    world.now = world.clock.time
    stream = world.stream(path, METHODS[path].request(**fields), **metadata)
    if not METHODS[path].client_streaming:
        stream.call.half_close()
        world.deliver()
    world.settle()


def repeat(world, *arguments, **options):
    send(world, *arguments, **options)
    world.clock.time += PERSISTENCE_TIME
    send(world, *arguments, **options)


def denials(world):
    """The denials after the next sample."""
    for _ in range(SAMPLE_SECONDS):
        world.clock.time += SECOND
        world.node.monitor._tick()
    reply = world.decided(CALLERS, etcd.MonitoringRequest(), token=log_in(world, "root"))
    return msgspec.json.decode(reply.json, type=Callers).denials


def lines(caplog):
    return [each for each in caplog.messages if each.startswith("permission denied")]


@pytest.mark.medium
@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_each_kind_of_call_is_reported_with_its_forbidden_keys(world, caplog, keyspace):
    grant_orders(world, b"a", b"c", world.root)
    send(world, "/etcdserverpb.Lease/LeaseGrant", {"ID": LEASE, "TTL": 9000}, keyspace, world.root)
    send(world, PUT, {"key": b"x", "lease": LEASE}, keyspace, world.root)
    for path, fields, keys in CALLS:
        repeat(world, path, fields, keyspace)
        method = path.rpartition(".")[2]
        shown = f"{keys} in orders".strip() if keyspace else keys
        newest = denials(world)[0]
        assert (newest.user, newest.method, newest.keys, newest.count) == ("ann", method, shown, 2)
        line = f"permission denied 2 times: {method} from the user 'ann' at local: {shown or 'no keys'}"
        assert lines(caplog)[-1] == line
    assert "secret" not in caplog.text


@pytest.mark.medium
def test_each_method_for_root_is_reported(world):
    alarm = "/etcdserverpb.Maintenance/Alarm"  # An empty request lists the alarms, which any user may do.
    paths = [path for path, policy in POLICIES.items() if policy.need == "root" and path not in (LIST, alarm)]
    assert len(paths) > 30
    for path in paths:
        repeat(world, path, {}, token=log_in(world, "ann"))
        assert path.endswith(denials(world)[0].method)


@pytest.mark.parametrize(
    ("path", "fields", "keyspace", "keys"),
    [
        (PUT, {"key": b"x", "value": bytes(9000)}, "orders", "'x' in orders"),
        (TXN, {"success": [{"request_put": SECRET}, {}]}, "typo", "'x' in typo"),
        (COMMIT, {"request": bytes(16), "writes": [SECRET]}, "orders", "'x' in orders"),
        ("/ostraka.v1.Buckets/Get", {"bucket": "cart", "key": b"x"}, "", "'x' in cart"),
        ("/etcdserverpb.Auth/UserAdd", {"name": "bob", "password": "secret"}, "", ""),
    ],
)
def test_a_user_without_any_permission_there_is_reported(world, path, fields, keyspace, keys):
    repeat(world, path, fields, keyspace)
    assert [each.keys for each in denials(world)] == [keys]


def test_a_request_on_a_stream_of_transactions_is_reported(world):
    grant_orders(world, b"a", b"c", world.root)
    commit = {"request": bytes(16), "writes": [*PERMITTED, SECRET]}
    repeat(world, "/ostraka.v1.Transactions/Run", {"commit": commit}, "orders")
    assert [(each.method, each.keys) for each in denials(world)] == [("Transactions/Commit", "'x' in orders")]


def test_a_key_that_may_only_be_read_is_named_if_it_is_written(world):
    grant(world, "ab", READ, b"r", b"z", world.root)
    repeat(world, TXN, {"compare": [{"key": b"r"}], "success": [{"request_put": SECRET}]})
    assert [each.keys for each in denials(world)] == ["'x'"]


def test_a_client_without_a_user_is_reported(world, caplog):
    repeat(world, PUT, SECRET, token="")
    assert [(each.user, each.keys) for each in denials(world)] == [("", "'x'")]
    assert "from a client without a user" in caplog.text


def test_a_short_burst_a_probe_and_other_errors_are_not_reported(world, caplog):
    for _ in range(3):
        send(world, PUT, SECRET)
    repeat(world, LIST, {})
    repeat(world, RANGE, {"key": b"a", "revision": 1 << 60})
    repeat(world, "/etcdserverpb.Auth/UserGet", {"name": "nobody"}, token=world.root)
    assert not denials(world) and not lines(caplog)


def test_a_rare_denial_is_reported_and_forgotten_after_its_end(world, caplog):
    counts = []
    for _ in range(3):
        send(world, COMPACT, {"revision": 1}, token=log_in(world, "ann"))
        world.clock.time += KEEP_TIME // 2
        counts += [each.count for each in denials(world)]
    assert counts == [2, 3] and denials(world)
    world.clock.time += KEEP_TIME // 2
    assert not denials(world) and len(lines(caplog)) == 2


@pytest.mark.medium
def test_changing_keys_are_one_row_and_one_line_a_minute(world, caplog):
    calls = 2 * LOG_INTERVAL // (SAMPLE_SECONDS * SECOND)
    for number in range(calls):
        send(world, PUT, {"key": b"x%d" % number})
        found = denials(world)
    assert [(each.count, each.keys) for each in found] == [(calls, f"'x{calls - 1}'")] and len(lines(caplog)) == 2


def test_a_flood_is_bounded_and_hides_no_other_user(world, caplog):
    name = "bob\n" + "b" * 1000
    administer(world, "UserAdd", world.root, name=name, password="p")
    for _ in range(2):
        for number in range(2 * MAX_DENIALS):
            send(world, PUT, SECRET, f"k{number}")
        send(world, PUT, SECRET, token=log_in(world, name))
        world.clock.time += PERSISTENCE_TIME
    users = [each.user for each in denials(world)]
    assert len(users) == MAX_DENIALS and "bob\\n" + "b" * 75 + "..." in users
    assert len(lines(caplog)) == MAX_LOGGED + 1 and "were not listed" in lines(caplog)[-1]


def test_secret_keys_stay_out_of_the_log(world, caplog):
    world.member.slow_call_time = 1000 * 3600 * SECOND
    repeat(world, PUT, SECRET)
    assert denials(world)[0].keys == "'x'" and lines(caplog) and "'x'" not in caplog.text


def test_top_escapes_the_text_of_a_faulty_node_and_keeps_its_json(monkeypatch, capsys):
    found = Callers([], [], [], [Denial(1e9, 12, "KV/Put", "ann", "local", "\x1b[2J", "n1")])
    monkeypatch.setattr("ostraka.cli.commands.admin.callers._ask_callers", lambda options: found)
    assert main(["top"]) == 0
    assert capsys.readouterr().out.split()[-6:] == ["n1", "12", "ann", "local", "KV/Put", r"\x1b[2J"]
    assert main(["top", "-o", "json"]) == 0 and capsys.readouterr().out == "[]\n"


def rows_after_denials(cluster, acts, *login):
    """Each denial that `top` lists after these calls were repeated: its node, user, and method with keys."""
    for _ in range(2):
        for act in acts:
            with pytest.raises(PermissionDenied):
                act()
        time.sleep(SAMPLE_SECONDS + 1)
    rows = [re.split("  +", each) for each in cluster.run("top", *login).partition("last denied")[2].splitlines()[1:]]
    return {(node, user, " ".join(call)) for _, node, _, user, _, *call in rows}


@pytest.mark.medium
def test_denials_at_a_data_node_reach_the_operator_and_ordinary_use_causes_none(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--bcrypt-cost=4")
        data_node = cluster.join()
        for command in (
            *(
                "keyspace create orders --sharded",
                "user add root:p",
                "user add ann:p",
                "role add app",
                "user grant-role ann app",
            ),
            *("role grant-permission app readwrite a --prefix --keyspace orders", "auth enable"),
        ):
            cluster.run(*command.split())
        connect = partial(cluster.client, data_node, user="ann", password="p")

        def work_and_overstep():
            client = connect(keyspace="orders")
            with client.lock("a-lock", ttl=60), client.watch("a"), client.transaction() as transaction:
                transaction.put("a", "1")
            client.put("x", "1")

        def commit():
            with connect().transaction() as transaction:
                transaction.put("y", "1")

        assert rows_after_denials(cluster, [work_and_overstep, commit], "--user=root:p") == {
            ("n2", "ann", "KV/Put 'x' in orders"),
            ("n1", "ann", "Transactions/Commit 'y'"),  # The data node forwards it.
        }
        assert "permission denied" in cluster.run("top", "--user=ann:p", code=1)


def test_a_signed_denial_names_the_owner_of_the_key():
    world = World(Members((ME,)), byzantine=True)
    world.execute(c.Publish(with_version(c.MemberInfo(ME, "n1", ("url",), ()), c.COMMAND_VERSION), 7))
    world.raise_version()
    key = NodeKey(Ed25519PrivateKey.from_private_bytes(b"a" * 32))
    state = world.member.access.state
    for command in (
        *(c.UserAdd("root", b""), c.UserGrantRole("root", "root")),
        *(c.UserAdd("ann", stored_key(key.public)), c.AuthEnable()),
    ):
        assert state.execute(command) is None
    world.execute(c.Range(b"a"))  # The member notices new users after an entry.

    def execute(command, *numbers):
        request = Request(c.encode(command), *numbers)
        signature = key.public + key.sign(domain(CLUSTER, DEFAULT_GROUP) + to_sign(request))
        ask = etcd.SignedRequest(request=c.encode(msgspec.structs.replace(request, signature=signature)))
        return c.decode_reply(world.decided(SIGNED_EXECUTE, ask).reply)

    session = execute(OpenSession(1)).client
    execute(c.Put(b"x"), session, 1)
    world.clock.time += PERSISTENCE_TIME
    execute(CommandBatch((c.encode(c.LeaseGrant(1, 60)), c.encode(c.Put(b"y")))), session, 2)
    [denial] = world.node.monitor._denials.take()
    assert (denial.user, denial.method, denial.keys, denial.count) == ("ann", "Signed/Put", "'y'", 2)
