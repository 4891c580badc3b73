"""Every service checks the permissions of its callers, also when permissions change during a call."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.api.policies import POLICIES
from ostraka.api.services import METHODS
from ostraka.client.connections.denials import NEED_ROOT
from ostraka.database.access.tokens import token_digest
from ostraka.database.commands import (
    ClusterVersion,
    Failure,
    ForServer,
    ReadStatus,
    TokenCreate,
    UserChangePassword,
    decode_reply,
    encode,
)
from ostraka.database.commands import Put as PutCommand
from ostraka.database.features import Feature
from ostraka.errors import NotLeader
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.server.auth.jwt_tokens import JwtTokens
from ostraka.server.basics.config import JwtSettings, Retention
from ostraka.server.tasks.auto_compaction import AutoCompaction
from ostraka.server.tasks.lease_expiry import LeaseExpiry
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World
from tests.server.sharded import KeyspaceWorld
from tests.server.users import READ, READWRITE, WRITE, administer, enable, grant, log_in

PUT, RANGE, TXN = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "Txn"))
WATCH, KEEP_ALIVE = "/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"
GRANT, LEASES = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseLeases"
LOCK, OBSERVE, CAMPAIGN = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Observe", "/v3electionpb.Election/Campaign"
EMPTY = (Status.INVALID_ARGUMENT, "etcdserver: user name is empty")
DENIED = (Status.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID = (Status.UNAUTHENTICATED, "etcdserver: invalid auth token")


NEW_PASSWORD = etcd.AuthUserChangePasswordRequest(name="ann", password="new")
REVOCATION = etcd.AuthRoleAddRequest(name="revoked-keys:ann@1=2000000000")
EMPTY_REQUESTS_SUCCEED = {"/etcdserverpb.KV/Txn"}  # It reads and writes nothing.


@pytest.fixture
def world() -> World:
    return World()


@pytest.fixture(params=[World, KeyspaceWorld], ids=["default", "sharded"])
def either(request: pytest.FixtureRequest) -> World:
    """The default keyspace, and then a sharded one: the permissions have the same effect."""
    world = request.param()
    assert isinstance(world, World)
    return world


def refused(world: World, path: str, ask, **metadata: str) -> tuple[int, str]:
    outcomes = world.call(path, ask, **metadata)
    world.settle()
    return outcomes[0].status, outcomes[0].message


def watch(world: World, token: str, key: bytes, end: bytes = b""):
    ask = etcd.WatchRequest(create_request={"key": key, "range_end": end})
    stream = world.stream(WATCH, ask, token=token)
    world.settle()
    return stream


def watch_without_token(world: World, key: bytes):
    stream = world.stream(WATCH, etcd.WatchRequest(create_request={"key": key}))
    world.settle()
    return stream


def test_no_method_is_open_without_a_caller(world):
    enable(world)
    open_to_all = [path for path in world.router.routes if path.startswith(("/grpc.", "/etcdserverpb.Auth/Auth"))]
    for path in sorted(world.router.routes.keys() - {*open_to_all, TXN, WATCH}):
        method = METHODS[path]
        if method.client_streaming:
            stream = world.stream(path, method.request())
            world.settle()
            outcome = stream.outcome
            said = (outcome.status, outcome.message)
        else:
            fields = method.request.DESCRIPTOR.fields_by_name
            given = {"key": b"a"} if "key" in fields else {"leader": {"key": b"a"}} if "leader" in fields else {}
            said = refused(world, path, method.request(**given))
        assert said[1] == EMPTY[1], path


def test_the_client_knows_all_methods_for_which_no_permission_is_enough():
    for_root = [path for path, policy in POLICIES.items() if policy.need == "root"]
    missing = [path for path in for_root if not path.startswith((*NEED_ROOT, "/ostraka.v1.Signed/"))]
    assert not missing, "add them to NEED_ROOT in client/connections/denials.py"


def test_a_call_needs_a_valid_token_and_the_permission(either):
    world = either
    enable(world)
    ann = log_in(world, "ann")
    for token, said in (("wrong.1", INVALID), ("", INVALID), (f"{ann}1", INVALID)):
        assert refused(world, RANGE, etcd.RangeRequest(key=b"a"), token=token) == said
        assert refused(world, PUT, etcd.PutRequest(key=b"a"), token=token) == said
    assert refused(world, PUT, etcd.PutRequest(key=b"c"), token=ann) == DENIED
    world.decided(PUT, etcd.PutRequest(key=b"a", value=b"1"), token=ann)
    for name, value in (("token", ann), ("authorization", ann), ("authorization", f"Bearer {ann}")):
        assert world.decided(RANGE, etcd.RangeRequest(key=b"a"), **{name: value}).kvs[0].value == b"1"
    for ask in (
        etcd.RangeRequest(key=b"c"),
        etcd.RangeRequest(key=b"c", serializable=True),
        etcd.RangeRequest(key=b"c", limit=1),
        etcd.RangeRequest(key=b"a", range_end=b"d"),
        etcd.RangeRequest(key=b"a", range_end=b"d", count_only=True),
    ):
        assert refused(world, RANGE, ask, token=ann) == DENIED


def test_a_token_ends_at_once_with_its_password(world):
    enable(world)
    token, ask = log_in(world, "ann"), etcd.MemberListRequest()
    assert refused(world, "/etcdserverpb.Cluster/MemberList", ask, token=token)[0] == 0
    world.group.propose(Request(encode(ForServer(UserChangePassword("ann", b"hash")))), lambda reply, error: None)
    world.settle()
    assert refused(world, "/etcdserverpb.Cluster/MemberList", ask, token=token) == INVALID


def test_a_certificate_names_the_caller_unless_there_is_a_token(either):
    world = either
    root = enable(world)
    world.server.client_name = "ann"
    world.decided(PUT, etcd.PutRequest(key=b"a"))
    assert refused(world, PUT, etcd.PutRequest(key=b"c")) == DENIED
    world.decided(PUT, etcd.PutRequest(key=b"c"), token=root)
    assert refused(world, PUT, etcd.PutRequest(key=b"a"), token="wrong.1") == INVALID


def test_an_unknown_token_waits_for_a_read_index(world):
    """The client may have got its token from another member, whose log this one has not applied yet."""
    enable(world)
    outcomes = world.call(RANGE, etcd.RangeRequest(key=b"a", serializable=True), token="abcdefghijklmnop.99")
    assert not outcomes and len(world.engine.reads) == 1
    world.engine.refuse(NotLeader("no leader"))
    world.deliver()
    assert outcomes[0].message == "etcdserver: no leader", "the token may be valid, so the client must not log in again"


def test_calls_with_a_new_token_succeed_at_a_member_that_lags(world):
    enable(world)
    letters, state = "x" * 16, world.member.access.state
    create = TokenCreate("ann", token_digest(letters), 300, state.revision)
    world.group.propose(Request(encode(create)), lambda reply, error: None)
    token = f"{letters}.{world.group.applied + 1}"
    put = world.call(PUT, etcd.PutRequest(key=b"a", value=b"1"), token=token)
    stream = world.stream(WATCH, etcd.WatchRequest(create_request={"key": b"a", "start_revision": 1}), token=token)
    other = world.stream(KEEP_ALIVE, etcd.LeaseKeepAliveRequest(ID=7), token=token)
    assert not (put or stream.heard or other.heard)
    world.settle()
    assert put[0].status == 0 and stream.heard[-1].events[0].kv.value == b"1"
    assert other.heard[0].ID == 7 and other.outcome is None
    left = world.stream(WATCH, token="wrong.1")
    left.call.cancel()
    world.settle()
    stats = world.member.stats_of(WATCH)
    assert (stats.started, sum(stats.handled)) == (2, 1), "the open stream and the cancelled one"


def test_a_read_that_waits_is_checked_by_the_state_that_it_reads(world):
    root = enable(world)
    ann = log_in(world, "ann")
    world.decided(PUT, etcd.PutRequest(key=b"a", value=b"1"), token=root)
    read = world.call(RANGE, etcd.RangeRequest(key=b"a"), token=ann)
    both = world.call(RANGE, etcd.RangeRequest(key=b"a", range_end=b"b"), token=ann)
    revoke = etcd.AuthRoleRevokePermissionRequest(role="ab", key=b"a", range_end=b"c")
    world.call("/etcdserverpb.Auth/RoleRevokePermission", revoke, token=root)
    world.settle()
    for outcomes in (read, both):
        assert (outcomes[0].status, outcomes[0].message) == DENIED


def test_a_write_is_checked_when_it_is_applied(world):
    root = enable(world)
    ann = log_in(world, "ann")
    administer(world, "UserRevokeRole", root, name="ann", role="ab")
    assert refused(world, PUT, etcd.PutRequest(key=b"a"), token=ann) == DENIED
    replies: list[bytes] = []
    world.group.propose(Request(encode(PutCommand(b"a"))), lambda reply, error: replies.append(reply))
    world.engine.decide()
    assert decode_reply(replies[0]) == Failure(*EMPTY), "a member that does not know yet that users exist"


def test_a_change_of_roles_does_not_make_other_users_writes_fail(world):
    """The entry with the change comes between the identification of the caller and the execution of the write."""
    root = enable(world)
    ann = log_in(world, "ann")
    session = world.decided("/ostraka.v1.Sessions/Register", etcd.RegisterRequest(nonce=1), token=ann).client
    numbered = {"ostraka-client": str(session), "ostraka-request": "1", "ostraka-acked": "0"}
    for metadata in ({}, numbered):
        role = etcd.AuthRoleAddRequest(name=f"r{len(metadata)}")
        world.call("/etcdserverpb.Auth/RoleAdd", role, token=root)
        lock = world.call(LOCK, etcd.LockRequest(name=b"a"), token=ann)
        allowed = world.call(PUT, etcd.PutRequest(key=b"a", value=b"1"), token=ann, **metadata)
        forbidden = world.call(PUT, etcd.PutRequest(key=b"c"), token=ann)
        world.engine.decide()
        assert len(world.engine.proposed) == 3, "all are repeated"
        world.settle()
        world.decided(
            "/v3lockpb.Lock/Unlock", etcd.UnlockRequest(key=etcd.LockResponse.FromString(lock[0].body).key), token=ann
        )
        assert allowed[0].status == 0 and (forbidden[0].status, forbidden[0].message) == DENIED
    found = world.decided(RANGE, etcd.RangeRequest(key=b"a"), token=ann)
    assert found.kvs[0].version == 2


def test_a_watch_ends_when_its_user_loses_the_permission(either):
    world = either
    root = enable(world)
    ann = log_in(world, "ann")
    grant(world, "ab", READ, b"k", token=root)
    lost, kept, forbidden = watch(world, ann, b"a", b"b"), watch(world, ann, b"k"), watch(world, ann, b"c")
    [refusal] = forbidden.heard
    assert refusal.created and refusal.canceled and refusal.watch_id == -1
    assert refusal.cancel_reason == "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    world.decided(PUT, etcd.PutRequest(key=b"a", value=b"allowed"), token=root)
    world.settle()
    assert lost.heard[-1].events[0].kv.value == b"allowed"

    # The revocation and the next two puts are applied before any event is sent.
    world.call(PUT, etcd.PutRequest(key=b"a", value=b"not sent yet"), token=root)
    revoke = etcd.AuthRoleRevokePermissionRequest(role="ab", key=b"a", range_end=b"c")
    world.call("/etcdserverpb.Auth/RoleRevokePermission", revoke, token=root)
    world.engine.decide()
    world.call(PUT, etcd.PutRequest(key=b"a", value=b"secret"), token=root)
    world.call(PUT, etcd.PutRequest(key=b"k", value=b"still allowed"), token=root)
    world.settle()
    assert lost.heard[-1].canceled and lost.heard[-1].watch_id == 0 and lost.heard[-1].cancel_reason
    assert not [event for reply in lost.heard[2:] for event in reply.events]
    assert kept.heard[-1].events[0].kv.value == b"still allowed"


def test_a_watch_ends_with_the_password_of_its_user(either):
    world = either
    root = enable(world)
    ended, other = watch(world, log_in(world, "ann"), b"a"), watch(world, root, b"a")
    world.server.client_name = "ann"
    certified = watch_without_token(world, b"a")
    world.settle()
    changed = world.call("/etcdserverpb.Auth/UserChangePassword", NEW_PASSWORD, token=root)
    world.settle()
    assert changed[0].status == Status.OK
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=root)
    world.settle()
    assert ended.heard[-1].canceled and "invalid auth token" in ended.heard[-1].cancel_reason
    assert not any(reply.events for reply in ended.heard)
    assert other.heard[-1].events and certified.heard[-1].events


def test_a_revocation_leaves_the_tokens_while_older_members_would(world):
    root = enable(world)
    old = log_in(world, "ann")
    administer(world, "RoleAdd", root, name=REVOCATION.name)
    assert world.member.access.state.token(old)


def test_tokens_and_their_watches_end_with_a_revoked_key(either):
    world = either
    root = enable(world)
    world.group.propose(Request(encode(ClusterVersion(Feature.KEY_ROTATION.version))), lambda reply, error: None)
    world.settle()
    old = log_in(world, "ann")
    ended, other = watch(world, old, b"a"), watch(world, root, b"a")
    world.server.client_name = "ann"
    with_valid_key = watch(world, old, b"a")
    world.settle()
    administer(world, "RoleAdd", root, name="revoked-keys:ann@1.newest=2000000000")
    world.decided(PUT, etcd.PutRequest(key=b"b"), token=old)
    administer(world, "RoleAdd", root, name=REVOCATION.name)
    assert refused(world, PUT, etcd.PutRequest(key=b"a"), token=old) == INVALID
    new = log_in(world, "ann")
    administer(world, "RoleAdd", root, name="revoked-keys:ann@1=1999999999")  # It revokes no further key.
    world.decided(PUT, etcd.PutRequest(key=b"a"), token=new)
    world.settle()
    assert "invalid auth token" in ended.heard[-1].cancel_reason and not any(each.events for each in ended.heard)
    assert other.heard[-1].events and with_valid_key.heard[-1].events


@pytest.mark.parametrize("method", ["UserChangePassword", "RoleAdd"])
def test_waiting_for_a_lock_or_a_leader_ends_with_the_password_or_a_key(world, method):
    root = enable(world)
    ann, lock = log_in(world, "ann"), "/v3lockpb.Lock/Lock"
    world.call(lock, METHODS[lock].request(name=b"a"), token=root)
    waiting = world.call(lock, METHODS[lock].request(name=b"a"), token=ann)
    observe = "/v3electionpb.Election/Observe"
    observing = world.stream(observe, METHODS[observe].request(name=b"a"), token=ann)
    world.settle()
    assert not waiting and observing.outcome is None
    world.call(f"/etcdserverpb.Auth/{method}", REVOCATION if method == "RoleAdd" else NEW_PASSWORD, token=root)
    world.settle()
    assert waiting[0].message == observing.outcome.message == "etcdserver: invalid auth token"


def test_an_old_json_web_token_of_root_works_nowhere(world, tmp_path):
    (tmp_path / "secret").write_bytes(bytes(range(64)))
    world.member.access.tokens = JwtTokens(JwtSettings(method="HS256", private_key=tmp_path / "secret"))
    old = enable(world)
    administer(world, "UserChangePassword", old, name="root", password="new")
    for path, method in METHODS.items():
        if POLICIES[path].need != "nothing" and not method.client_streaming:
            request = method.request(**({"key": b"a"} if "key" in method.request.DESCRIPTOR.fields_by_name else {}))
            outcomes = world.call(path, request, token=old)
            world.settle()
            assert outcomes[0].status != Status.OK or path in EMPTY_REQUESTS_SUCCEED, path
    assert refused(world, "/etcdserverpb.Auth/UserList", etcd.AuthUserListRequest(), token=old)[1].endswith("is old")
    administer(world, "UserList", log_in(world, "root", "new"))


def test_callers_with_a_certificate_do_not_notice_that_authentication_is_enabled(world):
    root = enable(world)
    administer(world, "AuthDisable", root)
    world.server.client_name = "ann"
    allowed, forbidden = watch_without_token(world, b"a"), watch_without_token(world, b"c")
    world.call("/etcdserverpb.Auth/AuthEnable", etcd.AuthEnableRequest())
    put = world.call(PUT, etcd.PutRequest(key=b"a"))
    denied = world.call(PUT, etcd.PutRequest(key=b"c"))
    world.settle()
    assert put[0].status == 0
    assert (denied[0].status, denied[0].message) == DENIED
    assert len(allowed.heard[-1].events) == 1 and not allowed.heard[-1].canceled
    assert forbidden.heard[-1].canceled


def test_a_member_that_lags_lets_nobody_change_the_cluster(world):
    """Authentication was enabled, and this member has not applied that yet."""
    root = enable(world)
    for path, ask in (
        ("/etcdserverpb.Cluster/MemberAdd", etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:3"])),
        ("/etcdserverpb.Maintenance/Alarm", etcd.AlarmRequest(action="ACTIVATE", alarm="CORRUPT")),
    ):
        administer(world, "AuthDisable", root)
        world.call("/etcdserverpb.Auth/AuthEnable", etcd.AuthEnableRequest())
        assert refused(world, path, ask) == EMPTY
        root = log_in(world, "root")
    assert not world.engine.changes and not world.member.query(ReadStatus()).alarms


def test_a_lease_is_renewed_only_by_users_who_may_write_its_keys(world):
    root = enable(world)
    ann = log_in(world, "ann")
    for lease, key in ((1, b"a"), (2, b"c")):
        world.decided(GRANT, etcd.LeaseGrantRequest(ID=lease, TTL=60), token=ann)
        world.decided(PUT, etcd.PutRequest(key=key, lease=lease), token=root)
    own = world.stream(KEEP_ALIVE, etcd.LeaseKeepAliveRequest(ID=1), token=ann)
    world.settle()
    assert own.heard[0].TTL == 60
    foreign = world.stream(KEEP_ALIVE, etcd.LeaseKeepAliveRequest(ID=2), token=ann)
    world.settle()
    assert not foreign.heard and (foreign.outcome.status, foreign.outcome.message) == DENIED
    assert refused(world, LEASES, etcd.LeaseLeasesRequest(), token=ann) == DENIED


def test_locks_and_elections_use_the_permissions_of_their_caller(world):
    root = enable(world)
    ann = log_in(world, "ann")
    unknown = (Status.UNKNOWN, DENIED[1])
    assert refused(world, LOCK, etcd.LockRequest(name=b"c"), token=ann) == unknown
    assert refused(world, LOCK, etcd.LockRequest(name=b"a")) == (Status.UNKNOWN, EMPTY[1])
    grant(world, "ab", READWRITE, b"k/1", token=root)
    world.decided(GRANT, etcd.LeaseGrantRequest(ID=1, TTL=60), token=ann)
    before = world.decided(RANGE, etcd.RangeRequest(key=b"k/1"), token=ann).header.revision
    assert refused(world, LOCK, etcd.LockRequest(name=b"k", lease=1), token=ann) == unknown, "not the whole queue"
    assert world.decided(RANGE, etcd.RangeRequest(key=b"k/1"), token=ann).header.revision == before

    leader = world.call(CAMPAIGN, etcd.CampaignRequest(name=b"a", value=b"v"), token=root)
    world.settle()
    assert leader[0].status == 0
    observer = world.stream(OBSERVE, etcd.LeaderRequest(name=b"a"), token=ann)
    waiting = world.call(LOCK, etcd.LockRequest(name=b"a"), token=ann)
    world.settle()
    assert observer.heard[0].kv.value == b"v" and not waiting
    administer(world, "UserRevokeRole", root, name="ann", role="ab")
    world.settle()
    assert (waiting[0].status, waiting[0].message) == unknown
    assert (observer.outcome.status, observer.outcome.message) == unknown
    count = world.decided(RANGE, etcd.RangeRequest(key=b"a/", range_end=b"a0", count_only=True), token=root).count
    assert count == 1, "the key of the caller that waited is deleted"


def test_the_servers_own_work_needs_no_permission(world):
    root = enable(world)
    world.decided(GRANT, etcd.LeaseGrantRequest(ID=1, TTL=60), token=root)
    world.decided(PUT, etcd.PutRequest(key=b"a", lease=1), token=root)
    AutoCompaction(world.member, Retention(revisions=1)).start()
    LeaseExpiry(world.host, world.group, SECOND).start()
    for _ in range(70):
        world.clock.pass_time(SECOND)
        world.settle()
    found = world.decided(RANGE, etcd.RangeRequest(key=b"a"), token=log_in(world, "root"))
    assert not found.kvs and world.member.query(ReadStatus()).compact_revision == 1


def test_errors_say_that_nothing_was_done(either):
    world = either
    enable(world)
    for metadata in ({}, {"token": "wrong.1"}, {"token": log_in(world, "ann")}):
        outcomes = world.call(PUT, etcd.PutRequest(key=b"c"), **metadata)
        world.settle()
        assert "nothing was done" in outcomes[0].trailers["ostraka-detail"]


def test_a_write_permission_shows_no_data(either):
    world = either
    root = enable(world)
    grant(world, "ab", WRITE, b"w", token=root)
    ann = log_in(world, "ann")
    world.decided(PUT, etcd.PutRequest(key=b"w", value=b"secret"), token=root)
    for path, ask in (
        (PUT, etcd.PutRequest(key=b"w", prev_kv=True)),
        ("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"w", prev_kv=True)),
        (TXN, etcd.TxnRequest(compare=[{"key": b"w", "target": "VALUE", "value": b"s"}])),
        (TXN, etcd.TxnRequest(compare=[{"key": b"w"}], success=[{"request_put": {"key": b"w"}}])),
    ):
        assert refused(world, path, ask, token=ann) == DENIED
