"""The lines of calls: their outcomes, keys and subjects."""

import asyncio

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.api import etcd
from ostraka.api.services import KEYSPACE
from ostraka.client.collections.entries import IndexEntries
from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.connections.outcomes import error_of
from ostraka.dashboard.tree import LevelRequest, Tree
from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.access.signed_commands import CommandBatch, OpenSession
from ostraka.database.access.users import stored_key
from ostraka.database.cluster.members import with_version
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Members, Request, to_sign
from ostraka.model.signing import domain
from ostraka.server.audit.calls import error_for
from ostraka.server.monitoring.denials import PERSISTENCE_TIME
from ostraka.translation import refusals
from ostraka.transport.http2.client import Outcome
from ostraka.transport.keys import NodeKey
from tests.server.audit.audited import PATHS, AuditedShardedWorld, AuditedWorld
from tests.server.scripted import CLUSTER, ME
from tests.server.sharded_calls import PUT, SET, TXN
from tests.server.users import enable, log_in

REQUEST = bytes(16)


@pytest.fixture
def world():
    return AuditedShardedWorld()


@pytest.fixture(params=["default", "orders"])
def place(request):
    return {KEYSPACE: request.param}


def put(key):
    return {"request_put": {"key": key}}


def delete(key):
    return {"request_delete_range": {"key": key}}


def keys(line):
    return [" ".join(each.values()) for each in line["keys"]]


def begin_session(world):
    [begun] = world.send("Sessions/Register", nonce=1).heard
    return {"ostraka-client": str(begun.client), "ostraka-request": "1", "ostraka-acked": "0"}


def outcomes(world):
    return [(each["outcome"], each.get("revision"), keys(each)) for each in world.lines()]


def test_a_put_has_a_line_and_reads_have_none(world, place):
    world.server.client_address = "::ffff:192.0.2.7"
    [reply] = world.send("KV/Put", place, key=b"k", value=b"v").heard
    world.send("KV/Range", place, key=b"k")
    world.send("KV/Txn", place, success=[{"request_range": {"key": b"k"}}])
    world.send("Transactions/Commit", place, request=REQUEST)
    world.send("Maintenance/Alarm")
    [line] = world.lines()
    assert line.pop("time").endswith("Z") and line.pop("node") == world.node.config.name
    assert line == {
        "user": "",
        "address": "192.0.2.7",
        "method": "KV/Put",
        "outcome": "executed",
        "revision": reply.header.revision,
        "keyspace": place[KEYSPACE],
        "keys": [{"op": "put", "key": "k"}],
    }


def test_the_puts_of_several_callers_keep_their_order_among_other_lines(world):
    for address, method in (("192.0.2.1", "KV/Put"), ("192.0.2.2", "KV/DeleteRange"), ("192.0.2.3", "KV/Put")):
        world.server.client_address = address
        world.send(method, key=b"k")
    assert [(each["address"][-1], each["revision"]) for each in world.lines()] == [("1", 2), ("2", 3), ("3", 4)]


def test_a_transaction_lists_only_the_writes_of_the_branches_that_ran(world, place):
    world.send("KV/Put", place, key=b"old")
    false = [{"key": b"k", "target": "VERSION", "version": 7}]
    inner = {"request_txn": {"success": [put(b"c")], "failure": [put(b"d")]}}
    failure = [put(b"b"), inner, delete(b"old"), delete(b"missing")]
    line = world.line("KV/Txn", place, compare=false, success=[put(b"a")], failure=failure)
    assert keys(line) == ["put b", "put c", "delete old"]
    line = world.line("KV/Txn", place, compare=false, success=[put(b"a")])
    assert (line["outcome"], line["keys"]) == ("executed", [])


def test_a_deletion_lists_its_range_unless_that_was_empty(world, place):
    world.send("KV/Put", place, key=b"k")
    assert keys(world.line("KV/DeleteRange", place, key=b"a", range_end=b"z")) == ["delete a z"]
    assert keys(world.line("KV/DeleteRange", place, key=b"a", range_end=b"z")) == []


def test_a_commit_on_a_stream_has_lines_with_all_its_keys(world, place):
    writes = [{"key": b"k%d" % number} for number in range(1000)]
    session = {} if place[KEYSPACE] == "orders" else begin_session(world)
    world.lines()
    world.send("Transactions/Run", place | session, commit={"request": REQUEST, "writes": writes, "number": 1})
    lines = world.lines()
    fields = {(each["method"], each["outcome"], each["request"], each["revision"]) for each in lines}
    assert fields == {("Transactions/Commit", "executed", REQUEST.hex(), 2)}
    assert [key for each in lines for key in keys(each)] == [f"put k{number}" for number in range(1000)]


