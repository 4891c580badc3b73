"""The Auth service: logins, the lifetime of tokens, and errors that etcd does not have."""

from __future__ import annotations

from base64 import b64encode

import bcrypt
import pytest

from ostraka.api import etcd
from ostraka.database import error_messages
from ostraka.database.commands import TokenRenew, decode_command
from ostraka.model.ids import SECOND
from ostraka.server.auth.jwt_tokens import JwtTokens
from ostraka.server.auth.simple_tokens import RENEWALS_PER_TTL
from ostraka.server.basics.config import JwtSettings
from ostraka.server.tasks.lease_expiry import LeaseExpiry
from ostraka.translation.users import PASSWORD_MISSING
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World
from tests.server.users import AUTH, administer, enable, log_in

RANGE = "/etcdserverpb.KV/Range"
LOGIN = f"{AUTH}Authenticate"
GET = etcd.RangeRequest(key=b"a")
FAILED = (Status.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")


@pytest.fixture
def world() -> World:
    return World()


def outcome(world: World, path: str, ask, **metadata: str) -> tuple[int, str]:
    outcomes = world.call(path, ask, **metadata)
    for _ in range(50):
        if outcomes:
            return outcomes[0].status, outcomes[0].message
        world.engine.decide()
        world.clock.pass_time(SECOND // 10)
        world.deliver()
    raise AssertionError(f"{path}: no answer")


def test_the_password_never_enters_the_log(world):
    enable(world)
    world.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(name="joe", password="a-secret"), token=log_in(world, "root"))
    [(request, _)] = world.engine.proposed
    assert b"joe" in request.payload and b"a-secret" not in request.payload
    assert bcrypt.checkpw(b"a-secret", decode_command(request.payload).command.password)


def test_nobody_can_log_in_as_a_user_without_a_password(world):
    root = enable(world)
    add = f"{AUTH}UserAdd"
    long = etcd.AuthUserAddRequest(name="joe", password="x" * 73)
    assert outcome(world, add, long, token=root) == (Status.UNKNOWN, "bcrypt: password length exceeds 72 bytes")
    administer(world, "UserAdd", root, name="joe", options={"no_password": True})
    said = "auth: authentication failed, password was given for no password user"
    assert outcome(world, LOGIN, etcd.AuthenticateRequest(name="joe", password="x")) == (Status.UNKNOWN, said)
    administer(world, "UserAdd", root, name="tim")
    assert outcome(world, LOGIN, etcd.AuthenticateRequest(name="tim")) == (Status.UNKNOWN, said)
    change = etcd.AuthUserChangePasswordRequest(name="tim")
    assert outcome(world, f"{AUTH}UserChangePassword", change, token=root) == PASSWORD_MISSING


def test_names_and_roles_have_a_limited_size(world):
    root = enable(world)
    for method, request in (("UserAdd", etcd.AuthUserAddRequest), ("RoleAdd", etcd.AuthRoleAddRequest)):
        assert "at most 32768 bytes" in outcome(world, AUTH + method, request(name="ü" * 16385), token=root)[1]
        administer(world, method, root, name="ü" * 16384)
    administer(world, "RoleAdd", root, name="large")
    grants = [etcd.AuthRoleGrantPermissionRequest(name="large", perm={"key": bytes([n]) * 10**6}) for n in range(5)]
    statuses = [outcome(world, f"{AUTH}RoleGrantPermission", each, token=root)[0] for each in grants]
    assert statuses == [Status.OK] * 4 + [Status.INVALID_ARGUMENT]


def test_a_client_may_send_the_hash_itself(world):
    root = enable(world)
    stored = b64encode(bcrypt.hashpw(b"other", bcrypt.gensalt(4))).decode()
    administer(world, "UserChangePassword", root, name="ann", hashedPassword=stored)
    assert log_in(world, "ann", "other")
    wrong = etcd.AuthUserChangePasswordRequest(name="ann", hashedPassword="?")
    assert outcome(world, f"{AUTH}UserChangePassword", wrong, token=root)[0] == Status.INVALID_ARGUMENT


def test_wrong_users_and_passwords_get_the_same_answer(world):
    enable(world)
    for name, password in (("ann", "x"), ("nobody", "p"), ("", "")):
        assert outcome(world, LOGIN, etcd.AuthenticateRequest(name=name, password=password)) == FAILED


def test_a_login_is_repeated_if_users_change_meanwhile(world):
    """Otherwise a client could log in with a password that has just been changed."""
    root = enable(world)
    login = world.call(LOGIN, etcd.AuthenticateRequest(name="ann", password="p"))
    world.engine.decide()  # The read index: then the password is correct, and the token is proposed.
    assert not login and len(world.engine.proposed) == 1
    token, world.engine.proposed = world.engine.proposed, []
    administer(world, "UserChangePassword", root, name="ann", password="new")
    world.engine.proposed = token
    world.settle()
    world.clock.pass_time(SECOND)
    world.deliver()
    assert (login[0].status, login[0].message) == FAILED


def test_a_token_in_use_is_renewed_and_another_one_ends(world):
    enable(world)
    tokens = world.member.access.tokens
    used, unused = log_in(world, "ann"), log_in(world, "ann")
    LeaseExpiry(world.host, world.group, SECOND).start()
    renewals = 0
    assert outcome(world, RANGE, GET, token=used)[0] == 0 and not world.clock.soon, "it was just created"
    for _ in range(3 * tokens.ttl // (10 * SECOND)):
        assert outcome(world, RANGE, GET, token=used)[0] == 0
        renewals += sum(isinstance(decode_command(each.payload), TokenRenew) for each, _ in world.engine.proposed)
        world.clock.pass_time(10 * SECOND)
        world.settle()
    assert outcome(world, RANGE, GET, token=unused)[0] == Status.UNAUTHENTICATED
    assert outcome(world, RANGE, GET, token=used)[0] == 0
    assert 0 < renewals <= 13


def test_a_token_lasts_for_its_ttl_after_each_use(world):
    """Also after a use that comes too early for a renewal."""
    enable(world)
    LeaseExpiry(world.host, world.group, SECOND).start()
    tokens, token = world.member.access.tokens, log_in(world, "ann")
    for pause in (tokens.ttl // RENEWALS_PER_TTL - SECOND, tokens.ttl - SECOND):
        for _ in range(pause // SECOND):
            world.clock.pass_time(SECOND)
            world.settle()
        assert outcome(world, RANGE, GET, token=token)[0] == 0


def test_json_web_tokens(world, tmp_path):
    secret = tmp_path / "secret"
    secret.write_bytes(b"s" * 64)
    root = enable(world)
    world.member.access.tokens = JwtTokens(JwtSettings("HS512", private_key=secret))
    ann, new_root = log_in(world, "ann"), log_in(world, "root")
    assert outcome(world, RANGE, GET, token=ann)[0] == 0
    assert outcome(world, RANGE, GET, token=root)[0] == Status.UNAUTHENTICATED
    administer(world, "RoleAdd", new_root, name="another")
    old = (Status.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")
    assert outcome(world, RANGE, GET, token=ann) == old, "etcd's clients then log in again"
    assert outcome(world, RANGE, GET, token=log_in(world, "ann"))[0] == 0


def test_a_json_web_token_ends_although_no_entry_is_applied(world, tmp_path, monkeypatch):
    secret = tmp_path / "secret"
    secret.write_bytes(b"s" * 64)
    enable(world)
    world.member.access.tokens = tokens = JwtTokens(JwtSettings("HS512", private_key=secret))
    ann = log_in(world, "ann")
    assert outcome(world, RANGE, GET, token=ann)[0] == 0
    monkeypatch.setattr(tokens, "_now", lambda: float("inf"))
    assert outcome(world, RANGE, GET, token=ann)[0] == Status.UNAUTHENTICATED


def test_calls_wait_until_a_new_cluster_has_users(world):
    """The members of a new cluster first agree on their command version, which takes a moment."""
    waiting = world.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(name="ann", password="p"))
    world.clock.pass_time(SECOND // 10)
    assert not world.engine.proposed
    enable(world)
    world.clock.pass_time(SECOND // 10)
    world.settle()
    assert waiting[0].message == "etcdserver: user name is empty", "authentication is enabled now"


def test_without_users_each_method_names_the_reason(world):
    unavailable = error_messages.NO_USERS_YET
    for method, name in (("UserList", "AuthUserList"), ("AuthEnable", "AuthEnable")):
        outcomes = world.call(AUTH + method, getattr(etcd, f"{name}Request")())
        for _ in range(32):  # The call waits for three seconds.
            world.clock.pass_time(SECOND // 10)
            world.engine.decide()
        world.deliver()
        assert (outcomes[0].status, outcomes[0].message) == (unavailable.code, unavailable.message)
    status = world.decided(f"{AUTH}AuthStatus", etcd.AuthStatusRequest())
    assert (status.enabled, status.authRevision) == (False, 1)
    assert outcome(world, LOGIN, etcd.AuthenticateRequest())[1] == "etcdserver: authentication is not enabled"
