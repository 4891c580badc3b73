"""The audit logs of whole clusters, as their operator reads them: each way of a call leaves one true line."""

import http.client
import json
import time
from base64 import b64encode
from contextlib import closing
from itertools import product

import pytest

from ostraka.admin.backup import certified
from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.client import Put
from ostraka.errors import PermissionDenied
from ostraka.transport.http2 import PREFACE
from tests.certificates import Authority
from tests.process.security.tls_settings import context
from tests.transport.http2.wire import GREETING, data, headers, request
from tests.virtual.calls import Connection
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.medium

LOGIN = {"user": "root", "password": "secret"}
TLS_PORT = 2479
REAL_TIME = time.time()  # OpenSSL checks certificates by the real clock.
SLOW_SYNC = 0.2  # Average seconds. Each sync takes at least half of them.


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def add_node(cluster, *flags):
    node = cluster.add("--bcrypt-cost=4", *flags)
    node.flags.append(f"--audit-log={cluster.directory / node.name}.audit")
    return node


def found(cluster, size, flags_of=lambda name: ()):
    members = [add_node(cluster, *flags_of(f"n{number}")) for number in range(1, size + 1)]
    for member in members:
        member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
    cluster.start()
    return members


def join(cluster):
    node = add_node(cluster, f"--join=http://{cluster.endpoints[0]}")
    cluster.start(node)
    return node


def enable_users(cluster):
    """The user `guest` has no permission."""
    cluster.run("user", "add", "root:secret")
    cluster.run("user", "grant-role", "root", "root")
    cluster.run("user", "add", "guest:secret")
    cluster.run("auth", "enable")


def lines_with(cluster, key):
    """The lines of all nodes that name a key."""
    texts = [line for path in sorted(cluster.directory.glob("*.audit")) for line in path.read_text().splitlines()]
    return [line for line in map(json.loads, texts) if any(each.get("key") == key for each in line["keys"])]


def assert_lines(cluster, expected):
    """`expected`: for each key, some fields of its only line in the whole cluster. None: the field is missing."""
    until(lambda: all(lines_with(cluster, key) for key in expected), 20)
    time.sleep(1.5)  # A second line would come at the latest with the next check for abandoned calls.
    for key, fields in expected.items():
        wanted = {"address": OWN_ADDRESS, "outcome": "executed", **fields}
        assert [{name: line.get(name) for name in wanted} for line in lines_with(cluster, key)] == [wanted], key


def post(node, path, body, token=""):
    """The status and the JSON of the gateway's response."""
    with closing(http.client.HTTPConnection(node.endpoint, timeout=10)) as connection:
        connection.request("POST", path, json.dumps(body), {"Authorization": token} if token else {})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def put_body(key):
    return {"key": b64encode(key.encode()).decode(), "value": "dg=="}


def test_a_follower_that_forwards_a_write_has_its_only_line(cluster):
    members = found(cluster, 3)
    leader = cluster.leader()
    follower = next(each for each in members if each is not leader)
    enable_users(cluster)
    revision = cluster.client(follower, **LOGIN).put("a", "1").revision
    line = {"node": follower.name, "user": "root", "method": "KV/Put", "keyspace": "default", "revision": revision}
    assert_lines(cluster, {"a": line})


def test_calls_at_a_data_node_have_one_line_with_their_real_caller(cluster):
    found(cluster, 1)
    node = join(cluster)
    cluster.run("keyspace", "create", "orders", "--sharded")
    cluster.run("bucket", "create", "visits", "--type=counter")
    enable_users(cluster)
    client, orders = cluster.client(node, **LOGIN), cluster.client(node, keyspace="orders", **LOGIN)
    forwarded, local = client.put("forwarded", "1").revision, orders.put("local", "1").revision
    client.bucket("visits").counter("home").add(1)
    with pytest.raises(PermissionDenied):
        cluster.client(node, user="guest", password="secret").put("denied", "1")
    token = post(node, "/v3/auth/authenticate", {"name": "root", "password": "secret"})[1]["token"]
    posted = int(post(node, "/v3/kv/put", put_body("posted"), token)[1]["header"]["revision"])
    expected = {
        "forwarded": {"user": "root", "keyspace": "default", "revision": forwarded},
        "local": {"user": "root", "keyspace": "orders", "revision": local},
        "home": {"user": "root", "bucket": "visits"},
        "denied": {"user": "guest", "outcome": "not executed", "error": "PermissionDenied", "revision": None},
        "posted": {"user": "root", "revision": posted},
    }
    assert_lines(cluster, expected)


def test_a_data_node_without_a_member_logs_its_refusal(cluster):
    [member] = found(cluster, 1)
    node = join(cluster)
    member.kill()
    assert post(node, "/v3/kv/put", put_body("a"))[0] != 200
    assert_lines(cluster, {"a": {"node": node.name, "outcome": "not executed"}})