def test_a_denied_commit_has_one_line_that_counts_its_further_keys(world):
    enable(world)
    writes = [{"key": b"k%d" % number} for number in range(1000)]
    line = world.line("Transactions/Commit", request=REQUEST, writes=writes)
    assert line["outcome"] == "not executed" and len(line["keys"]) + line["omitted_keys"] == 1000


@pytest.mark.parametrize("branch", ["success", "failure"])
def test_a_put_in_as_many_transactions_as_protobuf_can_nest_has_its_line(world, place, branch):
    ask = etcd.TxnRequest(compare=[{"key": b"k", "target": "VERSION", "version": int(branch == "failure")}])
    innermost = getattr(ask, branch).add().request_txn
    for _ in range(48):
        innermost = innermost.success.add().request_txn
    innermost.success.add().request_put.key = b"k"
    innermost.failure.add().request_put.key = b"other"
    world.call(TXN, ask, **place)
    world.settle()
    assert outcomes(world) == [("executed", 2, ["put k"])]


def test_leases_locks_and_elections_name_their_keys(world, place):
    lease = world.line("Lease/LeaseGrant", place, TTL=9000)["subject"]["lease"]
    number, key = int(lease, 16), f"a/{lease}"
    locked = world.line("Lock/Lock", place, name=b"a", lease=number)
    [found] = world.send("KV/Range", place, key=key.encode()).heard
    assert (keys(locked), locked["revision"]) == ([f"put {key} {lease}"], found.kvs[0].mod_revision)
    assert [keys(world.line("Lock/Unlock", place, key=key.encode())) for _ in range(2)] == [[f"delete {key}"], []]
    campaign = world.line("Election/Campaign", place, name=b"a", lease=number)
    leader = {"name": b"a", "key": key.encode(), "rev": campaign["revision"], "lease": number}
    assert keys(world.line("Election/Proclaim", place, leader=leader)) == keys(campaign) == keys(locked)
    assert [keys(world.line("Election/Resign", place, leader=leader)) for _ in range(2)] == [[f"delete {key}"], []]
    assert world.line("Election/Proclaim", place, leader=leader)["outcome"] == "not executed"
    assert world.line("Lease/LeaseRevoke", place, ID=number)["subject"] == {"lease": lease}


@pytest.mark.parametrize("method", ["Lock/Lock", "Election/Campaign"])
@pytest.mark.parametrize("lease", [2, 0])  # 0: the node grants one.
@pytest.mark.parametrize("error", [None, "PermissionDenied"])
def test_a_waiter_that_leaves_or_is_refused_has_written_its_key(world, method, lease, error):
    root = {"token": enable(world)}
    for number in (1, 2):
        world.send("Lease/LeaseGrant", root, ID=number, TTL=9000)
    assert "subject" not in world.line(method, root, name=b"a", lease=1)
    waiter = world.send(method, {"token": log_in(world, "ann")}, name=b"a", lease=lease)
    assert method not in [each["method"] for each in world.lines()]
    pair = max(world.member.read(c.Range(b"a/", b"a0")).kvs, key=lambda each: each.create_revision)
    if error:
        world.send("Auth/UserRevokeRole", root, name="ann", role="ab")
    else:
        waiter.call.cancel()
        world.deliver()
    [line] = [each for each in world.lines() if each["method"] == method]
    assert (line["outcome"], line.get("error"), line["subject"]) == ("executed", error, {"held": False})
    assert (line["revision"], keys(line)) == (pair.create_revision, [f"put {pair.key.decode()} {pair.lease:x}"])


def test_a_waiter_whose_lease_ends_has_written_its_key_and_one_without_a_lease_has_not(world, place):
    for lease in (1, 2):
        world.send("Lease/LeaseGrant", place, ID=lease, TTL=9000)
        world.send("Lock/Lock", place, name=b"a", lease=lease)
    for lease in (2, 1):
        world.send("Lease/LeaseRevoke", place, ID=lease)
    world.send("Lock/Lock", place, name=b"a", lease=3)
    found = [(each["outcome"], each.get("subject")) for each in world.lines() if each["method"] == "Lock/Lock"]
    assert found == [("executed", None), ("executed", {"held": False}), ("not executed", None)]


def test_a_refused_write_is_not_executed(world, place):
    line = world.line("KV/Put", place, key=b"k", lease=7)
    assert (line["outcome"], line["error"], keys(line)) == ("not executed", "LeaseNotFound", ["put k 7"])
    assert "revision" not in line
    world.member.space.full_members = (ME,)
    assert world.line("KV/Put", place, key=b"k")["outcome"] == "not executed"


def test_the_log_and_the_client_agree_on_each_refusal():
    known = [each for each in vars(refusals).values() if isinstance(each, tuple)]
    failures = [each for each in vars(error_messages).values() if isinstance(each, c.Failure)]
    known += [(each.code, each.message) for each in failures if not each.outcome_unknown]
    for refusal in set(known) - {refusals.STALLED, refusals.DEPARTING}:  # `refuse` adds a trailer to these.
        assert error_for(refusal) is type(error_of("", Outcome(*refusal, answered=True), writes=True))


def test_a_write_that_is_dropped_with_its_caller_is_not_executed():
    world = AuditedWorld()
    world.call(PUT, SET)
    world.server.lost("the caller has left")
    world.engine.decide()
    assert outcomes(world) == [("not executed", None, ["put k"])] and not world.member.read(c.Range(b"k")).kvs


def test_a_caller_that_disconnects_leaves_a_line_with_the_outcome():
    world = AuditedWorld()
    world.call(PUT, SET)
    world.clock.turn()  # The write is on its way.
    world.server.lost("the caller has left")
    assert world.lines() == []
    world.engine.decide()
    assert outcomes(world) == [("executed", 2, ["put k"])]


@pytest.mark.parametrize("end", [AuditedWorld.time_out, lambda world: world.node.close()])
def test_a_write_that_times_out_or_outlasts_its_node_has_one_line_with_both_branches(end):
    world = AuditedWorld()
    world.call(TXN, etcd.TxnRequest(success=[put(b"a")], failure=[delete(b"b")]))
    end(world)
    assert outcomes(world) == [("unknown", None, ["put a", "delete b"])]
    if not world.host.stopped:
        world.engine.decide()
    assert world.lines() == []


def test_an_internal_error_leaves_a_line(world):
    world.router.on_error = lambda path, error: None
    world.damage_state(ValueError("a fault of this program"))
    assert world.line("KV/DeleteRange", key=b"k")["outcome"] == "unknown"


@pytest.mark.parametrize("method", ["KV/Put", "KV/DeleteRange"])
def test_a_fault_of_the_log_is_counted_and_fails_no_call(world, monkeypatch, method):
    dropped = []
    world.file.drop = dropped.append
    monkeypatch.setattr("ostraka.server.audit.log.Line", None)
    assert world.send(method, key=b"k").outcome.status == 0 and not world.lines() and dropped == [1]


@pytest.mark.parametrize(
    ("method", "key", "outcome"),
    [("KV/Put", b"a", "executed"), ("KV/DeleteRange", b"a", "executed"), ("KV/Range", b"x", "not executed")],
)
def test_a_call_whose_description_fails_has_its_user_method_and_outcome(world, monkeypatch, method, key, outcome):
    enable(world)
    ann, dropped = {"token": log_in(world, "ann")}, []
    world.send("KV/Put", ann, key=b"a")
    world.lines()
    world.file.drop = dropped.append
    monkeypatch.setattr("ostraka.server.audit.keys.add_key", None)
    line = world.line(method, ann, key=key)
    assert (line["user"], line["outcome"], line["keys"], dropped) == ("ann", outcome, [], [1])


def test_the_attempts_of_a_write_share_their_request_and_revision(world):
    session = begin_session(world)
    first = world.line("KV/Put", session, key=b"k")
    world.send("KV/Put", key=b"k")
    again = world.line("KV/Put", session, key=b"k")
    assert first["request"] == session["ostraka-client"] + "/1" and again | {"time": ""} == first | {"time": ""}


@pytest.mark.medium
def test_a_large_deletion_is_executed_although_its_caller_leaves_before_the_count(world):
    world.execute(c.CommitTransaction(0, (), tuple(c.Put(b"k%d" % number) for number in range(3000))))
    stream = world.stream(PATHS["KV/DeleteRange"], etcd.DeleteRangeRequest(key=b"k", range_end=b"l"))
    stream.call.half_close()
    world.deliver()
    world.clock.turn()
    stream.call.cancel()
    world.deliver()
    world.engine.decide()
    assert world.member.read(c.ListDeletions())
    assert outcomes(world) == [("executed", world.member.read(c.ReadStatus()).revision, ["delete k l"])]