def test_writes_to_a_sharded_keyspace_have_their_revisions(cluster):
    found(cluster, 1)
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split=m")
    client = cluster.client(keyspace="orders")
    client.put("gone/1", "")
    revisions = {
        "single": client.put("single", "1").revision,
        "gone/": client.delete(prefix="gone/").revision,
        "a": client.txn().then(Put("a", "1"), Put("z", "1")).commit().revision,
    }
    revisions["z"] = revisions["a"]
    with client.transaction() as transaction:
        transaction.put("b", transaction.get("a").value)
        transaction.put("y", "1")
    revisions["b"] = revisions["y"] = client.get_prefix("b").kvs[0].mod_revision
    assert_lines(cluster, {key: {"keyspace": "orders", "revision": each} for key, each in revisions.items()})
    assert lines_with(cluster, "gone/")[0]["keys"] == [{"op": "delete", "key": "gone/", "end": "gone0"}]


def test_a_change_in_a_bucket_has_one_line_for_all_replicas(cluster):
    members = found(cluster, 3)
    cluster.run("bucket", "create", "visits", "--type=counter")
    bucket = cluster.client(members[1]).bucket("visits")
    bucket.counter("home").add(1)
    bucket.counter("read").value()
    bucket.counter("old").delete()
    line = {"node": "n2", "method": "Buckets/Change", "bucket": "visits", "keyspace": None}
    assert_lines(cluster, {"home": line, "old": line | {"keys": [{"op": "delete", "key": "old"}]}})
    assert lines_with(cluster, "read") == []


def test_calls_through_the_json_gateway_have_their_users(cluster):
    [member] = found(cluster, 1)
    enable_users(cluster)
    root, guest = (
        post(member, "/v3/auth/authenticate", {"name": name, "password": "secret"})[1]["token"]
        for name in ("root", "guest")
    )
    revision = int(post(member, "/v3/kv/put", put_body("a"), root)[1]["header"]["revision"])
    assert post(member, "/v3/kv/put", put_body("denied"), guest)[0] == 403
    assert post(member, "/v3/kv/put", put_body("anonymous"))[0] != 200
    expected = {
        "a": {"user": "root", "method": "KV/Put", "revision": revision},
        "denied": {"user": "guest", "outcome": "not executed"},
        "anonymous": {"user": "", "outcome": "not executed"},
    }
    assert_lines(cluster, expected)


def post_in_http2(connection, path, body):
    fields = request(path, pseudo_method="POST", content_type=None)
    connection.sendall(PREFACE + GREETING + headers(1, fields) + data(1, json.dumps(body).encode(), ends=True))
    time.sleep(1)