@pytest.mark.parametrize(
    ("method", "fields", "listed"),
    [
        ("KV/Put", {"key": b"x"}, ["put x"]),
        ("KV/Range", {"key": b"x", "range_end": b"y"}, ["read x y"]),
        ("KV/Txn", {"success": [{"request_range": {"key": b"x"}}]}, ["read x"]),
        ("KV/Txn", {"compare": [{"key": b"x"}], "success": [put(b"a")]}, ["put a", "read x"]),
        ("Watch/Watch", {"create_request": {"key": b"x"}}, ["read x"]),
        ("Election/Observe", {"name": b"x"}, ["read x"]),
        ("Lock/Lock", {"name": b"x", "lease": 7}, ["put x/7 7"]),
        ("Lease/LeaseKeepAlive", {"ID": 7}, []),
        ("Buckets/Get", {"bucket": "cart", "key": b"x"}, ["read x"]),
        ("Buckets/Change", {"bucket": "cart", "key": b"x"}, ["put x"]),
        ("Maintenance/Snapshot", {}, []),
    ],
)
def test_a_denied_call_has_one_line(world, method, fields, listed):
    root = {"token": enable(world)}
    world.send("Lease/LeaseGrant", root, ID=7, TTL=9000)
    world.send("KV/Put", root, key=b"x", lease=7)
    line = world.line(method, {"token": log_in(world, "ann")}, **fields)
    assert (line["user"], line["outcome"], line["error"]) == ("ann", "not executed", "PermissionDenied")
    assert keys(line) == listed and line.get("bucket") == fields.get("bucket")


@pytest.mark.parametrize(("method", "fields"), [("LeaseKeepAlive", {}), ("LeaseTimeToLive", {"keys": True})])
def test_a_denied_call_about_a_lease_names_it(world, method, fields):
    root = {"token": enable(world)}
    world.send("Lease/LeaseGrant", root, ID=0xAB, TTL=9000)
    world.send("KV/Put", root, key=b"x", lease=0xAB)
    assert world.line(f"Lease/{method}", {"token": log_in(world, "ann")}, ID=0xAB, **fields)["subject"] == {
        "lease": "ab"
    }


def test_a_watch_that_loses_its_permission_has_a_line(world):
    root = {"token": enable(world)}
    world.send("Watch/Watch", {"token": log_in(world, "ann")}, create_request={"key": b"a", "range_end": b"b"})
    world.send("Auth/UserRevokeRole", root, name="ann", role="ab")
    [line] = [each for each in world.lines() if each["method"] == "Watch/Watch"]
    assert (line["user"], line["error"], keys(line)) == ("ann", "PermissionDenied", ["read a b"])


def test_the_values_in_the_entries_of_an_index_are_cut_off(world):
    index = IndexSchema((KeyField("token"),), unique=False)
    entries = IndexEntries("users")
    (entry,) = entries.entries(index, b"1", b'{"token": "SECRET"}')
    assert b"SECRET" in entry
    root = {"token": enable(world)}
    world.send("KV/Put", root, key=entry)
    world.send("KV/Txn", root, success=[put(b"tenant/" + entry + b"\xff"), delete(entry)])
    world.send("KV/Range", {"token": log_in(world, "ann")}, key=entry, range_end=entry + b"z")
    world.send("Keyspaces/Split", root, name="orders", key=entry)
    lines, prefix = world.lines(), entries.prefix_of(index).decode()
    assert [each for line in lines for each in line["keys"]] == [
        {"op": "put", "key": prefix, "cut": True},
        {"op": "put", "key": f"tenant/{prefix}", "cut": True},
        {"op": "delete", "key": prefix, "cut": True},
        {"op": "read", "key": prefix, "end": prefix, "cut": True},
    ]
    assert lines[-1]["subject"] == {"keyspace": "orders", "key": prefix, "cut": True}


def test_the_servers_log_cuts_the_entries_of_an_index_too(world, caplog):
    enable(world)
    ann = {"token": log_in(world, "ann")}
    world.member.slow_call_time = 0
    for _ in range(2):
        world.send("KV/Range", ann, key=b"users/@index/token/SECRET", range_end=b"users/@index/token/SECRETz")
        world.clock.time += PERSISTENCE_TIME
    world.node.monitor._denials.take()
    shown = [each for each in caplog.messages if "['users/@index/token/'..., 'users/@index/token/'...)" in each]
    assert {each.split()[0] for each in shown} == {"slow", "permission"} and "SECRET" not in caplog.text