def test_a_certificate_names_the_caller_of_the_json_gateway_but_gives_no_permission(cluster):
    def post_as(name, node, key, protocol="http/1.1"):
        tls = context(authority, name)
        tls.set_alpn_protocols([protocol])
        with closing(http.client.HTTPSConnection(host_of(node), TLS_PORT, timeout=10, context=tls)) as connection:
            connection.connect()
            if protocol == "h2":
                return post_in_http2(connection.sock, "/v3/kv/put", put_body(key))
            connection.request("POST", "/v3/kv/put", json.dumps(put_body(key)))
            return connection.getresponse().status

    def host_of(node):
        return node.endpoint.partition(":")[0]

    nodes = [*found(cluster, 1), join(cluster)]
    clock_error = REAL_TIME - time.time()
    for machine in (cluster.platform.world.process.machine, *[each.machine for each in nodes]):
        machine.clock_error = clock_error
    authority = Authority(cluster.directory / "certificates")
    for name in ("root", "guest"):
        authority.issue(name)
    for node in nodes:
        certificate, key = authority.issue(node.name, [host_of(node)])
        assert node.stop() == 0
        node.flags += [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={authority.ca_file}"]
        node.flags += [
            "--client-cert-auth",
            f"--listen-client-urls=http://{node.endpoint},https://{host_of(node)}:{TLS_PORT}",
        ]
        cluster.start(node)

    expected = {}
    for node, protocol, name in product(nodes, ("http/1.1", "h2"), ("root", "guest")):
        post_as(name, node, f"{node} {protocol} {name}", protocol)
        expected[f"{node} {protocol} {name}"] = {"user": name}
    for node in nodes:
        post(node, "/v3/kv/put", put_body(f"{node} without"))
        expected[f"{node} without"] = {"user": ""}
    enable_users(cluster)
    for node in nodes:
        assert post_as("root", node, f"{node} denied") != 200
        expected[f"{node} denied"] = {"user": "", "outcome": "not executed"}
    assert_lines(cluster, expected)


def call_and_leave(node, method, request, seconds, **metadata):
    """Call the KV service, and close the connection after this time, without reading a reply."""
    with closing(Connection(node)) as connection:
        connection.call(f"/etcdserverpb.KV/{method}", request, **metadata)
        connection.deliver()
        time.sleep(seconds)


def put_and_leave(node, key, protocol):
    if protocol == "grpc":
        call_and_leave(node, "Put", etcd.PutRequest(key=key.encode()), SLOW_SYNC / 4)
        return
    with closing(http.client.HTTPConnection(node.endpoint)) as connection:
        connection.request("POST", "/v3/kv/put", json.dumps(put_body(key)))
        time.sleep(SLOW_SYNC / 4)


def assert_true_lines(cluster, client, keys):
    """A write whose caller has left may be withdrawn. Without a fault, its node knows which."""
    until(lambda: all(lines_with(cluster, key) for key in keys), 20)
    stored = {key: client.get_prefix(key).kvs for key in keys}
    assert any(stored.values())
    executed = {key: {"revision": kvs[0].mod_revision} for key, kvs in stored.items() if kvs}
    assert_lines(cluster, {key: {"outcome": "not executed"} for key in keys} | executed)


def test_a_caller_that_disconnects_before_its_reply_leaves_a_true_line(cluster):
    members = found(cluster, 3)
    data_node, leader = join(cluster), cluster.leader(*members)
    follower = next(each for each in members if each is not leader)
    callers = {
        f"{protocol} at {node}": (node, protocol)
        for node in (leader, follower, data_node)
        for protocol in ("grpc", "json")
    }
    for member in members:
        member.machine.sync_time = SLOW_SYNC
    for key, (node, protocol) in callers.items():
        put_and_leave(node, key, protocol)
        time.sleep(4 * SLOW_SYNC)
    assert_true_lines(cluster, cluster.client(leader), callers)

    cluster.isolate(leader)
    put_and_leave(leader, "in doubt", "grpc")
    assert_lines(cluster, {"in doubt": {"outcome": "unknown", "revision": None}})


def test_a_caller_that_leaves_a_sharded_transaction_at_any_moment_leaves_a_true_line(cluster):
    [member] = found(cluster, 1)
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split=m")
    client = cluster.client(keyspace="orders")
    client.put("first", "")
    member.machine.sync_time = 0.02
    keys = {f"z{each:03}": each / 1000 for each in range(2, 160, 12)}
    for key, seconds in keys.items():
        puts = [{"request_put": {"key": each.encode()}} for each in (f"a{key}", key)]
        call_and_leave(member, "Txn", etcd.TxnRequest(success=puts), seconds, **{KEYSPACE: "orders"})
        time.sleep(0.3)
    assert_true_lines(cluster, client, keys)


@pytest.mark.slow
def test_with_pbft_a_signed_write_has_lines_with_its_signer_and_a_backup_for_its_parts(cluster, monkeypatch):
    async def ask(download, index, after, ask=certified._Download._ask):
        reply = await ask(download, index, after)
        parts.append(reply.rows)
        return reply

    parts = []
    monkeypatch.setattr(certified._Download, "_ask", ask)
    keys = cluster.directory / "keys"
    cluster.run("keys", "init", keys, "n1", "n2", "n3", "n4")
    keys_flag = f"--cluster-keys={keys}/cluster.pub"
    members = found(cluster, 4, lambda name: ("--consensus=pbft", keys_flag, f"--node-key={keys}/{name}.key"))
    plain = cluster.client(members[1]).put("plain", "1").revision
    assert_lines(cluster, {"plain": {"node": "n2", "user": "", "revision": plain}})

    cluster.run("backup", "save", cluster.directory / "backup", keys_flag)
    time.sleep(1)
    downloads = "".join(path.read_text() for path in cluster.directory.glob("*.audit")).count("Signed/Checkpoint")
    assert downloads == len(parts) - parts.count(b"") > 0

    public = cluster.run("keys", "new", keys, "bob").split()[1]
    steps = f"user add bob --public-key={public}", "role add app", "role grant-permission app write signed"
    for step in (*steps, "user grant-role bob app", "auth enable"):
        for voter in members[:2]:
            cluster.run(*step.split(), keys_flag, f"--user-key={keys}/{voter}.key", code=None)
    bob = cluster.client(cluster_keys=keys / "cluster.pub", user_key=keys / "bob.key")
    revision = bob.put("signed", "1").revision
    with pytest.raises(PermissionDenied):
        bob.put("denied", "1")
    for key, outcome, at in [("signed", "executed", revision), ("denied", "not executed", None)]:
        until(lambda key=key: len(lines_with(cluster, key)) >= 2)  # The client has the replies of f + 1 members.
        lines = lines_with(cluster, key)
        fields = {
            (each["user"], each["signer"], each["address"], each["outcome"], each.get("revision")) for each in lines
        }
        assert fields == {("bob", public, OWN_ADDRESS, outcome, at)}
        assert len({each["node"] for each in lines}) == len(lines) and len({each["request"] for each in lines}) == 1