async def test_a_denied_listing_of_the_dashboard_has_the_address_of_the_browser():
    world = AuditedWorld()
    enable(world)
    world.lines()
    tree = Tree(world.member, world.router, "", address="192.0.2.7")
    listing = asyncio.ensure_future(tree.level(LevelRequest()))
    while not listing.done():
        world.settle()
        await asyncio.sleep(0)
    tree.close()
    [line] = world.lines()
    assert listing.exception() and (line["address"], line["error"]) == ("192.0.2.7", "Unauthenticated")


def test_a_login_names_only_a_user_that_exists_in_both_logs(world, caplog):
    enable(world)
    world.lines()
    for name, password in (("ann", "p"), ("ann", "wrong"), ("a password", "ann")):
        world.settled(PATHS["Auth/Authenticate"], etcd.AuthenticateRequest(name=name, password=password))
    found = world.lines()
    assert [(each["user"], each["outcome"], each.get("subject")) for each in found] == [
        ("ann", "executed", {"user": "ann"}),
        ("", "not executed", {"user": "ann"}),
        ("", "not executed", None),
    ]
    assert "a login as 'ann'" in caplog.text and "a login as an unknown user" in caplog.text
    assert "a password" not in caplog.text


def test_an_act_names_its_subject_and_a_user_whose_token_it_ends(world):
    root = {"token": enable(world)}
    line = world.line("Auth/RoleGrantPermission", root, name="ab", perm={"permType": "WRITE", "key": b"\xff"})
    assert line["subject"] == {"role": "ab", "permission": "WRITE", "key_hex": "ff", "end": ""}
    assert world.line("Cluster/MemberRemove", root, ID=0xFEED)["subject"] == {"member": "feed"}
    assert world.line("Keyspaces/Split", root, name="orders", key=b"c")["subject"] == {"keyspace": "orders", "key": "c"}
    line = world.line("Auth/UserChangePassword", root, name="root", password="new")
    assert (line["user"], line["outcome"], line["subject"]) == ("root", "executed", {"user": "root"})


def test_a_certificate_names_the_caller_while_users_are_disabled(world):
    world.server.client_name = "app"
    assert world.line("KV/Put", key=b"k")["user"] == "app"


def test_each_signed_write_has_a_line_and_only_a_valid_signature_names_a_user():
    world = AuditedWorld(Members((ME,)), byzantine=True)
    world.execute(c.Publish(with_version(c.MemberInfo(ME, "n1", ("url",), ()), c.COMMAND_VERSION), 7))
    world.raise_version()
    key = NodeKey(Ed25519PrivateKey.from_private_bytes(b"a" * 32))
    for command in (c.UserAdd("root", stored_key(key.public)), c.UserGrantRole("root", "root"), c.AuthEnable()):
        assert world.member.access.state.execute(command) is None
    world.execute(c.Range(b"a"))  # The member notices new users after an entry.

    def send(command, *numbers, group=DEFAULT_GROUP):
        request = Request(c.encode(command), *numbers)
        signature = key.public + key.sign(domain(CLUSTER, group) + to_sign(request))
        signed = c.encode(msgspec.structs.replace(request, signature=signature))
        return world.send("Signed/Execute", request=signed).heard

    session = c.decode_reply(send(OpenSession(1))[0].reply).client
    batch = (c.Put(b"a"), c.Range(b"a"), c.Put(b"b", lease=7), c.Txn((), (c.DeleteRange(b"a"),), (c.Put(b"c"),)))
    send(CommandBatch(tuple(map(c.encode, batch))), session, 1)
    send(c.Put(b"d"), session, 2, group=DEFAULT_GROUP + 1)
    assert [(it["method"], it["user"], it["outcome"], it.get("revision"), keys(it)) for it in world.lines()] == [
        ("Signed/OpenSession", "root", "executed", None, []),
        ("Signed/Put", "root", "executed", 2, ["put a"]),
        ("Signed/Put", "root", "not executed", None, ["put b 7"]),
        ("Signed/Txn", "root", "executed", 3, ["delete a"]),
        ("Signed/Put", "", "not executed", None, ["put d"]),
    ]
